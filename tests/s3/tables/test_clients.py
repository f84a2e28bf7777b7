"""The clients work together, with each login and with the permissions in the guide."""
import subprocess

import pytest

from engines import ENGINES, REFUSED, TABLE, DuckDB, PyIceberg, assert_all_read
from server import cairn, code_blocks, new_alias, new_user, unique


@pytest.mark.parametrize("login", ["oauth", "sigv4"])
def test_clients_write_and_read_one_table(lake, login):
    clients = [engine(lake, login) for engine in ENGINES]
    clients[0].create(0)
    for number, client in enumerate(clients, 1):
        client.insert(number, -number)
    for number, client in enumerate(reversed(clients), 1):
        client.delete(-number)
    for client in clients:
        assert client.rows() == list(range(len(clients) + 1))


def test_signed_requests_reach_a_name_that_needs_encoding(lake, engine):
    table = "sales.eu.größe a+b"
    reader = PyIceberg(lake)
    reader.catalog.create_namespace("sales.eu")
    client = engine(lake, "sigv4")
    client.create(1, table)
    client.insert(2, table=table)
    assert reader.catalog.list_tables("sales.eu") == [tuple(table.split("."))]
    assert reader.rows(table) == [1, 2]


# pyiceberg does not write version 3, and DuckDB does not write version 1.
@pytest.mark.parametrize("writer, version", [(PyIceberg, 1), (DuckDB, 3)])
def test_clients_read_other_format_versions(lake, writer, version):
    client = writer(lake)
    client.create(1, properties={"format-version": str(version)})
    client.insert(2, 3)
    client.delete(2)
    assert PyIceberg(lake).catalog.load_table(TABLE).format_version == version
    assert_all_read(lake, [1, 3])


def test_duckdb_transaction_changes_both_tables_or_neither(lake):
    client = DuckDB(lake)
    other = PyIceberg(lake)
    # DuckDB would otherwise repeat the refused commit, and succeed.
    no_retries = {"commit.retry.num-retries": "0"}
    client.create(1, properties=no_retries)
    client.create(1, "sales.items", no_retries)

    def begin(row_id):
        client.sql("BEGIN")
        client.insert(row_id)
        client.insert(row_id, table="sales.items")

    begin(2)
    client.sql("COMMIT")
    begin(3)
    other.insert(4)
    with pytest.raises(Exception, match="CommitFailedException"):
        client.sql("COMMIT")
    assert other.rows() == [1, 2, 4]
    assert other.rows("sales.items") == [1, 2]


def test_policies_of_the_guide_grant_one_namespace(lake, engine, tmp_path):
    def add_policy(document):
        name = unique("policy")
        (tmp_path / name).write_text(document.replace(":::lake", f":::{lake}"))
        cairn("policy", "add", name, tmp_path / name)
        return f"--policy={name}"

    read, write = map(add_policy, code_blocks("how-to/tables.md", "json"))
    owner = PyIceberg(lake)
    owner.catalog.create_namespace("staff")
    owner.create(1, "staff.salaries")
    writer = engine(lake, key=new_user(read, write))
    reader = engine(lake, key=new_user(read))

    writer.create(1)
    writer.insert(2)
    assert reader.rows() == [1, 2]
    assert engine(new_alias(lake), key=reader.key).rows() == [1, 2]
    with pytest.raises(Exception, match=REFUSED):
        reader.insert(3)
    # DuckDB reports a 403 as a missing table.
    with pytest.raises(Exception, match=f"{REFUSED}|does not exist"):
        writer.rows("staff.salaries")
    writer.purge()
    assert not owner.catalog.table_exists(TABLE)


def test_tutorial_prints_what_it_shows(tmp_path):
    page = "tutorial/first-table.md"
    _installation, *steps = code_blocks(page, "sh")
    result = subprocess.run(["bash", "-ec", "".join(steps)], cwd=tmp_path, check=True, stdout=subprocess.PIPE, text=True)
    remaining = result.stdout
    for shown in code_blocks(page, "text"):
        assert shown in remaining
        remaining = remaining.partition(shown)[2]
