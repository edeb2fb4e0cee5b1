"""A mock of a payment provider on loopback. It applies each idempotency key once, and keeps all in memory."""

import contextlib
import json
import threading
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

CARD_LIMIT = 1000


@dataclass
class Charge:
    status: str = "new"
    authorized: int = 0
    captured: int = 0


class Provider(ThreadingHTTPServer):
    request_queue_size = 256

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Request)
        self.address = f"127.0.0.1:{self.server_port}"
        self.charges: dict[str, Charge] = {}
        self.keys: set[str] = set()
        self.lock = threading.Lock()
        threading.Thread(target=self.serve_forever, args=[0.02], daemon=True).start()

    def server_close(self) -> None:
        self.shutdown()
        super().server_close()

    def apply(self, action: str, key: str, payment: str, amount: int) -> tuple[int, str]:
        """A void is final. It also refunds a capture, and blocks an authorization that arrives later."""
        charge = self.charges.setdefault(payment, Charge())
        if charge.status == "voided" and action != "void":
            return 402, "payment voided"
        if key in self.keys:
            return 200, charge.status
        match action:
            case "authorize" if amount > CARD_LIMIT:
                return 402, "card declined"
            case "authorize":
                charge.status, charge.authorized = "authorized", charge.authorized + amount
            case "capture" if charge.captured + amount > charge.authorized:
                return 402, "payment not authorized"
            case "capture":
                charge.status, charge.captured = "captured", charge.captured + amount
            case "void":
                charge.status, charge.authorized, charge.captured = "voided", 0, 0
            case _:
                return 404, "no such action"
        self.keys.add(key)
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


if __name__ == "__main__":
    with Provider() as provider, contextlib.suppress(KeyboardInterrupt):
        print(f"export PROVIDER={provider.address}", flush=True)
        threading.Event().wait()
