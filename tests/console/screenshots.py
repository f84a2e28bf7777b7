"""Makes the images in docs/images from real servers. It takes about four minutes, most of them to fill the charts.

    sudo CAIRN=target/debug/cairn unshare --mount python tests/console/screenshots.py

Install the font Inter first; on Debian, it is in the package fonts-inter.
"""
import math
import os
import pathlib
import re
import signal
import subprocess
import time

from fixtures import Server, Tab, chromium, expect

IMAGES = pathlib.Path(__file__).parents[2] / "docs" / "images"
TRAFFIC_SECONDS = 180


class ServerWithDisks(Server):
    """Each drive has its own filesystem. Otherwise the overview warns that they share a disk, or are in memory."""

    def prepare_directory(self):
        self.drives = [os.path.join(self.dir, f"drive-{number}") for number in range(1, 7)]
        for drive in self.drives:
            os.makedirs(drive)
            subprocess.run(["mkfs.ext4", "-q", "-T", "largefile4", "-J", "size=16", f"{drive}.img", "64G"], check=True)
            subprocess.run(["mount", "-o", "loop,noinit_itable", f"{drive}.img", drive], check=True)

    def __exit__(self, *error):
        self.process.terminate()
        self.process.wait()
        subprocess.run(["umount", *self.drives], check=True)
        super().__exit__(*error)


def landscape():
    hills = "".join(
        f'<path fill="{color}" d="M0 {top} Q200 {top - 110} 400 {top - 20} T800 {top - 70} V260 H0Z"/>'
        for top, color in [(150, "#7dbdb5"), (205, "#3b8f86"), (260, "#14554f")]
    )
    sky = '<rect width="800" height="260" fill="#fde9cf"/><circle cx="250" cy="70" r="36" fill="#f6a75b"/>'
    return f'<svg xmlns="http://www.w3.org/2000/svg" width="800" height="260">{sky}{hills}</svg>'.ljust(200_000)


def fill(server):
    for bucket in ["backups", "datasets", "photos"]:
        server.s3.create_bucket(Bucket=bucket)
    server.s3.put_bucket_versioning(Bucket="photos", VersioningConfiguration={"Status": "Enabled"})
    for number, key in enumerate(["2025/a", "2026/a", "raw/a", "coast.jpg", "harbor.jpg", "ridge.jpg", "summit.mp4", "trail.pdf"]):
        server.s3.put_object(Bucket="photos", Key=key, Body=os.urandom(700_000 * (1 + number * 5 % 11)))
    server.s3.put_object(Bucket="photos", Key="2026/hills.svg", Body=landscape(), ContentType="image/svg+xml", Tagging="album=summer")


def generate_traffic(server):
    started, body = time.monotonic(), os.urandom(300_000)
    for number in range(1_000_000):
        if (elapsed := time.monotonic() - started) > TRAFFIC_SECONDS:
            return
        server.s3.put_object(Bucket="datasets", Key=f"part-{number % 500}", Body=body)
        for _ in range(3):
            server.s3.get_object(Bucket="datasets", Key=f"part-{number % 500}")["Body"].read()
        server.s3.list_objects_v2(Bucket="photos")
        time.sleep(0.06 + 0.05 * math.sin(elapsed / 11))


def save(tab, name, height, scheme="light"):
    tab.set_viewport_size({"width": 1280, "height": height})
    tab.emulate_media(color_scheme=scheme)
    tab.evaluate("cairn.refresh()")
    tab.screenshot(path=IMAGES / f"console-{name}.png", caret="initial")


with ServerWithDisks() as server, chromium() as browser:
    tab = Tab(browser, server).log_in()
    fill(server)
    generate_traffic(server)
    save(tab, "overview", 649)

with Server("--processes", "7") as server, chromium() as browser:
    fill(server)
    tab = Tab(browser, server).log_in()
    tab.open("objects", bucket="photos")
    save(tab, "objects", 700)
    tab.open("object", bucket="photos", key="2026/hills.svg")
    save(tab, "object", 945)
    tab.open("cluster")
    os.kill(int(re.findall(r"^node-\d+ +\w+ +(\d+)", server.banner, re.MULTILINE)[-1]), signal.SIGKILL)
    expect(tab.locator("[data-node]").filter(has_text=re.compile("Suspect|Dead"))).to_be_visible()
    save(tab, "cluster", 1030, "dark")
