"""A substitute for a container engine: builds the image's file tree, and runs it in namespaces with a DNS server.

    the check, HAProxy, DNS (10.39.0.1) --- bridge --- one network namespace for each container (10.39.0.N)

All of it is inside namespaces of the check's own, so nothing outlives the check or touches the machine's network.
"""

import itertools
import json
import os
import shlex
import shutil
import signal
import socket
import struct
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path

REPOSITORY = Path(__file__).resolve().parents[2]
GATEWAY = "10.39.0.1"
TIMEOUT_SECONDS = 180

# The DNS records: host name to address.
names = {}
_numbers = itertools.count(2)


def run(*command, **options):
    """Returns the output of a command that must succeed."""
    result = subprocess.run([str(word) for word in command], capture_output=True, text=True, **options)
    assert result.returncode == 0, f"{command} failed:\n{result.stdout}{result.stderr}"
    return result.stdout


def wait_until(what, condition):
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        time.sleep(0.2)


def verified(what):
    print(f"ok: {what}", flush=True)


def isolated(check):
    """Calls `check` in new namespaces and a temporary working directory. Prints the logs if it fails."""
    if os.getpid() != 1:
        script = Path(sys.argv[0]).resolve()
        environment = {name: value for name, value in os.environ.items() if not name.lower().endswith("_proxy")}
        environment["CAIRN"] = str(Path(os.environ["CAIRN"]).resolve())
        signal.signal(signal.SIGTERM, signal.default_int_handler)
        with tempfile.TemporaryDirectory() as directory:
            unshare = ["unshare", "--net", "--mount", "--pid", "--kill-child", "--mount-proc"]
            code = subprocess.call([*unshare, sys.executable, script, *sys.argv[1:]], cwd=directory, env=environment)
            for log in sorted(Path(directory).glob("*.log")) if code else []:
                print(f"--- {log.name}", *log.read_text().splitlines()[-30:], sep="\n")
        sys.exit(code)
    Path("resolv.conf").write_text(f"nameserver {GATEWAY}\n")
    run("mount", "--bind", "resolv.conf", "/etc/resolv.conf")
    run("mount", "-t", "tmpfs", "tmpfs", "/run")
    run("ip", "link", "set", "lo", "up")
    # Without an address of its own, a bridge changes its address whenever a container comes or goes.
    run("ip", "link", "add", "br0", "address", "02:00:00:00:00:01", "up", "type", "bridge")
    run("ip", "address", "add", f"{GATEWAY}/24", "dev", "br0")
    dns = socket.socket(type=socket.SOCK_DGRAM)
    dns.bind((GATEWAY, 53))
    threading.Thread(target=_serve_dns, args=[dns], daemon=True).start()
    check()


def _serve_dns(server):
    while True:
        query, client = server.recvfrom(4096)
        labels, at = [], 12
        while query[at]:
            labels.append(query[at + 1 : at + 1 + query[at]].decode().lower())
            at += 1 + query[at]
        address, answer = names.get(".".join(labels)), b""
        if address and query[at + 1 : at + 3] == b"\0\1":
            answer = struct.pack(">HHHIH", 0xC00C, 1, 1, 1, 4) + socket.inet_aton(address)
        flags = 0x8580 if address else 0x8583  # NOERROR or NXDOMAIN
        server.sendto(query[:2] + struct.pack(">5H", flags, 1, bool(answer), 0, 0) + query[12 : at + 5] + answer, client)


def start_program(*command):
    """Starts a program of this machine, which ends with the check."""
    with open(f"{command[0]}.log", "a") as log:
        return subprocess.Popen(command, stdout=log, stderr=log)


class Image:
    """The result of deploy/Dockerfile, with the program $CAIRN in place of the output of `cargo build`."""

    def __init__(self, target="minimal"):
        self.root, self.environment = Path(f"image-{target}").resolve(), {}
        stage = Path(f"stage-{target}").resolve()
        (stage / "src/target/release").mkdir(parents=True)
        (stage / "src/target/release/cairn").symlink_to(os.environ["CAIRN"])
        for name in ["deploy", "LICENSE"]:
            (stage / "src" / name).symlink_to(REPOSITORY / name)
        in_stage = lambda word: f"{stage}{word}" if word.startswith("/") else word
        steps = (REPOSITORY / "deploy/Dockerfile").read_text().split("\nRUN cargo build")[1].splitlines()[1:]
        assert steps[-1] == "FROM minimal", "the default target is the smaller image"
        for step in [step for step in steps[:-1] if step and not step.startswith("#")]:
            match shlex.split(step):
                case ["RUN", *command]:
                    run(*map(in_stage, command), cwd=stage / "src")
                case ["FROM", "scratch", "AS", "minimal"]:
                    self.root.mkdir(mode=0o755)
                case ["FROM", "minimal", "AS", name]:
                    if name != target:
                        break
                case ["COPY", "--from=build", *owner, source, path]:
                    run("chown", "-hR", owner[0].removeprefix("--chown=") if owner else "0:0", in_stage(source))
                    run("cp", "-aT", in_stage(source), f"{self.root}{path}")
                case ["USER", user]:
                    self.user = user
                case ["ENV", *variables]:
                    self.environment.update(variable.split("=", 1) for variable in variables)
                case ["HEALTHCHECK" | "ENTRYPOINT" | "CMD" as instruction, *_]:
                    setattr(self, instruction.lower(), json.loads(step[step.index("[") :]))
                case ["LABEL" | "EXPOSE", *_]:
                    pass
                case _:
                    raise AssertionError(f"cannot carry out: {step}")

    def volume(self, name):
        """A named volume for /data. Docker fills a new one from the image."""
        if not Path(name).exists():
            run("cp", "-a", self.root / "data", name)
        return Path(name)


class Container:
    """A process with PID 1, a read-only root file system or a `layer` of its own, and an address that no earlier container had."""

    def __init__(self, image, host_names, mounts, environment=None, args=None, user=None, layer=False):
        number = next(_numbers)
        self.name, self.host_names, self.address = host_names[0], host_names, f"10.39.0.{number}"
        self.namespace, self.user = f"c{number}", user or image.user
        self.environment = {**image.environment, **(environment or {})}
        self.log = Path(f"{self.name}.log")
        run("ip", "netns", "add", self.namespace)
        run("ip", "link", "add", f"v{number}", "up", "master", "br0", "type", "veth", "peer", "eth0", "netns", self.namespace)
        setup = f"link set lo up\nlink set eth0 up\naddress add {self.address}/24 dev eth0\nroute add default via {GATEWAY}\n"
        run("ip", "-n", self.namespace, "-batch", "-", input=setup)
        names.update(dict.fromkeys(host_names, self.address))

        root = f"root-{number}"
        run("cp", "-al", image.root, root)
        shutil.copy("resolv.conf", f"{root}/etc")
        Path(root, "etc/hosts").write_text(f"127.0.0.1 localhost\n{self.address} {' '.join(host_names)}\n")
        for target in ["/proc", "/dev", *mounts]:
            Path(root + target).mkdir(parents=True, exist_ok=True)
        how = ["--bind", "-o", "ro", root]
        if layer:
            run("mkdir", f"upper-{number}", f"work-{number}")
            how = ["-t", "overlay", "-o", f"lowerdir={root},upperdir=upper-{number},workdir=work-{number}", "overlay"]
        steps = [
            ["hostname", self.name],
            ["mount", *how, root],
            ["mount", "-t", "proc", "proc", f"{root}/proc"],
            ["mount", "--rbind", "/dev", f"{root}/dev"],
            *(["mount", "--bind", str(source), root + target] for target, source in mounts.items()),
            ["exec", "env", "-i", *(f"{name}={value}" for name, value in self.environment.items())]
            + [shutil.which("chroot"), f"--userspec={self.user}", "--groups=", root, *image.entrypoint, *(args or image.cmd)],
        ]
        unshare = ["nsenter", f"--net=/run/netns/{self.namespace}", "unshare", "--mount", "--uts", "--pid", "--fork"]
        with self.log.open("a") as log:
            print(f"[started at {self.address}]", file=log, flush=True)
            script = " && ".join(map(shlex.join, steps))
            self.process = subprocess.Popen([*unshare, "sh", "-c", script], stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        wait_until(f"{self.name} has started", lambda: self.process.poll() is not None or self._pid())

    def _pid(self):
        found = subprocess.run(["pgrep", "-x", "-P", str(self.process.pid), "cairn"], capture_output=True, text=True)
        return found.stdout.strip()

    def spawn(self, *command):
        """Starts a command in the container."""
        assert self.process.poll() is None, f"{self.name} has exited"
        user, group = self.user.split(":")
        nsenter = [shutil.which("nsenter"), "-t", self._pid(), "-m", "-u", "-n", "-p", "-r", "-w", "-S", user, "-G", group]
        pipes = {"stdout": subprocess.PIPE, "stderr": subprocess.PIPE}
        return subprocess.Popen([*nsenter, *command], env=self.environment, text=True, **pipes)

    def execute(self, *command):
        process = self.spawn(*command)
        output = process.communicate(timeout=TIMEOUT_SECONDS)
        return subprocess.CompletedProcess(command, process.returncode, *output)

    def output(self, *command):
        result = self.execute(*command)
        assert result.returncode == 0, result
        return result.stdout

    def stop(self, how=signal.SIGTERM):
        """Stops the process, and removes the container's address and names."""
        os.kill(int(self._pid()), how)
        code = self.process.wait(TIMEOUT_SECONDS)
        assert code == 0 or how == signal.SIGKILL, f"{self.name} exited with {code}"
        for name in self.host_names:
            names.pop(name, None)
        run("ip", "-n", self.namespace, "link", "delete", "eth0")
