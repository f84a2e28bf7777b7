//! Tests of `s3::control`.

use cairn_gateway::s3::control::{TAGS, bucket_name};
use http::Uri;

#[test]
fn only_bucket_arns_are_supported() {
    let bucket = |resource: &str| {
        let uri: Uri = format!("{TAGS}{resource}").parse().unwrap();
        bucket_name(&uri).map_err(|error| error.code().as_str().to_owned())
    };
    for named in ["arn:aws:s3:::photos", "arn%3Aaws%3As3%3A%3A%3Aphotos", "arn:aws-cn:s3:::photos"] {
        assert_eq!(bucket(named).as_deref(), Ok("photos"), "{named}");
    }
    for (other, code) in [
        ("arn:aws:s3:::photos/key", "InvalidBucketName"),
        ("arn:aws:s3:us-east-1:1:accesspoint/a", "NotImplemented"),
        ("photos", "NotImplemented"),
    ] {
        assert_eq!(bucket(other).unwrap_err(), code, "{other}");
    }
}
