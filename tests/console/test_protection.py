"""Breaks each protection in turn, checks everything that must report it, and follows the remedy."""
import dataclasses
import http.server
import json
import os
import queue
import re
import subprocess
import tempfile
import threading
import typing

from fixtures import TIMEOUT_SECONDS, expect, fetch, run_tests, wait_for

FILES = tempfile.TemporaryDirectory(prefix="cairn-protection-")
BACKUP, CERTIFICATE, KEY, AUTHORITY = (os.path.join(FILES.name, name) for name in ["backup", "tls.crt", "tls.key", "ca.crt"])
MESSAGES = queue.Queue()


class Receiver(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        MESSAGES.put(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
        self.send_response_only(204)
        self.end_headers()


RECEIVER = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Receiver)
threading.Thread(target=RECEIVER.serve_forever, daemon=True).start()
URL = f"http://127.0.0.1:{RECEIVER.server_port}/secret-topic"


def certify(days):
    """The command that replaces the server's certificate."""
    return (f"openssl req -x509 -key {KEY} -CA {AUTHORITY} -CAkey {KEY} -subj /CN=cairn -days {days} -out {CERTIFICATE}.new "
            f"-addext subjectAltName=IP:127.0.0.1 -addext basicConstraints=CA:FALSE && mv {CERTIFICATE}.new {CERTIFICATE}")


@dataclasses.dataclass
class Case:
    protection: str
    headline: str
    damage: str
    # What `cairn status` must advise, what that command must show, and what an operator then does.
    advice: str
    cause: typing.Optional[str]
    repair: str


DENIAL = json.dumps({"Statement": [{"Effect": "Deny", "Principal": "*", "Action": "s3:PutObject", "Resource": "arn:aws:s3:::replica/*"}]})
CASES = [
    Case("backup", "a backup is behind", f"mv {BACKUP} {BACKUP}.away && mkdir {BACKUP} && cairn alert threshold backup 20s",
         "cairn backup status", "check that it is mounted", f"mv -T {BACKUP}.away {BACKUP}"),
    Case("replication", "a replica is behind",
         f"aws s3api put-bucket-policy --bucket replica --policy '{DENIAL}' && cairn alert threshold replication 3s",
         "cairn target status site-b", "AccessDenied", "aws s3api delete-bucket-policy --bucket replica"),
    Case("scrub", "a scrub is overdue", "cairn scrub start --bytes-per-second 1KiB && cairn alert threshold scrub 3s",
         "cairn scrub start", None, "cairn scrub start"),
    Case("certificate", "a certificate must be renewed", certify(days=3),
         "Replace the files of the certificate", None, certify(days=90)),
]


def expect_message(event, text):
    message = MESSAGES.get(timeout=TIMEOUT_SECONDS)
    # Changes of the backup are reported too, at any time between the other messages.
    while message["event"] == "security" and "external backup" in message["text"] and "is removing" not in message["text"]:
        message = MESSAGES.get(timeout=TIMEOUT_SECONDS)
    assert message["event"] == event and text in message["text"], message
    assert not re.search("confidential|secret-topic", message["text"]), message


def expect_verdict(server, tab, case):
    """Checks that only this protection has lapsed, or none."""
    status = server.shell("cairn status; echo $?").splitlines()
    assert status[0].startswith(f"NEEDS ATTENTION: {case.headline}" if case else "HEALTHY"), status
    assert status[-1] == server.shell("cairn doctor; echo $?").splitlines()[-1] == ("3" if case else "0"), status
    metrics = re.search(r"http://\S+/metrics", server.banner)[0]
    wait_for(lambda: re.findall(r'cairn_protection_lapsed{protection="(\w+)"} 1', fetch(metrics).read().decode())
             == ([case.protection] if case else []))
    tab.reload()
    expect(tab.locator(".safety h2", has_text=f"Needs attention: {case.headline}" if case else "Healthy")).to_be_visible()
    return " ".join(status)


def test_backup_and_alert_are_set_up_in_the_console(server, tab):
    for bucket in ["photos", "replica"]:
        server.s3.create_bucket(Bucket=bucket)
    server.s3.put_object(Bucket="photos", Key="confidential", Body=os.urandom(8 << 20))
    tab.reload()
    risks = ["The loss of the site", "A mistake", "An unnoticed failure"]
    for risk in risks:
        expect(tab.row(risk)).to_contain_text("Not protected")

    tab.open_dialog("Enable a backup")
    tab.enter({"Location": BACKUP, "I have stored the key away from this server": True})
    key = tab.get_by_role("group", name="Backup key").inner_text()
    tab.audit("protection-backup")
    tab.submit("Enable the backup", "is enabled")
    # The location accepts only its own key.
    server.shell(f"umask 077; echo {key} > backup.key; cairn backup enable {BACKUP} --key-file backup.key")

    tab.open_dialog("Add an alert")
    tab.enter({"URL": URL, "Format": "json"})
    tab.submit("Add the alert", "Added the alert json.")
    expect_message("test", "This is a test")
    server.shell("cairn backup status --wait")
    tab.reload()
    for risk, state in zip(risks, ["Partly", "Partly", "Protected"]):
        expect(tab.row(risk)).to_contain_text(state)
    assert "secret-topic" not in tab.content() and key not in tab.content()


def test_each_lapse_is_reported_until_its_remedy_is_followed(server, tab):
    access_key, secret_key = server.new_user("replicator", "s3:*")
    server.shell(f"CAIRN_TARGET_SECRET={secret_key} cairn target add site-b s3 {server.endpoint}/replica --user {access_key} "
                 f"--target-ca {AUTHORITY} && cairn replication add photos site-b && cairn replication status --wait")
    for case in CASES:
        server.shell(case.damage)
        server.s3.put_object(Bucket="photos", Key=f"confidential-{case.protection}", Body=b"x")
        expect_message("problem", case.headline)
        assert case.advice in expect_verdict(server, tab, case)
        assert not case.cause or case.cause in server.shell(f"{case.advice} || true")
        server.shell(case.repair)
        expect_message("recovery", "HEALTHY")
        expect_verdict(server, tab, None)
        # The short threshold must not affect the next case. A new alert does not take the next problem for a flapping one.
        server.shell(f"cairn alert threshold {case.protection} 14d && cairn alert rm json && cairn alert add {URL}")
        expect_message("security", "is removing this alert (json)")
        expect_message("test", "This is a test")


subprocess.run(f"openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout {KEY} -subj /CN=authority -out {AUTHORITY} "
               f"-addext keyUsage=keyCertSign && {certify(days=90)}", shell=True, check=True, capture_output=True)
os.environ.update(dict.fromkeys(["AWS_CA_BUNDLE", "REQUESTS_CA_BUNDLE", "SSL_CERT_FILE"], AUTHORITY))
run_tests(globals(), "--backup-interval-seconds", "1", "--metrics", "127.0.0.1:0", "--tls-cert", CERTIFICATE, "--tls-key", KEY)
