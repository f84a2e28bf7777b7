//! Tests of `s3::bucket::noop_put`.

use cairn_gateway::s3::bucket::noop_put::{acceleration, request_payment};
use s3s::S3Result;
use s3s::dto::{AccelerateConfiguration, BucketAccelerateStatus, Payer, RequestPaymentConfiguration};

fn code(result: S3Result<()>) -> Option<String> {
    result.err().map(|error| error.code().as_str().to_owned())
}

#[test]
fn only_default_configurations_are_accepted() {
    for (payer, rejected) in
        [("BucketOwner", None), ("Requester", Some("NotImplemented")), ("Invalid", Some("MalformedXML"))]
    {
        let configuration = RequestPaymentConfiguration { payer: Payer::from(payer.to_owned()) };
        assert_eq!(code(request_payment(&configuration)).as_deref(), rejected, "{payer}");
    }
    for (status, rejected) in
        [("Suspended", None), ("Enabled", Some("NotImplemented")), ("suspended", Some("MalformedXML"))]
    {
        let status = Some(BucketAccelerateStatus::from(status.to_owned()));
        assert_eq!(code(acceleration(&AccelerateConfiguration { status })).as_deref(), rejected);
    }
}
