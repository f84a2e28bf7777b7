"""What the single sign-on scripts share: `cairn sso`, unsigned STS requests, and a certificate for their servers."""
import datetime
import ipaddress
import json
import os
import pathlib
import re
import subprocess
import tempfile
import urllib.parse

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from fixtures import ENDPOINT, ROOT, Caller, fetch, policy, unique

TEMPORARY = tempfile.TemporaryDirectory()
DIR = pathlib.Path(TEMPORARY.name)


def file(text):
    path = DIR / unique("file")
    path.write_text(text)
    return str(path)


def sso(*arguments, caller=ROOT, error=None):
    """The JSON output of `cairn sso`. With `error`, the command must fail with that text."""
    keys = {"AWS_ACCESS_KEY_ID": caller.access_key, "AWS_SECRET_ACCESS_KEY": caller.secret_key}
    command = [os.environ["CAIRN"], "sso", *arguments, "--json", "--endpoint", ENDPOINT]
    done = subprocess.run(command, capture_output=True, text=True, env={**os.environ, **keys})
    assert (done.returncode == 0) == (error is None) and (error or "") in done.stderr, done
    return None if error else json.loads(done.stdout)


def login(*arguments):
    issued = sso("login", *arguments)
    assert issued["Version"] == 1 and issued["Expiration"]
    return Caller(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])


def outcome(action, **parameters):
    """The error code and message of an unsigned STS request, or "ok" and None."""
    form = urllib.parse.urlencode({"Action": action, "Version": "2011-06-15", **parameters}).encode()
    status, text = fetch(ENDPOINT, "POST", form, {"Content-Type": "application/x-www-form-urlencoded"})
    return ("ok", None) if status == 200 else tuple(re.search(f"<{name}>(.*?)<", text)[1] for name in ["Code", "Message"])


def new_group(*statements):
    name = unique("group")
    ROOT.iam.create_group(GroupName=name)
    ROOT.iam.put_group_policy(GroupName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return name


def certificate():
    """The files with a self-signed certificate for 127.0.0.1 and with its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.timezone.utc)
    name, day = x509.Name.from_rfc4514_string("CN=test"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    signed, pem = builder.add_extension(names, critical=False).sign(key, hashes.SHA256()), serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return file(signed.public_bytes(pem).decode()), file(private.decode())
