//! Buckets and listings over HTTP.

use crate::support::{Server, md5};
use cairn_gateway::url_encoding;

async fn server_with_keys(keys: &[&str]) -> Server {
    let server = Server::start().await.with_bucket().await;
    for key in keys {
        server.http.put(&format!("/bucket/{}", url_encoding::encode(key)), "x").await.ok();
    }
    server
}

#[tokio::test]
async fn create_list_and_delete_buckets() {
    let server = Server::start().await;
    let http = &server.http;
    assert_eq!(http.put("/first", "").await.ok().header("location"), "/first");
    http.put("/second", "").await.ok();
    let listed = http.get("/").await.ok();
    assert_eq!(listed.xml_all("Name"), ["first", "second"]);
    assert_eq!(listed.xml("ID").unwrap(), "000000000000");
    let page = http.get("/?max-buckets=1").await.ok();
    assert_eq!(page.xml_all("Name"), ["first"]);
    let token = page.xml("ContinuationToken").unwrap();
    let rest = http.get(&format!("/?continuation-token={token}&max-buckets=1")).await.ok();
    assert_eq!((rest.xml_all("Name"), rest.xml("ContinuationToken")), (vec!["second".to_owned()], None));
    assert_eq!(http.get("/?prefix=s").await.ok().xml_all("Name"), ["second"]);
    assert_eq!(http.get("/?bucket-region=us-east-1").await.ok().xml_all("BucketRegion").len(), 2);
    assert!(http.get("/?bucket-region=eu-west-1").await.ok().xml_all("Name").is_empty());
    assert_eq!(http.request("HEAD", "/first").send().await.ok().header("x-amz-bucket-region"), "us-east-1");
    assert_eq!(http.request("HEAD", "/third").send().await.status, 404);
    let location = http.get("/first?location=").await.ok();
    assert!(String::from_utf8_lossy(&location.body).contains("LocationConstraint"));
    http.delete("/first").await.ok();
    assert_eq!(http.get("/").await.ok().xml_all("Name"), ["second"]);
    let constraint =
        "<CreateBucketConfiguration><LocationConstraint>eu-west-1</LocationConstraint></CreateBucketConfiguration>";
    http.put("/third", constraint).await.ok();
    http.put("/third", constraint).await.assert_error(409, "BucketAlreadyOwnedByYou");
    http.put("/third", constraint.replace("eu-west-1", "us-east-1")).await.ok();
}

#[tokio::test]
async fn listings_page_through_keys_and_common_prefixes() {
    let keys = ["a", "b/1", "b/2", "b/c/3", "c", "d/1", "e", "ä"];
    let server = server_with_keys(&keys).await;
    let http = &server.http;
    let all = http.get("/bucket?list-type=2").await.ok();
    assert_eq!(all.xml_all("Key"), keys);
    assert_eq!(all.xml("KeyCount").as_deref(), Some("8"));
    for limit in 1..=7 {
        let (mut keys, mut prefixes, mut token) = (Vec::new(), Vec::new(), String::new());
        loop {
            let page = http.get(&format!("/bucket?{token}delimiter=%2F&list-type=2&max-keys={limit}")).await.ok();
            keys.extend(page.xml_all("Key"));
            prefixes.extend(
                page.xml_all("CommonPrefixes").iter().map(|text| text.replace("<Prefix>", "").replace("</Prefix>", "")),
            );
            let count: usize = page.xml("KeyCount").unwrap().parse().unwrap();
            assert!(count <= limit);
            match page.xml("NextContinuationToken") {
                Some(next) => token = format!("continuation-token={next}&"),
                None => break assert_eq!(page.xml("IsTruncated").as_deref(), Some("false")),
            }
        }
        assert_eq!(
            (keys, prefixes),
            (vec!["a".into(), "c".into(), "e".into(), "ä".to_owned()], vec!["b/".into(), "d/".to_owned()]),
            "{limit}"
        );
    }
    let mut marker = String::new();
    let mut listed = Vec::new();
    loop {
        let page = http.get(&format!("/bucket?delimiter=%2F&{marker}max-keys=1")).await.ok();
        listed.extend(page.xml_all("Key"));
        listed.extend(page.xml_all("CommonPrefixes"));
        match page.xml("NextMarker") {
            Some(next) => marker = format!("marker={}&", next.replace('/', "%2F").replace('ä', "%C3%A4")),
            None => break,
        }
    }
    assert_eq!(listed.len(), 6, "{listed:?}");
    let below = http.get("/bucket?delimiter=%2F&list-type=2&prefix=b%2F").await.ok();
    assert_eq!(
        (below.xml_all("Key"), below.xml_all("CommonPrefixes").len()),
        (vec!["b/1".to_owned(), "b/2".to_owned()], 1)
    );
    let after = http.get("/bucket?fetch-owner=true&list-type=2&start-after=d%2F1").await.ok();
    assert_eq!(after.xml_all("Key"), ["e", "ä"]);
    assert_eq!(after.xml_all("Owner").len(), 2);
    let none = http.get("/bucket?list-type=2&max-keys=0").await.ok();
    assert_eq!((none.xml_all("Key").len(), none.xml("IsTruncated").as_deref()), (0, Some("false")));
    http.get("/bucket?list-type=2&max-keys=-1").await.assert_error(400, "InvalidArgument");
    let empty = http.get("/bucket?continuation-token=&list-type=2").await.ok();
    assert_eq!(empty.xml_all("Key").len(), 8, "an empty token is ignored");
    http.get("/bucket?continuation-token=x&list-type=2").await.assert_error(400, "InvalidArgument");
    http.get("/missing?list-type=2").await.assert_error(404, "NoSuchBucket");
}

#[tokio::test]
async fn listings_url_encode_keys() {
    let server = server_with_keys(&["a b+c", "x/\u{1}y", "z&<>"]).await;
    let listed = server.http.get("/bucket?delimiter=%2F&encoding-type=url&list-type=2").await.ok();
    assert_eq!(listed.xml_all("Key"), ["a%20b%2Bc", "z%26%3C%3E"]);
    assert_eq!(listed.xml("EncodingType").as_deref(), Some("url"));
    let plain = server.http.get("/bucket?list-type=2&prefix=z").await.ok();
    assert_eq!(plain.xml_all("Key"), ["z&amp;&lt;&gt;"]);
    server.http.get("/bucket?encoding-type=base64&list-type=2").await.assert_error(400, "InvalidArgument");
}

#[tokio::test]
async fn delete_objects_deletes_in_bulk() {
    let server = server_with_keys(&["a", "b", "c"]).await;
    let list = |keys: &[&str], quiet: bool| {
        let objects: String = keys.iter().map(|key| format!("<Object><Key>{key}</Key></Object>")).collect();
        format!("<Delete>{objects}<Quiet>{quiet}</Quiet></Delete>")
    };
    let request = |body: String| {
        let digest = md5(&body);
        server.http.request("POST", "/bucket?delete=").header("content-md5", &digest).body(body)
    };
    let verbose = request(list(&["a", "never there"], false)).send().await.ok();
    assert_eq!(verbose.xml_all("Key"), ["a", "never there"]);
    let quiet = request(list(&["b"], true)).send().await.ok();
    assert!(quiet.xml_all("Key").is_empty());
    let body = list(&["c"], false);
    let wrong = server.http.request("POST", "/bucket?delete=").header("content-md5", &md5("else")).body(body.clone());
    wrong.send().await.assert_error(400, "BadDigest");
    let wrong =
        server.http.request("POST", "/bucket?delete=").payload_hash(&crate::support::signer::hash(b"else")).body(body);
    wrong.send().await.assert_error(400, "XAmzContentSHA256Mismatch");
    assert_eq!(
        server.http.get("/bucket?list-type=2").await.ok().xml_all("Key"),
        ["c"],
        "rejected requests deleted nothing"
    );
    let partly = request(list(&["c", &"k".repeat(1025)], false)).send().await.ok();
    assert_eq!((partly.xml_all("Code"), partly.xml_all("Deleted").len()), (vec!["KeyTooLongError".to_owned()], 1));
    let keys: Vec<String> = (0..1000).map(|number| format!("{number:0>1000}")).collect();
    let keys: Vec<&str> = keys.iter().map(String::as_str).collect();
    assert_eq!(request(list(&keys, false)).send().await.ok().xml_all("Deleted").len(), 1000);
    let too_many = [&keys[..], &["x"]].concat();
    request(list(&too_many, false)).send().await.assert_error(400, "MalformedXML");
    request("<Delete></Delete>".into()).send().await.assert_error(400, "MalformedXML");
    request("no xml".into()).send().await.assert_error(400, "MalformedXML");
}

#[tokio::test]
async fn delete_bucket_aborts_incomplete_uploads() {
    let server = server_with_keys(&["k"]).await;
    let http = &server.http;
    let create_uploads = async |count: usize| {
        let view = server.metadata.read_stale();
        let name = cairn_core::BucketName::new("bucket").unwrap();
        let (bucket, _) = cairn_metadata::query::bucket_by_name(&view, &name).unwrap().unwrap();
        let create_upload = |number: usize| cairn_state_machine::Operation::CreateUpload {
            bucket,
            key: cairn_core::ObjectKey::new(format!("upload/{number}")).unwrap(),
            initiator: crate::support::ACCESS_KEY.into(),
            profile: cairn_state_machine::rows::profile::ProfileId::STANDARD,
            headers: Default::default(),
            metadata: Vec::new(),
            tags: None,
            checksum: None,
            lock: None,
            acl: None,
            encryption: None,
        };
        server.metadata.propose((0..count).map(create_upload).collect()).await.unwrap();
    };
    create_uploads(600).await;
    http.delete("/bucket").await.assert_error(409, "BucketNotEmpty");
    assert_eq!(server.count_rows(cairn_state_machine::Table::Upload), 600, "a failed DeleteBucket keeps the uploads");
    http.delete("/bucket/k").await.ok();
    http.delete("/bucket").await.ok();
    assert_eq!(server.count_rows(cairn_state_machine::Table::Upload), 0);
    http.get("/bucket?list-type=2").await.assert_error(404, "NoSuchBucket");
    server.check_invariants();
}
