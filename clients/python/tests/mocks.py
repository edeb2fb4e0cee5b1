"""Scripted nodes. A reply is the text to send and what happens next: close, keep, reset, hang or trickle."""

import contextlib
import http.client
import json
import socket
import struct
import threading
from pathlib import Path
from types import SimpleNamespace
from typing import ClassVar

FAULTS = json.loads((Path(__file__).parents[2] / "faults.json").read_text())
TIME = "2026-01-01T00:00:00Z"
WRITTEN = {"status": 200, "key": "k", "version": 1, "repeated": False}


def reply(body, status=200, then="keep", headers=""):
    text = body if isinstance(body, str) else json.dumps(body)
    head = f"HTTP/1.1 {status} X\r\nisx-request-id: r-1\r\nisx-version: 1\r\nisx-updated: {TIME}\r\n{headers}"
    return f"{head}content-length: {len(text.encode())}\r\n\r\n{text}", then


def problem(status, code, outcome="not-applied"):
    return {"status": status, "code": f"ISX-{code}", "detail": "no", "outcome": outcome, "requestId": "r-1"}


def refusal(status, code, outcome="not-applied"):
    return reply(problem(status, code, outcome), status)


class Node:
    """Gives its replies in turn, and then repeats the last. Without replies it refuses connections."""

    running: ClassVar = []

    def __init__(self, *replies):
        self.replies, self.requests, self.stopped = list(replies), [], threading.Event()
        self.socket = socket.socket()
        self.socket.bind(("127.0.0.1", 0))
        self.url = f"http://127.0.0.1:{self.socket.getsockname()[1]}"
        self.running.append(self)
        if replies:
            self.socket.listen()
            threading.Thread(target=self.accept, daemon=True).start()

    def stop(self):
        self.stopped.set()
        with contextlib.suppress(OSError), self.socket:
            self.socket.shutdown(socket.SHUT_RDWR)

    def accept(self):
        with contextlib.suppress(OSError):
            while True:
                threading.Thread(target=self.serve, args=self.socket.accept()[:1], daemon=True).start()

    def serve(self, connection):
        with contextlib.suppress(OSError), connection, connection.makefile("rb") as lines:
            then = "keep"
            while then == "keep" and (line := lines.readline()):
                headers = http.client.parse_headers(lines)
                body = lines.read(int(headers.get("content-length", 0))).decode()
                request = SimpleNamespace(path=line.split()[1].decode(), headers=headers, body=body)
                self.requests.append(request)
                step = self.replies.pop(0) if len(self.replies) > 1 else self.replies[0]
                text, then = step(request) if callable(step) else step
                connection.sendall(text.encode())
            if then == "reset":
                connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            while then in ("hang", "trickle") and not self.stopped.wait(0.02):
                connection.sendall(b" " if then == "trickle" else b"")
