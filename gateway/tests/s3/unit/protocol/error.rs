//! Tests of `protocol::error`.

use cairn_core::WallTime;
use cairn_gateway::GatewayError;
use cairn_gateway::http::body::BodyError;
use cairn_iam::CredentialError;
use cairn_objects::ObjectError;
use cairn_state_machine::rows::object::Etag;
use cairn_state_machine::{Rejection, RowError};
use s3s::S3Error;

#[test]
fn errors_map_to_s3_codes_and_statuses() {
    let etag = Etag { md5: [0; 16], parts: None };
    let quota = Rejection::QuotaExceeded { limit: 5, unit: cairn_state_machine::outcome::QuotaUnit::Bytes };
    for (failure, code, status) in [
        (GatewayError::Object(ObjectError::NoSuchBucket), "NoSuchBucket", 404),
        (GatewayError::Object(ObjectError::NoSuchKey), "NoSuchKey", 404),
        (GatewayError::Object(ObjectError::DeleteMarker { version_id: "null".into(), named: None }), "NoSuchKey", 404),
        (
            GatewayError::Object(ObjectError::DeleteMarker { version_id: "null".into(), named: Some(WallTime(0)) }),
            "MethodNotAllowed",
            405,
        ),
        (GatewayError::Object(ObjectError::PreconditionFailed), "PreconditionFailed", 412),
        (GatewayError::NotModified { etag, modified: WallTime(0) }, "NotModified", 304),
        (GatewayError::InvalidRange { size: 5 }, "InvalidRange", 416),
        (GatewayError::Object(ObjectError::Busy), "SlowDown", 503),
        (CredentialError::Rows(RowError::Busy("slow".into())).into(), "SlowDown", 503),
        (RowError::Storage("damaged".into()).into(), "InternalError", 500),
        (GatewayError::from(Rejection::InsufficientCapacity), "InsufficientCapacity", 507),
        (ObjectError::from(cairn_placement::PlaceError::Full).into(), "InsufficientCapacity", 507),
        (ObjectError::from(cairn_placement::PlaceError::FullOfGarbage).into(), "SlowDown", 503),
        (GatewayError::Object(ObjectError::TooFewDrives(None)), "ServiceUnavailable", 503),
        (GatewayError::Object(ObjectError::NoMasterKey { name: "gone".into() }), "KMS.NotFoundException", 400),
        (GatewayError::Object(ObjectError::Unknown(String::new())), "ServiceUnavailable", 503),
        (GatewayError::Body(BodyError::Incomplete), "IncompleteBody", 400),
        (GatewayError::Body(BodyError::TooLarge), "EntityTooLarge", 400),
        (GatewayError::from(Rejection::BucketNotEmpty), "BucketNotEmpty", 409),
        (GatewayError::from(Rejection::Locked), "AccessDenied", 403),
        (GatewayError::from(quota), "QuotaExceeded", 403),
        (GatewayError::from(Rejection::TooManyBuckets { limit: 1 }), "TooManyBuckets", 400),
        (GatewayError::from(Rejection::ObjectLockNotEnabled), "InvalidRequest", 400),
        (GatewayError::from(Rejection::VersioningRequired), "InvalidBucketState", 409),
        (GatewayError::from(Rejection::LeaseHeld), "InternalError", 500),
    ] {
        let error = S3Error::from(failure);
        assert_eq!((error.code().as_str(), error.status_code().unwrap().as_u16()), (code, status));
    }
}

#[test]
fn range_and_not_modified_errors_carry_headers() {
    let error = S3Error::from(GatewayError::InvalidRange { size: 5 });
    assert_eq!(error.headers().unwrap()["content-range"], "bytes */5");
    let etag = Etag { md5: [0xAB; 16], parts: Some(2) };
    let error = S3Error::from(GatewayError::NotModified { etag, modified: WallTime(0) });
    assert_eq!(error.headers().unwrap()["etag"], "\"abababababababababababababababab-2\"");
    assert_eq!(error.headers().unwrap()["last-modified"], "Thu, 01 Jan 1970 00:00:00 GMT");
}

#[test]
fn refusal_at_a_limit_says_who_can_raise_it() {
    let unit = cairn_state_machine::outcome::QuotaUnit::Bytes;
    for failure in [
        GatewayError::from(Rejection::QuotaExceeded { limit: 5, unit }),
        GatewayError::from(Rejection::EntityQuotaExceeded { account: true, limit: 5, unit }),
        GatewayError::from(Rejection::HistoryFull { limit: 5 }),
        GatewayError::from(Rejection::TooManyBuckets { limit: 5 }),
        GatewayError::Throttled { scope: "account", retry_after: std::time::Duration::from_secs(1) },
    ] {
        let error = S3Error::from(failure);
        assert!(error.message().unwrap().contains("operator can raise the limit"), "{error:?}");
    }
}
