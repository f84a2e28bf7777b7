//! Conditions that would not protect an object are refused, in every request that writes.

use cairn_harness::server::Launch;
use cairn_s3_client::xml::Element;
use serde_json::json;

use crate::CAIRN;

#[tokio::test]
async fn empty_and_ignored_conditions_change_nothing() {
    let home = tempfile::tempdir().unwrap();
    let server = Launch::dev(CAIRN, home.path()).start();
    let s3 = server.s3();
    s3.make_bucket("data").await.ok();
    let upload = Element::parse(&s3.request("POST", "/data/key", "uploads=", &[], "".into()).await.ok()).unwrap();
    let upload = format!("uploadId={}", upload.text("UploadId").unwrap());
    let part = format!("partNumber=1&{upload}");
    s3.put("data", "key", "kept".into()).await.ok();
    s3.put("data", "source", "other".into()).await.ok();
    let mut accepted = Vec::new();
    let mut expect =
        async |code: &str, method: &str, path: &str, query: &str, headers: &[(&str, &str)], body: String| {
            let response = s3.exchange(method, path, query, headers, body.clone().into()).await.unwrap();
            if !String::from_utf8_lossy(response.body()).contains(&format!("<Code>{code}</Code>")) {
                accepted.push(format!("{method} ?{query} {headers:?} {body}: {}", response.status()));
            }
        };

    let tags = "<Tagging><TagSet/></Tagging>";
    for (method, query, body) in [("PUT", "tagging=", tags), ("DELETE", "tagging=", ""), ("PUT", "acl=", "")] {
        expect("NotImplemented", method, "/data/key", query, &[("if-match", "\"other\"")], body.into()).await;
    }
    for field in ["if_match", "if_none_match", "if_revision", "source_if_match"] {
        let commit = json!({"members": [{"op": "copy", "key": "key", "source": "source", field: ""}]});
        expect("InvalidArgument", "POST", "/data", "cairn-commit=", &[], commit.to_string()).await;
    }
    for (element, code) in [("ETag", "InvalidArgument"), ("Size", "MalformedXML"), ("LastModifiedTime", "MalformedXML")]
    {
        let delete = format!("<Delete><Object><Key>key</Key><{element}></{element}></Object></Delete>");
        expect(code, "POST", "/data", "delete=", &[], delete).await;
    }
    let copy = Some(("x-amz-copy-source", "/data/source"));
    let rename = Some(("x-amz-rename-source", "source"));
    for (method, query, source, prefix) in [
        ("PUT", "", None, ""),
        ("PUT", "", copy, ""),
        ("PUT", "", copy, "x-amz-copy-source-"),
        ("PUT", &part, copy, "x-amz-copy-source-"),
        ("POST", &upload, None, ""),
        ("PUT", "renameObject=", rename, ""),
        ("PUT", "renameObject=", rename, "x-amz-rename-source-"),
        ("DELETE", "", None, ""),
    ] {
        for condition in ["match", "none-match", "modified-since", "unmodified-since"] {
            let name = format!("{prefix}if-{condition}");
            for value in ["", "\"\"", "W/\"\"", ","] {
                let headers = Vec::from_iter(source.into_iter().chain([(name.as_str(), value)]));
                expect("InvalidArgument", method, "/data/key", query, &headers, String::new()).await;
            }
        }
    }
    assert!(accepted.is_empty(), "{accepted:#?}");
    assert_eq!(s3.request("GET", "/data/key", "", &[("if-none-match", "")], "".into()).await.ok(), "kept");
}
