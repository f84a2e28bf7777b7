//! Tests of `request::validate::headers`.

use cairn_gateway::operations::find;
use cairn_gateway::request::validate::headers::validate;
use cairn_gateway::s3::sse::request::{KEY_ID_HEADER, METHOD_HEADER};
use http::HeaderMap;

fn code(operation: &str, name: &str, value: &str) -> Option<String> {
    let name = http::HeaderName::from_bytes(name.as_bytes()).unwrap();
    let headers = HeaderMap::from_iter([(name, value.parse().unwrap())]);
    validate(find(operation).unwrap(), &headers).err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn unsupported_headers_are_rejected() {
    for (operation, name, value) in [
        ("PutObject", "x-amz-server-side-encryption-context", "e30="),
        ("UploadPart", "x-amz-server-side-encryption-bucket-key-enabled", "true"),
        ("PutObject", "x-amz-copy-source-server-side-encryption-customer-key", "k"),
        ("DeleteObject", "x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("UploadPart", "x-amz-object-lock-mode", "GOVERNANCE"),
        ("DeleteObject", "x-amz-acl", "public-read"),
        ("UploadPart", "x-amz-grant-read", "id=x"),
        ("PutObject", "x-amz-copy-source", "/a/b"),
        ("PutObject", "x-amz-write-offset-bytes", "5"),
        ("PutObject", "x-amz-made-up", "1"),
        ("PutObject", "x-amz-api-version", "2030-01-01"),
        ("PutObject", "x-amz-checksum-type", "COMPOSITE"),
        ("DeleteObject", "x-amz-mfa", "1 2"),
        ("DeleteObject", "if-none-match", "*"),
        ("DeleteObjects", "if-match", "\"etag\""),
        ("PutObject", "if-unmodified-since", "Sun, 06 Nov 1994 08:49:37 GMT"),
        ("PutObject", "content-range", "bytes 2-3/10"),
        ("PutObject", "content-range", "bytes 0-3/10"),
        ("GetObject", "x-amz-meta-a", "b"),
        ("CopyObject", "x-amz-copy-source-range", "bytes=0-1"),
        ("CopyObject", "x-amz-object-annotation-directive", "REPLACE"),
        ("PutObject", "x-amz-object-annotation-directive", "COPY"),
        ("DeleteObject", "x-amz-checksum-crc32", "AAAAAA=="),
        ("ListObjectsV2", "x-amz-optional-object-attributes", "Colour"),
    ] {
        assert_eq!(code(operation, name, value).as_deref(), Some("NotImplemented"), "{operation} {name}: {value}");
    }
    for operation in ["GetObject", "HeadObject", "DeleteObject", "PutBucketTagging"] {
        assert_eq!(code(operation, METHOD_HEADER, "AES256").as_deref(), Some("InvalidArgument"), "{operation}");
    }
    for (name, value) in [("size", ""), ("size", "1,000"), ("last-modified-time", "")] {
        let name = format!("x-amz-if-match-{name}");
        assert_eq!(code("DeleteObject", &name, value).as_deref(), Some("InvalidArgument"), "{name}: {value}");
    }
    assert_eq!(code("GetObject", "x-amz-security-token", "t"), None);
}

#[test]
fn supported_headers_and_default_values_pass() {
    for (operation, name, value) in [
        ("PutObject", "x-amz-acl", "public-read"),
        ("PutObject", METHOD_HEADER, "AES256"),
        ("UploadPart", KEY_ID_HEADER, "mine"),
        ("PutObject", "x-amz-server-side-encryption-bucket-key-enabled", "true"),
        ("ListParts", "x-amz-server-side-encryption-customer-key", "k"),
        ("GetObject", "x-amz-server-side-encryption-customer-algorithm", "AES256"),
        ("CopyObject", "x-amz-copy-source-server-side-encryption-customer-key", "k"),
        ("PutObject", "x-amz-website-redirect-location", "/x"),
        ("ListObjectsV2", "x-amz-optional-object-attributes", "RestoreStatus"),
        ("PutObject", "x-amz-grant-read", "id=x"),
        ("CreateBucket", "x-amz-object-ownership", "ObjectWriter"),
        ("PutObject", "x-amz-storage-class", "STANDARD"),
        ("DeleteObject", "x-amz-bypass-governance-retention", "true"),
        ("HeadBucket", "x-amz-api-version", "2006-03-01"),
        ("PutObject", "x-amz-meta-colour", "green"),
        ("PutObject", "x-amz-tagging", "a=b"),
        ("CopyObject", "x-amz-meta-colour", "green"),
        ("CopyObject", "x-amz-copy-source", "/a/b"),
        ("CopyObject", "x-amz-copy-source-if-match", "x"),
        ("CopyObject", "x-amz-object-annotation-directive", "COPY"),
        ("CopyObject", "x-amz-object-annotation-directive", "EXCLUDE"),
        ("PutObject", "x-amz-metadata-directive", "REPLACE"),
        ("CreateMultipartUpload", "x-amz-metadata-directive", "REPLACE"),
        ("GetObject", "x-amz-cf-id", "made-up=="),
        ("GetObject", "x-amz-checksum-crc32", "AAAAAA=="),
        ("GetObject", "x-amz-te", "append-md5"),
        ("PutObject", "x-amz-checksum-crc32", "AAAAAA=="),
        ("PutObject", "x-amz-checksum-type", "FULL_OBJECT"),
        ("UploadPart", "x-amz-checksum-type", "FULL_OBJECT"),
        ("PutObject", "x-amz-trailer", "x-amz-checksum-crc32"),
        ("PutObject", "x-amz-decoded-content-length", "5"),
        ("DeleteObjects", "x-amz-sdk-checksum-algorithm", "CRC32"),
        ("CreateBucket", "x-amz-bucket-object-lock-enabled", "true"),
        ("PutObject", "x-amz-object-lock-mode", "GOVERNANCE"),
        ("CopyObject", "x-amz-object-lock-legal-hold", "ON"),
        ("GetObject", "x-amz-checksum-mode", "ENABLED"),
        ("GetObject", "x-amz-expected-bucket-owner", "me"),
        ("GetObject", "x-amz-date", "20260101T000000Z"),
        ("DeleteObject", "x-amz-if-match-size", "5"),
        ("DeleteObject", "cache-control", "no-cache"),
        ("PutObject", "content-range", "bytes 0-9/10"),
    ] {
        assert_eq!(code(operation, name, value), None, "{operation} {name}: {value}");
    }
}
