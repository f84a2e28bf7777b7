"""Attempts to gain permissions. Each is refused, next to a similar request that is allowed."""
from fixtures import ROOT, Caller, allow, fails, new_account, new_bucket, new_role, new_user, policy, run_tests, session, trust

BUCKET = new_bucket("red/file", "blue/file")
RED, BLUE = {"Bucket": BUCKET, "Key": "red/file"}, {"Bucket": BUCKET, "Key": "blue/file"}
READ_RED = allow("s3:GetObject", f"arn:aws:s3:::{BUCKET}/red/*")


def with_headers(caller, headers):
    """An S3 client that adds signed headers to each request."""
    s3 = caller.client("s3")
    s3.meta.events.register("before-call.s3", lambda params, **_: params["headers"].update(headers))
    return s3


def test_a_user_cannot_manage_the_keys_of_another():
    user, victim = new_user(allow("iam:*AccessKey*", "arn:aws:iam::000000000000:user/${aws:username}")), new_user()
    user.iam.create_access_key(UserName=user.name)
    for name in [victim.name, "absent"]:
        fails("AccessDenied", user.iam.create_access_key, UserName=name)
    for key in [victim.access_key, ROOT.access_key]:
        fails("NoSuchEntity", user.iam.delete_access_key, UserName=user.name, AccessKeyId=key)
        fails("NoSuchEntity", user.iam.update_access_key, AccessKeyId=key, Status="Inactive")


def test_an_administrator_role_cannot_create_a_root_key():
    fails("ValidationError", ROOT.assume(new_role(trust(ROOT.arn), allow("*"))).iam.create_access_key)


def test_a_session_policy_cannot_widen_its_role():
    user = new_user()
    child = user.assume(new_role(trust(user.arn), READ_RED), Policy=policy(allow("*")))
    child.s3.get_object(**RED)
    fails("AccessDenied", child.s3.get_object, **BLUE)
    fails("AccessDenied", child.iam.list_users)


def test_a_session_policy_survives_another_assumption():
    role = new_role(trust(ROOT.arn), allow(["s3:*", "sts:AssumeRole"]))
    narrow = ROOT.assume(role, Policy=policy(READ_RED, allow("sts:AssumeRole")))
    for child in [narrow.assume(role), narrow.assume(role, Policy=policy(allow("*")))]:
        child.s3.get_object(**RED)
        fails("AccessDenied", child.s3.get_object, **BLUE)
    fails("AccessDenied", narrow.sts.get_session_token)


def test_headers_cannot_set_the_condition_keys_of_the_caller():
    conditions = {"aws:username": "admin", "aws:PrincipalTag/team": "red", "jwt:sub": "admin", "aws:Referer": "public"}
    user = new_user(*(allow("s3:GetObject", Condition={"StringEquals": {key: value}}) for key, value in conditions.items()))
    forged = {"username": "admin", "aws-username": "admin", "principaltag-team": "red", "team": "red", "sub": "admin"}
    fails("AccessDenied", with_headers(user, forged).get_object, **RED)
    with_headers(user, {"Referer": "public"}).get_object(**RED)


def test_a_session_token_cannot_create_keys():
    for caller in [ROOT, new_user(allow("*"))]:
        temporary = session(caller.sts.get_session_token())
        temporary.s3.get_object(**RED)
        fails("AccessDenied", temporary.iam.create_access_key)
        fails("AccessDenied", temporary.sts.get_session_token)


def test_a_token_is_valid_only_unchanged_and_with_its_own_key():
    weak, strong = session(new_user().sts.get_session_token()), session(ROOT.sts.get_session_token())
    tampered = weak.token[:40] + ("B" if weak.token[40] == "A" else "A") + weak.token[41:]
    weak.sts.get_caller_identity()
    for token in [strong.token, tampered]:
        forged = Caller(weak.access_key, weak.secret_key, token)
        fails("InvalidToken", forged.s3.get_object, **RED)
        fails("InvalidClientTokenId", forged.sts.get_caller_identity)
    fails("InvalidClientTokenId", Caller(weak.access_key, weak.secret_key).sts.get_caller_identity)
    user = new_user()
    fails("InvalidToken", Caller(user.access_key, user.secret_key, strong.token).s3.get_object, **RED)


def test_sessions_end_with_their_key():
    user = new_user(READ_RED)
    key, role = {"UserName": user.name, "AccessKeyId": user.access_key}, new_role(trust(user.arn), READ_RED)
    sessions = [session(user.sts.get_session_token()), user.assume(role)]
    for temporary in sessions:
        temporary.s3.get_object(**RED)
    for status in ["Inactive", "Active"]:
        ROOT.iam.update_access_key(**key, Status=status)
        for temporary in sessions:
            fails("AccessDenied", temporary.s3.get_object, **RED)
    later = user.assume(role)
    later.sts.get_caller_identity()
    ROOT.iam.delete_access_key(**key)
    fails("InvalidClientTokenId", later.sts.get_caller_identity)


def test_a_recreated_role_does_not_revive_sessions():
    old = ROOT.assume(new_role(trust(ROOT.arn), READ_RED, name="recreated"))
    old.s3.get_object(**RED)
    ROOT.iam.delete_role_policy(RoleName="recreated", PolicyName="own")
    ROOT.iam.delete_role(RoleName="recreated")
    ROOT.assume(new_role(trust(ROOT.arn), READ_RED, name="recreated")).s3.get_object(**RED)
    fails("AccessDenied", old.s3.get_object, **RED)


def test_access_across_accounts_needs_both_sides():
    other, shared = new_account(), {"Bucket": new_bucket()}
    permitted, unpermitted = new_user(allow("*"), root=other), new_user(root=other)
    fails("AccessDenied", permitted.s3.list_objects_v2, **shared)
    assert "because" not in fails("AccessDenied", permitted.assume, new_role(trust(ROOT.arn), READ_RED))
    both = [permitted.arn, unpermitted.arn]
    grant = allow("s3:ListBucket", f"arn:aws:s3:::{shared['Bucket']}", Principal={"AWS": both})
    ROOT.s3.put_bucket_policy(**shared, Policy=policy(grant))
    role = new_role(trust(both), READ_RED)
    permitted.s3.list_objects_v2(**shared)
    permitted.assume(role).s3.get_object(**RED)
    fails("AccessDenied", unpermitted.s3.list_objects_v2, **shared)
    fails("AccessDenied", unpermitted.assume, role)


def test_the_value_of_a_variable_is_not_a_wildcard():
    by_tag = allow("s3:GetObject", f"arn:aws:s3:::{BUCKET}/${{aws:PrincipalTag/team}}/*")
    role = new_role(trust(ROOT.arn, ["sts:AssumeRole", "sts:TagSession"]), by_tag)
    red = ROOT.assume(role, Tags=[{"Key": "team", "Value": "red"}])
    red.s3.get_object(**RED)
    fails("AccessDenied", red.s3.get_object, **BLUE)
    fails("ValidationError", ROOT.assume, role, Tags=[{"Key": "team", "Value": "*"}])
    user = new_user(allow("s3:GetObject", f"arn:aws:s3:::{BUCKET}/${{aws:Referer}}/*"))
    with_headers(user, {"Referer": "red"}).get_object(**RED)
    fails("AccessDenied", with_headers(user, {"Referer": "*"}).get_object, **RED)


def test_session_tags_need_their_own_permission():
    fails("AccessDenied", ROOT.assume, new_role(trust(ROOT.arn), READ_RED), Tags=[{"Key": "team", "Value": "red"}])


run_tests(globals())
