"""Requests are served while the access log, a named pipe in ACCESS_LOG, has no reader, and while `cairn trace` is stopped."""
import http.client
import json
import os
import signal
import subprocess
import time
import urllib.parse

from fixtures import ENDPOINT, fetch

# With a long key and user agent, this many records exceed both buffers.
REQUESTS = 4000
COMMAND_TIMEOUT_SECONDS = 30

command = [os.environ["CAIRN"], "trace", "--for", "120s", "--endpoint", ENDPOINT]
started = time.monotonic()
trace = subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.PIPE, text=True)
try:
    assert "tracing requests" in trace.stderr.readline()
    trace.send_signal(signal.SIGSTOP)
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(ENDPOINT).netloc, timeout=60)
    for _ in range(REQUESTS):
        connection.request("GET", "/missing/" + "k" * 1000, headers={"User-Agent": "u" * 1000})
        response = connection.getresponse()
        assert response.status == 404 and response.read()
    trace.send_signal(signal.SIGCONT)
    # On a very slow machine, the node has stopped recording by now, or the poll of the stopped command has timed out.
    notice = trace.stderr.readline()
    timed_out = "timed out" in notice and time.monotonic() - started >= COMMAND_TIMEOUT_SECONDS
    assert "dropped" in notice or "may be missing" in notice or timed_out, notice
finally:
    trace.kill()

assert 'dropped_total{consumer="access_log"} 0\n' not in fetch(os.environ["METRICS"])[1]
written = dropped = 0
with open(os.environ["ACCESS_LOG"]) as pipe:
    # The polls of the trace may be among the dropped records.
    while written + dropped < REQUESTS:
        line = json.loads(pipe.readline())
        dropped += line.get("dropped", 0)
        written += line.get("bucket") == "missing"
        assert len(line.get("user_agent") or "") <= 256
assert written and dropped
print("all checks passed")
