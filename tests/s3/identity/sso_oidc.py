"""Web identity with the tokens of an OpenID Connect provider that is built on Authlib."""
import json
import select
import socket
import time

from joserfc import jwk, jwt

from fixtures import ROOT, allow, fails, new_account, new_bucket, new_role, new_user, policy, run_tests, session
from oidc_server import provider
from sso_files import certificate, file
from sso_fixtures import login, new_group, outcome, sso


def federated_trust(arn, actions=("sts:AssumeRoleWithWebIdentity",), **elements):
    return policy({"Effect": "Allow", "Principal": {"Federated": arn}, "Action": actions, **elements})


def code(token, role=None):
    with_role = {"RoleArn": role, "RoleSessionName": "test"} if role else {}
    return outcome("AssumeRoleWithWebIdentity", WebIdentityToken=token, **with_role)[0]


def assume(token, role):
    return ROOT.sts.assume_role_with_web_identity(RoleArn=role, RoleSessionName="test", WebIdentityToken=token)


READ_ONLY = ["--client-id", "cairn", "--claim", "sub", "--policy", "alice=AmazonS3ReadOnlyAccess"]


def test_trust_policy_decides_by_claims():
    with provider() as idp:
        arn = ROOT.iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["cairn"])["OpenIDConnectProviderArn"]
        condition = {"StringEquals": {f"{idp.name}:sub": "alice", f"{idp.name}:aud": "cairn"}}
        bucket = new_bucket("alice/a", "bob/b")
        own_prefix = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/${{jwt:sub}}/*")
        role = new_role(federated_trust(arn, Condition=condition), own_prefix)
        response = assume(idp.token(), role)
        assert (response["SubjectFromWebIdentityToken"], response["Audience"]) == ("alice", "cairn"), response
        alice = session(response)
        alice.s3.get_object(Bucket=bucket, Key="alice/a")
        fails("AccessDenied", alice.s3.get_object, Bucket=bucket, Key="bob/b")
        login("--token-file", file(idp.token() + "\n"), "--role", role).s3.get_object(Bucket=bucket, Key="alice/a")
        assert code(idp.token("bob"), role) == "AccessDenied"
        assert code(idp.token(client_id="other"), role) == "InvalidIdentityToken"
        assert code(idp.token()) == "AccessDenied", "a login without a role is opt-in"
        with provider() as other:
            assert code(other.token(), role) == "InvalidIdentityToken"
        sso("remove", idp.issuer)
        assert code(idp.token(), role) == "InvalidIdentityToken"
        fails("AccessDenied", alice.s3.get_object, Bucket=bucket, Key="alice/a")


def test_session_tags_come_from_the_token():
    with provider() as idp:
        arn = sso("add-oidc", idp.issuer, "--client-id", "cairn")["arn"]
        bucket = new_bucket("red/a", "blue/b")
        by_team = allow("s3:GetObject", f"arn:aws:s3:::{bucket}/${{aws:PrincipalTag/team}}/*")
        token = idp.token(claims={"https://aws.amazon.com/tags": {"principal_tags": {"team": ["red"]}}})
        assert code(token, new_role(federated_trust(arn), by_team)) == "AccessDenied"
        role = new_role(federated_trust(arn, ["sts:AssumeRoleWithWebIdentity", "sts:TagSession"]), by_team)
        red = session(assume(token, role))
        red.s3.get_object(Bucket=bucket, Key="red/a")
        fails("AccessDenied", red.s3.get_object, Bucket=bucket, Key="blue/b")


def test_claim_maps_to_groups_and_policies():
    with provider() as idp:
        bucket = new_bucket("a")
        group = new_group(allow("s3:PutObject", f"arn:aws:s3:::{bucket}/*"))
        add = ["add-oidc", idp.issuer, "--client-id", "cairn", "--claim", "groups"]
        sso(*add, "--group", "writers=absent", error="does not exist")
        sso(*add, "--group", f"writers={group}")
        writer = login("--token-file", file(idp.token(claims={"groups": ["other", "writers"]})))
        writer.s3.put_object(Bucket=bucket, Key="b")
        fails("AccessDenied", writer.s3.get_object, Bucket=bucket, Key="a")
        for groups in [[], ["Writers"], [group], ["AdministratorAccess"]]:
            assert code(idp.token(claims={"groups": groups})) == "AccessDenied", groups

        sso(*add, "--by-name", error="already exists")
        sso(*add, "--by-name", "--replace")
        writer.s3.put_object(Bucket=bucket, Key="b")
        token = file(idp.token(claims={"groups": [group, "AmazonS3ReadOnlyAccess"]}))
        sso("revoke", idp.name)
        fails("AccessDenied", writer.s3.put_object, Bucket=bucket, Key="b")
        both = login("--token-file", token)
        both.s3.put_object(Bucket=bucket, Key="b")
        both.s3.get_object(Bucket=bucket, Key="a")


def test_mapping_requires_cluster_and_iam_permissions():
    for caller in [new_user(allow("iam:*")), new_user(allow("cairn:*")), new_account()]:
        sso("add-oidc", "https://denied.example.org", *READ_ONLY, caller=caller, error="cairn")
    assert "denied.example.org" not in [found["name"] for found in sso("list")]
    sso("add-oidc", "http://id.example.org", *READ_ONLY, error="https")


def test_provider_that_fails_the_test_is_not_saved():
    with provider() as idp:
        sso("add-oidc", idp.issuer + "/other", *READ_ONLY, error="was not saved")
    assert idp.name + "/other" not in [found["name"] for found in sso("ls")]


def test_provider_is_not_contacted_for_a_caller_who_may_not_add_it():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        for caller in [new_user(allow("iam:*")), new_user(allow("cairn:*")), new_account()]:
            sso("add-oidc", f"http://127.0.0.1:{listener.getsockname()[1]}", *READ_ONLY, caller=caller, error="cairn")
        assert not select.select([listener], [], [], 0)[0]


def test_ca_and_bearer_token():
    tls = certificate()
    with provider(tls=tls, bearer_token="bearer-secret") as idp:
        token, ca, bearer = idp.token(), ["--provider-ca", tls[0]], ["--bearer-token-file", file("bearer-secret\n")]
        for options, expected in [(ca, "IDPCommunicationError"), (bearer, "IDPCommunicationError"), (ca + bearer, "ok")]:
            sso("add-oidc", idp.issuer, *READ_ONLY, "--replace", *options, error=None if expected == "ok" else "was not saved")
            sso("add-oidc", idp.issuer, *READ_ONLY, "--replace", "--skip-test", *options)
            assert code(token) == expected, options
        shown = sso("show", idp.name)
        assert shown["has_secret"] and "bearer-secret" not in json.dumps(shown)


def test_stored_keys_with_each_algorithm():
    issuer, rsa = "https://kubernetes.invalid", jwk.RSAKey.generate_key(2048)
    keys = {name: rsa for name in ["RS256", "RS384", "RS512", "PS256", "PS384", "PS512"]}
    keys.update(ES256=jwk.ECKey.generate_key("P-256"), ES384=jwk.ECKey.generate_key("P-384"))
    key_set = lambda private: file(json.dumps({"keys": [key.as_dict(private=private) for key in keys.values()]}))
    sso("add-oidc", issuer, *READ_ONLY, "--keys", key_set(True), error="private key")
    sso("add-oidc", issuer, *READ_ONLY, "--keys", key_set(False))
    for name, key in keys.items():
        for seconds, expected in [(600, "ok"), (-1, "ExpiredTokenException")]:
            claims = {"iss": issuer, "aud": ["cairn"], "sub": "alice", "exp": int(time.time()) + seconds}
            assert code(jwt.encode({"alg": name}, claims, key, algorithms=[name])) == expected, name


def test_other_account_cannot_use_a_provider_on_loopback():
    with provider() as idp:
        iam = new_account().iam
        arn = iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["cairn"])["OpenIDConnectProviderArn"]
        role = iam.create_role(RoleName="web", AssumeRolePolicyDocument=federated_trust(arn))["Role"]["Arn"]
        assert code(idp.token(), role) == "IDPCommunicationError"


def test_iam_permission_alone_does_not_reach_loopback():
    with provider() as idp:
        iam = new_user(allow("iam:*")).iam
        arn = iam.create_open_id_connect_provider(Url=idp.issuer, ClientIDList=["cairn"])["OpenIDConnectProviderArn"]
        role = new_role(federated_trust(arn), allow("s3:GetObject"))
        assert code(idp.token(), role) == "IDPCommunicationError"
        ROOT.iam.add_client_id_to_open_id_connect_provider(OpenIDConnectProviderArn=arn, ClientID="other")
        assert code(idp.token(), role) == "IDPCommunicationError", "root has not named the address"
        sso("add-oidc", idp.issuer, "--client-id", "cairn", "--replace")
        assert code(idp.token(), role) == "ok"


def test_claims_satisfy_no_bucket_policy_of_another_account():
    with provider() as idp:
        sso("add-oidc", idp.issuer, *READ_ONLY)
        alice = login("--token-file", file(idp.token()))
    owner = new_account().s3
    owner.create_bucket(Bucket="foreign")
    everyone = allow("s3:ListBucket", "arn:aws:s3:::foreign", Principal="*")
    by_claim = {**everyone, "Condition": {"StringEquals": {"jwt:sub": "alice"}}}
    owner.put_bucket_policy(Bucket="foreign", Policy=policy(everyone))
    alice.s3.list_objects_v2(Bucket="foreign")
    for statements in [[by_claim], [everyone, {**by_claim, "Effect": "Deny"}]]:
        owner.put_bucket_policy(Bucket="foreign", Policy=policy(*statements))
        fails("AccessDenied", alice.s3.list_objects_v2, Bucket="foreign")


def test_key_rotation():
    with provider() as idp:
        sso("add-oidc", idp.issuer, *READ_ONLY)
        old = idp.token()
        assert code(old) == "ok"
    with provider(name=idp.name) as idp:
        new, deadline = idp.token(), time.monotonic() + 60
        while code(new) != "ok":
            assert time.monotonic() < deadline
            time.sleep(0.2)
        assert code(old) == "InvalidIdentityToken"


run_tests(globals())
