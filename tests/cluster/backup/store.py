"""A small S3 server without conditional writes. It prints its port, and logs each request to standard error.

While the file `slow` exists, all transfers share a link of 5 Mbit/s, and while `congested` exists, each piece takes
a further eight seconds. While `revoked` exists, every request gets 403.
"""

import os
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from re import findall
from urllib.parse import parse_qsl, unquote, urlsplit

BYTES_PER_SECOND = 625_000
PIECE_BYTES = 16_384
objects: dict[str, bytes] = {}
link = threading.Lock()


def pieces(size: int) -> Iterator[tuple[int, int]]:
    for start in range(0, size, PIECE_BYTES):
        length = min(PIECE_BYTES, size - start)
        if os.path.exists("slow"):
            with link:
                time.sleep(length / BYTES_PER_SECOND)
        if os.path.exists("congested"):
            time.sleep(8)
        yield start, length


def listing(prefix: str, is_shallow: bool) -> bytes:
    entries = {}
    for key, content in sorted(objects.copy().items()):
        if not key.startswith(prefix):
            continue
        folder, slash, _ = key[len(prefix) :].partition("/")
        if slash and is_shallow:
            entries[folder] = f"<CommonPrefixes><Prefix>{prefix}{folder}/</Prefix></CommonPrefixes>"
        else:
            modified = time.strftime("%Y-%m-%dT%H:%M:%SZ", time.gmtime())
            facts = f"<Key>{key}</Key><Size>{len(content)}</Size><LastModified>{modified}</LastModified>"
            entries[key] = f"<Contents>{facts}</Contents>"
    return f"<ListBucketResult>{''.join(sorted(entries.values()))}</ListBucketResult>".encode()


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    @property
    def key(self) -> str:
        return unquote(urlsplit(self.path).path)[1:].partition("/")[2]

    def answer(self, status: int, body: bytes = b"") -> None:
        if os.path.exists("revoked"):
            status, body = 403, b"<Error><Code>InvalidAccessKeyId</Code></Error>"
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{hash(body)}"')
        self.send_header("Last-Modified", self.date_time_string())
        self.end_headers()
        if self.command != "HEAD":
            for start, length in pieces(len(body)):
                self.wfile.write(body[start : start + length])

    def body(self) -> bytes:
        return b"".join(self.rfile.read(length) for _, length in pieces(int(self.headers["Content-Length"])))

    def do_GET(self) -> None:
        query = dict(parse_qsl(urlsplit(self.path).query))
        if "list-type" in query:
            self.answer(200, listing(query.get("prefix", ""), "delimiter" in query))
        elif self.key in objects:
            self.answer(200, objects[self.key])
        else:
            self.answer(404)

    def do_HEAD(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        content = self.body()
        if "If-None-Match" in self.headers:
            self.answer(501, b"<Error><Code>NotImplemented</Code></Error>")
        else:
            objects[self.key] = content
            self.log_message("stored %d %s", len(content), self.key)
            self.answer(200)

    def do_POST(self) -> None:
        keys = findall("<Key>(.*?)</Key>", self.body().decode())
        for key in keys:
            objects.pop(key, None)
        deleted = "".join(f"<Deleted><Key>{key}</Key></Deleted>" for key in keys)
        self.answer(200, f"<DeleteResult>{deleted}</DeleteResult>".encode())

    def do_DELETE(self) -> None:
        objects.pop(self.key, None)
        self.answer(204)


server = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
print(server.server_port, flush=True)
server.serve_forever()
