"""Users, groups, roles, policies, access keys, and the explanation of a denial."""
import json
import shlex

from botocore.exceptions import ClientError

from fixtures import HOSTILE, expect, run_tests


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def statement(effect, action, resource="*", **elements):
    return {"Effect": effect, "Action": action, "Resource": resource, **elements}


def error_of(call, **arguments):
    try:
        call(**arguments)
    except ClientError as error:
        return error.response["Error"]["Code"]
    return None


def shown(tab, label):
    return tab.scope.get_by_role("group", name=label, exact=True, include_hidden=True).text_content()


def take_key(tab):
    """Reads the dialog that shows a new key, and closes it."""
    key = shown(tab, "Access key"), shown(tab, "Secret key")
    tab.button("Done").click()
    return key


def act(tab, opener, values, button, message):
    """Fills in and submits a dialog. Returns its equivalent command."""
    tab.open_dialog(opener)
    tab.enter(values)
    command = tab.command()
    tab.submit(button, message)
    return command


def create(tab, kind, name, values={}):
    tab.open("access", kind=kind)
    command = act(tab, f"Create {kind}", {"Name": name, **values}, "Create", f"Created {kind} {name}")
    expect(tab.get_by_role("heading", level=1)).to_have_text(name)
    return command


def delete(tab, kind, name):
    return act(tab, f"Delete {kind}", {f"Type {name} to confirm": name}, "Delete", f"Deleted {kind} {name}")


def key_button(tab, key, name):
    return tab.row(key[0]).get_by_role("button", name=name)


def tabs(tab):
    return tab.get_by_role("navigation", name="Sections").get_by_role("link")


def post(tab, route, **fields):
    """The status and the text of the response to a form that the page does not offer."""
    script = """async ([route, fields]) => {
        const response = await fetch(route, { method: "POST", body: new URLSearchParams(fields), headers: { "x-cairn-fetch": "user" } });
        return [response.status, await response.text()];
    }"""
    return tab.evaluate(script, [route, fields])


def test_new_user_gets_a_working_key_that_is_shown_once(server, tab):
    server.s3.create_bucket(Bucket="photos")
    tab.open("access")
    tab.expect_text("No users")
    tab.open_dialog("Create user")
    tab.enter({"Name": "app", "Bucket": "photos/2026", "Access": "read-write"})
    assert tab.command() == "cairn user add app --access read-write --bucket photos/2026"
    tab.audit("access-create-user")
    tab.button("Create").click()
    assert "['photos']" in server.shell("python -c " + shlex.quote(shown(tab, "For boto3").replace("console.test", "127.0.0.1")))
    assert f"endpoint={server.endpoint} " in shown(tab, "For rclone").replace("console.test", "127.0.0.1")
    assert "region=eu-west-1 " in shown(tab, "For rclone")
    tab.audit("access-new-key")
    key = take_key(tab)
    s3 = server.client("s3", key)
    s3.put_object(Bucket="photos", Key="2026/a")
    assert error_of(s3.put_object, Bucket="photos", Key="2025/a") == "AccessDenied"

    tab.link("app").click()
    expect(tab.row(key[0])).to_contain_text("active")
    tab.expect_text("objects in photos that match 2026/*")
    assert key[1] not in tab.content()
    tab.audit("access-user")


def test_keys_are_created_disabled_enabled_and_deleted(server, tab):
    server.new_user("rotating", "s3:ListAllMyBuckets")
    tab.open("identity", kind="user", name="rotating")
    tab.open_dialog("Create key")
    tab.enter({"Expires": "30"})
    assert tab.command() == "cairn key add rotating --expires 30d"
    tab.button("Create").click()
    tab.expect_text("It expires on")
    key = take_key(tab)
    s3 = server.client("s3", key)
    for button, message, works in [("Disable", "Disabled", False), ("Enable", "Enabled", True), ("Delete", "Deleted", False)]:
        act(tab, key_button(tab, key, button), {}, button, f"{message} key")
        assert (error_of(s3.list_buckets) is None) == works, button
    expect(tab.row(key[0])).to_have_count(0)


def test_key_can_be_restricted_to_a_bucket(server, tab):
    server.new_user("narrowed", "s3:*")
    server.s3.create_bucket(Bucket="narrow")
    tab.open("identity", kind="user", name="narrowed")
    tab.open_dialog("Create key")
    tab.enter({"Restrict it to": "bucket"})
    tab.enter({"Bucket": "narrow", "Access": "read-only"})
    assert tab.command() == "cairn key add narrowed --bucket narrow --access read-only"
    tab.audit("restricted-key")
    tab.button("Create").click()
    key = take_key(tab)
    expect(tab.row(key[0])).to_contain_text("Restricted to read-only narrow")
    s3 = server.client("s3", key)
    s3.list_objects_v2(Bucket="narrow")
    assert error_of(lambda: s3.put_object(Bucket="narrow", Key="a")) is not None


def test_group_gives_its_policies_to_its_members(server, tab):
    s3 = server.client("s3", server.new_user("ada"))
    create(tab, "group", "readers", {"Policy": "AmazonS3ReadOnlyAccess"})
    join = act(tab, "Add member", {"User": "ada"}, "Add", "Added user ada")
    s3.list_buckets()
    expect(tab.link("ada")).to_be_visible()
    tab.audit("access-group")
    tab.open_dialog("Delete group")
    tab.expect_text("still has members")
    tab.button("Close").click()

    tab.link("ada").click()
    leave = act(tab, "Leave readers", {}, "Remove", "Removed user ada")
    assert error_of(s3.list_buckets) == "AccessDenied"
    server.shell(f"{join} && {leave}")
    act(tab, "Add to group", {"Group": "readers"}, "Add", "Added user ada")
    attach = act(tab, "Attach policy", {"Policy": "IAMReadOnlyAccess"}, "Attach", "Attached")
    assert server.iam.list_attached_user_policies(UserName="ada")["AttachedPolicies"]
    detach = act(tab, "Detach IAMReadOnlyAccess", {}, "Detach", "Detached")
    assert not server.iam.list_attached_user_policies(UserName="ada")["AttachedPolicies"]
    grant = act(tab, "Grant bucket access", {"Bucket": "later"}, "Grant", "does not exist yet")
    tab.expect_text("all objects in later")
    server.shell(f"{attach} && {detach} && {grant}")

    tab.open_dialog("Delete user")
    expect(tab.scope.get_by_role("listitem")).to_have_text(["1 access key", "1 inline policy", "its membership in readers"])
    tab.button("Cancel").click()
    delete(tab, "user", "ada")
    assert error_of(server.iam.get_user, UserName="ada") == "NoSuchEntity"


def test_role_is_assumed_as_its_trust_policy_allows(server, tab):
    sts = server.client("sts", server.new_user("operator"))
    command = create(tab, "role", "restore", {"Trusted user": "operator", "Policy": "AmazonS3ReadOnlyAccess"})
    server.shell(command.replace("restore", "restore-copy"))
    role = {"RoleArn": server.iam.get_role(RoleName="restore")["Role"]["Arn"], "RoleSessionName": "test"}
    issued = sts.assume_role(**role)["Credentials"]
    s3 = server.client("s3", (issued["AccessKeyId"], issued["SecretAccessKey"]), issued["SessionToken"])
    s3.list_buckets()
    tab.audit("access-role")
    act(tab, "Revoke sessions", {}, "Revoke", "Revoked")
    assert error_of(s3.list_buckets)

    tab.open_dialog("Edit")
    tab.enter({"Document": tab.get_by_label("Document", exact=True).input_value().replace("Allow", "Deny")})
    tab.button("Validate").click()
    tab.expect_text("The policy is valid")
    server.shell(tab.command().replace("restore", "restore-copy"))
    tab.submit("Save", "Saved")
    expect(tab.locator("main .statement")).to_contain_text("Deny")
    assert error_of(sts.assume_role, **role) == "AccessDenied"
    delete(tab, "role", "restore")
    assert error_of(server.iam.get_role, RoleName="restore") == "NoSuchEntity"


def test_policy_editor_validates_and_keeps_the_text(server, tab):
    tab.allow_failed_requests(400)
    tab.open("access", kind="policy")
    tab.audit("access-policies")
    tab.open_dialog("Create policy")
    tab.enter({"Bucket": "logs/app"})
    tab.button("Use as template").click()
    editor = tab.get_by_label("Document", exact=True)
    expect(editor).not_to_be_empty()
    valid = editor.input_value()
    invalid = valid.replace("s3:HeadBucket", "s3:HeadBuckets")
    tab.enter({"Name": "logs", "Document": invalid})
    tab.button("Validate").click()
    tab.expect_text("The policy is invalid. Statement[1].Action[0]: unknown action s3:HeadBuckets")
    tab.button("Create").click()
    expect(tab.get_by_role("alert")).to_contain_text("unknown action")
    expect(editor).to_have_value(invalid)

    tab.enter({"Document": valid})
    tab.button("Validate").click()
    tab.expect_text("read objects, read versions")
    tab.audit("access-policy-editor")
    arn = "arn:aws:iam::000000000000:policy/logs"
    assert error_of(server.iam.get_policy, PolicyArn=arn) == "NoSuchEntity"
    server.shell(tab.command().replace("add logs", "add logs-copy"))
    tab.submit("Create", "Created policy logs")
    server.shell(act(tab, "Edit", {"Document": policy(statement("Deny", "s3:*"))}, "Save", "Saved").replace("logs", "logs-copy"))
    tab.expect_text("all S3 actions")
    assert server.iam.get_policy_version(PolicyArn=arn, VersionId="v2")["PolicyVersion"]["Document"]["Statement"][0]["Effect"] == "Deny"
    delete(tab, "policy", "logs")
    assert error_of(server.iam.get_policy, PolicyArn=arn) == "NoSuchEntity"


def test_denial_is_explained_and_can_be_fixed(server, tab):
    server.s3.create_bucket(Bucket="builds")
    s3 = server.client("s3", server.new_user("ci"))
    tab.open("access-check", principal="arn:aws:iam::000000000000:user/ci", action="PutObject", resource="builds/a")
    tab.expect_text("Denied because no identity policy allows it")
    tab.audit("access-check")
    server.shell(act(tab, "Add as inline policy", {"Name": "upload"}, "Save", "Saved"))
    tab.expect_text("Statement 1 of inline policy upload of user ci")
    s3.put_object(Bucket="builds", Key="a")
    assert server.shell(tab.command()).startswith("allowed")

    deny = statement("Deny", "s3:PutObject", "arn:aws:s3:::builds/*", Principal="*", Sid="x) of policy y allows it")
    server.s3.put_bucket_policy(Bucket="builds", Policy=policy({**deny, "Condition": {"IpAddress": {"aws:SourceIp": "10.0.0.0/8"}}}))
    tab.get_by_text("Condition keys").click()
    tab.enter({"Caller": "ci", "One KEY=VALUE per line": "aws:SourceIp=10.0.0.7"})
    tab.button("Check").click()
    tab.expect_text("Statement 1 of the policy of bucket builds")
    tab.expect_text("aws:SourceIp IpAddress 10.0.0.0/8")
    assert tab.goto(server.url + tab.link("builds").get_attribute("href")).ok

    tab.open("access-check", principal="ci", action="PutObjects", resource="builds/a")
    tab.expect_text("is not an action")
    tab.open("access-check", principal="arn:aws:iam::000000000000:root", action="PutObject", resource="builds/a")
    tab.expect_text("Only a user, a group or a role can be checked")

    tab.open("identity", kind="user", name="ci")
    act(tab, "Edit upload", {"Document": policy(statement("Allow", "s3:GetObject"))}, "Save", "Saved")
    assert error_of(s3.put_object, Bucket="builds", Key="a") == "AccessDenied"
    act(tab, "Delete upload", {}, "Delete", "Deleted the inline policy")
    assert not server.iam.list_user_policies(UserName="ci")["PolicyNames"]


def test_restricted_user_manages_own_keys_once_allowed(server, new_tab):
    key = server.new_user("limited", "s3:ListAllMyBuckets")
    tab = new_tab().log_in(key)
    expect(tab.link("Access")).to_have_count(0)
    tab.link("My keys").click()
    assert shown(tab, "ARN").endswith(":user/limited")
    expect(tab.button("Create key")).to_have_count(0)
    tab.audit("credentials-restricted")
    server.iam.put_user_policy(UserName="limited", PolicyName="keys", PolicyDocument=shown(tab, "Policy"))
    tab.reload()
    tab.open_dialog("Create key")
    tab.button("Create").click()
    second = take_key(tab)
    server.client("s3", second).list_buckets()
    expect(tab.row(second[0])).to_be_visible()

    expect(tab.row(key[0])).to_contain_text("This login")
    tab.open_dialog(key_button(tab, key, "Disable"))
    tab.expect_text("will be logged out")
    tab.submit("Disable", "Disabled key")
    expect(tab.button("Log in")).to_be_visible()


def test_forged_requests_of_a_restricted_user_are_refused(server, new_tab):
    key, other = server.new_user("intruder", "s3:ListAllMyBuckets"), server.new_user("victim")
    tab = new_tab().log_in(key)
    tab.allow_failed_requests(400, 403)
    own = {"kind": "user", "name": "intruder"}
    for route, fields in [
        ("identity-create", {"kind": "user", "name": "accomplice", "key": "true"}),
        ("identity-change", {**own, "change": "attach", "item": "AdministratorAccess"}),
        ("identity-document", {**own, "inline": "all", "document": policy(statement("Allow", "*"))}),
        ("identity-delete", {"kind": "user", "name": "victim"}),
        ("access-key-create", {"user": "victim"}),
        ("access-key-create", {}),
        ("access-key-change", {"access_key": other[0], "action": "remove", "force": "true"}),
    ]:
        assert post(tab, route, **fields)[0] == 403, route
    status, text = post(tab, "credentials")
    assert status == 400 and key[1] not in text
    assert tab.open("access").status == tab.open("identity", kind="user", name="victim").status == 403
    assert len(server.iam.list_access_keys(UserName="victim")["AccessKeyMetadata"]) == 1


def test_read_only_administrator_is_offered_no_change(server, new_tab):
    created = server.cairn("user", "add", "monitor", "--policy", "CairnReadOnlyAccess", "--bucket", "logs", "--access", "read-only")
    tab = new_tab().log_in((created["access_key"], created["secret_key"]))
    tab.link("Access").click()
    expect(tabs(tab)).to_have_text(["Users", "Groups", "Roles", "Policies", "Single sign-on", "Check access"])
    expect(tab.locator("[data-dialog]")).to_have_count(0)
    tab.link("monitor").click()
    expect(tab.row(created["access_key"])).to_be_visible()
    expect(tab.locator("[data-dialog]")).to_have_count(0)


def test_only_permitted_tabs_are_shown(server, new_tab):
    tab = new_tab().log_in(server.new_user("role-lister", "iam:ListRoles"))
    tab.link("Access").click()
    expect(tabs(tab)).to_have_text(["Roles"])


def test_root_of_a_tenant_manages_only_its_account(server, new_tab):
    account = server.cairn("account", "add", "research")
    key = account["access_key"], account["secret_key"]
    tab = new_tab().log_in(key)
    expect(tab.get_by_role("navigation", name="Main").get_by_role("link")).to_have_text(["Buckets", "Access", "My keys", "Activity"])
    create(tab, "user", "ingest", {"Create an access key": False})
    assert [user["UserName"] for user in server.client("iam", key).list_users()["Users"]] == ["ingest"]
    tab.open("access")
    expect(tab.get_by_role("row")).to_have_count(2)

    tab.link("My keys").click()
    assert shown(tab, "Account id") == account["id"]
    tab.open_dialog("Create key")
    tab.button("Create").click()
    second = take_key(tab)
    assert server.client("sts", second).get_caller_identity()["Account"] == account["id"]
    expect(tab.row(second[0])).to_be_visible()
    tab.audit("credentials-root")
    tab.allow_failed_requests(404)
    assert post(tab, "access-key-change", access_key=server.root_key[0], action="disable")[0] == 404


def test_hostile_text_is_shown_as_text(server, tab):
    condition = {"StringEquals": {"s3:prefix": HOSTILE}}
    document = policy(statement("Allow", "s3:GetObject", f"arn:aws:s3:::b/{HOSTILE}", Sid=HOSTILE + "\u202e</textarea>", Condition=condition))
    server.iam.create_policy(PolicyName="hostile", PolicyDocument=document, Description=HOSTILE)
    tab.open("access", kind="policy")
    expect(tab.row("hostile")).to_contain_text(HOSTILE)
    tab.link("hostile").click()
    expect(tab.locator(".statement small")).to_have_text(HOSTILE + r"\u{202e}</textarea>")
    tab.open_dialog("Edit")
    assert json.loads(tab.get_by_label("Document", exact=True).input_value()) == json.loads(document)
    tab.enter({"Document": json.dumps({HOSTILE: 1})})
    tab.button("Validate").click()
    tab.expect_text(f"{HOSTILE}: unknown element")
    tab.open("access-check", principal="app", action="GetObject", resource=HOSTILE, context=HOSTILE)
    expect(tab.get_by_label("Resource")).to_have_value(HOSTILE)
    expect(tab.locator("main img")).to_have_count(0)


def test_lists_are_paged(server, tab):
    for number in range(51):
        server.iam.create_group(GroupName=f"team-{number:02}")
    tab.open("access", kind="group")
    expect(tab.get_by_role("row")).to_have_count(51)
    tab.link("Next page").click()
    expect(tab.link("team-50")).to_be_visible()
    tab.link("First page").click()
    expect(tab.link("team-00")).to_be_visible()


def test_users_are_listed_with_what_they_can_reach(server, tab, new_tab):
    server.cairn("group", "add", "analysts", "--policy", "AmazonS3ReadOnlyAccess")
    server.cairn("user", "add", "ada", "--bucket", "photos/raw", "--access", "read-write")
    server.cairn("group", "add-user", "analysts", "ada")
    server.cairn("user", "add", "abel")
    insecure = {"Bool": {"aws:SecureTransport": "false"}}
    denials = policy(statement("Deny", "s3:*", "arn:aws:s3:::payroll/*"), statement("Deny", "s3:DeleteObject", Condition=insecure))
    server.iam.put_group_policy(GroupName="analysts", PolicyName="limits", PolicyDocument=denials)
    expected = ["All buckets read", "photos/raw/* read, write, delete",
                "Denied All buckets delete (except by version) Conditional", "Denied payroll read, write, delete"]
    tab.open("access")
    expect(tab.row("ada").get_by_role("listitem")).to_have_text(expected)
    expect(tab.row("abel").get_by_role("listitem")).to_have_text(["None"])
    tab.expect_text("Bucket policies, ACLs and assumed roles are not included")
    tab.audit("access-reach")
    tab.link("ada").click()
    expect(tab.get_by_role("heading", level=1)).to_have_text("ada")
    expect(tab.locator(".reach li")).to_have_text(expected)
    tab.audit("access-reach-user")

    for name, actions, state in [("no-groups", ["iam:List*", "iam:GetUser*"], "Incomplete"), ("no-users", "iam:ListUsers", "Unknown")]:
        restricted = new_tab().log_in(server.new_user(name, actions))
        restricted.open("access")
        expect(restricted.row("ada")).to_contain_text(state)
        assert "payroll" not in restricted.content()


def test_list_of_users_reads_a_bounded_number_of_policies(server, tab):
    document = policy(statement("Allow", "s3:GetObject"))
    for user in (f"a-busy-{number:02}" for number in range(15)):
        server.iam.create_user(UserName=user)
        for number in range(10):
            arn = server.iam.create_policy(PolicyName=f"{user}-{number}", PolicyDocument=document)["Policy"]["Arn"]
            server.iam.attach_user_policy(UserName=user, PolicyArn=arn)
    tab.open("access")
    expect(tab.row("a-busy-14")).to_contain_text("too many policies for one page")
    tab.link("a-busy-14").click()
    expect(tab.locator(".reach li")).to_have_text(["All buckets read"])


run_tests(globals(), "--region", "eu-west-1")
