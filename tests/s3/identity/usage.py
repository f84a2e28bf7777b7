"""`cairn du`, `cairn top --by` and the filters of `cairn log tail`. The commands find the server through AWS_ENDPOINT_URL."""
import http.server
import json
import os
import subprocess
import threading
from concurrent.futures import ThreadPoolExecutor, as_completed

from fixtures import ENDPOINT, ROOT, allow, new_account, new_bucket, new_user, run_tests, unique


def run(line, caller=ROOT, endpoint=ENDPOINT, **options):
    variables = {"AWS_ENDPOINT_URL": endpoint, "AWS_ACCESS_KEY_ID": caller.access_key, "AWS_SECRET_ACCESS_KEY": caller.secret_key}
    return subprocess.run([os.environ["CAIRN"], *line.split()], env=variables, capture_output=True, text=True, **options)


def cairn(line, caller=ROOT, **options):
    done = run(f"{line} --json", caller, **options)
    assert done.returncode == 0, done.stderr
    return [json.loads(it) for it in done.stdout.splitlines()] if line.startswith("log") else json.loads(done.stdout)


def du(arguments="", caller=ROOT):
    return {entry.pop("name"): entry for entry in cairn(f"du {arguments}", caller)["entries"]}


def test_du_separates_the_kinds_of_data():
    bucket, user = new_bucket(), new_user(allow("s3:*"))
    cairn(f"bucket history {bucket} --window 1d")
    ROOT.s3.put_object(Bucket=bucket, Key="gone/a", Body=bytes(50_000))
    ROOT.s3.delete_object(Bucket=bucket, Key="gone/a")
    upload = user.s3.create_multipart_upload(Bucket=bucket, Key="a/part")["UploadId"]
    user.s3.upload_part(Bucket=bucket, Key="a/part", UploadId=upload, PartNumber=1, Body=bytes(400))
    assert du()[bucket] == cairn(f"du {bucket}")["total"], "the counters and the scan must agree"
    ROOT.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    for size in [1000, 20]:
        user.s3.put_object(Bucket=bucket, Key="a/b/c", Body=bytes(size))
    folders = du(bucket)
    assert list(folders) == ["gone/", "a/"] and folders["gone/"]["history_bytes"] >= 50_000, folders
    assert {"objects": 1, "current_bytes": 20, "old_version_bytes": 1000, "upload_bytes": 400}.items() <= folders["a/"].items()
    assert list(du(f"s3://{bucket}/a/")) == ["a/b/", "a/part"]
    assert du("--by user")[user.name] == folders["a/"]
    assert du()[bucket] == cairn(f"du {bucket}")["total"]


def test_du_is_exact_across_pages():
    bucket = new_bucket("source")
    ROOT.s3.put_bucket_versioning(Bucket=bucket, VersioningConfiguration={"Status": "Enabled"})
    # With three versions of each key, the first page ends within the first key of `b/`, which is its smallest entry.
    keys = [f"a{number}" for number in range(3333)] + [f"b/{number}" for number in range(67)]
    for at in 3 * [*range(0, len(keys), 100)]:
        members = [{"op": "copy", "key": key, "source": "source"} for key in keys[at : at + 100]]
        cairn(f"commit {bucket} /dev/stdin", input=json.dumps({"members": members}))
    sizes = lambda entry: (entry["objects"], entry["old_version_bytes"])
    assert sizes(du(f"{bucket} --count 1")["b/"]) == (67, 67 * 14)
    assert sizes(du()[bucket]) == sizes(cairn(f"du {bucket}")["total"]) == (3401, 3400 * 14)


def test_tenants_see_only_their_own_space():
    other, tenant, bucket = new_bucket("secret/a"), new_account(), unique("bucket")
    tenant.s3.create_bucket(Bucket=bucket)
    user = new_user(allow("s3:*"), root=tenant)
    user.s3.put_object(Bucket=bucket, Key="a", Body=b"x")
    assert list(du("", tenant)) == [bucket] and list(du(bucket, tenant)) == ["a"]
    assert [name.split("/")[1] for name in du("--by user", tenant)] == [user.name]
    assert run(f"du {other}", tenant).returncode == run(f"du {other}", new_user()).returncode == 1
    assert du("", new_user()) == {}
    monitor = new_user(allow("cairn:Get*"))
    assert du("", monitor) == du("--by user", monitor) == {}, "the cursor of any scan would disclose keys"
    assert run(f"du {bucket}", monitor).returncode == run(f"du {other}/secret/", monitor).returncode == 1
    assert cairn("du", monitor)["drives"] and cairn("du", tenant)["drives"] is cairn("du", new_user())["drives"] is None
    reader = allow(["cairn:ReadHistory", "s3:ListBucket"])
    assert list(du(other, new_user(reader))) == ["secret/"]
    restricted = new_user(reader, {**allow("s3:ListBucketMultipartUploads"), "Effect": "Deny"})
    assert du("", restricted) == {} and run(f"du {other}", restricted).returncode == 1, "it would see the keys of uploads"


def test_top_shows_a_download_that_began_earlier_only_to_its_user_and_operators():
    bucket, user, tenant, stranger = new_bucket(), new_user(allow("s3:*")), new_account(), new_user()
    user.s3.put_object(Bucket=bucket, Key="large", Body=bytes(40 << 20))
    download = user.s3.get_object(Bucket=bucket, Key="large")["Body"]
    with ThreadPoolExecutor(5) as pool:
        calls = [("user", ROOT), ("bucket", ROOT), ("address", user), ("user", tenant), ("user", stranger)]
        samples = [pool.submit(cairn, f"top --by {by}", caller) for by, caller in calls]
        while not all(sample.done() for sample in samples):
            user.s3.head_bucket(Bucket=bucket)
    for name, sample in zip([user.name, bucket, "127.0.0.1"], samples):
        groups, oldest = sample.result()["groups"], sample.result()["running"][0]
        assert groups[name]["requests"] > 0 and (oldest["user"], oldest["target"]) == (user.name, f"{bucket}/large"), sample.result()
    assert [sample.result() for sample in samples[3:]] == 2 * [{"groups": {}, "running": [], "missing_nodes": []}]
    download.close()
    assert cairn("top --by user")["running"] == []


def test_one_account_cannot_take_all_samples_of_top():
    attacker, victim = new_account(), new_account()
    with ThreadPoolExecutor(12) as pool:
        samples = [pool.submit(cairn, "top --by user", attacker) for _ in range(12)]
        # The first to finish is one that was refused, unless the machine is too slow for the samples to overlap.
        next(as_completed(samples))
        assert cairn("top --by user", victim)["missing_nodes"] == []


def test_temporary_credentials_of_root_cannot_pair_the_site():
    session = ROOT.sts.get_session_token()["Credentials"]
    names = {"AWS_ACCESS_KEY_ID": "AccessKeyId", "AWS_SECRET_ACCESS_KEY": "SecretAccessKey", "AWS_SESSION_TOKEN": "SessionToken"}
    command = [os.environ["CAIRN"], "standby", "allow", "http://127.0.0.1:1", "--endpoint", ENDPOINT]
    done = subprocess.run(command, env={name: session[field] for name, field in names.items()}, capture_output=True, text=True)
    assert done.returncode == 1 and "needs a permanent root key" in done.stderr, done.stderr


def test_log_names_the_user_who_deleted_a_key():
    bucket, user = new_bucket("cat.jpg", "dog.jpg"), new_user(allow("s3:*"))
    user.s3.head_bucket(Bucket=bucket)
    user.s3.delete_object(Bucket=bucket, Key="cat.jpg")
    new_bucket(*map(str, range(120)))
    changes = cairn(f"log tail --bucket {bucket} --key cat")
    assert [(it["user"], it["operation"]) for it in changes] == [("root", "PutObject"), (user.name, "DeleteObject")]
    assert cairn(f"log tail --user {user.name} --since 1h") == changes[1:]
    assert cairn(f"log tail --key cat --since {changes[1]['time']}") == changes[1:]
    assert [it["object"] for it in cairn("log tail")] == [*map(str, range(20, 120))]


def test_no_request_of_a_command_reaches_another_kind_of_server():
    paths = []

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.end_headers()

        def log_request(self, *_):
            paths.append(self.path)

    other = http.server.HTTPServer(("127.0.0.1", 0), Handler)
    threading.Thread(target=other.serve_forever, daemon=True).start()
    assert "no Cairn server" in run("user add app", endpoint=f"http://127.0.0.1:{other.server_port}").stderr
    assert paths == ["/health/live"]


def test_backup_refuses_an_ambiguous_endpoint():
    line = "backup enable s3://backups/cairn --key-file unused.key"
    assert "--dir or --endpoint" in run(line).stderr
    assert "--s3-endpoint" in run(f"{line} --endpoint {ENDPOINT}").stderr
    assert "of this shell" in run(f"{line} --endpoint {ENDPOINT} --s3-endpoint http://127.0.0.1:1").stderr


def test_endpoint_of_a_profile_is_not_ignored_silently():
    for file, section in [("AWS_CONFIG_FILE", "[profile b] # note"), ("AWS_SHARED_CREDENTIALS_FILE", "[b]")]:
        variables, text = {file: "/dev/stdin", "AWS_DEFAULT_PROFILE": "b"}, f"{section}\nendpoint_url = http://b.example\n"
        done = subprocess.run([os.environ["CAIRN"], "health"], env=variables, input=text, capture_output=True, text=True)
        assert "`aws` uses http://b.example" in done.stderr, done


run_tests(globals())
