"""Fixtures for the tests in this directory."""
import importlib.resources

import duckdb
import pytest

pytest.register_assert_rewrite("engines")

from engines import ENGINES, PyIceberg
from server import S3, cairn, unique


@pytest.fixture(scope="session", autouse=True)
def duckdb_extensions():
    """Installs the extensions below HOME, so that DuckDB downloads nothing. Loading them verifies their signatures."""
    for name in ["avro", "httpfs", "iceberg"]:
        [path] = importlib.resources.files(f"duckdb_extension_{name}").rglob("*.duckdb_extension")
        duckdb.execute(f"INSTALL '{path}'; LOAD {name}")


@pytest.fixture
def lake():
    """A new bucket with history and the namespace `sales`."""
    bucket = unique("lake")
    S3.create_bucket(Bucket=bucket)
    cairn("bucket", "history", bucket, "--window", "1d")
    PyIceberg(bucket).catalog.create_namespace("sales")
    return bucket


@pytest.fixture(params=ENGINES)
def engine(request):
    return request.param
