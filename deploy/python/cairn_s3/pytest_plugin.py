"""The pytest fixtures. Nothing is started or changed until a test requests one of them."""

import contextlib
import os
import re
from urllib.parse import urlsplit

import pytest

from cairn_s3._server import DEFAULT_REGION, HOST, Error, Server, environment_for, running_endpoints

AWS_HOST = re.compile(r"\.(amazonaws|amazonwebservices)\.|\.aws$")
# A fixture that began before the isolation can restore the user's settings when it ends.
ESSENTIAL_VARIABLES = {"AWS_ACCESS_KEY_ID", "AWS_ENDPOINT_URL"}
USER_SETTINGS = {item for item in os.environ.items() if item[0].startswith(("AWS_ACCESS", "AWS_ENDPOINT", "AWS_PROFILE"))}
ISOLATION = pytest.StashKey()


def pytest_addoption(parser):
    parser.addini("cairn_seed", "Directory whose subdirectories become buckets, relative to the configuration file")
    parser.addini("cairn_args", "Further arguments of `cairn dev`", type="args")
    parser.addini("cairn_timeout", "Seconds to wait for the Cairn server (default: 60)", default="60")
    parser.addini("cairn_isolate", "Direct all AWS clients to the Cairn server (default: true)", "bool", True)


@pytest.fixture(scope="session")
def cairn_server(pytestconfig):
    """The `cairn_s3.Server` of this pytest process."""
    option = pytestconfig.getini
    base = pytestconfig.inipath.parent if pytestconfig.inipath else pytestconfig.rootpath
    seed = base / option("cairn_seed") if option("cairn_seed") else None
    if option("cairn_isolate"):
        # Later tests run even if the server does not start. Nothing listens on this port.
        isolate(pytestconfig, lambda: environment_for(f"http://{HOST}:1", "none", "none", DEFAULT_REGION))
    with Server(seed, args=option("cairn_args"), timeout=float(option("cairn_timeout"))) as server:
        if option("cairn_isolate"):
            isolate(pytestconfig, server.environment)
        yield server


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item):
    keep_isolated(item.config)


def pytest_fixture_post_finalizer(request):
    keep_isolated(request.config)


@pytest.fixture(scope="session")
def cairn_client(cairn_server):
    """A boto3 S3 client for `cairn_server`."""
    with contextlib.closing(cairn_server.client()) as client:
        yield client


@pytest.fixture
def cairn_bucket(cairn_server):
    """The name of an empty bucket, which is deleted after the test."""
    name = cairn_server.create_bucket()
    yield name
    cairn_server.delete_bucket(name)


@pytest.fixture
def cairn_fork(cairn_server):
    """A function that forks the given bucket and returns the name of the fork, which is deleted after the test."""
    with contextlib.ExitStack() as stack:

        def fork(source):
            name = cairn_server.fork(source)
            stack.callback(cairn_server.delete_bucket, name)
            return name

        yield fork


def isolate(config, environment):
    """Lasts until pytest ends: other fixtures can be finalized after the server, and their clean-up must not reach AWS."""
    import boto3

    patch = pytest.MonkeyPatch()
    config.add_cleanup(patch.undo)
    if ISOLATION not in config.stash:
        restrict_boto3(patch)
    config.stash[ISOLATION] = environment
    variables = environment()
    for name in os.environ.keys() - variables.keys():
        patch.delenv(name)
    for name, value in variables.items() - os.environ.items():
        patch.setenv(name, value)
    patch.setattr(boto3, "DEFAULT_SESSION", None)


def keep_isolated(config):
    if ISOLATION in config.stash and (ESSENTIAL_VARIABLES - os.environ.keys() or USER_SETTINGS & os.environ.items()):
        isolate(config, config.stash[ISOLATION])


def restrict_boto3(patch):
    """A session or client that already exists still has the user's endpoint and credentials."""
    from botocore.endpoint import Endpoint

    make_request = Endpoint.make_request

    def make_checked_request(self, operation_model, request_dict):
        url = urlsplit(request_dict["url"])
        endpoint = f"{url.scheme}://{url.netloc}"
        is_s3 = operation_model.service_model.service_name == "s3"
        if AWS_HOST.search(url.hostname) or (is_s3 and endpoint not in running_endpoints):
            raise Error(
                f"blocked {operation_model.name} at {endpoint}, which is not a running test server. Create the client "
                "after the fixture cairn_server has started, or set `cairn_isolate = false` to allow other servers."
            )
        return make_request(self, operation_model, request_dict)

    patch.setattr(Endpoint, "make_request", make_checked_request)
