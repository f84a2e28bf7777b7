"""The recipes of docs/how-to/reverse-proxy.md, with the real proxies, TLS and a port that is not the default."""

import contextlib
import gzip
import hashlib
import http.client
import os
import pathlib
import random
import re
import socket
import ssl
import subprocess

import boto3
from botocore.config import Config
from botocore.exceptions import ClientError
from fixtures import Server, chromium, wait_for

PAGE = (pathlib.Path(__file__).parents[2] / "docs/how-to/reverse-proxy.md").read_text()
S3_HOST, CONSOLE_HOST, WEBSITE_HOST = "localhost", "console.test", "www.site.test"
BLOCK = random.randbytes(1 << 20)


def free_port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def nginx(home, port, recipe):
    """Returns the command, and the file with the certificate to trust."""
    request = f"openssl req -x509 -newkey rsa:2048 -nodes -subj /CN=proxy -addext subjectAltName=DNS:{S3_HOST} -keyout cairn.key -out cairn.crt"
    subprocess.run(request.split(), cwd=home, check=True, capture_output=True)
    paths = "".join(f"{kind}_temp_path {home};" for kind in ["client_body", "proxy", "fastcgi", "uwsgi", "scgi"])
    recipe = recipe.replace("/etc/nginx", str(home)).replace("listen 443", f"listen 127.0.0.1:{port}")
    (home / "conf").write_text(f"daemon off; master_process off; pid {home}/pid; events {{}} http {{ access_log off; {paths}\n{recipe} }}")
    return ["nginx", "-e", "stderr", "-c", home / "conf"], home / "cairn.crt"


def caddyfile(home, port, recipe):
    options = ["admin off", "local_certs", "skip_install_trust", "default_bind 127.0.0.1", "auto_https disable_redirects", f"https_port {port}"]
    (home / "Caddyfile").write_text("\n".join(["{", *options, "}", recipe]))
    return ["caddy", "run"], home / ".local/share/caddy/pki/authorities/local/root.crt"


@contextlib.contextmanager
def proxied(proxy, mistake=("", "")):
    port = free_port()
    urls = f"https://{S3_HOST}:{port}", f"https://{CONSOLE_HOST}:{port}"
    with Server("--drives", "1", "--access-log", "-", "--trusted-proxies", "127.0.0.1", "--s3-url", urls[0], "--console-url", urls[1]) as server:
        recipe = re.search(rf"```{proxy.__name__}\n(.*?)```", PAGE, re.S)[1].replace(*mistake)
        recipe = recipe.replace("s3.example.org {", f"s3.example.org, {WEBSITE_HOST} {{").replace("server_name", f"server_name {WEBSITE_HOST}")
        recipe = recipe.replace("s3.example.org", S3_HOST).replace("console.example.org", CONSOLE_HOST)
        recipe = recipe.replace("127.0.0.1:9000", server.endpoint.removeprefix("http://"))
        recipe = recipe.replace("127.0.0.1:9100", re.search(r"console +http://([^/]+)", server.banner)[1])
        command, authority = proxy(pathlib.Path(server.home), port, recipe)
        server.connect = lambda: http.client.HTTPSConnection(S3_HOST, port, context=ssl.create_default_context(cafile=authority))
        server.aws = f"aws --endpoint-url {urls[0]} --ca-bundle {authority}"
        config = Config(signature_version="s3v4", retries={"total_max_attempts": 1})
        server.s3 = boto3.Session(*server.root_key).client("s3", "us-east-1", endpoint_url=urls[0], verify=str(authority), config=config)

        def is_listening():
            with contextlib.suppress(OSError):
                return server.connect().connect() is None

        with subprocess.Popen(command, cwd=server.home, env={"PATH": os.environ["PATH"] + ":/usr/sbin", "HOME": server.home}) as process:
            try:
                wait_for(is_listening)
                yield server
            finally:
                process.kill()


def check_clients(server, metadata_name):
    s3 = server.s3
    pathlib.Path(server.home, "file").write_bytes(BLOCK * 40)
    server.shell(f"{server.aws} s3 mb s3://proxied && {server.aws} s3 cp file s3://proxied/cli && {server.aws} s3 cp s3://proxied/cli - | cmp - file")
    for key in ["a//b", "ü +%2F?#=;", "a/../b"]:
        s3.put_object(Bucket="proxied", Key=key, Body=BLOCK, Metadata={"with_underscore": "kept"})
        found = s3.get_object(Bucket="proxied", Key=key)
        assert (found["Body"].read(), found["Metadata"]) == (BLOCK, {metadata_name: "kept"})

    compressed = gzip.compress(BLOCK)
    s3.put_object(Bucket="proxied", Key="compressed", Body=compressed, ContentEncoding="gzip")
    url = s3.generate_presigned_url("get_object", {"Bucket": "proxied", "Key": "compressed"})
    connection = server.connect()
    connection.putrequest("GET", url[url.index("/proxied") :], skip_accept_encoding=True)
    connection.endheaders()
    assert connection.getresponse().read() == compressed

    url = s3.generate_presigned_url("put_object", {"Bucket": "proxied", "Key": "large"})
    connection, digest = server.connect(), hashlib.md5()
    connection.request("PUT", url[url.index("/proxied") :], (digest.update(BLOCK) or BLOCK for _ in range(1024)), {"Content-Length": 1 << 30})
    response = connection.getresponse()
    assert (response.status, response.getheader("ETag")) == (200, f'"{digest.hexdigest()}"'), response.read()


def check_console(server):
    with chromium() as browser:
        page = browser.new_page(ignore_https_errors=True)
        page.goto(server.url + "objects?bucket=proxied")
        for label, value in zip(["Access key", "Secret key"], server.root_key):
            page.get_by_label(label, exact=True).fill(value)
        page.get_by_role("button", name="Log in", exact=True).click()
        with page.expect_file_chooser() as chooser:
            page.get_by_role("button", name="Upload files", exact=True).click()
        chooser.value.set_files(pathlib.Path(server.home, "file"))
        page.get_by_role("link", name="file", exact=True).click(timeout=120_000)
        with page.expect_download() as download:
            page.get_by_role("link", name="Download", exact=True).last.click()
        assert pathlib.Path(download.value.path()).read_bytes() == BLOCK * 40


def check_website(server):
    server.s3.create_bucket(Bucket="site")
    server.s3.put_object(Bucket="site", Key="docs/index.html", ContentType="text/html", Body=b"<h1>Documents</h1>")
    server.cairn("website", "publish", "site", "--host", WEBSITE_HOST, "--yes")
    with chromium() as browser:
        page, site = browser.new_page(ignore_https_errors=True), f"https://{WEBSITE_HOST}:{server.connect().port}"
        page.goto(f"{site}/docs")
        assert (page.url, page.inner_text("h1")) == (f"{site}/docs/", "Documents")
        assert page.goto(f"{site}/proxied/cli").status == 404


for proxy, metadata_name in [(nginx, "with_underscore"), (caddyfile, "With_underscore")]:
    with proxied(proxy) as server:
        check_clients(server, metadata_name)
        check_console(server)
        check_website(server)

for mistake, received in [(("$http_host", "$host"), f"header {S3_HOST} and"), ((":9000;", ":9000/;"), "path /proxied/a/b")]:
    with proxied(nginx, mistake) as server:
        try:
            server.s3.get_object(Bucket="proxied", Key="a//b")
            raise AssertionError("the signature was accepted")
        except ClientError as error:
            assert "a proxy has changed" in str(error) and received in str(error), error
        # The response to a HEAD has no body, so only the record of the request can explain it.
        with contextlib.suppress(ClientError):
            server.s3.head_object(Bucket="proxied", Key="a//b")
        wait_for(lambda: any("HEAD" in line and received in line for line in server.log.read_text().splitlines()))
print("all checks passed")
