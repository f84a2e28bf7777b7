"""A tenant attacks all pools of a node at once, while another account works from the same address without retries.

The server has a memory budget of 1 GiB, and its process id is in CAIRN_PID. Further arguments select attacks by name.
"""
import base64
import contextlib
import hashlib
import http.client
import json
import os
import re
import resource
import select
import socket
import sys
import threading
import time
import urllib.parse

from botocore.auth import S3SigV4Auth, SigV4Auth
from botocore.awsrequest import AWSRequest

from fixtures import ENDPOINT, allow, new_account, new_user, policy, session, trust

MIB = 1 << 20
IS_LONG = "CAIRN_LONG" in os.environ
CONNECTIONS = 1000 if IS_LONG else 150
# The long attack outlasts the timeouts for memory and for transfers.
ATTACK_SECONDS = 70 if IS_LONG else 0
LOGGED_BUCKETS = 40
# More than the fetches that a node runs at once.
PROVIDERS = 40
SERVER = urllib.parse.urlsplit(ENDPOINT)
FILLER = memoryview(b" " * (8 * MIB))


class Signer(S3SigV4Auth):
    def payload(self, request):
        return request.context["payload"]


def signed(key, method, target, headers, payload="UNSIGNED-PAYLOAD"):
    request = AWSRequest(method, ENDPOINT + target, headers=headers)
    request.context["payload"] = payload
    if key:
        Signer(key.credentials, "s3", "us-east-1").add_auth(request)
    return [(name.lower(), value) for name, value in request.headers.items()]


def head(key, method, target, length=0, headers=(), **options):
    fields = signed(key, method, target, {"content-length": str(length), **dict(headers)}, **options)
    lines = [f"{method} {target} HTTP/1.1", f"host: {SERVER.netloc}", *(f"{name}: {value}" for name, value in fields)]
    return "\r\n".join([*lines, "", ""]).encode()


def unfinished(key, method, target, length, **options):
    return [head(key, method, target, length, **options), FILLER[: length - 1]]


def signed_chunk(key, _):
    headers = {"x-amz-decoded-content-length": "1"}
    start = head(key, "PUT", "/hostile/k", 2 * MIB, headers, payload="STREAMING-AWS4-HMAC-SHA256-PAYLOAD")
    return [start, f"{MIB:x};chunk-signature={'0' * 64}\r\n".encode(), FILLER[: MIB - 1]]


def log_records(key, number):
    headers = {"user-agent": '"' * 7000, "referer": '"' * 7000, "connection": "close"}
    return [head(key, "GET", f"/logged-{number % LOGGED_BUCKETS}/missing", headers=headers)]


def password_hashing(key, _):
    return [head(key, "GET", "/minio/admin/v3/list-users", headers={"connection": "close"}, payload=hashlib.sha256().hexdigest())]


def exchange(port, pieces):
    """The response to a request on a new connection, and its body."""
    with socket.create_connection((SERVER.hostname, port), timeout=60) as connection:
        connection.sendall(b"".join(pieces))
        response = http.client.HTTPResponse(connection)
        response.begin()
        return response, response.read()


CONSOLE = urllib.parse.urlsplit(exchange(SERVER.port, [head(None, "GET", "/", headers={"accept": "text/html"})])[0].headers["location"])
FORM = {"content-type": "application/x-www-form-urlencoded"}
CLOSE = {"connection": "close"}


def console_head(cookie, method, target, length=0):
    request = head(None, method, target, length, {**FORM, "cookie": cookie, "sec-fetch-site": "same-origin"})
    return request.replace(SERVER.netloc.encode(), CONSOLE.netloc.encode())


def console_login(key):
    """Returns the cookie."""
    form = urllib.parse.urlencode({"access_key": key.access_key, "secret_key": key.secret_key}).encode()
    response, _ = exchange(CONSOLE.port, [console_head("", "POST", "/login", len(form)), form])
    return response.headers["set-cookie"].split(";")[0]


def admin(key, method, path, **fields):
    body = json.dumps(fields).encode() if fields else b""
    return [head(key, method, f"/.cairn/v1/{path}", len(body), CLOSE, payload=hashlib.sha256(body).hexdigest()) + body]


def administer(key, method, path, **fields):
    response, body = exchange(SERVER.port, admin(key, method, path, **fields))
    assert response.status < 300, (path, body)
    return json.loads(body)


def enable_history(owner, bucket, **settings):
    administer(owner, "POST", "history/settings", bucket=bucket, settings={"window_seconds": 3600, **settings})


def list_roles(key, _):
    request = AWSRequest("POST", f"{ENDPOINT}/", data=b"Action=ListRoles", headers=FORM)
    SigV4Auth(key.credentials, "iam", "us-east-1").add_auth(request)
    return [head(None, "POST", "/", len(request.data), request.headers.items()), request.data]


def issuer(number):
    """A tenant cannot reach loopback addresses, so each fetch fails after it has had its turn."""
    return f"https://localhost/{number % PROVIDERS}"


def web_identity(owner, number):
    claims = {"iss": issuer(number), "aud": "cairn", "sub": "any", "exp": int(time.time()) + 3600}
    token = b".".join(base64.urlsafe_b64encode(json.dumps(part).encode()).rstrip(b"=") for part in [{"alg": "RS256"}, claims, "forged"])
    role = owner.arn.replace(":root", ":role/role-0")
    fields = {"Action": "AssumeRoleWithWebIdentity", "RoleArn": role, "RoleSessionName": "any", "WebIdentityToken": token}
    form = urllib.parse.urlencode(fields).encode()
    return [head(None, "POST", "/", len(form), {**FORM, **CLOSE}), form]


def add_identities(owner, providers, roles):
    """Each role takes 57 kB in a listing."""
    for number in range(providers):
        owner.iam.create_open_id_connect_provider(Url=issuer(number), ClientIDList=["cairn"])
    document = trust(owner.arn, Condition={"StringEquals": {"sts:ExternalId": "{" * 19_000}})
    for number in range(roles):
        owner.iam.create_role(RoleName=f"role-{number}", AssumeRolePolicyDocument=document)


# What each kind of connection sends. It reads nothing, and is opened again when the server closes it.
ATTACKS = {
    "admin": lambda key, _: unfinished(key, "POST", "/.cairn/v1/identities", MIB, payload="0" * 64),
    "minio": lambda key, _: unfinished(key, "PUT", "/minio/admin/v3/update-group-members", MIB, payload="0" * 64),
    "sts": lambda *_: unfinished(None, "POST", "/?Action=AssumeRoleWithWebIdentity", MIB // 8),
    "document": lambda key, _: unfinished(key, "POST", "/hostile?delete=", 8 * MIB, headers={"content-md5": "A" * 22 + "=="}),
    "small-upload": lambda key, _: unfinished(key, "PUT", "/hostile/k", MIB),
    "large-upload": lambda key, _: [head(key, "PUT", "/hostile/k", 1 << 30, {"x-padding": "a" * 14_000}), FILLER[:MIB]],
    "signed-chunk": signed_chunk,
    "download": lambda key, _: [head(key, "GET", "/hostile/large")],
    "public-download": lambda *_: [head(None, "GET", "/hostile/large")],
    "listing": lambda key, _: [head(key, "GET", "/hostile")],
    "long-poll": lambda key, _: [head(key, "GET", "/hostile?events=s3%3AObjectRemoved%3A%2A")],
    "log-records": log_records,
    "password-hashing": password_hashing,
    "iam-listing": list_roles,
    "console-form": lambda cookie, _: [console_head(cookie, "POST", "/bucket-create", MIB // 2), FILLER[: MIB // 2 - 1]],
    "console-page": lambda cookie, _: [console_head(cookie, "GET", "/objects?bucket=hostile")],
    "fetch": web_identity,
    "fork": lambda key, number: admin(key, "POST", "history/fork", bucket="hostile", name=f"fork-{number}"),
    "snapshot": lambda key, number: admin(
        key, "POST", "history/snapshots", bucket=f"logged-{number % LOGGED_BUCKETS}", name=f"snapshot-{number}"
    ),
    # Its keys belong to a user with large policies.
    "policies": lambda key, _: unfinished(key, "PUT", "/hostile/k", 100),
}


class Attack(threading.Thread):
    def __init__(self, clients):
        super().__init__(daemon=True)
        self.closed = clients
        self.open = {}
        self.poll = select.poll()
        self.opened = 0
        self.invalid = {}
        self.is_established = threading.Event()
        self.is_over = threading.Event()

    def connect(self, client):
        name, key = client
        connection = socket.socket()
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 128 * 1024)
        connection.connect((SERVER.hostname, CONSOLE.port if name.startswith("console") else SERVER.port))
        connection.setblocking(False)
        self.open[connection.fileno()] = (client, connection, ATTACKS[name](key, self.opened))
        self.poll.register(connection, select.POLLOUT | select.POLLRDHUP)
        self.opened += 1

    def advance(self, descriptor, events):
        client, connection, pieces = self.open[descriptor]
        try:
            if events != select.POLLOUT:
                raise ConnectionResetError
            pieces[0] = pieces[0][connection.send(pieces[0]) :]
        except BlockingIOError:
            return
        except ConnectionError:
            with contextlib.suppress(ConnectionError):
                response = connection.recv(4096)
                if re.match(rb"HTTP/1.1 ([34]|50[01])", response) and not re.search(rb"RequestTimeout|too slowly|NoSuchKey|IDPCommunicationError", response):
                    self.invalid[client[0]] = response
            self.poll.unregister(connection)
            del self.open[descriptor]
            connection.close()
            self.closed.append(client)
            return
        if not pieces[0]:
            pieces.pop(0)
        if not pieces:
            self.poll.modify(connection, select.POLLRDHUP)

    def run(self):
        while not self.is_over.is_set():
            while self.closed:
                self.connect(self.closed.pop())
            while ready := self.poll.poll(100):
                for descriptor, events in ready:
                    self.advance(descriptor, events)
            self.is_established.set()
        for _, connection, _ in self.open.values():
            connection.close()


def log_buckets(owner, target, buckets):
    owner.s3.create_bucket(Bucket=target)
    delivery = allow("s3:PutObject", f"arn:aws:s3:::{target}/*", Principal={"Service": "logging.s3.amazonaws.com"})
    owner.s3.put_bucket_policy(Bucket=target, Policy=policy(delivery))
    for bucket in buckets:
        owner.s3.create_bucket(Bucket=bucket)
        status = {"LoggingEnabled": {"TargetBucket": target, "TargetPrefix": f"{bucket}/"}}
        owner.s3.put_bucket_logging(Bucket=bucket, BucketLoggingStatus=status)


def add_long_keys(owner, bucket, count):
    """Each key takes several kB in a listing."""
    for number in range(count):
        owner.s3.put_object(Bucket=bucket, Key=f"{number}{'&' * 1000}")


def hostile_clients():
    tenant = new_account()
    log_buckets(tenant, "hostile-logs", [f"logged-{number}" for number in range(LOGGED_BUCKETS)])
    tenant.s3.create_bucket(Bucket="hostile")
    tenant.s3.put_bucket_policy(Bucket="hostile", Policy=policy(allow("s3:GetObject", "arn:aws:s3:::hostile/*", Principal="*")))
    tenant.s3.put_object(Bucket="hostile", Key="large", Body=bytes(FILLER))
    add_long_keys(tenant, "hostile", 500 if IS_LONG else 60)
    add_identities(tenant, PROVIDERS, 100 if IS_LONG else 10)
    enable_history(tenant, "hostile")
    for number in range(LOGGED_BUCKETS):
        enable_history(tenant, f"logged-{number}", schedule={"every_seconds": 1, "keep": 2, "protected": False})
    cookie = console_login(tenant)
    users = [new_user(allow("*"), root=tenant) for _ in range(4)]
    heavy = new_user(allow("*"), root=tenant)
    statement = allow("s3:GetObject", Condition={"StringLike": {"aws:Referer": ["a"] * 1400}})
    for number in range(5):
        document = json.dumps(json.loads(policy(statement)), separators=(",", ":"))
        heavy.iam.put_user_policy(UserName=heavy.name, PolicyName=f"large-{number}", PolicyDocument=document)
    names = sys.argv[2:] or list(ATTACKS)
    clients = []
    for number in range(CONNECTIONS):
        name = names[number % len(names)]
        owner = heavy if name == "policies" else users[number % len(users)]
        key = session(owner.sts.get_session_token())
        # Such a temporary key may not list identities.
        others = {"password-hashing": owner, "iam-listing": owner, "fetch": tenant, "console-form": cookie, "console-page": cookie}
        clients.append((name, others.get(name, key)))
    return clients


def work(victim, number):
    """Uses each API on a new connection. Returns the ids of the requests to its bucket."""
    s3 = victim.client("s3")
    responses = []
    for length in [100, 100_000, MIB, 6 * MIB]:
        body = os.urandom(length)
        responses.append(s3.put_object(Bucket="victim", Key="key", Body=body))
        responses.append(s3.get_object(Bucket="victim", Key="key"))
        assert responses[-1]["Body"].read() == body
    responses.append(s3.list_objects_v2(Bucket="victim"))
    keys = [{"Key": "key"}, *({"Key": f"{index:01000}"} for index in range(100))]
    responses.append(s3.delete_objects(Bucket="victim", Delete={"Objects": keys}))
    assert "Errors" not in responses[-1]
    victim.client("iam").create_user(UserName=f"user-{number}")
    victim.client("sts").get_session_token()
    for target in ["/.cairn/v1/identities?kind=user", "/minio/admin/v3/list-users"]:
        with socket.create_connection((SERVER.hostname, SERVER.port), timeout=60) as connection:
            connection.sendall(head(victim, "GET", target, payload=hashlib.sha256().hexdigest()))
            response = connection.recv(4096)
            assert response.startswith(b"HTTP/1.1 200"), (target, response)
    victim.client("iam").list_roles()
    assert exchange(CONSOLE.port, [console_head(console_login(victim), "GET", "/objects?bucket=victim")])[0].status == 200
    assert b"IDPCommunicationError" in exchange(SERVER.port, web_identity(victim, 0))[1]
    administer(victim, "POST", "history/snapshots", bucket="victim", name=f"snapshot-{number}")
    administer(victim, "POST", "history/fork", bucket="victim", name=f"victim-{number}")
    deadline = time.monotonic() + 120
    while administer(victim, "GET", f"history/job?bucket=victim-{number}&wait=10")["state"] != "finished":
        assert time.monotonic() < deadline, "the fork has not finished"
    return {response["ResponseMetadata"]["RequestId"] for response in responses}


def wait_until_logged(victim, ids):
    deadline = time.monotonic() + 120
    while True:
        for entry in victim.s3.list_objects_v2(Bucket="victim-logs").get("Contents", []):
            ids = ids - set(victim.s3.get_object(Bucket="victim-logs", Key=entry["Key"])["Body"].read().decode().split())
        if not ids:
            return
        assert time.monotonic() < deadline, f"{len(ids)} requests are missing from the access log"
        time.sleep(0.2)


def peak_mib():
    with open(f"/proc/{os.environ['CAIRN_PID']}/status") as status:
        return int(re.search(r"VmHWM:\s*(\d+)", status.read())[1]) // 1024


def main():
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    victim = new_account()
    log_buckets(victim, "victim-logs", ["victim"])
    add_long_keys(victim, "victim", 30)
    add_identities(victim, 1, 2)
    enable_history(victim, "victim")
    attack = Attack(hostile_clients())
    attack.start()
    assert attack.is_established.wait(300)
    ids = set()
    rounds = []
    try:
        while sum(rounds) <= ATTACK_SECONDS:
            started = time.monotonic()
            ids |= work(victim, len(rounds))
            rounds.append(time.monotonic() - started)
    finally:
        print(f"{attack.opened} hostile connections, peak memory {peak_mib()} MiB")
    print(f"{len(rounds)} rounds with {len(ids)} logged requests, the slowest in {max(rounds):.1f} s")
    assert attack.is_alive()
    attack.is_over.set()
    attack.join()
    assert not attack.invalid, f"these attacks did not reach their pool: {attack.invalid}"
    wait_until_logged(victim, ids)
    assert peak_mib() <= 1024 * 1.1
    print("all checks passed")


main()
