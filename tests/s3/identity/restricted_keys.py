"""Restricted keys, and attempts to get rid of their restriction."""
import json

from admin_fixtures import admin, cairn, holder, run
from fixtures import ROOT, allow, fails, fetch, new_bucket, new_role, new_user, policy, run_tests, session, trust

BUCKET = new_bucket("red/file", "blue/file")
RED, BLUE = {"Bucket": BUCKET, "Key": "red/file"}, {"Bucket": BUCKET, "Key": "blue/file"}


def restricted(user, *statements):
    return holder(cairn(f"key add {user.name} --policy -", stdin=policy(*statements)))


def test_key_has_the_intersection_and_follows_its_user():
    user = new_user(allow("s3:*"))
    key = holder(cairn(f"key add {user.name} --bucket {BUCKET}/red --access read-only"))
    temporary = session(key.sts.get_session_token())
    for caller in [key, temporary]:
        caller.s3.get_object(**RED)
        assert "the access key is restricted" in fails("AccessDenied", caller.s3.get_object, **BLUE)
        fails("AccessDenied", caller.s3.put_object, **RED)
        fails("AccessDenied", caller.s3.copy_object, **RED, CopySource=BLUE)
        assert [fetch(caller.s3.generate_presigned_url("get_object", target))[0] for target in (RED, BLUE)] == [200, 403]
    assert f"read-only {BUCKET}/red/" in run(f"key ls {user.name}").stdout
    ROOT.iam.delete_user_policy(UserName=user.name, PolicyName="own")
    for caller in [key, temporary]:
        fails("AccessDenied", caller.s3.get_object, **RED)


def test_bucket_policy_cannot_widen_a_key():
    bucket, user = new_bucket("a"), new_user()
    ROOT.s3.put_bucket_policy(Bucket=bucket, Policy=policy(allow("s3:*", f"arn:aws:s3:::{bucket}/*", Principal={"AWS": user.arn})))
    key = restricted(user, allow("s3:GetObject"))
    key.s3.get_object(Bucket=bucket, Key="a")
    fails("AccessDenied", key.s3.delete_object, Bucket=bucket, Key="a")


def test_key_cannot_obtain_a_wider_credential_even_if_its_policy_allows_everything():
    user = new_user(allow("*"))
    key, role = restricted(user, allow("*")), new_role(trust(user.arn), allow("*"))
    user.assume(role)
    for caller in [key, session(key.sts.get_session_token())]:
        fails("AccessDenied", caller.assume, role)
        fails("AccessDenied", caller.iam.create_access_key, UserName=user.name)
        fails("AccessDenied", caller.iam.create_user, UserName="other")
        for path, body in [
            ("identities/change", {"kind": "user", "name": user.name, "changes": [{"add_key": {}}]}),
            ("identities/change", {"kind": "user", "name": user.name, "changes": [{"import_key": {"access_key": key.access_key, "secret_key": "chosen-secret"}}]}),
            ("accounts", {"name": "other"}),
            ("keys/root", {}),
            ("standby/allow", {"url": "http://127.0.0.1:1"}),
            ("backup/external", {"url": "/nonexistent", "key": "ab" * 32, "window_seconds": 1}),
        ]:
            assert admin(caller, "POST", f"/.cairn/v1/{path}", body)[0] == 403, path


def test_new_secret_keeps_the_restriction():
    user = new_user(allow("s3:*"))
    key = restricted(user, allow("s3:GetObject"))
    change = {"import_key": {"access_key": key.access_key, "secret_key": "chosen-secret"}}
    assert admin(ROOT, "POST", "/.cairn/v1/identities/change", {"kind": "user", "name": user.name, "changes": [change]})[0] == 200
    renewed = holder(change["import_key"])
    renewed.s3.get_object(**RED)
    fails("AccessDenied", renewed.s3.put_object, **RED)


def test_invalid_policy_creates_no_key():
    user = new_user()
    for document in ["", "{}", policy(allow("s3:GetObjekt")), policy(allow("s3:GetObject", [f"arn:aws:s3:::{n}" for n in range(1000)]))]:
        run(f"key add {user.name} --policy -", code=1, stdin=document)
    assert len(json.loads(run(f"key ls {user.name} --json").stdout)) == 1


run_tests(globals())
