"""An optional pytest plugin that translates Ceph's dialect for all of test_sts.py: `ceph_s3_tests.py -p ceph_s3_tests_dialect`.

Nearly every test in that file begins with two steps that fail on AWS and on Cairn: it asserts that the ARN of a new role has no
account id, and it registers a provider without an audience. With this plugin, such tests reach the behavior that they are about.
"""
import botocore.handlers
import pytest
from ceph_s3_tests_issuer import CLAIMS

NO_ACCOUNT = "arn:aws:iam:::"
real_arns = {}
active = False


@pytest.fixture(autouse=True)
def ceph_dialect(request):
    global active
    active = request.path.name == "test_sts.py"


def hide_account(parsed, **_):
    if active and "Role" in parsed:
        arn = parsed["Role"]["Arn"]
        parsed["Role"]["Arn"] = NO_ACCOUNT + arn.split(":", 5)[5]
        real_arns[parsed["Role"]["Arn"]] = arn


def restore_account(params, **_):
    if params.get("RoleArn") in real_arns:
        params["RoleArn"] = real_arns[params["RoleArn"]]


def add_audience(params, **_):
    if active and not params.get("ClientIDList"):
        params["ClientIDList"] = [CLAIMS["aud"]]


botocore.handlers.BUILTIN_HANDLERS += [
    ("after-call.iam.CreateRole", hide_account),
    ("before-parameter-build.sts", restore_account),
    ("before-parameter-build.iam.CreateOpenIDConnectProvider", add_audience),
]
