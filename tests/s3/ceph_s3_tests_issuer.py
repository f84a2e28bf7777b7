"""The OpenID Connect issuer that the web identity tests of ceph/s3-tests expect. It signs with the `openssl` program."""
import base64
import contextlib
import http.server
import json
import subprocess
import tempfile
import threading
import time

# The suite fixes everything in this URL but the realm.
PORT, REALM = 8080, "s3-tests"
ISSUER = f"http://localhost:{PORT}/auth/realms/{REALM}"
CLAIMS = {"aud": "s3-tests", "azp": "s3-tests", "sub": "tester"}
TAGS = {"https://aws.amazon.com/tags": {"principal_tags": {"Department": ["Engineering", "Marketing"]}}}


def encode(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def openssl(*arguments, data=b""):
    return subprocess.run(["openssl", *arguments], input=data, capture_output=True, check=True).stdout


def token(key, claims):
    now = int(time.time())
    parts = [{"alg": "RS256", "typ": "JWT", "kid": "1"}, {"iss": ISSUER, "iat": now, "exp": now + 12 * 3600, **claims}]
    signed = ".".join(encode(json.dumps(part).encode()) for part in parts)
    return f"{signed}.{encode(openssl('dgst', '-sha256', '-sign', key, data=signed.encode()))}"


@contextlib.contextmanager
def issuer():
    """Serves a discovery document and a key set, and yields the suite's `webidentity` settings."""
    with tempfile.NamedTemporaryFile() as key:
        key.write(openssl("genrsa", "2048"))
        key.flush()
        modulus = bytes.fromhex(openssl("rsa", "-in", key.name, "-noout", "-modulus").decode().strip().split("=")[1])
        tokens = {"token": token(key.name, CLAIMS), "user_token": token(key.name, {**CLAIMS, **TAGS})}
    documents = {
        "openid-configuration": {"issuer": ISSUER, "jwks_uri": f"{ISSUER}/keys", "id_token_signing_alg_values_supported": ["RS256"]},
        "keys": {"keys": [{"kty": "RSA", "alg": "RS256", "use": "sig", "kid": "1", "n": encode(modulus), "e": "AQAB"}]},
    }

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            document = documents.get(self.path.rsplit("/", 1)[-1])
            self.send_response(200 if document else 404)
            self.send_header("Content-Type", "application/json")
            self.end_headers()
            self.wfile.write(json.dumps(document).encode())

        def log_message(self, *_):
            pass

    with http.server.ThreadingHTTPServer(("127.0.0.1", PORT), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield {**CLAIMS, **tokens, "thumbprint": "0" * 40, "KC_REALM": REALM}
        finally:
            server.shutdown()
