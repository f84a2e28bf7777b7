"""Logins with OpenLDAP, which runs from a temporary directory and needs no privileges."""
import json
import os
import shutil
import socket
import subprocess
import time

from fixtures import allow, fails, new_bucket, run_tests
from sso_fixtures import DIR, certificate, file, login, new_group, outcome, sso

SLAPD = shutil.which("slapd", path=os.environ["PATH"] + ":/usr/sbin")
CERTIFICATE, KEY = certificate()
PEOPLE, GROUPS = "ou=people,dc=test", "ou=groups,dc=test"
WRITERS = f"cn=writers,{GROUPS}"

# `bind_anon_dn` makes a bind with an empty password succeed, as it does in Active Directory.
CONFIG = f"""
include /etc/ldap/schema/core.schema
include /etc/ldap/schema/cosine.schema
include /etc/ldap/schema/inetorgperson.schema
moduleload back_mdb
moduleload memberof
allow bind_anon_dn
TLSCertificateFile {CERTIFICATE}
TLSCertificateKeyFile {KEY}
database mdb
suffix dc=test
directory {DIR}
overlay memberof
access to attrs=userPassword by anonymous auth
access to * by dn.exact="cn=lookup,dc=test" read by anonymous auth
"""


def person(cn, uid, *lines):
    entry = [f"dn: cn={cn},{PEOPLE}", "objectClass: inetOrgPerson", f"cn: {cn}", "sn: test", f"uid: {uid}"]
    return [*entry, "userPassword: secret", *lines]


MEMBERS = ["Alice (QA)", "Carol", "Twin 1", "Twin 2"]
ENTRIES = [
    ["dn: dc=test", "objectClass: domain", "dc: test"],
    ["dn: cn=lookup,dc=test", "objectClass: person", "cn: lookup", "sn: lookup", "userPassword: lookup-secret"],
    [f"dn: {PEOPLE}", "objectClass: organizationalUnit", "ou: people"],
    [f"dn: {GROUPS}", "objectClass: organizationalUnit", "ou: groups"],
    person("Alice (QA)", "alice", f"memberOf: {WRITERS}"),
    person("Bob", "bob"),
    person("Carol", "carol"),
    person("Twin 1", "twin"),
    person("Twin 2", "twin"),
    [f"dn: {WRITERS}", "objectClass: groupOfNames", "cn: writers", *(f"member: cn={cn},{PEOPLE}" for cn in MEMBERS)],
]


def reserve_port():
    """A socket that is bound but does not listen. Only a server that also sets SO_REUSEADDR can use its port."""
    reserved = socket.socket()
    reserved.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    reserved.bind(("127.0.0.1", 0))
    return reserved


SOCKETS = [reserve_port() for _ in range(3)]
PORTS = [reserved.getsockname()[1] for reserved in SOCKETS]
LDAP, LDAPS, CLOSED = (f"{scheme}://127.0.0.1:{port}" for scheme, port in zip(["ldap", "ldaps", "ldap"], PORTS))


def wait_until_listening(server):
    deadline = time.monotonic() + 60
    for port in PORTS[:2]:
        while True:
            with socket.socket() as probe:
                if probe.connect_ex(("127.0.0.1", port)) == 0:
                    break
            assert server.poll() is None and time.monotonic() < deadline, "slapd did not start"
            time.sleep(0.02)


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
            configure(url, *options, *ca, *SEARCH)
            assert attempt("alice")[0] == expected, (url, ca)
    configure("ldap://ldap.example.org", *SEARCH, error="unencrypted")


def test_unusable_directory_fails_closed():
    for url, password in [(CLOSED, "lookup-secret"), (LDAP, "wrong")]:
        configure(url, *SEARCH, password=password)
        assert attempt("alice")[0] == "IDPCommunicationError", url


def test_failures_are_limited_for_all_spellings_of_a_name():
    configure(LDAP, *SEARCH)
    assert attempt("carol")[0] == "ok"
    answers = {attempt("carol" + " " * spaces, "wrong") for spaces in range(12)}
    assert answers == {attempt("Carol")} and attempt("alice")[0] == "ok"


config, ldif = file(CONFIG), file("".join("\n".join(entry) + "\n\n" for entry in ENTRIES))
subprocess.run([SLAPD, "-T", "add", "-f", config, "-l", ldif], check=True)
with subprocess.Popen([SLAPD, "-d", "0", "-f", config, "-h", f"{LDAP} {LDAPS}"]) as slapd:
    try:
        wait_until_listening(slapd)
        run_tests(globals())
    finally:
        slapd.kill()
