//! Tests of `protocol::error_document`.

use cairn_core::NodeId;
use cairn_core::entropy::SeededEntropy;
use cairn_gateway::http::host::Hosts;
use cairn_gateway::http::request_id::RequestIds;
use cairn_gateway::protocol::error_document::{AWS_MESSAGES, RequestSummary, ResponseContext, aws_message, escape};
use cairn_gateway::protocol::response;
use http::Request;
use s3s::{S3Error, S3ErrorCode, s3_error};

fn document(error: S3Error, request: http::request::Builder) -> String {
    let id = RequestIds::new(NodeId(1), &*SeededEntropy::new(1)).next();
    let request = RequestSummary::from_request(&request.body(()).unwrap());
    let context = ResponseContext { request: &request, hosts: &Hosts::new(&[]), region: "here", id };
    let response = response::finish(response::from_error(error), context);
    String::from_utf8(response.body().bytes().unwrap().to_vec()).unwrap()
}

fn get(target: &str) -> http::request::Builder {
    Request::builder().uri(target)
}

#[test]
fn default_messages_are_replaced_with_aws_wording() {
    for (code, _) in AWS_MESSAGES {
        let Ok(parsed) = code.parse::<S3ErrorCode>();
        let text = document(S3Error::new(parsed), get("/b/k"));
        let mut message = b"<Message>".to_vec();
        escape(aws_message(code).unwrap(), &mut message);
        assert!(text.contains(&format!("{}</Message>", String::from_utf8(message).unwrap())), "{text}");
        assert_eq!(text.matches("<Message>").count(), 1, "{text}");
    }
    let text = document(s3_error!(InvalidArgument, "a < \"b\""), get("/b/k"));
    assert!(text.contains("<Message>a &lt; \"b\"</Message>"), "{text}");
    let text = document(s3_error!(InvalidArgument, "x-amz-acl header is wrong."), get("/b/k"));
    assert!(text.contains("<ArgumentName>x-amz-acl</ArgumentName>"), "{text}");
    let text = document(s3_error!(MalformedXML, "line 5"), get("/b"));
    assert!(text.contains("<Message>line 5</Message>"), "{text}");
}

#[test]
fn errors_include_request_details() {
    let conditional = || get("/b/k").header("if-match", "x");
    for (error, request, expected) in [
        (s3_error!(NoSuchBucket), get("/photos/a"), "<BucketName>photos</BucketName>"),
        (s3_error!(NoSuchBucket), get("/a").header("host", "photos.localhost:9000"), "<BucketName>photos</BucketName>"),
        (s3_error!(NoSuchKey), get("/photos/a%20b+c/%26"), "<Key>a b+c/&amp;</Key>"),
        (s3_error!(NoSuchKey), get("/a/b").header("host", "photos.localhost"), "<Key>a/b</Key>"),
        (s3_error!(NoSuchVersion), get("/b/k?versionId=7"), "<Key>k</Key><VersionId>7</VersionId>"),
        (s3_error!(NoSuchUpload), get("/b/k?uploadId=7"), "<UploadId>7</UploadId>"),
        (s3_error!(PreconditionFailed), conditional(), "<Condition>If-Match</Condition>"),
        (s3_error!(MethodNotAllowed), get("/b/k"), "<Method>GET</Method><Resource>"),
        (s3_error!(AuthorizationHeaderMalformed, "x; the region 'US' is wrong"), get("/b"), "<Region>here</Region>"),
    ] {
        let text = document(error, request);
        assert!(text.contains(expected), "{text}");
    }
    for (error, request, absent) in [
        (s3_error!(PreconditionFailed), conditional().header("if-none-match", "x"), "<Condition>"),
        (s3_error!(NoSuchKey), get("/b/k").header("x-amz-copy-source", "/c/d"), "<Key>"),
        (s3_error!(AuthorizationHeaderMalformed, "missing Signature"), get("/b"), "<Region>"),
    ] {
        let text = document(error, request);
        assert!(!text.contains(absent), "{text}");
    }
}

#[test]
fn wrong_signature_names_the_host_and_path_that_were_received() {
    for (header, element) in [("x-forwarded-for", "Message"), ("user-agent", "Hint")] {
        let text = document(
            s3_error!(SignatureDoesNotMatch),
            get("/b/k?secret").header("host", "<inner>:9000").header(header, "x"),
        );
        assert!(text.contains(&format!("header &lt;inner&gt;:9000 and the path /b/k</{element}>")), "{text}");
    }
}
