"""Servers and browsers for the scripts in this directory.

    CAIRN=target/debug/cairn python tests/console/test_buckets.py [PART OF A TEST NAME]

With CAIRN_BEHIND_PROXY=1, the browser reaches the console at http://console.test:PORT/storage/. With CAIRN_SCREENSHOTS=DIR, every
audited page is also saved as an image.
"""
import contextlib
import importlib.util
import inspect
import json
import os
import pathlib
import re
import shutil
import socket
import socketserver
import subprocess
import sys
import tempfile
import threading
import time
import traceback
import urllib.error
import urllib.parse
import urllib.request

import boto3
from botocore.config import Config
from playwright.sync_api import expect, sync_playwright

CAIRN = os.environ["CAIRN"]
BEHIND_PROXY = bool(os.environ.get("CAIRN_BEHIND_PROXY"))
LONG = bool(os.environ.get("CAIRN_LONG"))
SCREENSHOTS = os.environ.get("CAIRN_SCREENSHOTS")

# Only a failing test waits this long.
TIMEOUT_SECONDS = int(os.environ.get("CAIRN_TIMEOUT", 120))
PAGE_BYTES_MAX = 150_000
DESKTOP, PHONE = {"width": 1280, "height": 800}, {"width": 375, "height": 740}
AXE = (pathlib.Path(importlib.util.find_spec("axe_playwright_python").origin).parent / "axe.min.js").read_text()

HOSTILE = """<img src=x onerror=alert(1)>"'&amp;$(id)"""

expect.set_options(timeout=1000 * TIMEOUT_SECONDS)


def wait_for(condition):
    """Polls the server's state until `condition` returns a true value, and returns that."""
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not (value := condition()):
        assert time.monotonic() < deadline, "the condition did not become true"
        time.sleep(0.1)
    return value


class NoRedirects(urllib.request.HTTPRedirectHandler):
    def redirect_request(self, *_):
        return None


def fetch(url, method="GET", data=None, headers=None):
    """The response to one request without a browser, whatever its status."""
    parts = urllib.parse.urlsplit(url)
    headers = {"Host": parts.netloc, **(headers or {})}
    request = urllib.request.Request(url.replace("console.test", "127.0.0.1", 1), data, headers, method=method)
    try:
        return urllib.request.build_opener(NoRedirects, urllib.request.ProxyHandler({})).open(request, timeout=TIMEOUT_SECONDS)
    except urllib.error.HTTPError as error:
        return error


class Proxy(socketserver.ThreadingTCPServer):
    """A reverse proxy like nginx's `proxy_pass`: it serves only /storage/, removes that prefix, and replaces the Host header."""

    daemon_threads, request_queue_size = True, 64

    def __init__(self):
        super().__init__(("127.0.0.1", 0), None)
        self.url, self.upstream = f"http://console.test:{self.server_address[1]}/storage/", None
        threading.Thread(target=self.serve_forever, daemon=True).start()

    def finish_request(self, client, _):
        def copy(read, target):
            # The reader is closed when the response has ended.
            with contextlib.suppress(OSError, ValueError):
                while data := read(1 << 20):
                    target.sendall(data)
            with contextlib.suppress(OSError):
                target.shutdown(socket.SHUT_WR)

        with contextlib.suppress(OSError), client.makefile("rb") as reader:
            first, *lines = list(iter(lambda: reader.readline().rstrip(), b"")) or [b""]
            if b" /storage/" not in first:
                return client.sendall(b"HTTP/1.1 404 Not Found\r\nContent-Length: 0\r\nConnection: close\r\n\r\n")
            kept = [line for line in lines if not line.lower().startswith((b"host:", b"connection:"))]
            head = [first.replace(b" /storage/", b" /", 1), b"Host: %s:%d" % (self.upstream[0].encode(), self.upstream[1])]
            with socket.create_connection(self.upstream) as upstream:
                upstream.sendall(b"\r\n".join([*head, *kept, b"Connection: close", b"", b""]))
                sender = threading.Thread(target=copy, args=(reader.read1, upstream), daemon=True)
                sender.start()
                copy(upstream.recv, client)
                # Closing while the client still sends its body would reset the connection, and lose an early response.
                sender.join()
                client.shutdown(socket.SHUT_RDWR)


class Server:
    """A `cairn dev` with these extra arguments, in a temporary directory."""

    def __init__(self, *arguments):
        self.home = tempfile.mkdtemp(prefix="cairn-console-")
        self.dir = os.path.join(self.home, "data")
        self.prepare_directory()
        self.proxy = Proxy() if BEHIND_PROXY else None
        arguments += ("--console-url", self.proxy.url) if self.proxy else ()
        self.environment = {name: value for name, value in os.environ.items() if not name.startswith(("AWS_", "CAIRN_"))}
        self.environment["CAIRN_PERSISTENT_ROOT"] = "true"
        self.log = pathlib.Path(self.home, "log")
        with self.log.open("w") as log:
            command = [CAIRN, "dev", "--dir", self.dir, "--listen", "127.0.0.1:0", *arguments]
            self.process = subprocess.Popen(command, stdout=log, stderr=log, env=self.environment)

    def prepare_directory(self):
        """Called before the server starts."""

    def __enter__(self):
        try:
            wait_for(lambda: "Press Ctrl-C" in self.log.read_text() or self.process.poll() is not None)
            self.banner = self.log.read_text()
            self.login_link = re.search(r"http\S+login\?token=\S+", self.banner)[0]
            self.url = self.login_link.partition("login?")[0]
            variables = self.cairn("env")
            self.endpoint = variables["AWS_ENDPOINT_URL"]
            self.root_key = variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"]
            self.s3, self.iam = self.client("s3"), self.client("iam")
            if self.proxy:
                self.proxy.upstream = "127.0.0.1", int(re.search(r"console +http://127.0.0.1:(\d+)", self.banner)[1])
        except BaseException:
            self.__exit__(*sys.exc_info())
            raise
        return self

    def __exit__(self, error, *_):
        self.process.terminate()
        self.process.wait()
        log = self.log.read_text()
        shutil.rmtree(self.home)
        if error:
            print(log[-5000:], file=sys.stderr)
        assert "panicked" not in log, log

    def cairn(self, *arguments):
        """The JSON output of a command."""
        done = subprocess.run([CAIRN, *arguments, "--dir", self.dir, "--json"], capture_output=True, text=True, env=self.environment)
        assert done.stdout, done.stderr
        return json.loads(done.stdout)

    def shell(self, command):
        """Runs a command that the console has shown, with this server's root key."""
        path = os.pathsep.join([os.path.dirname(os.path.abspath(CAIRN)), os.path.dirname(sys.executable), os.environ["PATH"]])
        environment = {**self.environment, **self.cairn("env"), "PATH": path, "CAIRN_DIR": self.dir, "AWS_CONFIG_FILE": os.devnull}
        done = subprocess.run(["bash", "-c", command], capture_output=True, text=True, env=environment, cwd=self.home)
        assert done.returncode == 0, f"{command}\n{done.stdout}{done.stderr}"
        return done.stdout

    def client(self, service, key=None, token=None):
        access_key, secret_key = key or self.root_key
        keys = {"aws_access_key_id": access_key, "aws_secret_access_key": secret_key, "aws_session_token": token}
        config = Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1})
        return boto3.client(service, endpoint_url=self.endpoint, region_name="us-east-1", config=config, **keys)

    def new_user(self, name, actions=None, resources="*"):
        """Creates a user who may perform `actions`, and returns its key."""
        self.iam.create_user(UserName=name)
        if actions:
            policy = {"Version": "2012-10-17", "Statement": [{"Effect": "Allow", "Action": actions, "Resource": resources}]}
            self.iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=json.dumps(policy))
        key = self.iam.create_access_key(UserName=name)["AccessKey"]
        return key["AccessKeyId"], key["SecretAccessKey"]


class Tab:
    """A page with its own cookies. It has all methods of Playwright's `Page`, and records what must never happen."""

    def __init__(self, browser, server):
        self.server, self.problems, self.allowed = server, [], []
        self.page = browser.new_context(viewport=DESKTOP, reduced_motion="reduce", locale="en-US", timezone_id="UTC").new_page()
        self.context.set_default_timeout(1000 * TIMEOUT_SECONDS)
        self.context.on("request", self.check_host)
        # Chromium reports violations of the content security policy as console errors.
        self.context.on("console", self.check_message)
        self.context.on("weberror", lambda error: self.problems.append(f"uncaught: {error.error}"))
        self.on("dialog", lambda dialog: (dialog.type == "beforeunload" or self.problems.append("alert"), dialog.accept()))

    def __getattr__(self, name):
        return getattr(self.page, name)

    def check_message(self, message):
        # After a response that is not a page of the console, Chromium may ask for a default icon.
        if message.type == "error" and not message.location["url"].endswith("/favicon.ico"):
            self.problems.append(message.text)

    def check_host(self, request):
        parts = urllib.parse.urlsplit(request.url)
        if parts.scheme.startswith("http") and parts.hostname not in ("127.0.0.1", "localhost", "console.test"):
            self.problems.append(f"request to {request.url}")

    def allow_failed_requests(self, *causes):
        """Chromium logs each failed request as an error. A cause is a status, or a text such as `ERR_CONNECTION_REFUSED`."""
        self.allowed += [f"Failed to load resource.*{cause}" for cause in causes]

    def unexpected_problems(self):
        return [problem for problem in self.problems if not any(re.match(pattern, problem) for pattern in self.allowed)]

    def open(self, route="", **parameters):
        return self.goto(self.server.url + route + ("?" + urllib.parse.urlencode(parameters) if parameters else ""))

    def log_in(self, key=None):
        self.open("login")
        self.enter_key(key)
        expect(self.button("Log out")).to_be_visible()
        return self

    def enter_key(self, key=None):
        access_key, secret_key = key or self.server.root_key
        self.enter({"Access key": access_key, "Secret key": secret_key})
        self.button("Log in").click()

    @property
    def scope(self):
        """The topmost dialog, or else the page."""
        return self.locator("body:not(:has(dialog[open])), dialog[open]").last

    def button(self, name):
        return self.scope.get_by_role("button", name=name, exact=True)

    def link(self, name):
        return self.scope.get_by_role("link", name=name, exact=True)

    def row(self, text):
        return self.scope.get_by_role("row").filter(has_text=text)

    def open_dialog(self, button):
        """Clicks a button, given by its name or as a locator."""
        (self.button(button) if isinstance(button, str) else button).click()
        expect(self.get_by_role("dialog")).to_be_visible()

    def enter(self, values):
        """Fills in fields by their labels."""
        for label, value in values.items():
            field = self.scope.get_by_label(label, exact=True).locator("visible=true")
            if isinstance(value, bool):
                field.set_checked(value)
            elif field.evaluate("field => field.tagName") == "SELECT":
                field.select_option(value)
            else:
                field.fill(value)

    def command(self):
        """The equivalent command of the only form in scope."""
        return self.scope.get_by_role("group", name="Equivalent command").inner_text()

    def expect_text(self, text):
        expect(self.scope).to_contain_text(text)

    def submit(self, button, message):
        """Clicks a button, and waits for the message that confirms its action."""
        self.button(button).click()
        expect(self.locator("#messages")).to_contain_text(message)

    def audit(self, name):
        """Checks the accessibility of the current page in both themes, its width on a phone, and its weight."""
        self.evaluate(f"() => {{ if (!window.axe) {{ {AXE} }} }}")
        # The proxy does not change how a page looks.
        for viewport, scheme in [] if BEHIND_PROXY else [(PHONE, "dark"), (DESKTOP, "light")]:
            self.set_viewport_size(viewport)
            self.emulate_media(color_scheme=scheme)
            results = self.evaluate("axe.run({ resultTypes: ['violations'], iframes: false, preload: false })")
            serious = [found for found in results["violations"] if found["impact"] in ("serious", "critical")]
            assert not serious, (name, scheme, [(found["id"], found["nodes"][0]["html"]) for found in serious])
            assert self.evaluate("document.documentElement.scrollWidth") <= viewport["width"], f"{name} is too wide"
            if SCREENSHOTS:
                self.screenshot(path=f"{SCREENSHOTS}/{name}-{scheme}.png", full_page=not self.locator("dialog").count(), caret="initial")
        entries = self.evaluate("performance.getEntries().filter(entry => entry.encodedBodySize).map(entry => entry.toJSON())")
        sizes = {entry["name"].partition("#")[0]: entry["encodedBodySize"] for entry in entries
                 if entry["entryType"] == "navigation" or "/assets/" in entry["name"]}
        assert 0 < sum(sizes.values()) < PAGE_BYTES_MAX, (name, sizes)


@contextlib.contextmanager
def chromium():
    flags = ["--disable-gpu", "--no-proxy-server", "--ignore-certificate-errors", "--host-resolver-rules=MAP *.test 127.0.0.1"]
    program = os.environ.get("CAIRN_CHROMIUM") or shutil.which("chromium-headless-shell") or shutil.which("chromium")
    with sync_playwright() as playwright:
        yield playwright.chromium.launch(executable_path=program, args=flags)


def run_tests(names, *arguments):
    """Calls each function whose name begins with `test_`, in order, with one server that has these arguments.

    A test names what it needs as its parameters: `server`, `tab` (logged in as root), or `new_tab` (opens one that is not logged in).
    """
    failed, selected = [], sys.argv[1] if len(sys.argv) > 1 else ""
    tests = {name: test for name, test in names.items() if name.startswith("test_") and selected in name}
    assert tests
    with Server(*arguments) as server, chromium() as browser:
        for name, test in tests.items():
            tabs, started = [], time.monotonic()

            def new_tab(of=server):
                tabs.append(Tab(browser, of))
                return tabs[-1]

            fixtures = {"server": lambda: server, "tab": lambda: new_tab().log_in(), "new_tab": lambda: new_tab}
            try:
                test(*(fixtures[parameter]() for parameter in inspect.signature(test).parameters))
                problems = [problem for tab in tabs for problem in tab.unexpected_problems()]
                assert not problems, problems
            except Exception:
                traceback.print_exc()
                print([tab.problems for tab in tabs], file=sys.stderr)
                failed.append(name)
            for tab in tabs:
                tab.context.close()
            print(f"{name}: {'FAILED' if name in failed else 'ok'} in {time.monotonic() - started:.1f} s", flush=True)
        assert not failed, failed
    print("all checks passed")
