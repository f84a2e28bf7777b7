"""A page on another origin uses a bucket, with URLs that the AWS SDK for JavaScript has presigned with its default settings."""
import hashlib
import http.server
import json
import os
import pathlib
import shutil
import subprocess
import threading

from fixtures import run_tests

CLIENTS = pathlib.Path(__file__).parents[1] / "s3/other_clients"
FONT = next(pathlib.Path("/usr/share/fonts").rglob("*.ttf"))
PART_BYTES = 5 << 20


class Application(http.server.BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()
        self.wfile.write(b"<!doctype html><title>An application</title><input type=file>")

    def log_message(self, *_):
        pass


def open_application(server, new_tab, bucket):
    site = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Application)
    threading.Thread(target=site.serve_forever, daemon=True).start()
    origin = f"http://localhost:{site.server_port}"
    server.s3.create_bucket(Bucket=bucket)
    rule = {"AllowedOrigins": [origin], "AllowedMethods": ["GET", "PUT"], "AllowedHeaders": ["*"], "ExposeHeaders": ["ETag"]}
    server.s3.put_bucket_cors(Bucket=bucket, CORSConfiguration={"CORSRules": [rule]})
    tab = new_tab()
    tab.goto(origin)
    return tab


def presign(server, commands):
    """Returns a URL for each pair of a command's name and its input."""
    for name in ["package.json", "presign.mjs"]:
        shutil.copy(CLIENTS / name, server.home)
    subprocess.run(["npm", "install", "--no-audit", "--no-fund", "--silent"], cwd=server.home, check=True)
    environment = {**server.environment, **server.cairn("env"), "AWS_CONFIG_FILE": os.devnull}
    return json.loads(subprocess.check_output(["node", "presign.mjs", json.dumps(commands)], cwd=server.home, env=environment))


def test_file_is_uploaded_in_one_request_and_in_parts(server, new_tab):
    tab = open_application(server, new_tab, "uploads")
    content = hashlib.shake_128().digest(2 * PART_BYTES + 1)
    file = pathlib.Path(server.home, "photo.png")
    file.write_bytes(content)
    tab.set_input_files("input", file)
    whole, in_parts = {"Bucket": "uploads", "Key": "one/ü +.png"}, {"Bucket": "uploads", "Key": "parts.png"}
    upload = {**in_parts, "UploadId": server.s3.create_multipart_upload(**in_parts)["UploadId"]}
    parts = [["UploadPart", {**upload, "PartNumber": number}] for number in [1, 2, 3]]
    whole_url, *part_urls = presign(server, [["PutObject", whole], *parts])
    assert all("x-amz-checksum-crc32=AAAAAA" in url for url in [whole_url, *part_urls]), "the SDK no longer does what this tests"

    def send(url, start, length):
        return tab.evaluate("""async ([url, start, length]) => {
            const file = document.querySelector("input").files[0];
            const response = await fetch(url, { method: "PUT", body: file.slice(start, start + length, file.type) });
            if (!response.ok) throw new Error(await response.text());
            return response.headers.get("ETag");
        }""", [url, start, length])

    send(whole_url, 0, len(content))
    sent = [{"PartNumber": at + 1, "ETag": send(url, at * PART_BYTES, PART_BYTES)} for at, url in enumerate(part_urls)]
    server.s3.complete_multipart_upload(**upload, MultipartUpload={"Parts": sent})
    for name in [whole, in_parts]:
        assert server.s3.get_object(**name)["Body"].read() == content
    assert server.s3.head_object(**whole)["ContentType"] == "image/png"


def test_public_font_loads_with_a_version_in_its_url(server, new_tab):
    tab = open_application(server, new_tab, "assets")
    server.s3.put_object(Bucket="assets", Key="icons.ttf", Body=FONT.read_bytes(), ACL="public-read")
    tab.add_style_tag(content=f"@font-face {{ font-family: Icons; src: url('{server.endpoint}/assets/icons.ttf?v=4.7.0'); }}")
    assert tab.evaluate("async () => (await document.fonts.load('1em Icons')).map(font => font.status)") == ["loaded"]


run_tests(globals())
