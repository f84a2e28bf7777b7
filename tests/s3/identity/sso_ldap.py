"""Logins with OpenLDAP."""
import http.client
import json
import urllib.parse

from fixtures import ENDPOINT, allow, fails, new_bucket, run_tests
from ldap_server import CERTIFICATE, CLOSED, GROUPS, LDAP, LDAPS, PEOPLE, WRITERS, running
from sso_files import file
from sso_fixtures import login, new_group, outcome, sso

BUCKET = new_bucket()
GROUP = new_group(allow("s3:PutObject", f"arn:aws:s3:::{BUCKET}/${{ldap:username}}/*"))
SEARCH = ["--group-base", GROUPS, "--group", f"writers={GROUP}"]


def configure(url, *options, password="lookup-secret", error=None):
    lookup = ["--bind-dn", "cn=lookup,dc=test", "--bind-password-file", file(password), "--user-base", PEOPLE]
    return sso("add-ldap", url, "--replace", *lookup, *options, error=error)


def attempt(username, password="secret"):
    return outcome("AssumeRoleWithLDAPIdentity", LDAPUsername=username, LDAPPassword=password)


def test_session_has_the_canonical_name_and_the_mapped_group():
    assert attempt("alice")[0] == "AccessDenied"
    configure(LDAP, *SEARCH)
    assert "lookup-secret" not in json.dumps(sso("show", "ldap"))
    alice = login("--user", "ALICE ", "--password-file", file("secret\n"))
    assert alice.sts.get_caller_identity()["Arn"] == "arn:aws:sts::000000000000:federated-user/ldap/alice"
    alice.s3.put_object(Bucket=BUCKET, Key="alice/a")
    fails("AccessDenied", alice.s3.put_object, Bucket=BUCKET, Key="bob/a")
    assert attempt("bob")[0] == "AccessDenied", "no group of bob is mapped"
    sso("revoke", "ldap")
    fails("AccessDenied", alice.s3.put_object, Bucket=BUCKET, Key="alice/a")


def test_rejected_logins_get_the_same_answer():
    configure(LDAP, *SEARCH)
    wrong = attempt("alice", "wrong")
    assert wrong[0] == "AccessDenied"
    for username in ["unknown", "twin", "*", "ali*", "alice)(uid=alice", "\\61lice", "alice\0"]:
        assert attempt(username) == wrong, username
    assert attempt("alice", "")[0] != "ok"


def test_member_of_maps_only_by_dn():
    for value, expected in [("writers", "AccessDenied"), (WRITERS.upper(), "ok")]:
        configure(LDAP, "--group", f"{value}={GROUP}")
        assert attempt("alice")[0] == expected, value


def test_tls_verifies_the_certificate():
    for url, *options in [[LDAPS], [LDAP, "--start-tls"]]:
        for ca, expected in [([], "IDPCommunicationError"), (["--provider-ca", CERTIFICATE], "ok")]:
            configure(url, *options, *ca, *SEARCH, error=None if ca else "was not saved")
            configure(url, *options, *ca, *SEARCH, "--skip-test")
            assert attempt("alice")[0] == expected, (url, ca)
    configure("ldap://ldap.example.org", *SEARCH, error="unencrypted")


def test_directory_that_fails_the_test_is_not_saved():
    configure(LDAP, *SEARCH)
    configure(CLOSED, *SEARCH, error="cannot connect")
    configure(LDAP, *SEARCH, password="wrong", error="cannot bind")
    configure(LDAP, "--group-base", "ou=absent,dc=test", "--group", f"writers={GROUP}", error="cannot search the group base")
    assert attempt("alice")[0] == "ok"


def test_unusable_directory_fails_closed():
    for url, password in [(CLOSED, "lookup-secret"), (LDAP, "wrong")]:
        configure(url, *SEARCH, "--skip-test", password=password)
        assert attempt("alice")[0] == "IDPCommunicationError", url


def test_failures_are_limited_for_all_spellings_of_a_name():
    configure(LDAP, *SEARCH)
    assert attempt("carol")[0] == "ok"
    answers = {attempt("carol" + " " * spaces, "wrong") for spaces in range(12)}
    assert answers == {attempt("Carol")} and attempt("alice")[0] == "ok"


def is_accepted(host, password):
    """Whether alice can log in from 127.0.0.`host`."""
    connection = http.client.HTTPConnection(urllib.parse.urlsplit(ENDPOINT).netloc, source_address=(f"127.0.0.{host}", 0))
    form = f"Action=AssumeRoleWithLDAPIdentity&Version=2011-06-15&LDAPUsername=alice&LDAPPassword={password}"
    connection.request("POST", "/", form, {"Content-Type": "application/x-www-form-urlencoded"})
    return connection.getresponse().status == 200


def test_failures_at_other_addresses_do_not_lock_a_user_out():
    configure(LDAP, *SEARCH)
    assert not any(is_accepted(2, "wrong") for _ in range(35))
    assert is_accepted(3, "secret")
    assert not any(is_accepted(host, "wrong") for host in range(4, 40))
    assert is_accepted(3, "secret")


with running():
    run_tests(globals())
