"""A mock of a payment provider on loopback. It keeps one charge per idempotency key, in memory."""

import contextlib
import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CARD_LIMIT = 1000


@dataclass
class Charge:
    order: str
    amount: int = 0
    status: str = "new"


class Provider(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.address = f"127.0.0.1:{self.server_port}"
        self.charges: dict[str, Charge] = {}
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def apply(self, action: str, key: str, order: str, amount: int) -> tuple[int, str]:
        """A void is final. It also refunds a capture, and blocks an authorization that arrives later."""
        charge = self.charges.setdefault(key, Charge(order))
        match action, charge.status:
            case "void", _:
                charge.status = "voided"
            case _, "voided":
                return 402, "payment voided"
            case "authorize", "new" if amount > CARD_LIMIT:
                return 402, "card declined"
            case "authorize", "new":
                charge.amount, charge.status = amount, "authorized"
            case "authorize", _:
                pass
            case "capture", "authorized" | "captured":
                charge.status = "captured"
            case _:
                return 402, "payment not authorized"
        return 200, charge.status


class Request(BaseHTTPRequestHandler):
    server: Provider

    def do_POST(self) -> None:
        # A worker can die at any point of its request.
        with contextlib.suppress(ConnectionError, json.JSONDecodeError):
            body = json.loads(self.rfile.read(int(self.headers.get("Content-Length", 0))))
            with self.server.lock:
                status, text = self.server.apply(self.path[1:], self.headers["Idempotency-Key"], **body)
            self.send_response(status)
            self.send_header("Content-Length", str(len(text)))
            self.end_headers()
            self.wfile.write(text.encode())

    def log_message(self, format: str, *arguments: object) -> None:
        pass
