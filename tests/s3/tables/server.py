"""The server under test, whose directory is CAIRN_DIR."""
import json
import re
import subprocess
import uuid
from collections import namedtuple
from pathlib import Path

import boto3

Key = namedtuple("Key", "id secret")


def cairn(*args):
    return subprocess.run(["cairn", *args], check=True, stdout=subprocess.PIPE, text=True).stdout


def key_in(variables):
    return Key(variables["AWS_ACCESS_KEY_ID"], variables["AWS_SECRET_ACCESS_KEY"])


VARIABLES = json.loads(cairn("env", "--json"))
ENDPOINT = VARIABLES["AWS_ENDPOINT_URL"]
REGION = VARIABLES["AWS_DEFAULT_REGION"]
ROOT = key_in(VARIABLES)
S3 = boto3.client("s3", REGION, endpoint_url=ENDPOINT, aws_access_key_id=ROOT.id, aws_secret_access_key=ROOT.secret)


def unique(prefix):
    return prefix + uuid.uuid4().hex[:8]


def new_user(*permissions):
    printed = cairn("user", "add", unique("user"), *permissions)
    return key_in(dict(re.findall(r"(AWS_\w+)='?([^'\s]+)", printed)))


def new_alias(bucket):
    snapshot = unique("snapshot")
    cairn("snapshot", "add", bucket, snapshot)
    return f"{bucket}--{snapshot}-s3alias"


def new_fork(bucket, *args):
    fork = unique("fork")
    cairn("bucket", "fork", bucket, fork, "--wait", *args)
    return fork


def listing(bucket):
    pages = S3.get_paginator("list_objects_v2").paginate(Bucket=bucket)
    return {item["Key"]: item for page in pages for item in page.get("Contents", [])}


def data_files(bucket):
    return {key for key in listing(bucket) if key.endswith(".parquet")}


def code_blocks(page, language):
    text = (Path(__file__).parents[3] / "docs" / page).read_text()
    return re.findall(rf"^```{language}\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
