//! Storage tiers on a real server: drive classes, and transitions of inline, packed, large, multipart and encrypted objects.

use std::collections::BTreeSet;

use bytes::Bytes;
use cairn_harness::server::{Launch, Server};
use serde_json::Value;

use crate::{CAIRN, eventually};

const RULES: &str = "<LifecycleConfiguration><Rule><Filter><Prefix>old/</Prefix></Filter><Status>Enabled</Status>\
    <Transition><Days>0</Days><StorageClass>COLD</StorageClass></Transition></Rule></LifecycleConfiguration>";

async fn cairn(server: &Server, line: &str) -> Value {
    let (text, code) = server.cli_async(&line.split(' ').chain(["--json"]).collect::<Vec<_>>()).await;
    assert_eq!(code, 0, "{line}: {text}");
    serde_json::from_str(&text).unwrap()
}

/// The classes of the drives that hold an object.
async fn drive_classes(server: &Server, key: &str) -> BTreeSet<String> {
    let explained = cairn(server, &format!("placement explain tiers/{key}")).await.to_string();
    let drives = cairn(server, "drive ls").await;
    let holders = drives.as_array().unwrap().iter().filter(|drive| explained.contains(drive["id"].as_str().unwrap()));
    holders.map(|drive| drive["class"].as_str().unwrap().to_owned()).collect()
}

fn element<'a>(document: &'a [u8], name: &str) -> &'a str {
    let (_, rest) = str::from_utf8(document).unwrap().split_once(&format!("<{name}>")).unwrap();
    rest.split_once('<').unwrap().0
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn objects_move_to_hard_disks_across_a_crash_and_keep_their_identity() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).args(&["--lifecycle-day", "1"]).start();
    let drives = cairn(&server, "drive ls").await;
    let ids: Vec<&str> = drives.as_array().unwrap().iter().map(|drive| drive["id"].as_str().unwrap()).collect();
    assert_eq!(
        server.cli_async(&["profile", "add", "COLD", "1+2", "--drive-class", "hdd"]).await.1,
        1,
        "no such drives"
    );
    cairn(&server, &format!("drive set-class flash {}", ids[..3].join(" "))).await;
    cairn(&server, &format!("drive set-class hdd {}", ids[3..5].join(" "))).await;
    cairn(&server, "profile set-default 1+2 --drive-class flash --yes").await;
    cairn(&server, "profile add COLD 1+2 --drive-class hdd").await;
    let advice = server.cli_async(&["status"]).await.0;
    assert!(
        advice.contains("drive class hdd has 2 active drives") && advice.contains("1 drive is in no profile"),
        "{advice}"
    );
    cairn(&server, &format!("drive set-class hdd {}", ids[5])).await;

    let s3 = server.s3();
    s3.make_bucket("tiers").await.ok();
    let body = |length: usize| Bytes::from_iter((0..length).map(|at| (at % 251) as u8));
    let objects =
        [("new", 300_000), ("old/empty", 0), ("old/inline", 10), ("old/large", 2 << 20), ("old/packed", 300_000)];
    for (key, length) in objects {
        let encrypted = [("x-amz-server-side-encryption", "AES256")];
        s3.request("PUT", &format!("/tiers/{key}"), "", &encrypted, body(length)).await.ok();
    }
    let created = s3.request("POST", "/tiers/old/parts", "uploads=", &[], Bytes::new()).await.ok();
    let upload = format!("uploadId={}", element(&created, "UploadId"));
    s3.request("PUT", "/tiers/old/parts", &format!("partNumber=1&{upload}"), &[], body(200_000)).await.ok();
    let parts = s3.request("GET", "/tiers/old/parts", &upload, &[], Bytes::new()).await.ok();
    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{}</ETag></Part>", element(&parts, "ETag"));
    let complete = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    s3.request("POST", "/tiers/old/parts", &upload, &[], complete.into()).await.ok();
    let list = async |server: &Server| {
        let listing = server.s3().request("GET", "/tiers", "prefix=old&versions=", &[], Bytes::new()).await.ok();
        String::from_utf8(listing.to_vec()).unwrap()
    };
    let expected = list(&server).await.replace(">STANDARD<", ">COLD<");
    s3.request("PUT", "/tiers", "lifecycle=", &[], RULES.into()).await.ok();
    let server = server.kill().start();
    eventually("all objects are COLD", async || (!list(&server).await.contains("STANDARD")).then_some(())).await;
    assert_eq!(list(&server).await, expected, "only the class has changed");

    for (key, length) in objects.into_iter().chain([("old/parts", 200_000)]) {
        assert!(server.s3().get("tiers", key).await.ok() == body(length), "{key}");
        let class = (length > 0).then_some(if key == "new" { "flash" } else { "hdd" });
        assert!(drive_classes(&server, key).await.iter().eq(class), "{key}");
    }
    let (listed, drives) = (cairn(&server, "profile ls").await, cairn(&server, "drive ls").await);
    let on_hdd = drives.as_array().unwrap().iter().filter(|drive| drive["class"] == "hdd");
    assert_eq!(
        listed["profiles"][1]["usage"]["stored_bytes"],
        on_hdd.map(|drive| drive["bytes"].as_u64().unwrap()).sum::<u64>()
    );
    assert_eq!(cairn(&server, "audit").await["consistent"], true);
}

#[tokio::test]
async fn rebalance_narrows_stripes_to_a_drive_class_that_was_just_assigned() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, &home.path().join("data")).start();
    let (s3, body) = (server.s3(), Bytes::from(vec![7; 2 << 20]));
    s3.make_bucket("tiers").await.ok();
    s3.put("tiers", "wide", body.clone()).await.ok();
    let drives = cairn(&server, "drive ls").await;
    let ids: Vec<&str> = drives.as_array().unwrap().iter().map(|drive| drive["id"].as_str().unwrap()).collect();
    cairn(&server, &format!("drive set-class flash {}", ids[..4].join(" "))).await;
    cairn(&server, &format!("drive set-class hdd {}", ids[4..].join(" "))).await;
    cairn(&server, "profile set-default 2+2 --drive-class flash --yes").await;

    assert_eq!(
        cairn(&server, "rebalance apply --yes --wait").await["chunks_moving"],
        0,
        "4+2 does not fit four drives"
    );
    assert!(drive_classes(&server, "wide").await.iter().eq(["flash"]));
    assert!(s3.get("tiers", "wide").await.ok() == body);
}
