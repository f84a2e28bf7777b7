"""Views, upgrades and maintenance, for which only Spark has statements."""
import pytest

from engines import ENGINES, REFUSED, TABLE, DuckDB, PyIceberg, Spark, assert_all_read
from server import S3, cairn, data_files, listing, new_alias, new_fork

pytestmark = pytest.mark.skipif(Spark not in ENGINES, reason="Spark is part of the long suite")

MERGE_ON_READ = {"write.delete.mode": "merge-on-read"}
ANY_AGE = "older_than => TIMESTAMP '2999-01-01 00:00:00'"
ALL_FILES = "options => map('rewrite-all', 'true')"


@pytest.fixture
def spark(lake):
    """A client whose table has the rows 1 and 3, and a delete file."""
    client = Spark(lake)
    client.create(1, properties=MERGE_ON_READ)
    client.insert(2, 3)
    client.delete(2)
    return client


def test_table_is_upgraded_from_version_1_to_3(lake):
    client = Spark(lake)
    client.create(1, properties={"format-version": 1} | MERGE_ON_READ)
    assert_all_read(lake, [1])
    for version in [2, 3]:
        client.sql(f"ALTER TABLE {client.name()} SET TBLPROPERTIES ('format-version' = '{version}')")
        assert PyIceberg(lake).catalog.load_table(TABLE).format_version == version
        client.insert(version, 0)
        client.delete(0)
    DuckDB(lake).insert(4)
    assert_all_read(lake, [1, 2, 3, 4])
    assert len(set(client.sql(f"SELECT _row_id FROM {client.name()}"))) == 4


def test_view_is_replaced_forked_and_restored(lake, spark):
    def define(client, row_id):
        client.sql(f"USE {client.catalog}")
        client.sql(f"CREATE OR REPLACE VIEW sales.some AS SELECT id FROM {TABLE} WHERE id >= {row_id}")

    define(spark, 0)
    define(spark, 2)
    assert PyIceberg(lake).catalog.list_views("sales") == [("sales", "some")]
    cairn("snapshot", "add", lake, "monday")
    fork = Spark(new_fork(lake))
    spark.insert(4)
    assert fork.rows("sales.some") == [3]
    define(fork, 1)
    assert fork.rows("sales.some") == [1, 3]
    spark.sql(f"DROP VIEW {spark.name('sales.some')}")
    cairn("tables", "restore", lake, "--to", "monday", "--yes")
    assert spark.rows("sales.some") == [3]


def test_replaced_table_keeps_its_past(lake, spark):
    alias = new_alias(lake)
    spark.sql(f"REPLACE TABLE {spark.name()} PARTITIONED BY (region) AS SELECT 7L AS id, 'a b/ü' AS region")
    assert_all_read(lake, [7])
    assert_all_read(alias, [1, 3])


@pytest.mark.parametrize("purge", [None, "by Spark", "by the catalog"])
def test_former_rows_are_read_after_expiry(lake, spark, purge):
    former = data_files(lake)
    cairn("snapshot", "add", lake, "monday")
    spark.sql(f"INSERT OVERWRITE {spark.name()} VALUES (4)")
    spark.call("rewrite_position_delete_files", ALL_FILES)
    spark.call("expire_snapshots", ANY_AGE)
    assert not former & data_files(lake)
    if purge:
        Spark(lake, purge_in_catalog=purge == "by the catalog").purge()
        assert not data_files(lake)

    assert_all_read(f"{lake}--monday-s3alias", [1, 3])
    assert_all_read(new_fork(lake, "--at", "monday"), [1, 3])
    cairn("tables", "restore", lake, "--to", "monday", "--table", TABLE, "--yes")
    assert_all_read(lake, [1, 3])


def test_orphan_removal_deletes_only_the_orphan(lake, spark):
    before = listing(lake)
    S3.put_object(Bucket=lake, Key=min(data_files(lake)) + ".orphan", Body=b"orphan")
    spark.call("remove_orphan_files", ANY_AGE, "prefix_listing => true")
    assert listing(lake) == before


@pytest.mark.parametrize("own_key", [False, True])
def test_maintenance_in_a_fork_leaves_the_source_unchanged(lake, spark, own_key):
    before = listing(lake)
    fork = Spark(new_fork(lake), own_key=own_key)
    for procedure in [
        ["rewrite_manifests"],
        ["rewrite_position_delete_files", ALL_FILES],
        ["rewrite_data_files", ALL_FILES],
        ["compute_table_stats"],
        ["expire_snapshots", ANY_AGE],
        ["remove_orphan_files", ANY_AGE, "prefix_listing => true"],
    ]:
        with pytest.raises(Exception, match=REFUSED):
            fork.call(*procedure)
    for statement in [
        "ALTER TABLE {} SET TBLPROPERTIES ('gc.enabled' = 'true')",
        "REPLACE TABLE {} AS SELECT 7L AS id",
        "DROP TABLE {} PURGE",
    ]:
        with pytest.raises(Exception, match=REFUSED):
            fork.sql(statement.format(fork.name()))
    assert fork.rows() == [1, 3]
    assert listing(lake) == before
