"""Filesystems on loop devices, which can lose everything that was not synced."""

import fcntl
import os
import struct
import sys
from pathlib import Path

from nodes import run

FS_IOC_SHUTDOWN = 0x8004587D
NOLOGFLUSH = struct.pack("I", 2)
IMAGE_BYTES = 4 << 30

# exFAT has large blocks, and neither holes nor preallocation. It has no journal, so its power is never cut.
MKFS = {
    "ext4": "mkfs.ext4 -q",
    "xfs": "mkfs.xfs -q",
    "btrfs": "mkfs.btrfs -q",
    "ext4-bigalloc": "mkfs.ext4 -q -O bigalloc -C 65536",
    "exfat": "mkfs.exfat -c 128K",
}


def enter_namespaces(home):
    """Runs the script again in private mount and PID namespaces, with a tmpfs at `home`."""
    if not os.environ.get("CAIRN_TEST_NAMESPACE_HOME"):
        os.environ["CAIRN_TEST_NAMESPACE_HOME"] = str(home)
        isolated = "setpriv --pdeathsig KILL unshare --mount --pid --kill-child --mount-proc sh -c".split()
        os.execvp("setpriv", [*isolated, f'mount -t tmpfs none {home} && exec "$@"', "sh", sys.executable, "-B", *sys.argv])


class Filesystem:
    """Exists within its context, in a sparse image beside the mount point."""

    def __init__(self, kind, path, size=IMAGE_BYTES):
        self.size = size
        self.kind, self.path, self.image = kind, path, path.with_suffix(".img")

    def __enter__(self):
        self.path.mkdir()
        with self.image.open("xb") as image:
            image.truncate(self.size)
        run(*MKFS[self.kind].split(), self.image)
        self.mount()
        return self

    def __exit__(self, *_):
        run("umount", self.path)
        self.image.unlink()
        self.path.rmdir()

    def mount(self):
        # By default, ext4 hides a missing sync before a rename.
        options = "loop,noauto_da_alloc" if self.kind.startswith("ext4") else "loop"
        run("mount", "-t", "exfat-fuse" if self.kind == "exfat" else "auto", "-o", options, self.image, self.path)

    def commit_journal(self):
        """Acts as another program that syncs a file. New names become durable, but the contents of their files do not."""
        with (self.path / "unrelated").open("ab", buffering=0) as file:
            file.write(b".")
            os.fsync(file.fileno())

    def shut_down(self):
        if self.kind == "btrfs":
            # Few kernels can shut it down. A copy of the device is the same, if nothing was written meanwhile.
            writes = None
            while writes != (writes := self.image.stat().st_mtime_ns):
                run("cp", "--sparse=always", self.image, self.image.with_suffix(".cut"))
            return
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
        if self.kind == "btrfs":
            self.image.with_suffix(".cut").replace(self.image)
        self.mount()
