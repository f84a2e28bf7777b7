"""OpenLDAP with a few users, which runs from a temporary directory and needs no privileges. The tests of the console use it too."""
import contextlib
import os
import shutil
import socket
import subprocess
import time

from sso_files import DIR, certificate, file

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


@contextlib.contextmanager
def running():
    config, ldif = file(CONFIG), file("".join("\n".join(entry) + "\n\n" for entry in ENTRIES))
    subprocess.run([SLAPD, "-T", "add", "-f", config, "-l", ldif], check=True)
    with subprocess.Popen([SLAPD, "-d", "0", "-f", config, "-h", f"{LDAP} {LDAPS}"]) as slapd:
        try:
            wait_until_listening(slapd)
            yield
        finally:
            slapd.kill()
