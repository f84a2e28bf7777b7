//! Requests show and accept the version ids that a migration has kept (invariant 33).

use cairn_core::{ObjectKey, WallTime};
use cairn_objects::event::{Dialect, EventFormat};
use cairn_state_machine::operation::{Import, ImportPlace, MigrationChange, NewContent};
use cairn_state_machine::rows::change::ChangeRow;
use cairn_state_machine::rows::foreign_id::ForeignId;
use cairn_state_machine::rows::migration::{MigrationRow, ranked_version};
use cairn_state_machine::rows::object::{Attributes, Etag};
use cairn_state_machine::{Conditions, Operation, Row as _};
use serde_json::{Value, json};

use crate::commit::{apply, configure};
use crate::indirect_access::{VERSIONING, commit, copy, deny, start, start_migration};
use crate::support::client::{HttpClient, TestResponse};
use crate::support::{Server, md5};

/// An id that JSON and URLs must escape.
const ODD: &str = r"3/L+4\k=";
const ODD_IN_URL: &str = "3%2FL%2B4%5Ck%3D";
const UUID: &str = "fd5fa0b1-6f0c-4b8e-9f5a-1c2d3e4f5a6b";

/// A migrated bucket whose key `k` has three versions. The foreign id of the second equals the local position of the third, which
/// can happen if another cluster issued the id.
async fn migrated() -> (Server, HttpClient, [String; 3]) {
    let (server, user) = start().await;
    configure(&server.http, "versioning", VERSIONING).await;
    start_migration(&server, true).await;
    let bucket = server.id_of("bucket");
    let migration = MigrationRow::get(&server.metadata.read().await.unwrap(), &bucket).unwrap().unwrap().id;
    let ids = [ODD.to_owned(), ranked_version(migration, 2).to_string(), UUID.to_owned()];
    for (rank, id) in (0..).zip(&ids) {
        let put = Operation::PutObject {
            bucket,
            key: ObjectKey::new("k").unwrap(),
            attributes: Attributes::new(0, Etag { md5: [0; 16], parts: None }),
            content: NewContent::Extents(Vec::new()),
            conditions: Conditions::default(),
            session: server.metadata.session(),
        };
        let (place, foreign_id) = (ImportPlace::Rank(rank), ForeignId::new(id).ok());
        apply(&server, Import { migration, place, null: false, modified: WallTime(5), foreign_id }.of(put)).await;
    }
    for change in [MigrationChange::Cancel, MigrationChange::Clean] {
        apply(&server, Operation::Migration(bucket, change)).await;
    }
    (server, user, ids)
}

fn id_of(response: TestResponse) -> String {
    response.ok().header("x-amz-version-id").to_owned()
}

fn json_of(response: TestResponse) -> Value {
    serde_json::from_slice(&response.ok().body).unwrap()
}

async fn listed(http: &HttpClient, query: &str) -> Vec<String> {
    http.get(&format!("/bucket?{query}&versions=")).await.ok().xml_all("VersionId")
}

#[tokio::test]
async fn imported_ids_are_shown_and_accepted() {
    let (server, user, ids) = migrated().await;
    configure(
        &server.http,
        "object-lock",
        "<ObjectLockConfiguration><ObjectLockEnabled>Enabled</ObjectLockEnabled></ObjectLockConfiguration>",
    )
    .await;
    assert_eq!(listed(&user, "prefix=k").await, ids);
    assert_eq!([id_of(user.get("/bucket/k").await), id_of(user.delete("/bucket/k?tagging=").await)], [ODD; 2]);
    for (id, sent) in ids.iter().zip([ODD_IN_URL, &ids[1], UUID]) {
        let path = format!("/bucket/k?versionId={sent}");
        assert_eq!(id_of(user.get(&path).await), *id);
        assert_eq!(id_of(user.delete(&format!("{path}&tagging=")).await), *id);
        assert_eq!(copy(&user, &path).await.ok().header("x-amz-copy-source-version-id"), id);
        user.request("PUT", &format!("{path}&acl=")).header("x-amz-acl", "private").send().await.ok();
        let hold = "<LegalHold><Status>OFF</Status></LegalHold>";
        user.request("PUT", &format!("{path}&legal-hold="))
            .header("content-md5", &md5(hold))
            .body(hold)
            .send()
            .await
            .ok();
    }
    user.get("/bucket/k?versionId=unknown").await.assert_error(404, "NoSuchVersion");
    user.get("/bucket/k?versionId=a%20b").await.assert_error(400, "InvalidArgument");
    for id in ["unknown", &ids[1]] {
        assert_eq!(id_of(user.delete(&format!("/bucket/k?versionId={id}")).await), id);
    }
    let committed = json_of(commit(&user, json!([{"op": "delete", "key": "k", "version": ODD}])).await);
    assert_eq!(committed["members"][0]["version"], ODD);
    assert_eq!(listed(&user, "prefix=k").await, [UUID]);
    let document = format!("<Delete><Object><Key>k</Key><VersionId>{UUID}</VersionId></Object></Delete>");
    user.request("POST", "/bucket?delete=").header("content-md5", &md5(&document)).body(document).send().await.ok();
    assert_eq!(listed(&user, "prefix=k").await, [""; 0]);
    server.check_invariants();
}

#[tokio::test]
async fn writes_return_the_ids_that_are_listed() {
    let (_server, user, _) = migrated().await;
    let put = id_of(user.put("/bucket/copy", "").await);
    let copied = id_of(copy(&user, &format!("/bucket/copy?versionId={put}")).await);
    let committed = json_of(commit(&user, json!([{"op": "copy", "key": "copy", "source": "k"}])).await);
    let committed = committed["members"][0]["version"].as_str().unwrap().to_owned();
    let upload = user.request("POST", "/bucket/copy?uploads=").send().await.ok().xml("UploadId").unwrap();
    let part = user.put(&format!("/bucket/copy?partNumber=1&uploadId={upload}"), "part").await.ok();
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", part.header("etag"));
    let parts = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    let complete = || user.request("POST", &format!("/bucket/copy?uploadId={upload}")).body(parts.clone()).send();
    let completed = id_of(complete().await);
    assert_eq!(id_of(complete().await), completed);
    let marker = id_of(user.delete("/bucket/copy").await);
    assert_eq!(listed(&user, "prefix=copy").await, [marker, completed, committed, copied, put]);
}

#[tokio::test]
async fn denied_version_is_not_found_by_its_position() {
    let (server, user, _) = migrated().await;
    deny(&server, "s3:*", json!({"StringEquals": {"s3:VersionId": ODD}})).await;
    user.get(&format!("/bucket/k?versionId={ODD_IN_URL}")).await.assert_error(403, "AccessDenied");
    let marker = user.get("/bucket?max-keys=1&versions=").await.ok().xml("NextVersionIdMarker").unwrap();
    for position in [&marker, &marker.replace('-', "")[12..]] {
        let path = format!("/bucket/k?versionId={position}");
        user.get(&path).await.assert_error(404, "NoSuchVersion");
        user.delete(&path).await.ok();
    }
    assert_eq!(id_of(user.get("/bucket/k").await), ODD);
}

#[tokio::test]
async fn listing_resumes_after_an_id_or_a_marker_and_omits_nothing() {
    let (_server, user, ids) = migrated().await;
    let after = async |marker: &str| listed(&user, &format!("key-marker=k&version-id-marker={marker}")).await;
    let marker = user.get("/bucket?max-keys=2&versions=").await.ok().xml("NextVersionIdMarker").unwrap();
    assert_eq!(after(&ids[1]).await, [UUID]);
    user.delete(&format!("/bucket/k?versionId={}", ids[1])).await.ok();
    assert_eq!(after(&marker).await, [UUID]);
    assert_eq!(after(&ids[1]).await, [ODD, UUID]);
}

#[tokio::test]
async fn history_feed_and_events_have_the_id_of_a_removed_version() {
    let (server, user, ids) = migrated().await;
    server.snapshot("bucket", "old").await;
    for (id, sent) in [(UUID, UUID), (ODD, ODD_IN_URL)] {
        user.delete(&format!("/bucket/k?versionId={sent}")).await.ok();
        user.get(&format!("/bucket/k?versionId={sent}")).await.assert_error(404, "NoSuchVersion");
        assert_eq!(id_of(user.get(&format!("/bucket--old-s3alias/k?versionId={sent}")).await), id);
    }
    let feed = json_of(user.get("/bucket?after=earliest&cairn-changes=").await);
    let last = feed["changes"].as_array().unwrap().last().unwrap();
    assert_eq!([&last["version"]["id"], &last["current"]["id"]], [ODD, &ids[1]]);

    let position = user.get("/bucket/k").await.ok().header("x-cairn-revision").parse().unwrap();
    let change = ChangeRow::get(&server.metadata.read_stale(), &(server.id_of("bucket"), position)).unwrap().unwrap();
    let event = EventFormat::new(Dialect::Aws, None, "bucket", "owner").change("rule", position, &change);
    assert_eq!(serde_json::from_str::<Value>(&event).unwrap()["s3"]["object"]["versionId"], ODD);
}
