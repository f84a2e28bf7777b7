//! The documents that an Iceberg client sends. The chaos tests, the simulation and the benchmark include this file too.
#![allow(dead_code, reason = "each program uses some of the functions")]

use serde_json::{Value, json};

fn schema() -> Value {
    json!({"type": "struct", "schema-id": 0, "fields": [{"id": 1, "name": "n", "type": "long", "required": false}]})
}

pub fn table(name: &str) -> Value {
    json!({"name": name, "schema": schema()})
}

/// Table properties that keep only one previous metadata file, so that each commit deletes an older one.
pub fn short_metadata_log() -> Value {
    json!({"write.metadata.delete-after-commit.enabled": "true", "write.metadata.previous-versions-max": "1"})
}

pub fn view(name: &str) -> Value {
    json!({"name": name, "schema": schema(), "properties": {}, "view-version": {
        "version-id": 1, "timestamp-ms": 1, "schema-id": 0, "summary": {}, "default-namespace": [],
        "representations": [{"type": "sql", "sql": "select 1", "dialect": "spark"}],
    }})
}

/// `name` includes the namespace, as in `sales.orders`.
pub fn identifier(name: &str) -> Value {
    let (namespace, name) = name.rsplit_once('.').expect("the name has a namespace");
    json!({"namespace": Vec::from_iter(namespace.split('.')), "name": name})
}

/// Turns `s3://BUCKET/KEY` into `/BUCKET/KEY`.
pub fn path(url: &Value) -> &str {
    url.as_str().and_then(|url| url.strip_prefix("s3:/")).expect("an S3 URL")
}

/// The path of the file that a client must write before [`append`].
pub fn manifest_list(metadata: &Value, snapshot: u64) -> String {
    format!("{}/metadata/snap-{snapshot}.avro", path(&metadata["location"]))
}

/// The ids of the snapshots, oldest first.
pub fn snapshots(metadata: &Value) -> Vec<u64> {
    let all = metadata["snapshots"].as_array().into_iter().flatten();
    all.map(|snapshot| snapshot["snapshot-id"].as_u64().expect("an id")).collect()
}

/// The commit that adds a snapshot, if the table's current snapshot is still that of `metadata`.
pub fn append(name: &str, metadata: &Value, id: u64) -> Value {
    let earlier = snapshots(metadata);
    let mut snapshot = json!({
        "snapshot-id": id, "sequence-number": earlier.len() + 1, "timestamp-ms": metadata["last-updated-ms"],
        "manifest-list": format!("s3:/{}", manifest_list(metadata, id)), "summary": {"operation": "append"},
    });
    if let Some(parent) = earlier.last() {
        snapshot["parent-snapshot-id"] = json!(parent);
    }
    json!({
        "identifier": identifier(name),
        "requirements": [
            {"type": "assert-table-uuid", "uuid": metadata["table-uuid"]},
            {"type": "assert-ref-snapshot-id", "ref": "main", "snapshot-id": earlier.last()},
        ],
        "updates": [
            {"action": "add-snapshot", "snapshot": snapshot},
            {"action": "set-snapshot-ref", "ref-name": "main", "type": "branch", "snapshot-id": id},
        ],
    })
}

/// The commit that creates a staged table with its first snapshot.
pub fn create_staged(name: &str, metadata: &Value, snapshot: u64) -> Value {
    let append = append(name, metadata, snapshot);
    json!({"identifier": identifier(name), "requirements": [{"type": "assert-create"}], "updates": [
        {"action": "assign-uuid", "uuid": metadata["table-uuid"]},
        {"action": "upgrade-format-version", "format-version": 2},
        {"action": "add-schema", "schema": schema()},
        {"action": "set-current-schema", "schema-id": -1},
        {"action": "add-spec", "spec": {"spec-id": 0, "fields": []}},
        {"action": "set-default-spec", "spec-id": -1},
        {"action": "add-sort-order", "sort-order": {"order-id": 0, "fields": []}},
        {"action": "set-default-sort-order", "sort-order-id": -1},
        {"action": "set-location", "location": metadata["location"]},
        {"action": "set-properties", "updates": short_metadata_log()},
        append["updates"][0],
        append["updates"][1],
    ]})
}
