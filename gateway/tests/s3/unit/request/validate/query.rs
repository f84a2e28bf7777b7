//! Tests of `request::validate::query`.

use cairn_gateway::operations::find;
use cairn_gateway::request::validate::query::validate;

fn code(operation: &str, query: &str) -> Option<String> {
    validate(find(operation).unwrap(), query).err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn unknown_subresource_is_rejected() {
    let not_implemented = Some("NotImplemented".to_owned());
    for (operation, query) in [
        ("DeleteBucket", "madeUp"),
        ("DeleteBucket", "made%55p="),
        ("DeleteBucket", "policy"),
        ("PutObject", "renameObject"),
        ("PutObject", "x-id=PutObject&partNumber=1&uploadId=x"),
        ("GetObject", "acl"),
        ("ListObjectsV2", "list-type=2&allow-unordered=true"),
        ("GetObjectTagging", "metadata=true"),
        ("CreateBucket", "versioning"),
    ] {
        assert_eq!(code(operation, query), not_implemented, "{operation} ?{query}");
    }
}

#[test]
fn supported_and_signature_parameters_pass() {
    for (operation, query) in [
        ("DeleteBucket", ""),
        ("DeleteObjects", "delete="),
        ("GetObject", "response-content-type=text%2Fplain&versionId=null&x-id=GetObject"),
        ("ListObjectsV2", "list-type=2&metadata=true&unsorted=true"),
        ("ListObjectsV2", "list-type=2&prefix=a&delimiter=%2F&encoding-type=url&continuation-token=x"),
        (
            "GetObject",
            "X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential=a&X-Amz-Date=b&X-Amz-Expires=1\
                       &X-Amz-SignedHeaders=host&X-Amz-Signature=c",
        ),
    ] {
        assert_eq!(code(operation, query), None, "{operation} ?{query}");
    }
    assert_eq!(code("GetObject", "X-Amz-Security-Token=x"), None);
    assert_eq!(code("GetObject", "a%2").as_deref(), Some("InvalidURI"));
}
