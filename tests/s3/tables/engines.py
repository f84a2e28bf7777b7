"""Three Iceberg clients with one interface, for tables whose only column is `id`.

A client has no S3 key but the vended one, unless `own_key` gives it the root key too.
"""
import functools
import os
from dataclasses import dataclass
from pathlib import Path

import duckdb
import pyarrow
from pyiceberg.catalog.rest import RestCatalog

from server import ENDPOINT, REGION, ROOT, Key, unique

TABLE = "sales.orders"
REFUSED = "(?i)read-only|forbidden|denied|not authorized|GC is disabled"
OWN_KEY_PROPERTIES = {
    "s3.endpoint": ENDPOINT,
    "s3.path-style-access": "true",
    "s3.access-key-id": ROOT.id,
    "s3.secret-access-key": ROOT.secret,
    "client.region": REGION,
}


@dataclass
class Engine:
    warehouse: str
    login: str = "oauth"
    key: Key = ROOT
    own_key: bool = False
    endpoint: str = ENDPOINT

    def properties(self, sigv4):
        properties = {"uri": f"{self.endpoint}/_iceberg", "warehouse": self.warehouse}
        properties |= sigv4 if self.login == "sigv4" else {"credential": ":".join(self.key)}
        return properties | (OWN_KEY_PROPERTIES if self.own_key else {})


def batch(ids):
    return pyarrow.table({"id": pyarrow.array(ids, pyarrow.int64())})


class PyIceberg(Engine):
    @functools.cached_property
    def catalog(self):
        sigv4 = {
            "rest.sigv4-enabled": "true",
            "rest.signing-region": REGION,
            "client.access-key-id": self.key.id,
            "client.secret-access-key": self.key.secret,
        }
        return RestCatalog("lake", **self.properties(sigv4))

    def create(self, first_id, table=TABLE, properties=None):
        rows = batch([first_id])
        with self.catalog.create_table_transaction(table, rows.schema, properties=properties or {}) as transaction:
            transaction.append(rows)

    def insert(self, *ids, table=TABLE):
        self.catalog.load_table(table).append(batch(ids))

    def delete(self, row_id):
        self.catalog.load_table(TABLE).delete(f"id = {row_id}")

    def rows(self, table=TABLE):
        return sorted(self.catalog.load_table(table).scan().to_arrow()["id"].to_pylist())

    def purge(self):
        self.catalog.purge_table(TABLE)


class SqlEngine(Engine):
    def create(self, first_id, table=TABLE, properties=None):
        pairs = ", ".join(f"'{name}' = '{value}'" for name, value in (properties or {}).items())
        clause = f"{self.PROPERTIES_KEYWORD} ({pairs})" if pairs else ""
        self.sql(f"CREATE TABLE {self.name(table)} {clause} AS SELECT CAST({first_id} AS BIGINT) AS id")

    def insert(self, *ids, table=TABLE):
        self.sql(f"INSERT INTO {self.name(table)} VALUES " + ", ".join(f"({row_id})" for row_id in ids))

    def delete(self, row_id):
        self.sql(f"DELETE FROM {self.name()} WHERE id = {row_id}")

    def rows(self, table=TABLE):
        return sorted(row[0] for row in self.sql(f"SELECT id FROM {self.name(table)}"))


@dataclass
class DuckDB(SqlEngine):
    vending: bool = True
    removes_files: bool = False
    PROPERTIES_KEYWORD = "WITH"

    @functools.cached_property
    def connection(self):
        # A cached file would hide that the stored one is missing. `conftest.py` has verified the signatures, which is slow.
        connection = duckdb.connect(config={"enable_external_file_cache": False, "allow_unsigned_extensions": True})
        connection.execute("LOAD httpfs; LOAD iceberg; SET GLOBAL http_retry_wait_ms = 1")
        if self.own_key:
            connection.execute(
                f"CREATE SECRET (TYPE s3, KEY_ID '{ROOT.id}', SECRET '{ROOT.secret}', REGION '{REGION}', "
                f"ENDPOINT '{ENDPOINT.removeprefix('http://')}', URL_STYLE 'path', USE_SSL false)"
            )
        return connection

    @functools.cached_property
    def catalog(self):
        name = unique("catalog")
        login = f"CLIENT_ID '{self.key.id}', CLIENT_SECRET '{self.key.secret}'"
        if self.login == "sigv4":
            self.sql(f"CREATE SECRET {name} (TYPE s3, KEY_ID '{self.key.id}', SECRET '{self.key.secret}')")
            login = f"AUTHORIZATION_TYPE 'sigv4', SECRET '{name}', SIGV4_SERVICE 's3tables', SIGV4_REGION '{REGION}'"
        options = (
            f"TYPE iceberg, ENDPOINT '{self.endpoint}/_iceberg', {login}, PURGE_REQUESTED true, "
            f"REMOVE_FILES_ON_DELETE {self.removes_files}, "
            f"ACCESS_DELEGATION_MODE '{'vended_credentials' if self.vending else 'none'}'"
        )
        self.sql(f"ATTACH '{self.warehouse}' AS {name} ({options})")
        return name

    def name(self, table=TABLE):
        namespace, _, name = table.rpartition(".")
        return f'{self.catalog}."{namespace}"."{name}"'

    def sql(self, statement):
        return self.connection.execute(statement).fetchall()

    def purge(self):
        self.sql(f"DROP TABLE {self.name()}")


@functools.cache
def spark_session():
    from pyspark.sql import SparkSession

    # Spark 4.1 runs only on Java 17 and 21, and Iceberg has no runtime for a later Spark.
    if java_home := os.environ.get("CAIRN_SPARK_JAVA_HOME"):
        os.environ["JAVA_HOME"] = java_home
    settings = {
        "spark.driver.extraClassPath": str(Path(os.environ["ICEBERG_JARS"]) / "*"),
        "spark.driver.extraJavaOptions": "-XX:TieredStopAtLevel=1 -XX:+UseSerialGC",
        "spark.driver.host": "127.0.0.1",
        "spark.sql.extensions": "org.apache.iceberg.spark.extensions.IcebergSparkSessionExtensions",
        "spark.sql.shuffle.partitions": "1",
        # Otherwise Spark refuses to remove orphans that are younger than a day.
        "spark.testing": "true",
        "spark.ui.enabled": "false",
    }
    return SparkSession.builder.master("local[1]").config(map=settings).getOrCreate()


@dataclass
class Spark(SqlEngine):
    purge_in_catalog: bool = False
    PROPERTIES_KEYWORD = "TBLPROPERTIES"

    @functools.cached_property
    def catalog(self):
        name = unique("catalog")
        sigv4 = {
            "rest.auth.type": "sigv4",
            "rest.signing-region": REGION,
            "rest.access-key-id": self.key.id,
            "rest.secret-access-key": self.key.secret,
        }
        properties = {"type": "rest", "cache-enabled": False, "rest-catalog-purge": self.purge_in_catalog}
        spark_session().conf.set(f"spark.sql.catalog.{name}", "org.apache.iceberg.spark.SparkCatalog")
        for setting, value in (properties | self.properties(sigv4)).items():
            spark_session().conf.set(f"spark.sql.catalog.{name}.{setting}", value)
        return name

    def name(self, table=TABLE):
        return ".".join([self.catalog, *(f"`{part}`" for part in table.split("."))])

    def sql(self, statement):
        return spark_session().sql(statement).collect()

    def call(self, procedure, *arguments):
        arguments = ", ".join([f"table => '{TABLE}'", *arguments])
        return self.sql(f"CALL {self.catalog}.system.{procedure}({arguments})")

    def purge(self):
        self.sql(f"DROP TABLE {self.name()} PURGE")


ENGINES = [PyIceberg, DuckDB, Spark] if "ICEBERG_JARS" in os.environ else [PyIceberg, DuckDB]


def assert_all_read(warehouse, expected):
    for engine in ENGINES:
        assert engine(warehouse).rows() == expected, engine.__name__
