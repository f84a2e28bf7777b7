"""Isolation, clean-up and failures. tests/deploy/wheel runs these with the settings of another installation."""

import os
import signal
import subprocess
import sys
from pathlib import Path

import boto3
import cairn_s3
import pytest

EARLY_CLIENT = boto3.client("s3")


def run(program, *arguments, **options):
    command = [Path(sys.executable).with_name(program), *arguments]
    return subprocess.run(command, capture_output=True, text=True, timeout=180, check=False, **options)


def test_client_from_before_the_fixture_is_blocked(cairn_server):
    with pytest.raises(cairn_s3.Error, match="blocked ListBuckets"):
        EARLY_CLIENT.list_buckets()


def test_child_process_uses_the_server(cairn_bucket):
    result = run("python", "-c", "import boto3; print(boto3.client('s3').list_buckets())")
    assert cairn_bucket in result.stdout, result


def test_cairn_command_needs_the_endpoint(cairn_server, cairn_bucket):
    assert "no server is running in /nonexistent" in run("cairn", "bucket", "ls").stderr
    assert cairn_bucket in run("cairn", "bucket", "ls", "--endpoint", cairn_server.endpoint).stdout


def test_unused_plugin_neither_imports_boto3_nor_changes_the_environment(tmp_path):
    (tmp_path / "test_other.py").write_text(
        "import os, sys\n"
        "def test_other():\n"
        "    assert 'cairn_s3.pytest_plugin' in sys.modules and 'botocore' not in sys.modules\n"
        "    assert os.environ['AWS_PROFILE'] == 'mine'\n"
    )
    result = run("pytest", cwd=tmp_path, env=os.environ | {"AWS_PROFILE": "mine"})
    assert result.returncode == 0, result


def test_failed_start_does_not_end_the_isolation(tmp_path):
    (tmp_path / "test_two.py").write_text(
        "import os\n"
        "def test_first(cairn_server): pass\n"
        "def test_second(): assert os.environ['AWS_ACCESS_KEY_ID'] != 'real'\n"
    )
    result = run("pytest", "-o", "cairn_seed=absent", cwd=tmp_path, env={"AWS_ACCESS_KEY_ID": "real"})
    assert "1 passed, 1 error" in result.stdout, result


def test_restored_environment_is_isolated_again(tmp_path):
    (tmp_path / "test_two.py").write_text(
        "import os, unittest.mock\n"
        "def test_first(request):\n"
        "    with unittest.mock.patch.dict(os.environ): request.getfixturevalue('cairn_server')\n"
        "def test_second(cairn_server): assert os.environ['AWS_ACCESS_KEY_ID'] == cairn_server.access_key != 'cairn'\n"
        "def test_third(): os.environ['AWS_ACCESS_KEY_ID'] = 'real'\n"
        "def test_fourth(cairn_server): test_second(cairn_server)\n"
    )
    result = run("pytest", cwd=tmp_path, env={"AWS_ACCESS_KEY_ID": "real"})
    assert "4 passed" in result.stdout, result


def test_deletion_includes_versions_uploads_and_odd_keys(cairn_server, cairn_client, cairn_bucket):
    cairn_client.put_bucket_versioning(Bucket=cairn_bucket, VersioningConfiguration={"Status": "Enabled"})
    for key in ["plain", " a+b %41 <ü> ", "control\x01\r\n"]:
        cairn_client.put_object(Bucket=cairn_bucket, Key=key)
        cairn_client.delete_object(Bucket=cairn_bucket, Key=key)
        cairn_client.create_multipart_upload(Bucket=cairn_bucket, Key=key)
    assert cairn_server.delete_bucket(cairn_bucket)
    with pytest.raises(cairn_client.exceptions.NoSuchBucket):
        cairn_client.list_objects_v2(Bucket=cairn_bucket)


def test_locked_bucket_is_kept(cairn_server, cairn_client):
    cairn_client.create_bucket(Bucket="locked", ObjectLockEnabledForBucket=True)
    cairn_client.put_object(Bucket="locked", Key="key", ObjectLockLegalHoldStatus="ON")
    assert not cairn_server.delete_bucket("locked")
    cairn_client.put_object_legal_hold(Bucket="locked", Key="key", LegalHold={"Status": "OFF"})
    assert cairn_server.delete_bucket("locked")


def test_fork_of_a_missing_bucket_is_an_error(cairn_fork):
    with pytest.raises(cairn_s3.Error, match="absent.*404"):
        cairn_fork("absent")


def test_failed_start_shows_the_error_of_the_server(tmp_path):
    with pytest.raises(cairn_s3.Error, match="(?s)could not start.*absent"), cairn_s3.Server(tmp_path / "absent"):
        pass


def test_crash_is_reported(tmp_path, monkeypatch):
    monkeypatch.setenv("TMPDIR", str(tmp_path))
    with pytest.raises(cairn_s3.Error, match="stopped unexpectedly"), cairn_s3.Server() as server:
        server._process.kill()
        server._process.wait()


def test_server_that_hangs_at_the_start_is_killed(tmp_path, monkeypatch):
    class Suspended(cairn_s3.Server):
        def _wait_until_ready(self):
            self._process.send_signal(signal.SIGSTOP)
            os.waitpid(self._process.pid, os.WUNTRACED)
            # Discard the line in case the server has already printed it.
            os.set_blocking(self._process.stdout.fileno(), False)
            self._process.stdout.read()
            return super()._wait_until_ready()

    monkeypatch.setenv("TMPDIR", str(tmp_path))
    server = Suspended(timeout=0.1)
    with pytest.raises(cairn_s3.Error, match="not ready within"), server:
        pass
    assert server._process.returncode is not None
