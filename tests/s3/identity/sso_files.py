"""Temporary files for secrets, and a certificate for the servers of the single sign-on tests."""
import datetime
import ipaddress
import pathlib
import tempfile

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

TEMPORARY = tempfile.TemporaryDirectory()
DIR = pathlib.Path(TEMPORARY.name)


def file(text):
    with tempfile.NamedTemporaryFile("w", dir=DIR, delete=False) as created:
        created.write(text)
    return created.name


def certificate():
    """The files with a self-signed certificate for 127.0.0.1 and with its key."""
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.timezone.utc)
    name, day = x509.Name.from_rfc4514_string("CN=test"), datetime.timedelta(days=1)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number(), now - day, now + day)
    names = x509.SubjectAlternativeName([x509.IPAddress(ipaddress.ip_address("127.0.0.1"))])
    signed, pem = builder.add_extension(names, critical=False).sign(key, hashes.SHA256()), serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return file(signed.public_bytes(pem).decode()), file(private.decode())
