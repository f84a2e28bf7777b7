"""Makes every kind of change on a cluster, and checks its record. It prints each request that it has checked, for `trail.rs`.

The caller is a role that a user has assumed, because that is the hardest principal to name.
"""
import base64
import contextlib
import functools
import http.server
import json
import os
import pathlib
import subprocess
import threading
import time

from admin_fixtures import admin, cairn, log, run
from fixtures import ENDPOINT, ROOT, Caller, allow, new_role, new_user, policy, run_tests, trust
from sso_files import DIR, file

SERVER_DIR = pathlib.Path(os.environ["CAIRN_SERVER_DIR"])
USER = new_user(allow("sts:AssumeRole"))
CALLER = USER.assume(new_role(trust(USER.arn), allow("*"), name="operator"))
PRINCIPAL = {"user": USER.name, "origin_key": USER.access_key, "assumed_role": "operator/test", "source": "127.0.0.1"}

# Every secret that this script chooses contains this text.
SECRET = "never-record-this"
SECRETS = [SECRET, ROOT.secret_key, USER.secret_key, CALLER.secret_key, CALLER.token]
READ = policy(allow("s3:GetObject", Condition={"StringEquals": {"aws:Referer": SECRET}}))


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        self.send_response(200)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


RECEIVER = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=RECEIVER.serve_forever, daemon=True).start()
HOOK = f"http://127.0.0.1:{RECEIVER.server_port}/{SECRET}?token={SECRET}"


def get(path):
    status, text = admin(ROOT, "GET", f"/.cairn/v1/{path}")
    assert status == 200, (path, text)
    return json.loads(text)


def wait_until(condition):
    deadline = time.monotonic() + 120
    while not condition():
        assert time.monotonic() < deadline, "timed out"
        time.sleep(0.1)


@contextlib.contextmanager
def recorded(request, words, principal=PRINCIPAL):
    start = get("log?audit=true")["applied"] + 1
    yield
    check(request, words, start, principal)


def check(request, words, start, principal=PRINCIPAL):
    """Asserts that a record from this index on has these words, and that those records name the principal."""
    records = get(f"log?audit=true&from={start}")["changes"]
    matching = [record for record in records if words in record["description"]]
    assert matching, (request, words, records)
    for record in matching + [record for record in records if record["access_key"]]:
        assert {name: record[name] for name in principal} == principal, (request, record)
    print("recorded:", request)


def send(method, path, body, caller=CALLER):
    status, text = admin(caller, method, f"/.cairn/v1/{path}", body)
    assert status < 300, (path, status, text)
    response = json.loads(text or "{}")
    SECRETS.extend(key["secret_key"] for key in (response, response.get("key")) if isinstance(key, dict) and "secret_key" in key)
    return response


def post(path, words, /, **body):
    with recorded(f"POST {path}", words):
        return send("POST", path, body)


def delete(template, name, words):
    with recorded(f"DELETE {template}", words):
        send("DELETE", template.split("{")[0] + name, None)


def call(service, method, words, **parameters):
    client = getattr(CALLER, service)
    with recorded(f"{service} {client.meta.method_to_api_mapping[method]}", words):
        return getattr(client, method)(**parameters)


iam = functools.partial(call, "iam")


def mc(route, words, line):
    url = ENDPOINT.replace("://", f"://{CALLER.access_key}:{CALLER.secret_key}:{CALLER.token}@")
    with recorded(f"minio {route}", words):
        done = subprocess.run(["mc", *line.split()], env={**os.environ, "MC_HOST_s": url, "MC_CONFIG_DIR": str(DIR / "mc")}, capture_output=True)
        assert done.returncode == 0, done


def new_bucket(name, objects=1):
    ROOT.s3.create_bucket(Bucket=name)
    for number in range(objects):
        ROOT.s3.put_object(Bucket=name, Key=str(number), Body=b"content")


def test_iam():
    user, group, role = {"UserName": "ada"}, {"GroupName": "team"}, {"RoleName": "job"}
    iam("create_user", "created user first", UserName="first")
    iam("update_user", "renamed user first to ada", UserName="first", NewUserName="ada")
    iam("create_group", "created group first", GroupName="first")
    iam("update_group", "renamed group first to team", GroupName="first", NewGroupName="team")
    iam("create_role", "created role job", **role, AssumeRolePolicyDocument=trust(ROOT.arn))
    iam("update_role", "limited the sessions of role job to 2h", **role, MaxSessionDuration=7200)
    iam("update_role_description", "changed the description of role job", **role, Description="nightly")
    iam("update_assume_role_policy", f"for {USER.arn}", **role, PolicyDocument=trust(USER.arn))
    iam("add_user_to_group", "added user ada to group team", **user, **group)
    iam("remove_user_from_group", "removed user ada from group team", **user, **group)

    key = iam("create_access_key", "of user ada", **user)["AccessKey"]
    SECRETS.append(key["SecretAccessKey"])
    iam("update_access_key", f"disabled access key {key['AccessKeyId']}", **user, AccessKeyId=key["AccessKeyId"], Status="Inactive")
    iam("delete_access_key", f"removed access key {key['AccessKeyId']}", **user, AccessKeyId=key["AccessKeyId"])

    created = iam("create_policy", "Allow s3:GetObject on * with conditions on aws:Referer", PolicyName="read", PolicyDocument=READ)
    managed = {"PolicyArn": created["Policy"]["Arn"]}
    iam("create_policy_version", "versions of policy read", **managed, PolicyDocument=policy(allow("s3:*")))
    iam("set_default_policy_version", "put version 2 of policy read into effect (Allow s3:* on *)", **managed, VersionId="v2")
    iam("delete_policy_version", "versions of policy read", **managed, VersionId="v1")
    for kind, holder in [("user", user), ("group", group), ("role", role)]:
        iam(f"put_{kind}_policy", "the inline policy own (Allow", **holder, PolicyName="own", PolicyDocument=READ)
        iam(f"delete_{kind}_policy", f"removed the inline policy own from {kind}", **holder, PolicyName="own")
        iam(f"attach_{kind}_policy", f"attached policy read to {kind}", **holder, **managed)
        iam(f"detach_{kind}_policy", f"detached policy read from {kind}", **holder, **managed)

    oidc = "open_id_connect_provider"
    created = iam(f"create_{oidc}", "the issuer https://issuer.invalid", Url="https://issuer.invalid", ClientIDList=["a"])
    provider = {"OpenIDConnectProviderArn": created["OpenIDConnectProviderArn"]}
    iam(f"add_client_id_to_{oidc}", "the client ids a, b,", **provider, ClientID="b")
    iam(f"remove_client_id_from_{oidc}", "the client ids b,", **provider, ClientID="a")
    iam(f"update_{oidc}_thumbprint", "issuer.invalid", **provider, ThumbprintList=["a" * 40])
    for kind, entity in [("user", user), ("role", role), ("policy", managed), (oidc, provider)]:
        iam(f"tag_{kind}", "to team=red", **entity, Tags=[{"Key": "team", "Value": "red"}])
        iam(f"untag_{kind}", "to none", **entity, TagKeys=["team"])
    for kind, entity in [("user", user), ("group", group), ("role", role), ("policy", managed), (oidc, provider)]:
        iam(f"delete_{kind}", "deleted ", **entity)


def test_minio():
    new_bucket("minio-quota")
    mc("PUT set-bucket-quota", "a quota of 1048576 bytes", "quota set s/minio-quota --size 1MiB")
    mc("PUT add-user", "created user grace", f"admin user add s grace {SECRET}")
    mc("PUT set-user-status", "disabled access key grace", "admin user disable s grace")
    mc("PUT update-group-members", "added user grace to group staff", "admin group add s staff grace")
    mc("PUT add-canned-policy", "created policy canned", f"admin policy create s canned {file(READ)}")
    mc("POST idp/builtin/policy/attach", "attached policy canned", "admin policy attach s canned --user grace")
    mc("POST idp/builtin/policy/detach", "detached policy canned", "admin policy detach s canned --user grace")
    mc("DELETE remove-canned-policy", "deleted policy canned", "admin policy remove s canned")
    add = f"admin user svcacct add s grace --access-key job --secret-key {SECRET} --policy {file(READ)}"
    mc("PUT add-service-account", "added access key job of user grace, restricted by", add)
    mc("POST update-service-account", "replaced access key job", f"admin user svcacct edit s job --secret-key {SECRET}-2")
    mc("DELETE delete-service-account", "removed access key job", "admin user svcacct rm s job")
    mc("DELETE remove-user", "deleted user grace", "admin user rm s grace")


def test_identities():
    user = {"kind": "user", "name": "app"}
    changes = [{"grant": {"bucket": "photos", "access": "read-write"}}, {"add_key": {}}]
    key = post("identities", "(read-write access to photos)", **user, changes=changes)["key"]["access_key"]
    post("identities/change", "added access key chosen", **user, changes=[{"import_key": {"access_key": "chosen", "secret_key": SECRET}}])
    post("keys/change", f"disabled access key {key} of user app", access_key=key, action="disable")
    post("limits", "gave user app a rate of 5 requests", **user, requests=5)
    post("identities/remove", "deleted user app", **user)
    account = post("accounts", "created account tenant", name="tenant")
    post("keys/root", "of account tenant", account="tenant")
    post("buckets/limit", "set the bucket limit of account tenant to 7", account="tenant", max=7)
    delete("accounts/{name}", "tenant", f"deleted account tenant with the id {account['id']}")

    settings = {"issuer": "https://sso.invalid", "client_ids": ["cairn"]}
    post("sso/oidc", "the issuer https://sso.invalid", settings=settings, client_secret=SECRET, skip_test=True)
    settings = {"url": "ldaps://ldap.invalid", "bind_dn": "cn=cairn", "user_base": "ou=people", "mapping": {"by_name": True}}
    settings.update(user_filter="(uid={username})", group_filter="(member={dn})", username_attribute="uid")
    post("sso/ldap", "the server ldaps://ldap.invalid", settings=settings, bind_password=SECRET, skip_test=True)
    post("sso/revoke", "ended the temporary keys of", name="sso.invalid")
    post("sso/remove", "deleted ", name="sso.invalid")


def test_master_keys():
    for path in SERVER_DIR.rglob("master.keys"):
        with path.open("a") as keys:
            keys.write(f"\nsecond {base64.b64encode(bytes(range(32))).decode()}\nthird {base64.b64encode(bytes(range(1, 33))).decode()}\n")
    post("kms/reload", "requested")
    post("kms/rewrap", "second", **{"from": "second", "to": "third", "keys_per_second": 100})
    post("kms/rewrap/stop", "requested")


def test_bucket_settings():
    def s3(method, words, **parameters):
        call("s3", method, words, Bucket="settings", **parameters)

    new_bucket("access-logs")
    post("targets", "added target hook (webhook at http://127.0.0.1:", name="hook", kind="webhook", url=HOOK, secret=SECRET)
    s3("create_bucket", "created the bucket")
    s3("put_bucket_acl", "READ for everyone", ACL="public-read")
    s3("put_bucket_acl", "removed the ACL", ACL="private")
    s3("put_bucket_versioning", "enabled versioning", VersioningConfiguration={"Status": "Enabled"})
    lock = {"ObjectLockEnabled": "Enabled", "Rule": {"DefaultRetention": {"Mode": "GOVERNANCE", "Days": 3}}}
    s3("put_object_lock_configuration", "a default retention of 3d in governance mode", ObjectLockConfiguration=lock)
    s3("put_bucket_accelerate_configuration", "acceleration to off", AccelerateConfiguration={"Status": "Suspended"})
    logging = {"LoggingEnabled": {"TargetBucket": "access-logs", "TargetPrefix": "a/"}}
    delivery = {"Service": "logging.s3.amazonaws.com"}
    ROOT.s3.put_bucket_policy(Bucket="access-logs", Policy=policy(allow("s3:PutObject", "arn:aws:s3:::access-logs/*", Principal=delivery)))
    s3("put_bucket_logging", "set access logging to bucket access-logs", BucketLoggingStatus=logging)
    s3("put_bucket_logging", "removed access logging", BucketLoggingStatus={})
    rules = {"QueueConfigurations": [{"QueueArn": "arn:cairn:sqs::hook:queue", "Events": ["s3:ObjectCreated:*"]}]}
    s3("put_bucket_notification_configuration", "to target hook", NotificationConfiguration=rules)
    s3("put_bucket_notification_configuration", "the notification rules", NotificationConfiguration={})

    encryption = {"Rules": [{"ApplyServerSideEncryptionByDefault": {"SSEAlgorithm": "AES256"}}]}
    lifecycle = {"Rules": [{"ID": "old", "Status": "Enabled", "Filter": {}, "Expiration": {"Days": 1}}]}
    cors = {"CORSRules": [{"AllowedMethods": ["GET"], "AllowedOrigins": ["*"]}]}
    public = allow("s3:GetObject", "arn:aws:s3:::settings/*", Principal="*", Condition={"StringEquals": {"aws:Referer": SECRET}})
    for setting, words, parameters in [
        ("bucket_encryption", "the default master key", {"ServerSideEncryptionConfiguration": encryption}),
        ("bucket_tagging", "team=red", {"Tagging": {"TagSet": [{"Key": "team", "Value": "red"}]}}),
        ("bucket_lifecycle_configuration", "old (deletes objects after 1d)", {"LifecycleConfiguration": lifecycle}),
        ("bucket_cors", "GET from *", {"CORSConfiguration": cors}),
        ("bucket_website", "the index page a.html", {"WebsiteConfiguration": {"IndexDocument": {"Suffix": "a.html"}}}),
        ("bucket_ownership_controls", "ObjectWriter", {"OwnershipControls": {"Rules": [{"ObjectOwnership": "ObjectWriter"}]}}),
        ("bucket_policy", "Allow s3:GetObject on arn:aws:s3:::settings/* for *", {"Policy": policy(public)}),
        ("public_access_block", "BlockPublicAcls", {"PublicAccessBlockConfiguration": {"BlockPublicAcls": True}}),
    ]:
        s3(f"put_{setting}", words, **parameters)
        s3(f"delete_{setting.removesuffix('_configuration')}", "removed ")

    post("buckets/quota", "a quota of 1000 bytes", bucket="settings", bytes=1000)
    post("buckets/compression", "set compression to on", bucket="settings", compression="on")
    post("website-hosts", "the host name www.example.org", bucket="settings", host="www.example.org")
    delete("website-hosts/{host}", "www.example.org", "removed the host name www.example.org")
    s3("delete_bucket", "deleted the bucket")
    post("targets/remove", "removed target hook", name="hook")


def test_replication_and_migration():
    other = subprocess.Popen([os.environ["CAIRN"], "dev", "--temp", "--json", "--exit-with-parent"], stdout=subprocess.PIPE)
    site = json.loads(other.stdout.readline())
    key = {"user": site["access_key"], "secret": site["secret_key"]}
    SECRETS.append(site["secret_key"])
    remote = {**os.environ, "AWS_ACCESS_KEY_ID": site["access_key"], "AWS_SECRET_ACCESS_KEY": site["secret_key"]}
    for bucket in ["replica", "origin"]:
        subprocess.run([os.environ["CAIRN"], "bucket", "add", bucket, "--endpoint", site["endpoint"]], env=remote, check=True)
    post("targets", "added target replica", name="replica", kind="s3", url=f"{site['endpoint']}/replica", **key)
    new_bucket("source")
    rule = {"ID": "all", "Status": "Enabled", "Prefix": "", "Destination": {"Bucket": "arn:aws:s3:::replica"}}
    call("s3", "put_bucket_replication", "all (to target replica)", Bucket="source", ReplicationConfiguration={"Role": "", "Rules": [rule]})
    consumer = {"bucket": "source", "target": "replica"}
    post("consumers/failures/retry", "retried the failed deliveries to target replica", **consumer)
    post("consumers/failures/clear", "cleared the failed deliveries to target replica", **consumer)
    run("replication status source --wait")
    post("consumers/verify", "started a comparison with target replica", **consumer)
    call("s3", "delete_bucket_replication", "removed the replication rules", Bucket="source")

    post("targets", "added target old", name="old", kind="s3", url=site["endpoint"], **key)
    new_bucket("migrated", objects=0)
    post("migrations", "started a migration from bucket origin", bucket="migrated", source_bucket="origin", target="old")
    post("migrations/control", "cancelled the migration", bucket="migrated", action="cancel")
    other.terminate()
    other.wait()


def test_history():
    post("jobs/pause", "paused the job history", name="history")
    post("buckets/default-history", "set the history of new buckets to 2d", window_seconds=2 * 86400)
    new_bucket("past")
    post("history/settings", "set the history to 3d", bucket="past", settings={"window_seconds": 3 * 86400})
    post("history/snapshots", "created the snapshot before", bucket="past", name="before")
    post("history/fork", "created the fork forked", bucket="past", name="forked")
    ROOT.s3.delete_object(Bucket="past", Key="0")
    post("buckets/purge-history", "purged the history of the key 0", bucket="past", key="0")
    ROOT.s3.put_object(Bucket="past", Key="lost")
    ROOT.s3.delete_object(Bucket="past", Key="lost")
    post("history/restore", "restored the key lost", bucket="past")

    def cancels_a_rewind():
        """A rewind can finish before it is cancelled, until the pause of its job has reached every node."""
        ROOT.s3.put_object(Bucket="past", Key="later")
        with recorded("POST history/rewind", "started a rewind"):
            send("POST", "history/rewind", {"bucket": "past", "to": "before"})
        start = get("log?audit=true")["applied"] + 1
        status, text = admin(CALLER, "POST", "/.cairn/v1/history/job/cancel", {"bucket": "past"})
        assert status in (200, 404), text
        if status == 200:
            check("POST history/job/cancel", "cancelled the rewind", start)
        return status == 200

    wait_until(cancels_a_rewind)
    post("jobs/resume", "resumed the job history", name="history")
    post("history/snapshots/remove", "deleted the snapshot before", bucket="past", name="before")

    new_bucket("deleted")
    ROOT.s3.delete_object(Bucket="deleted", Key="0")
    ROOT.s3.delete_bucket(Bucket="deleted")
    post("history/undelete", "undeleted the bucket", bucket="deleted")
    ROOT.s3.delete_bucket(Bucket="deleted")
    post("buckets/release-deleted", "set the history to off", bucket="deleted")


def test_protection():
    post("alerts", "added the alert json", url=HOOK, token=SECRET)
    post("alerts/threshold", "set the threshold of backup to 2h", protection="backup", seconds=7200)
    post("alerts/remove", "removed the alert json", name="json")
    new_bucket("protected")
    post("backup/disable", "disabled the backup on the cluster's drives", target="drives")
    post("backup/drives", "enabled the backup on the cluster's drives")
    SECRETS.append("ab" * 32)
    post("backup/external", "enabled the external backup at", url=str(SERVER_DIR.parent / "backup"), key="ab" * 32, window_seconds=3600, data=True)
    post("profiles/remote", "added the remote storage class CLOUD", **{"class": "CLOUD"})
    post("profiles/remote/bucket", "allowed transitions", bucket="protected", allowed=True)
    post("backup/bucket", "excluded the bucket", bucket="access-logs", excluded=True)
    post("profiles", "gave storage class MIRROR the geometry 1+2", geometry="1+2", **{"class": "MIRROR"})
    post("profiles/bucket", "set the storage class to MIRROR", bucket="protected", **{"class": "MIRROR"})


def test_hardware():
    status = get("status")
    for node in status["nodes"]:
        post("nodes/zone", "to zone east", node=node["id"], zone="east")
    post("nodes/leader-zone", "set the zone of the leader to east", zone="east")
    # At least one of the two drives is on another node, to which the request is passed on.
    for number, node in enumerate(status["nodes"][:2]):
        path = SERVER_DIR / f"added-{number}"
        path.mkdir()
        with recorded("POST drives", path.name, principal={}):
            start = get("log?audit=true")["applied"] + 1
            send("POST", "drives", {"node": node["id"], "path": str(path)})
            assert any(path.name in record["description"] for record in log(f"--audit --from {start} --user {USER.name}"))
    drive = status["drives"][0]["id"]
    post("drives/class", "to hdd", drives=[drive], **{"class": "hdd"})
    post("drives/clear", "requested", drive=drive)
    post("drain", "started draining", name=drive)
    post("repair", "paused repair", action="pause")
    post("clock", "requested")
    raft = get("raft")
    member = next(it["member"] for it in raft["members"] if it["role"] == "voter" and it["member"] != raft["leader"])
    post("raft", "forbade", action="remove_voter", member=member, allow_fewer_voters=True)


def test_rotation_and_secrets():
    """This comes last, because it ends the session of the caller."""
    post("secret", "ended all temporary keys and console logins")
    printed = run("log tail --audit --from 0 --json").stdout + run("log tail --all --from 0").stdout
    assert not [secret for secret in SECRETS if secret in printed]
    assert not cairn("audit")["mismatches"]


wait_until(lambda: get("status")["metadata"]["voters"] >= 3)
run_tests(globals())
