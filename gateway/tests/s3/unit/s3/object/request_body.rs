//! Tests of `s3::object::request_body`.

use cairn_gateway::GatewayError;
use cairn_gateway::s3::object::request_body::with_declared_length;
use cairn_objects::UploadBody;
use http::{Extensions, HeaderMap};

fn upload(declared: Option<i64>) -> Result<UploadBody, GatewayError> {
    with_declared_length(bytes::Bytes::new().into(), declared, &HeaderMap::new(), None, &Extensions::new())
}

#[test]
fn content_length_is_required_and_bounded() {
    let code = |error| s3s::S3Error::from(error).code().as_str().to_owned();
    assert_eq!(code(upload(None).unwrap_err()), "MissingContentLength");
    assert_eq!(code(upload(Some(5 << 30 | 1)).unwrap_err()), "EntityTooLarge");
    assert_eq!(upload(Some(5 << 30)).unwrap().left(), 5 << 30);
}
