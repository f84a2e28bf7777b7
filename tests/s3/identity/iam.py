"""The life cycles of users, keys, groups, roles, policies and providers through the IAM API."""
import json

from fixtures import ROOT, allow, fails, new_account, new_bucket, new_user, policy, run_tests, trust

iam = ROOT.iam
READ_ONLY = "arn:aws:iam::aws:policy/AmazonS3ReadOnlyAccess"


def listed(operation, member, **parameters):
    """All items of a listing, fetched one at a time."""
    pages = iam.get_paginator(operation).paginate(**parameters, PaginationConfig={"PageSize": 1})
    return [item for page in pages for item in page[member]]


def test_users_are_listed_renamed_and_deleted():
    for name in ["carol", "Bob", "alice"]:
        created = iam.create_user(UserName=name, Path="/team/")["User"]
    assert created["Arn"] == "arn:aws:iam::000000000000:user/team/alice"
    assert iam.get_user(UserName="ALICE")["User"] == created
    fails("EntityAlreadyExists", iam.create_user, UserName="bob")
    fails("EntityAlreadyExists", iam.create_policy, PolicyName="WriteOnly", PolicyDocument=policy(allow("s3:PutObject")))
    iam.update_user(UserName="alice", NewUserName="dora")
    assert [user["UserName"] for user in listed("list_users", "Users", PathPrefix="/team/")] == ["Bob", "carol", "dora"]
    iam.delete_user(UserName="dora")
    fails("NoSuchEntity", iam.get_user, UserName="dora")


def test_calls_without_a_user_name_are_about_the_caller():
    user = new_user(allow("iam:*", "arn:aws:iam::000000000000:user/${aws:username}"))
    assert user.iam.get_user()["User"]["Arn"] == user.arn
    assert user.iam.create_access_key()["AccessKey"]["UserName"] == user.name
    assert iam.get_user()["User"]["Arn"] == ROOT.arn


def test_keys_are_disabled_enabled_and_deleted():
    user = new_user()
    key = {"UserName": user.name, "AccessKeyId": user.access_key}
    assert iam.get_access_key_last_used(AccessKeyId=user.access_key)["UserName"] == user.name
    iam.update_access_key(**key, Status="Inactive")
    assert [found["Status"] for found in listed("list_access_keys", "AccessKeyMetadata", UserName=user.name)] == ["Inactive"]
    fails("InvalidClientTokenId", user.sts.get_caller_identity)
    iam.update_access_key(**key, Status="Active")
    assert user.sts.get_caller_identity()["Arn"] == user.arn
    fails("DeleteConflict", iam.delete_user, UserName=user.name)
    iam.delete_access_key(**key)
    fails("InvalidClientTokenId", user.sts.get_caller_identity)


def test_members_have_the_policies_of_their_group():
    user, bucket = new_user(), new_bucket()
    iam.create_group(GroupName="readers")
    iam.attach_group_policy(GroupName="readers", PolicyArn=READ_ONLY)
    iam.add_user_to_group(GroupName="readers", UserName=user.name)
    user.s3.list_objects_v2(Bucket=bucket)
    assert [member["Arn"] for member in listed("get_group", "Users", GroupName="readers")] == [user.arn]
    assert iam.list_groups_for_user(UserName=user.name)["Groups"][0]["GroupName"] == "readers"
    assert iam.list_attached_group_policies(GroupName="readers")["AttachedPolicies"][0]["PolicyArn"] == READ_ONLY
    fails("DeleteConflict", iam.delete_group, GroupName="readers")
    iam.remove_user_from_group(GroupName="readers", UserName=user.name)
    fails("AccessDenied", user.s3.list_objects_v2, Bucket=bucket)


def test_roles_are_updated():
    iam.create_role(RoleName="builder", AssumeRolePolicyDocument=trust(ROOT.arn))
    iam.update_role(RoleName="builder", MaxSessionDuration=7200)
    iam.update_role_description(RoleName="builder", Description="<a> & b")
    iam.update_assume_role_policy(RoleName="builder", PolicyDocument=trust("*"))
    role = iam.get_role(RoleName="builder")["Role"]
    assert (role["MaxSessionDuration"], role["Description"]) == (7200, "<a> & b")
    assert role["AssumeRolePolicyDocument"] == json.loads(trust("*"))
    assert iam.list_instance_profiles_for_role(RoleName="builder")["InstanceProfiles"] == []
    iam.delete_role(RoleName="builder")


def test_inline_policies_are_returned_unchanged():
    holder, document = {"UserName": new_user().name}, policy(allow("s3:GetObject", "arn:aws:s3:::a/100%25 +&<ä"))
    for name in ["second", "first"]:
        iam.put_user_policy(**holder, PolicyName=name, PolicyDocument=document)
    assert iam.get_user_policy(**holder, PolicyName="first")["PolicyDocument"] == json.loads(document)
    assert listed("list_user_policies", "PolicyNames", **holder) == ["first", "second"]
    iam.delete_user_policy(**holder, PolicyName="first")
    fails("NoSuchEntity", iam.get_user_policy, **holder, PolicyName="first")


def test_the_default_version_of_a_policy_is_in_effect():
    user, bucket = new_user(), new_bucket()
    created = iam.create_policy(PolicyName="lister", Path="/p/", PolicyDocument=policy(allow("s3:GetObject")))
    managed, lists = {"PolicyArn": created["Policy"]["Arn"]}, policy(allow("s3:ListBucket"))
    iam.attach_user_policy(UserName=user.name, **managed)
    assert iam.create_policy_version(**managed, PolicyDocument=lists)["PolicyVersion"]["VersionId"] == "v2"
    fails("AccessDenied", user.s3.list_objects_v2, Bucket=bucket)
    iam.set_default_policy_version(**managed, VersionId="v2")
    user.s3.list_objects_v2(Bucket=bucket)
    assert iam.get_policy_version(**managed, VersionId="v2")["PolicyVersion"]["Document"] == json.loads(lists)
    versions = listed("list_policy_versions", "Versions", **managed)
    assert [(version["VersionId"], version["IsDefaultVersion"]) for version in versions] == [("v2", True), ("v1", False)]
    assert iam.get_policy(**managed)["Policy"]["AttachmentCount"] == 1
    assert iam.list_entities_for_policy(**managed)["PolicyUsers"][0]["UserName"] == user.name
    fails("DeleteConflict", iam.delete_policy_version, **managed, VersionId="v2")
    iam.delete_policy_version(**managed, VersionId="v1")
    fails("DeleteConflict", iam.delete_policy, **managed)
    iam.detach_user_policy(UserName=user.name, **managed)
    fails("NoSuchEntity", iam.delete_policy, PolicyArn=managed["PolicyArn"].replace("/p/", "/"))
    iam.delete_policy(**managed)


def test_policy_listings_include_the_built_in_policies():
    own = [iam.create_policy(PolicyName=name, PolicyDocument=policy(allow("s3:*")))["Policy"]["Arn"] for name in "ab"]
    scopes = ["All", "AWS", "Local"]
    everything, built_in, local = ([it["Arn"] for it in listed("list_policies", "Policies", Scope=it)] for it in scopes)
    assert READ_ONLY in built_in and set(own) <= set(local) and everything == built_in + local
    fails("AccessDenied", iam.delete_policy, PolicyArn=READ_ONLY)
    fails("AccessDenied", new_user().iam.list_policies, Scope="AWS")


def test_tags_are_replaced_and_removed():
    holder = {"UserName": new_user(Tags=[{"Key": "team", "Value": "a"}, {"Key": "old", "Value": ""}]).name}
    iam.tag_user(**holder, Tags=[{"Key": "team", "Value": "b"}])
    iam.untag_user(**holder, TagKeys=["old"])
    assert iam.list_user_tags(**holder)["Tags"] == iam.get_user(**holder)["User"]["Tags"] == [{"Key": "team", "Value": "b"}]


def test_providers_are_changed_and_deleted():
    arn = iam.create_open_id_connect_provider(Url="https://id.example.com/a", ClientIDList=["x"])["OpenIDConnectProviderArn"]
    provider = {"OpenIDConnectProviderArn": arn}
    iam.add_client_id_to_open_id_connect_provider(**provider, ClientID="y")
    iam.remove_client_id_from_open_id_connect_provider(**provider, ClientID="x")
    iam.update_open_id_connect_provider_thumbprint(**provider, ThumbprintList=["a" * 40])
    iam.tag_open_id_connect_provider(**provider, Tags=[{"Key": "k", "Value": "v"}])
    found = iam.get_open_id_connect_provider(**provider)
    assert (found["Url"], found["ClientIDList"], found["ThumbprintList"]) == ("id.example.com/a", ["y"], ["a" * 40])
    assert found["Tags"] == [{"Key": "k", "Value": "v"}]
    assert iam.list_open_id_connect_providers()["OpenIDConnectProviderList"] == [{"Arn": arn}]
    iam.delete_open_id_connect_provider(**provider)
    fails("NoSuchEntity", iam.get_open_id_connect_provider, **provider)


def test_a_user_has_no_other_kinds_of_credential():
    holder = {"UserName": new_user().name}
    assert iam.list_mfa_devices(**holder)["MFADevices"] == iam.list_ssh_public_keys(**holder)["SSHPublicKeys"] == []
    assert iam.list_signing_certificates(**holder)["Certificates"] == iam.list_account_aliases()["AccountAliases"] == []
    fails("NoSuchEntity", iam.delete_login_profile, **holder)


def test_accounts_see_only_their_own_entities():
    other, user = new_account(), new_user()
    arn = iam.create_policy(PolicyName="private", PolicyDocument=policy(allow("s3:*")))["Policy"]["Arn"]
    other.iam.create_policy(PolicyName="private", PolicyDocument=policy(allow("s3:*")))
    assert other.iam.list_users()["Users"] == []
    summary = other.iam.get_account_summary()["SummaryMap"]
    assert (summary["Users"], summary["Policies"]) == (0, 1)
    fails("NoSuchEntity", other.iam.get_access_key_last_used, AccessKeyId=user.access_key)
    fails("NoSuchEntity", other.iam.delete_policy, PolicyArn=arn)


def test_a_malformed_policy_is_refused_with_its_position():
    document = policy(allow("s3:GetObject"), allow(["s3:GetObjcet"]))
    assert "Statement[1].Action[0]" in fails("MalformedPolicyDocument", iam.create_policy, PolicyName="x", PolicyDocument=document)
    assert "line 1" in fails("MalformedPolicyDocument", iam.create_role, RoleName="x", AssumeRolePolicyDocument="{")


def test_an_unsupported_restriction_fails_the_call():
    assert "PermissionsBoundary" in fails("ValidationError", iam.create_user, UserName="bounded", PermissionsBoundary=READ_ONLY)
    fails("NoSuchEntity", iam.get_user, UserName="bounded")
    fails("ValidationError", ROOT.sts.get_session_token, SerialNumber="123456789", TokenCode="123456")


run_tests(globals())
