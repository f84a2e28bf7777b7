"""An S3 client that never retries, and a load that records every failure."""

import hashlib
import hmac
import http.client
import os
import ssl
import threading
import time

LOAD_SECONDS_MAX = 900


def connect(host, port, tls=False):
    if tls:
        return http.client.HTTPSConnection(host, port, timeout=60, context=ssl._create_unverified_context())
    return http.client.HTTPConnection(host, port, timeout=60)


def get(host, port, path, tls=False):
    """The status and body of an unsigned request. The status is None if there is no response."""
    connection = connect(host, port, tls)
    try:
        connection.request("GET", path)
        response = connection.getresponse()
        return response.status, response.read()
    except OSError:
        return None, b""
    finally:
        connection.close()


class Client:
    def __init__(self, host, key, tls=False, port=9000):
        self.host, self.key, self.connection = f"{host}:{port}", key, connect(host, port, tls)

    def request(self, method, path, body=b"", headers=None, status=200):
        """Returns the body of the response, which must have this status. `path` is percent-encoded, and its query is canonical."""
        resource, _, query = path.partition("?")
        now, digest = time.strftime("%Y%m%dT%H%M%SZ", time.gmtime()), hashlib.sha256(body).hexdigest()
        headers = dict(sorted({"host": self.host, "x-amz-content-sha256": digest, "x-amz-date": now, **(headers or {})}.items()))
        signed, scope = ";".join(headers), f"{now[:8]}/us-east-1/s3/aws4_request"
        canonical = "\n".join([method, resource, query, *(f"{name}:{value}" for name, value in headers.items()), "", signed, digest])
        signature = f"AWS4{self.key[1]}".encode()
        for part in [*scope.split("/"), f"AWS4-HMAC-SHA256\n{now}\n{scope}\n{hashlib.sha256(canonical.encode()).hexdigest()}"]:
            signature = hmac.digest(signature, part.encode(), "sha256")
        credential = f"Credential={self.key[0]}/{scope}, SignedHeaders={signed}, Signature={signature.hex()}"
        self.connection.request(method, path, body, {**headers, "authorization": f"AWS4-HMAC-SHA256 {credential}"})
        response = self.connection.getresponse()
        content = response.read()
        assert response.status == status, f"{method} {path}: {response.status} {content[:300]}"
        return content

    def round_trip(self, path, size, headers=None):
        body = os.urandom(size)
        self.request("PUT", path, body, headers)
        assert self.request("GET", path) == body, f"{path} has other content"
        return body


class Load:
    """Writes and reads objects of three sizes during a `with` block. Afterwards, reads the last version of each again."""

    def __init__(self, host, key, bucket):
        self.host, self.key, self.bucket = host, key, bucket
        self.latencies, self.failures, self.objects, self.done = [], [], {}, threading.Event()
        self.threads = [threading.Thread(target=self._run, args=[size], daemon=True) for size in [100, 200_000, 3_000_000]]

    def _run(self, size):
        client, deadline, count = Client(self.host, self.key), time.monotonic() + LOAD_SECONDS_MAX, 0
        while not self.done.wait(0.05) and time.monotonic() < deadline:
            path, start, count = f"/{self.bucket}/{size}-{count % 30}", time.monotonic(), count + 1
            try:
                self.objects[path] = client.round_trip(path, size)
                self.latencies.append(time.monotonic() - start)
            except (AssertionError, OSError, http.client.HTTPException) as error:
                self.failures.append(f"{time.strftime('%T')} after {time.monotonic() - start:.1f} s: {error!r}")
                client.connection.close()

    def __enter__(self):
        for thread in self.threads:
            thread.start()
        return self

    def __exit__(self, error, *_):
        self.done.set()
        for thread in self.threads:
            thread.join()
        if not error:
            assert self.latencies and not self.failures, "\n".join([f"{len(self.failures)} failures", *self.failures[:20]])
            client = Client(self.host, self.key)
            assert all(client.request("GET", path) == body for path, body in self.objects.items())

    def __str__(self):
        return f"none of {2 * len(self.latencies)} requests failed (slowest PUT and GET: {max(self.latencies):.1f} s)"
