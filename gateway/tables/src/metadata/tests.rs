//! Tests of requirements, updates and limits.

use serde_json::{Value, json};

use super::{Applied, Change, ELEMENTS_MAX, Environment, METADATA_BYTES_MAX, Metadata};
use crate::error::{Error, Result};
use crate::names::Kind;

const ENV: Environment = Environment { now_ms: 1_000_000, random: [7; 16], location: "s3://lake/t" };

fn column(id: i64, name: &str, field_type: Value) -> Value {
    json!({"id": id, "name": name, "type": field_type, "required": false})
}

fn schema(columns: &[Value]) -> Value {
    json!({"type": "struct", "fields": columns})
}

fn parse(file: &Value) -> Result<Metadata> {
    Metadata::parse(kind(file), file.to_string().as_bytes())
}

fn kind(file: &Value) -> Kind {
    if file["view-uuid"].is_null() { Kind::Table } else { Kind::View }
}

/// Returns the JSON file of `metadata`, after checking that the file can be parsed again.
fn stored(metadata: &Metadata) -> Value {
    let file = metadata.to_json().unwrap().parse().unwrap();
    parse(&file).unwrap();
    file
}

fn create(kind: Kind, request: Value) -> Value {
    stored(&Metadata::create(kind, request.to_string().as_bytes(), &ENV).unwrap())
}

fn table(version: &str) -> Value {
    let schema = schema(&[column(1, "a", json!("decimal(9,2)"))]);
    create(Kind::Table, json!({"schema": schema, "properties": {"format-version": version}}))
}

fn send(file: &Value, request: Value) -> Result<Applied> {
    Change::parse(kind(file), request.to_string().as_bytes())?
        .apply(Some((parse(file)?, "s3://lake/t/9.metadata.json")), &ENV)
}

fn apply(file: &Value, updates: &[Value]) -> Result<Applied> {
    send(file, json!({"updates": updates}))
}

fn commit(file: &Value, updates: &[Value]) -> Value {
    stored(&apply(file, updates).unwrap().metadata)
}

#[track_caller]
fn assert_invalid<T: std::fmt::Debug>(result: Result<T>, reason: &str) {
    assert!(matches!(&result, Err(Error::Invalid(message)) if message.contains(reason)), "{reason}: {result:?}");
}

fn each(list: &Value, name: &str) -> Vec<Value> {
    list.as_array().unwrap().iter().map(|item| item[name].clone()).collect()
}

fn append(id: i64) -> [Value; 2] {
    let snapshot = json!({
        "snapshot-id": id, "parent-snapshot-id": (id > 1).then_some(id - 1), "sequence-number": id, "timestamp-ms": 999_000 + id,
        "manifest-list": format!("s3://lake/t/{id}.avro"), "first-row-id": (id - 1) * 10, "added-rows": 10,
    });
    let main = json!({"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": id});
    [json!({"action": "add-snapshot", "snapshot": snapshot}), main]
}

fn append_with(id: i64, name: &str, value: Value) -> [Value; 2] {
    let mut updates = append(id);
    updates[0]["snapshot"][name] = value;
    updates
}

fn set_schema(columns: &[Value]) -> [Value; 2] {
    [
        json!({"action": "add-schema", "schema": schema(columns)}),
        json!({"action": "set-current-schema", "schema-id": -1}),
    ]
}

fn set_property(name: &str, value: &str) -> [Value; 1] {
    [json!({"action": "set-properties", "updates": {name: value}})]
}

#[test]
fn creation_renumbers_fields_and_their_references() {
    let list = json!({"type": "list", "element-id": 8, "element": "int", "element-required": true});
    let schema = schema(&[column(9, "tags", list), column(7, "at", json!("date"))]);
    let spec = json!({"spec-id": 4, "fields": [{"source-id": 7, "field-id": 1009, "name": "p", "transform": "day"}]});
    let file = create(Kind::Table, json!({"schema": schema, "partition-spec": spec, "location": "s3://other/x"}));
    assert_eq!(each(&file["schemas"][0]["fields"], "id"), [1, 2]);
    assert_eq!([&file["last-column-id"], &file["last-partition-id"], &file["format-version"]], [3, 1000, 2]);
    assert_eq!(file["location"], ENV.location);
    let summary = parse(&file).unwrap().summary();
    assert_eq!([&summary.partitioning[0], &summary.columns[0].type_name], ["day(at)", "list<int>"]);
}

#[test]
fn equal_schema_keeps_its_id() {
    let original = set_schema(&[column(1, "a", json!("decimal(9, 2)"))]);
    assert!(!apply(&table("2"), &original).unwrap().is_changed);
    let reverted = commit(&commit(&table("2"), &set_schema(&[column(2, "b", json!("int"))])), &original);
    assert_eq!(each(&reverted["schemas"], "schema-id"), [0, 1]);
    assert_eq!([&reverted["current-schema-id"], &reverted["last-column-id"]], [0, 2]);
}

#[test]
fn unknown_fields_and_numbers_are_preserved() {
    let field = r#""x":[-0,0.1000000000000000055511,1e400,99999999999999999999,null]"#;
    let text = commit(&table("2"), &append(1)).to_string();
    let text = ["\"location\"", "\"required\"", "\"timestamp-ms\""]
        .iter()
        .fold(text, |text, key| text.replace(key, &format!("{field},{key}")));
    let written = Metadata::parse(Kind::Table, text.as_bytes()).unwrap().to_json().unwrap();
    assert_eq!(written.matches(field).count(), 5);
}

#[test]
fn each_requirement_conflicts_unless_it_holds() {
    let file = commit(&table("2"), &append(1));
    let check = |name: &str, field: &str, right: Value, wrong: Value| {
        let request =
            |value| json!({"requirements": [{"type": format!("assert-{name}"), "ref": "main", field: value}]});
        assert!(!send(&file, request(right)).unwrap().is_changed);
        assert!(matches!(send(&file, request(wrong)), Err(Error::Conflict(_))), "{name}");
    };
    check("table-uuid", "uuid", file["table-uuid"].clone(), json!("other"));
    check("ref-snapshot-id", "snapshot-id", json!(1), json!(2));
    check("ref-snapshot-id", "snapshot-id", json!(1), Value::Null);
    for (name, id) in [
        ("last-assigned-field-id", 1),
        ("last-assigned-partition-id", 999),
        ("current-schema-id", 0),
        ("default-spec-id", 0),
        ("default-sort-order-id", 0),
    ] {
        check(name, name, json!(id), json!(id + 1));
    }
}

#[test]
fn stale_sequence_number_or_row_id_conflicts() {
    let file = commit(&table("3"), &append(1));
    assert_eq!([&file["last-sequence-number"], &file["next-row-id"]], [1, 10]);
    for name in ["sequence-number", "first-row-id"] {
        assert!(matches!(apply(&file, &append_with(2, name, json!(1))), Err(Error::Conflict(_))), "{name}");
    }
    assert_invalid(apply(&file, &append_with(2, "added-rows", json!(i64::MAX))), "63 bits");
}

#[test]
fn repeated_request_is_refused_and_recognized() {
    let file = commit(&table("2"), &append(1));
    assert_invalid(apply(&file, &append(1)), "already exists");
    let other_list = append_with(1, "manifest-list", json!("s3://lake/t/other"));
    for (updates, expected) in [(append(1), true), (append(2), false), (other_list, false)] {
        let body = json!({"updates": updates}).to_string();
        assert_eq!(
            Change::parse(Kind::Table, body.as_bytes()).unwrap().is_contained_in(&parse(&file).unwrap()),
            expected
        );
    }
}

#[test]
fn snapshot_log_has_only_visible_states_and_no_gaps() {
    let file = commit(&commit(&table("2"), &append(1)), &[append(2), append(3)].concat());
    let file = commit(&file, &append(4));
    assert_eq!(each(&file["snapshot-log"], "snapshot-id"), [1, 3, 4]);
    let file = commit(&file, &[json!({"action": "remove-snapshots", "snapshot-ids": [3]})]);
    assert_eq!(each(&file["snapshot-log"], "snapshot-id"), [4]);
}

#[test]
fn wrong_client_clock_keeps_the_log_ordered() {
    let file = commit(&table("2"), &append_with(1, "timestamp-ms", json!(i64::MAX)));
    let file = commit(&file, &append_with(2, "timestamp-ms", json!(0)));
    assert_eq!(each(&file["snapshot-log"], "timestamp-ms"), [1_060_000; 2]);
}

#[test]
fn expiry_removes_refs_and_statistics_and_has_no_update_limit() {
    let statistics = json!({"snapshot-id": 1, "statistics-path": "s3://lake/t/s", "file-size-in-bytes": 1});
    let set = json!({"action": "set-partition-statistics", "partition-statistics": statistics});
    let file = commit(&commit(&table("2"), &append(1)), std::slice::from_ref(&set));
    assert_eq!(file["partition-statistics"], json!([statistics]));
    assert_invalid(apply(&file, &vec![set; 1001]), "at most 1000 updates");
    let file = commit(&file, &vec![json!({"action": "remove-snapshots", "snapshot-ids": [1]}); 1001]);
    assert_eq!(json!([file["refs"], file["partition-statistics"], file["current-snapshot-id"]]), json!([{}, [], -1]));
}

#[test]
fn only_metadata_files_of_the_table_become_obsolete() {
    let mut file = commit(&table("2"), &set_property("write.metadata.previous-versions-max", "1"));
    let urls = ["s3://lake/t/1.metadata.json", "s3://lake/t/data.parquet", "s3://lake/t2/1.metadata.json"];
    file["metadata-log"] = json!(urls.map(|url| json!({"metadata-file": url, "timestamp-ms": 1})));
    let obsolete = |value| {
        apply(&file, &set_property("write.metadata.delete-after-commit.enabled", value)).unwrap().obsolete_files
    };
    assert_eq!(obsolete("true"), urls[..1]);
    assert!(obsolete("false").is_empty());
}

#[test]
fn paths_outside_the_directory_are_refused() {
    let file = table("2");
    for url in ["s3://lake/t2/a", "s3://other/t/a", "s3://lake/t/../u/a", "s3://lake/t/%2E%2e/u", "/tmp/a"] {
        assert_invalid(apply(&file, &append_with(1, "manifest-list", json!(url))), "outside");
        assert_invalid(apply(&file, &set_property("write.data.path", url)), "outside");
        assert_invalid(apply(&file, &[json!({"action": "set-location", "location": url})]), "cannot be changed");
    }
}

#[test]
fn relocation_protects_the_source() {
    let mut file = table("2");
    file["location"] = json!("s3://source/t");
    file["properties"] = json!({"write.data.path": "s3://source/t/d"});
    let mut metadata = parse(&file).unwrap();
    assert_invalid(metadata.relocate("s3://lake/u"), "location");
    metadata.relocate(ENV.location).unwrap();
    assert_eq!(metadata.source_bucket(), Some("source"));
    assert_eq!(metadata.property("write.data.path"), Some("s3://lake/t/d"));
    let file = stored(&metadata);
    let copy = create(Kind::Table, json!({"schema": schema(&[]), "properties": file["properties"]}));
    for name in ["gc.enabled", "cairn.source-bucket"] {
        assert_invalid(apply(&file, &set_property(name, "true")), "read-only");
        assert!(copy["properties"][name].is_null());
    }
}

#[test]
fn updates_that_would_make_the_table_unreadable_are_refused() {
    let spec = json!({"fields": [{"source-id": 1, "name": "p", "transform": "bucket[4]"}]});
    let int = |id, name| column(id, name, json!("int"));
    let file = create(Kind::Table, json!({"schema": schema(&[int(1, "a")]), "partition-spec": spec}));
    let mut bad_default = column(1, "a", json!("date"));
    bad_default["write-default"] = json!("2023-02-29");
    for (columns, reason) in [
        (vec![int(2, "b")], "source column"),
        (vec![int(1, "a"), int(1, "b")], "twice"),
        (vec![int(1, "a.b"), column(2, "a", schema(&[int(3, "b")]))], "twice"),
        (vec![int(1, "a"), int(2, "p")], "not its source"),
        (vec![column(1, "a", json!("double"))], "does not apply"),
        (vec![column(1, "a", json!("varchar"))], "invalid"),
        (vec![column(1, "a", json!("timestamp_ns"))], "until v3"),
        (vec![bad_default], "does not match"),
    ] {
        assert_invalid(apply(&file, &set_schema(&columns)), reason);
    }
    for (update, reason) in [
        (json!({"action": "set-current-schema", "schema-id": -1}), "no schema"),
        (json!({"action": "set-default-spec", "spec-id": 5}), "no partition spec"),
        (json!({"action": "remove-schemas", "schema-ids": [0]}), "current"),
        (json!({"action": "upgrade-format-version", "format-version": 1}), "downgrade"),
        (json!({"action": "upgrade-format-version", "format-version": 4}), "invalid"),
        (json!({"action": "add-view-version"}), "Unknown update"),
        (append(1)[1].clone(), "unknown snapshot"),
    ] {
        assert_invalid(apply(&file, &[update]), reason);
    }
}

#[test]
fn ambiguous_or_oversized_files_are_refused() {
    for (field, reason) in [
        (r#""loc\u0061tion":"s3://a/b""#.to_owned(), "twice"),
        (r#""x":{"a":1,"a":2}"#.to_owned(), "twice"),
        (format!(r#""x":{}{}"#, "[".repeat(100_000), "]".repeat(100_000)), "nesting"),
        (format!(r#""x":[{}0]"#, "0,".repeat(100_000)), "values"),
    ] {
        let text = table("2").to_string().replacen('{', &format!("{{{field},"), 1);
        assert_invalid(Metadata::parse(Kind::Table, text.as_bytes()), reason);
    }
}

#[test]
fn full_table_can_shrink_but_not_grow() {
    let mut by_elements = table("2");
    by_elements["properties"] = (0..ELEMENTS_MAX - 3).map(|number| (number.to_string(), json!(""))).collect();
    let mut by_bytes = table("2");
    by_bytes["properties"] =
        (0..16).map(|number| (number.to_string(), json!("x".repeat(number.min(1) << 20)))).collect();
    by_bytes["x"] = json!("x".repeat(METADATA_BYTES_MAX as usize - by_bytes.to_string().len() - r#","x":"""#.len()));
    for file in [by_elements, by_bytes] {
        assert_invalid(apply(&file, &set_property("a", "")), "Expire snapshots");
        apply(&file, &[json!({"action": "remove-properties", "removals": ["0"]})]).unwrap().metadata.to_json().unwrap();
    }
}

#[test]
fn minimal_file_of_version_1_can_be_upgraded() {
    let file = json!({
        "format-version": 1, "location": ENV.location, "last-updated-ms": 1, "last-column-id": 1,
        "schema": schema(&[column(1, "a", json!("int"))]), "partition-spec": [{"source-id": 1, "name": "a", "transform": "identity"}],
    });
    let file = commit(&file, &[json!({"action": "upgrade-format-version", "format-version": 3})]);
    assert_eq!([&file["last-partition-id"], &file["next-row-id"], &file["default-sort-order-id"]], [1000, 0, 0]);
    assert!(file["schema"].is_null());
}

#[test]
fn view_keeps_its_latest_versions_and_its_dialects() {
    let version = |dialect, sql| {
        let queries = json!([{"type": "sql", "dialect": dialect, "sql": sql}]);
        json!({"schema-id": 0, "timestamp-ms": 1, "summary": {}, "default-namespace": [], "representations": queries})
    };
    let replace = |dialect, sql| {
        let add = json!({"action": "add-view-version", "view-version": version(dialect, sql)});
        [add, json!({"action": "set-current-view-version", "view-version-id": -1})]
    };
    let file = create(Kind::View, json!({"schema": schema(&[]), "view-version": version("spark", "a")}));
    let file = commit(&file, &set_property("version.history.num-entries", "2"));
    let file = ["b", "c", "b"].into_iter().fold(file, |file, sql| commit(&file, &replace("spark", sql)));
    assert_eq!(each(&file["versions"], "version-id"), [2, 3]);
    assert_eq!(each(&file["version-log"], "version-id"), [2, 3, 2]);
    assert_invalid(apply(&file, &replace("trino", "b")), "lacks a dialect");
}
