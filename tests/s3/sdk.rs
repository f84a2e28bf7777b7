//! Configures the AWS SDK for Rust for tests: no TLS, and no retries that could hide an error.

use aws_sdk_s3::Client;
use aws_sdk_s3::config::retry::RetryConfig;
use aws_sdk_s3::config::{BehaviorVersion, Credentials, Region};
use aws_sdk_s3::error::{ProvideErrorMetadata, SdkError};
use aws_smithy_http_client::Builder;
use cairn_harness::server::Server;

/// A client with the SDK's default integrity settings.
pub fn client(server: &Server) -> Client {
    let key = server.credentials();
    let config = aws_sdk_s3::Config::builder()
        .behavior_version(BehaviorVersion::latest())
        .credentials_provider(Credentials::new(key.access_key, key.secret_key, None, None, "test"))
        .endpoint_url(server.endpoint())
        .force_path_style(true)
        .http_client(Builder::new().build_http())
        .region(Region::new("us-east-1"))
        .retry_config(RetryConfig::disabled());
    Client::from_conf(config.build())
}

/// The status and code of an S3 error. The code is empty for HEAD. Panics if there was no response or no request id.
pub fn status_and_code<E>(error: SdkError<E>) -> (u16, String)
where
    E: ProvideErrorMetadata + std::error::Error + 'static,
{
    match error {
        SdkError::ServiceError(service_error) => {
            let status = service_error.raw().status().as_u16();
            let request_id = service_error.raw().headers().get("x-amz-request-id");
            assert!(request_id.is_some(), "the response has no request id: {:?}", service_error.err());
            (status, service_error.err().code().unwrap_or_default().to_owned())
        }
        other => panic!("no response: {other:?}"),
    }
}
