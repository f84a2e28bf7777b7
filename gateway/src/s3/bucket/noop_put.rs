//! Configurations that ask for nothing. S3 has no operation that takes away logging, notifications, acceleration, rights by
//! tags or who pays for requests: clients put an empty configuration, or the one that every bucket begins with. Here no bucket
//! ever has another, so that succeeds and changes nothing. What asks for something is refused aloud.

use s3s::dto::{
    AbacStatus, AccelerateConfiguration, BucketAbacStatus, BucketAccelerateStatus, BucketLoggingStatus,
    NotificationConfiguration, Payer, RequestPaymentConfiguration,
};
use s3s::{S3Error, S3Result, s3_error};

fn not_implemented(what: &str) -> S3Error {
    s3_error!(NotImplemented, "{what} is not implemented.")
}

/// No logs of requests.
pub fn logging(wanted: &BucketLoggingStatus) -> S3Result<()> {
    match wanted.logging_enabled {
        None => Ok(()),
        Some(_) => Err(not_implemented("Logging to a bucket")),
    }
}

/// Nobody who is told of events.
pub fn notification(wanted: &NotificationConfiguration) -> S3Result<()> {
    let NotificationConfiguration {
        event_bridge_configuration,
        lambda_function_configurations,
        queue_configurations,
        topic_configurations,
    } = wanted;
    let nobody = event_bridge_configuration.is_none()
        && lambda_function_configurations.as_ref().is_none_or(Vec::is_empty)
        && queue_configurations.as_ref().is_none_or(Vec::is_empty)
        && topic_configurations.as_ref().is_none_or(Vec::is_empty);
    if nobody { Ok(()) } else { Err(not_implemented("To notify somebody of events")) }
}

/// The owner pays.
pub fn request_payment(wanted: &RequestPaymentConfiguration) -> S3Result<()> {
    match wanted.payer.as_str() {
        Payer::BUCKET_OWNER => Ok(()),
        Payer::REQUESTER => Err(not_implemented("That the requester pays")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

/// No acceleration.
pub fn acceleration(wanted: &AccelerateConfiguration) -> S3Result<()> {
    match wanted.status.as_ref().map(BucketAccelerateStatus::as_str) {
        Some(BucketAccelerateStatus::SUSPENDED) => Ok(()),
        Some(BucketAccelerateStatus::ENABLED) => Err(not_implemented("Acceleration")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

/// No rights by the tags of the bucket.
pub fn abac(wanted: &AbacStatus) -> S3Result<()> {
    match wanted.status.as_ref().map(BucketAbacStatus::as_str) {
        Some(BucketAbacStatus::DISABLED) => Ok(()),
        Some(BucketAbacStatus::ENABLED) => Err(not_implemented("To give rights by the tags of a bucket")),
        _ => Err(s3_error!(MalformedXML)),
    }
}

#[cfg(test)]
mod tests {
    use s3s::dto::EventBridgeConfiguration;

    use super::*;

    fn code(judged: S3Result<()>) -> Option<String> {
        judged.err().map(|error| error.code().as_str().to_owned())
    }

    #[test]
    fn only_nothing_can_be_configured() {
        assert_eq!(code(logging(&BucketLoggingStatus::default())), None);
        assert_eq!(code(notification(&NotificationConfiguration::default())), None);
        let told = NotificationConfiguration {
            event_bridge_configuration: Some(EventBridgeConfiguration::default()),
            ..NotificationConfiguration::default()
        };
        assert_eq!(code(notification(&told)).as_deref(), Some("NotImplemented"));
        for (payer, refused) in
            [("BucketOwner", None), ("Requester", Some("NotImplemented")), ("Nobody", Some("MalformedXML"))]
        {
            let wanted = RequestPaymentConfiguration { payer: Payer::from(payer.to_owned()) };
            assert_eq!(code(request_payment(&wanted)).as_deref(), refused, "{payer}");
        }
        for (status, refused) in
            [("Suspended", None), ("Enabled", Some("NotImplemented")), ("suspended", Some("MalformedXML"))]
        {
            let status = Some(BucketAccelerateStatus::from(status.to_owned()));
            assert_eq!(code(acceleration(&AccelerateConfiguration { status })).as_deref(), refused);
        }
    }
}
