"""Tests as an application would write them. Each runs more often than there are workers, so some runs share a server."""

import os

import boto3
import pytest

RUNS = range(500 if os.environ.get("CAIRN_LONG") else 5)


def keys(client, bucket):
    return [item["Key"] for item in client.list_objects_v2(Bucket=bucket).get("Contents", [])]


@pytest.mark.parametrize("run", RUNS)
def test_bucket_starts_empty(cairn_client, cairn_bucket, run):
    assert keys(cairn_client, cairn_bucket) == []
    cairn_client.put_object(Bucket=cairn_bucket, Key="report", Body=b"data")
    assert cairn_client.get_object(Bucket=cairn_bucket, Key="report")["Body"].read() == b"data"


@pytest.mark.parametrize("run", RUNS)
def test_fork_starts_with_the_seed(cairn_client, cairn_fork, run):
    bucket = cairn_fork("notes")
    assert keys(cairn_client, bucket) == ["2026/plan.txt", "hello.txt"]
    assert cairn_client.get_object(Bucket=bucket, Key="hello.txt")["Body"].read() == b"hello"
    cairn_client.put_object(Bucket=bucket, Key="hello.txt", Body=b"changed")
    cairn_client.delete_object(Bucket=bucket, Key="2026/plan.txt")


@pytest.mark.parametrize("run", RUNS)
def test_default_client_sees_no_buckets_of_earlier_tests(cairn_bucket, cairn_fork, run):
    expected = {"notes", cairn_bucket, cairn_fork("notes")}
    assert {bucket["Name"] for bucket in boto3.client("s3").list_buckets()["Buckets"]} == expected
