"""An OpenID Connect provider that is built on Authlib. The tests of the console use it too."""
import contextlib
import itertools
import logging
import os
import re
import threading
import urllib.parse

import flask
import httpx
import oidc_provider_mock
import werkzeug.serving

logging.disable(logging.INFO)
os.environ["AUTHLIB_INSECURE_TRANSPORT"] = "1"
HTTP = httpx.Client(verify=False, trust_env=False, timeout=120)
HOSTS = itertools.count(2)


class Provider:
    """A provider with a new signing key. With a bearer token, it protects its keys as Kubernetes does."""

    def __init__(self, name=None, tls=None, bearer_token=None):
        app = oidc_provider_mock.app()

        @app.before_request
        def protect_keys():
            is_protected = bearer_token and flask.request.method == "GET"
            if is_protected and flask.request.headers.get("Authorization") != f"Bearer {bearer_token}":
                flask.abort(403)

        @app.after_request
        def remove_style_sheet(response):
            """A browser would fetch it from a CDN, and would report the missing icon as an error."""
            if response.mimetype == "text/html":
                response.data = re.sub(rb"<link[^>]*>", b'<link rel="icon" href="data:,">', response.data)
            return response

        # Each provider has its own address, because a port may be assigned twice.
        host, port = (name or f"127.0.0.{1 if tls else next(HOSTS)}:0").split(":")
        self.server = werkzeug.serving.make_server(host, int(port), app, threaded=True, ssl_context=tls)
        self.name = f"{host}:{self.server.server_port}"
        self.issuer = f"{'https' if tls else 'http'}://{self.name}"
        self.thread = threading.Thread(target=self.server.serve_forever, args=[0.02], daemon=True)
        self.thread.start()

    def close(self):
        self.server.shutdown()
        self.thread.join()

    def token(self, subject="alice", client_id="cairn", claims={}):
        """An ID token from the authorization code flow."""
        HTTP.put(f"{self.issuer}/users/{subject}", json=claims).raise_for_status()
        client = {"client_id": client_id, "redirect_uri": "https://client.example.org/"}
        query = {**client, "response_type": "code", "scope": "openid profile email"}
        redirect = HTTP.post(f"{self.issuer}/oauth2/authorize", params=query, data={"sub": subject})
        code = urllib.parse.parse_qs(urllib.parse.urlsplit(redirect.headers["location"]).query)["code"][0]
        form = {**client, "client_secret": "unused", "grant_type": "authorization_code", "code": code}
        return HTTP.post(f"{self.issuer}/oauth2/token", data=form).json()["id_token"]


def provider(**settings):
    return contextlib.closing(Provider(**settings))
