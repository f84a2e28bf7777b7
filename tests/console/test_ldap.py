"""Logins to the console with the passwords of an OpenLDAP server."""
import pathlib
import sys

from fixtures import LONG, expect, run_tests

sys.path.append(str(pathlib.Path(__file__).parents[1] / "s3/identity"))
from ldap_server import GROUPS, LDAP, PEOPLE, running
from sso_files import file


def configure(server, group, *permissions):
    """Maps the LDAP group `writers`, which has alice but not bob, to a new group."""
    server.cairn("group", "add", group, *permissions)
    lookup = ["--bind-dn", "cn=lookup,dc=test", "--bind-password-file", file("lookup-secret"), "--user-base", PEOPLE]
    server.cairn("sso", "add-ldap", LDAP, "--replace", *lookup, "--group-base", GROUPS, "--group", f"writers={group}")


def log_in(tab, user, password="secret"):
    tab.enter({"User name": user, "Password": password})
    tab.button("Log in with LDAP").click()


def menu(tab):
    return tab.get_by_role("navigation", name="Main").get_by_role("link")


if LONG:

    def test_directory_is_added_and_edited_with_the_form(server, tab, new_tab):
        tab.open("access-sso")
        tab.open_dialog("Add LDAP")
        tab.enter({"URL": LDAP, "Bind DN": "cn=lookup,dc=test", "Bind password": "wrong", "User base": PEOPLE, "Group base": GROUPS,
                   "Map to policies": f"cn=writers,{GROUPS}=readwrite"})
        tab.audit("sso-ldap")
        tab.allow_failed_requests(409)
        tab.button("Test and save").click()
        tab.expect_text("was not saved")
        tab.enter({"Bind password": "lookup-secret"})
        command = tab.command()
        tab.submit("Test and save", "Saved the provider ldap")
        alice = new_tab()
        alice.open("login")
        log_in(alice, "alice")
        expect(alice.button("Log out")).to_be_visible()

        before = server.cairn("sso", "show", "ldap")["ldap"]
        server.shell(command.replace("password.txt", str(file("lookup-secret"))) + " --replace --by-name --allow-plaintext")
        tab.reload()
        tab.open_dialog("Edit")
        assert "lookup-secret" not in command + tab.content()
        tab.get_by_text("More settings").click()
        tab.enter({"Bind password": "lookup-secret", "User filter": "(cn={username})"})
        tab.submit("Test and save", "Saved the provider ldap")
        changes = {"user_filter": "(cn={username})", "allow_plaintext": True, "mapping": {**before["mapping"], "by_name": True}}
        assert server.cairn("sso", "show", "ldap")["ldap"] == {**before, **changes}

        tab.open_dialog("Revoke sessions")
        tab.submit("Revoke", "Revoked the sessions of ldap")
        alice.open("credentials")
        expect(alice.button("Log in with LDAP")).to_be_visible()


def test_menu_follows_the_mapped_group(server, new_tab):
    server.s3.create_bucket(Bucket="reports")
    configure(server, "writers", "--bucket", "reports", "--access", "read-write")
    tab = new_tab()
    tab.open("credentials")
    tab.audit("login-ldap")
    log_in(tab, "alice")
    tab.expect_text("federated-user/ldap/alice")
    expect(menu(tab)).to_have_text(["Buckets", "My keys"])

    server.cairn("policy", "attach", "CairnReadOnlyAccess", "--group", "writers")
    tab.reload()
    expect(menu(tab)).to_have_text(["Overview", "Drives", "Buckets", "Transfers", "Access", "My keys", "Activity"])

    server.cairn("sso", "revoke", "ldap")
    tab.reload()
    expect(tab.button("Log in with LDAP")).to_be_visible()


def test_wrong_password_and_unmapped_user_are_refused(server, new_tab):
    configure(server, "readers", "--policy", "AmazonS3ReadOnlyAccess")
    tab = new_tab()
    tab.allow_failed_requests(401)
    tab.open("login")
    log_in(tab, "alice", "wrong")
    expect(tab.get_by_role("alert")).to_contain_text("password")
    expect(tab.get_by_label("User name")).to_have_value("alice")
    log_in(tab, "bob")
    expect(tab.get_by_role("alert")).to_contain_text("groups is mapped")
    assert not tab.context.cookies()
    log_in(tab, "alice")
    expect(tab.button("Log out")).to_be_visible()


with running():
    run_tests(globals())
