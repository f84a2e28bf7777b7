"""Runs pyiceberg's own catalog tests against Cairn. The argument is a directory in which their source is kept.

The tests that are expected to fail are in `pyiceberg_suite.tsv`, with the reason. It is an error if one of them passes.
"""
import os
import subprocess
import sys
import tarfile
from pathlib import Path

import pyiceberg
import pytest
from pyiceberg.catalog.rest import RestCatalog

from server import ENDPOINT, ROOT, S3

FILES = ["catalog", "rest_catalog", "rest_schema", "partition_evolution", "sort_order_update"]
OTHER_CATALOGS = "hive or sqlite or memory_catalog or rest_test_catalog"
PROPERTIES = {"uri": f"{ENDPOINT}/_iceberg", "warehouse": "lake", "credential": ":".join(ROOT)}


class ExpectedFailures:
    def pytest_collection_modifyitems(self, items):
        reasons = dict(line.split("\t") for line in Path(__file__).with_suffix(".tsv").read_text().splitlines())
        for item in items:
            if item.name in reasons:
                item.add_marker(pytest.mark.xfail(reason=reasons[item.name], strict=True))


def unpack_tests(cache):
    name = f"pyiceberg-{pyiceberg.__version__}"
    path = cache / f"{name}.tar.gz"
    if not path.exists():
        download = ["download", "--quiet", "--no-deps", "--no-binary=pyiceberg", f"--dest={cache}"]
        subprocess.run([sys.executable, "-m", "pip", *download, f"pyiceberg=={pyiceberg.__version__}"], check=True)
    with tarfile.open(path) as archive:
        archive.extractall(members=[member for member in archive if member.name.startswith(f"{name}/tests/")])
    return Path(name).resolve()


os.chdir(unpack_tests(Path(sys.argv[1])))
sys.path.append(os.getcwd())
# The tests have a fixed address and no login, and expect that one namespace exists.
connect = RestCatalog.__init__
RestCatalog.__init__ = lambda self, name, **properties: connect(self, name, **properties | PROPERTIES)
S3.create_bucket(Bucket="lake")
RestCatalog("lake").create_namespace("default")
paths = [f"tests/integration/test_{name}.py" for name in FILES]
options = ["-q", "-rfEs", "--tb=short", "--disable-warnings", "-k", f"not ({OTHER_CATALOGS})"]
sys.exit(pytest.main(options + paths, [ExpectedFailures()]))
