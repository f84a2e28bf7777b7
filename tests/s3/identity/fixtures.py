"""Clients, users and roles for the scripts in this directory.

A script gets the server's endpoint as its argument, the root key in the environment, and the path of the program in CAIRN.
"""
import itertools
import json
import os
import subprocess
import sys
import traceback
import urllib.error
import urllib.request

import boto3
from botocore.config import Config
from botocore.credentials import Credentials
from botocore.exceptions import ClientError

ENDPOINT = sys.argv[1]
NUMBERS = itertools.count()


class Caller:
    """Credentials, with a client for each service as an attribute: `s3`, `iam` and `sts`."""

    def __init__(self, access_key, secret_key, token=None, name=None, arn=None):
        self.access_key, self.secret_key, self.token, self.name, self.arn = access_key, secret_key, token, name, arn
        self.credentials = Credentials(access_key, secret_key, token)

    def client(self, service, **settings):
        config = Config(s3={"addressing_style": "path"}, retries={"total_max_attempts": 1}, **settings)
        keys = {"aws_access_key_id": self.access_key, "aws_secret_access_key": self.secret_key}
        return boto3.client(service, endpoint_url=ENDPOINT, config=config, aws_session_token=self.token, **keys)

    def __getattr__(self, service):
        setattr(self, service, self.client(service))
        return getattr(self, service)

    def assume(self, role_arn, **parameters):
        return session(self.sts.assume_role(RoleArn=role_arn, RoleSessionName="test", **parameters))


ROOT = Caller(os.environ["AWS_ACCESS_KEY_ID"], os.environ["AWS_SECRET_ACCESS_KEY"], arn="arn:aws:iam::000000000000:root")


def session(response):
    """The caller with the credentials in a response of STS."""
    issued = response["Credentials"]
    return Caller(issued["AccessKeyId"], issued["SecretAccessKey"], issued["SessionToken"])


def unique(prefix):
    return f"{prefix}-{next(NUMBERS)}"


def allow(action, resource="*", **elements):
    return {"Effect": "Allow", "Action": action, "Resource": resource, **elements}


def policy(*statements):
    return json.dumps({"Version": "2012-10-17", "Statement": statements})


def trust(principal, action="sts:AssumeRole", **elements):
    return policy({"Effect": "Allow", "Principal": {"AWS": principal}, "Action": action, **elements})


def new_user(*statements, root=ROOT, **parameters):
    """A user with a key, and with an inline policy named `own` if there are statements."""
    name = unique("user")
    arn = root.iam.create_user(UserName=name, **parameters)["User"]["Arn"]
    if statements:
        root.iam.put_user_policy(UserName=name, PolicyName="own", PolicyDocument=policy(*statements))
    key = root.iam.create_access_key(UserName=name)["AccessKey"]
    return Caller(key["AccessKeyId"], key["SecretAccessKey"], name=name, arn=arn)


def new_role(trust_policy, *statements, name=None):
    """The ARN of a new role with an inline policy named `own`."""
    name = name or unique("role")
    arn = ROOT.iam.create_role(RoleName=name, AssumeRolePolicyDocument=trust_policy)["Role"]["Arn"]
    ROOT.iam.put_role_policy(RoleName=name, PolicyName="own", PolicyDocument=policy(*statements))
    return arn


def new_account():
    """The root of a new account."""
    command = [os.environ["CAIRN"], "account", "add", unique("account"), "--json", "--endpoint", ENDPOINT]
    made = json.loads(subprocess.run(command, stdout=subprocess.PIPE, check=True).stdout)
    return Caller(made["access_key"], made["secret_key"], arn=f"arn:aws:iam::{made['id']}:root")


def new_bucket(*keys):
    """A bucket of the default account, with an object for each key."""
    name = unique("bucket")
    ROOT.s3.create_bucket(Bucket=name)
    for key in keys:
        ROOT.s3.put_object(Bucket=name, Key=key, Body=b"content")
    return name


def fails(code, call, *arguments, **parameters):
    """Asserts that a call fails with this error code, and returns the message."""
    try:
        call(*arguments, **parameters)
    except ClientError as error:
        assert error.response["Error"]["Code"] == code, error.response
        return error.response["Error"]["Message"]
    raise AssertionError(f"{call.__name__} succeeded; expected {code}")


def fetch(url, method="GET", data=None, headers=None):
    """The status and the text of a response, including for errors."""
    try:
        response = urllib.request.urlopen(urllib.request.Request(url, data=data, method=method, headers=headers or {}))
    except urllib.error.HTTPError as error:
        response = error
    return response.status, response.read().decode(errors="replace")


def run_tests(names):
    """Calls each function whose name begins with `test_`, and reports all failures."""
    failed = []
    for name, test in list(names.items()):
        try:
            if name.startswith("test_"):
                test()
        except Exception:
            traceback.print_exc()
            failed.append(name)
    assert not failed, failed
    print("all checks passed")
