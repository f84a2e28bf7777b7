//! Tests of `s3::object::get_attributes`.

use cairn_gateway::s3::object::get_attributes::RequestedAttributes;
use http::HeaderMap;

fn requested(values: &[&'static str]) -> Result<RequestedAttributes, String> {
    let mut headers = HeaderMap::new();
    for value in values {
        headers.append("x-amz-object-attributes", http::HeaderValue::from_static(value));
    }
    RequestedAttributes::from_headers(&headers).map_err(|error| s3s::S3Error::from(error).code().as_str().to_owned())
}

#[test]
fn attribute_lists_may_span_headers() {
    let both = RequestedAttributes { etag: true, size: true, ..RequestedAttributes::default() };
    for values in [&["ETag,ObjectSize"][..], &["ETag", "ObjectSize"], &[" ObjectSize , ETag,"]] {
        assert_eq!(requested(values), Ok(both), "{values:?}");
    }
    for (values, code) in [
        (&[][..], "InvalidRequest"),
        (&[""], "InvalidRequest"),
        (&[" , "], "InvalidRequest"),
        (&["ETag,Colour"], "InvalidArgument"),
        (&["etag"], "InvalidArgument"),
    ] {
        assert_eq!(requested(values), Err(code.to_owned()), "{values:?}");
    }
}
