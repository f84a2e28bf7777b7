"""Filesystems on loop devices, which can lose everything that was not synced."""

import fcntl
import os
import struct
from pathlib import Path

from nodes import run

FS_IOC_SHUTDOWN = 0x8004587D
NOLOGFLUSH = struct.pack("I", 2)
IMAGE_BYTES = 4 << 30


class Filesystem:
    """Exists within its context, in a sparse image beside the mount point."""

    def __init__(self, kind, path):
        self.kind, self.path, self.image = kind, path, path.with_suffix(".img")

    def __enter__(self):
        self.path.mkdir()
        with self.image.open("xb") as image:
            image.truncate(IMAGE_BYTES)
        run(f"mkfs.{self.kind}", "-q", self.image)
        self.mount()
        return self

    def __exit__(self, *_):
        run("umount", self.path)
        self.image.unlink()
        self.path.rmdir()

    def mount(self):
        # By default, ext4 hides a missing sync before a rename.
        run("mount", "-o", "loop,noauto_da_alloc" if self.kind == "ext4" else "loop", self.image, self.path)

    def commit_journal(self):
        """Acts as another program that syncs a file. New names become durable, but the contents of their files do not."""
        with (self.path / "unrelated").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())

    def shut_down(self):
        descriptor = os.open(self.path, os.O_RDONLY | os.O_DIRECTORY)
        try:
            # If the image were not mounted, the ioctl would stop a filesystem of the machine.
            device = os.fstat(descriptor).st_dev
            backing = Path(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}/loop/backing_file").read_text()
            if not self.image.samefile(backing.rstrip("\n")):
                raise RuntimeError(f"{self.path} is not a mount of {self.image}")
            fcntl.ioctl(descriptor, FS_IOC_SHUTDOWN, NOLOGFLUSH)
        finally:
            os.close(descriptor)

    def remount(self):
        run("umount", self.path)
        self.mount()
