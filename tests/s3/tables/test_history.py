"""Tables in aliases and forks, and their restore."""
import pytest

from engines import ENGINES, REFUSED, TABLE, DuckDB, PyIceberg, Spark, assert_all_read
from server import cairn, data_files, listing, new_alias, new_fork


@pytest.fixture
def source(lake):
    """A warehouse whose table has the rows 1 to 3. The test fails if it changes."""
    client = PyIceberg(lake)
    client.create(1)
    table = client.catalog.load_table(TABLE)
    table.transaction().set_properties({"write.data.path": f"{table.location()}/rows"}).commit_transaction()
    client.insert(2, 3)
    before = listing(lake)
    yield lake
    assert listing(lake) == before


def test_purged_table_is_read_from_an_alias_a_fork_and_after_a_restore(lake):
    client = DuckDB(lake)
    client.create(1)
    client.insert(2, 3)
    client.delete(2)
    cairn("snapshot", "add", lake, "monday")
    client.insert(4)
    client.purge()
    assert not data_files(lake)

    assert_all_read(f"{lake}--monday-s3alias", [1, 3])
    assert_all_read(new_fork(lake, "--at", "monday"), [1, 3])
    cairn("tables", "restore", lake, "--to", "monday", "--yes")
    client.insert(5)
    assert_all_read(lake, [1, 3, 5])


@pytest.mark.parametrize("new_warehouse", [new_alias, new_fork])
def test_inherited_table_refuses_writes(source, engine, new_warehouse):
    client = engine(new_warehouse(source), own_key=True)
    for change in [client.insert, client.delete]:
        with pytest.raises(Exception, match=REFUSED):
            change(2)
    assert client.rows() == [1, 2, 3]


def test_alias_refuses_a_purge(source, engine):
    with pytest.raises(Exception, match=REFUSED):
        engine(new_alias(source), own_key=True).purge()


@pytest.mark.parametrize("engine", [engine for engine in ENGINES if engine is not PyIceberg])
def test_inherited_table_is_replaced_with_a_writable_copy(source, engine):
    fork = new_fork(source)
    client = engine(fork, own_key=True)
    client.sql(f"CREATE TABLE {client.name('sales.copy')} AS SELECT * FROM {client.name()}")
    # Spark does not purge a table that has gc.enabled=false.
    (PyIceberg(fork) if engine is Spark else client).purge()
    assert not data_files(fork) & data_files(source)
    client.sql(f"ALTER TABLE {client.name('sales.copy')} RENAME TO {TABLE if engine is Spark else 'orders'}")
    client.insert(4)
    client.delete(2)
    assert_all_read(fork, [1, 3, 4])


def test_fork_of_a_fork_needs_neither_source(lake):
    PyIceberg(lake).create(1)
    first = new_fork(lake)
    cairn("bucket", "history", first, "--window", "1d")
    second = new_fork(first)
    PyIceberg(lake).purge()
    PyIceberg(first).purge()
    assert_all_read(second, [1])


@pytest.mark.parametrize("vending", [False, True])
def test_duckdb_with_a_key_for_the_source_changes_neither_table(lake, vending):
    original = DuckDB(lake, own_key=True)
    original.create(1)
    before = listing(lake)
    fork = DuckDB(new_fork(lake), vending=vending)
    fork.connection = original.connection
    for statement in ["INSERT INTO {} FROM {}", "DELETE FROM {} WHERE id IN (FROM {})", "UPDATE {} SET id = 1 + (FROM {})"]:
        with pytest.raises(Exception, match=REFUSED):
            fork.sql(statement.format(fork.name(), original.name()))
    assert PyIceberg(fork.warehouse).rows() == [1]
    # DuckDB writes a delete file next to its data file, before the catalog can refuse the commit.
    assert {key: item for key, item in listing(lake).items() if not key.endswith("-deletes.parquet")} == before
