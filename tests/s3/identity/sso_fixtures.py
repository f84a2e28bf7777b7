"""What the single sign-on scripts share: `cairn sso` and unsigned STS requests."""
import json
import os
import re
import subprocess
import urllib.parse

from fixtures import ENDPOINT, ROOT, Caller, fetch, policy, unique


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
