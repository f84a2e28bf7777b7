"""A client that does not learn that its commit succeeded must not delete the committed files."""
import http.client
import json
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from engines import DuckDB, PyIceberg
from server import ENDPOINT

UNKNOWN = json.dumps({"error": {"code": 500, "type": "CommitStateUnknownException", "message": "injected"}}).encode()


class Proxy(BaseHTTPRequestHandler):
    """Forwards catalog requests, and replaces the response to each commit with the server's `fault`."""

    def forward(self):
        request = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        # The catalog then vends its own address, so S3 requests bypass the proxy.
        del self.headers["Host"]
        connection = http.client.HTTPConnection(ENDPOINT.removeprefix("http://"))
        connection.request(self.command, self.path, request, dict(self.headers))
        response = connection.getresponse()
        body = response.read()
        connection.close()
        if b"add-snapshot" not in request:
            self.respond(response.status, body)
        elif self.server.fault == "error":
            self.respond(500, UNKNOWN)

    def respond(self, status, body):
        self.send_response(status)
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    do_GET = do_HEAD = do_POST = forward


@pytest.fixture(params=["error", "disconnect"])
def proxy(request):
    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as server:
        server.fault = request.param
        threading.Thread(target=server.serve_forever, kwargs={"poll_interval": 0.01}).start()
        yield f"http://127.0.0.1:{server.server_port}"
        server.shutdown()


def test_commit_with_an_unknown_outcome_keeps_its_files(lake, engine, proxy):
    direct = PyIceberg(lake)
    direct.create(1)
    # This is DuckDB's default, which the guide advises against.
    options = {"removes_files": True} if engine is DuckDB else {}
    try:
        engine(lake, endpoint=proxy, **options).insert(2)
    except Exception as error:
        # A client may report the failure, or find out that the commit succeeded.
        print(error)
    assert direct.rows() == [1, 2]
