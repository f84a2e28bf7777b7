//! GET and DELETE of bucket configurations that are not implemented, such as analytics and inventory.
//!
//! No bucket can have these configurations, so the responses are those that S3 gives for an unconfigured bucket. The
//! PUT operations fail with NotImplemented, except for the no-ops in [`crate::s3::bucket::noop_put`].
//!
//! The table is expanded twice: by [`crate::request::validate`] into operation specs, and by
//! [`crate::request::dispatch`] into methods.

use http::StatusCode;
use s3s::{S3Error, S3ErrorCode};

/// Invokes a macro with one row per operation: name, query parameters, body, method, input and output types, and
/// result.
macro_rules! table {
    ($use:ident) => {
        $use! {
            "GetBucketRequestPayment" ["requestPayment"] BodyKind::None,
                get_bucket_request_payment(GetBucketRequestPaymentInput)
                -> GetBucketRequestPaymentOutput
                = Ok(GetBucketRequestPaymentOutput { payer: Some(Payer::from_static(Payer::BUCKET_OWNER)) });
            "GetBucketAccelerateConfiguration" ["accelerate"] BodyKind::None,
                get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput)
                -> GetBucketAccelerateConfigurationOutput = Ok(GetBucketAccelerateConfigurationOutput::default());
            "GetBucketAbac" ["abac"] BodyKind::None, get_bucket_abac(GetBucketAbacInput) -> GetBucketAbacOutput
                = Ok(GetBucketAbacOutput {
                    abac_status: Some(AbacStatus {
                        status: Some(BucketAbacStatus::from_static(BucketAbacStatus::DISABLED)),
                    }),
                });
            "ListBucketAnalyticsConfigurations" ["analytics"] BodyKind::None,
                list_bucket_analytics_configurations(ListBucketAnalyticsConfigurationsInput)
                -> ListBucketAnalyticsConfigurationsOutput
                = Ok(ListBucketAnalyticsConfigurationsOutput { is_truncated: Some(false), ..Default::default() });
            "GetBucketAnalyticsConfiguration" ["analytics", "id"] BodyKind::None,
                get_bucket_analytics_configuration(GetBucketAnalyticsConfigurationInput)
                -> GetBucketAnalyticsConfigurationOutput = Err(unsupported::no_such_configuration());
            "DeleteBucketAnalyticsConfiguration" ["analytics", "id"] BodyKind::None,
                delete_bucket_analytics_configuration(DeleteBucketAnalyticsConfigurationInput)
                -> DeleteBucketAnalyticsConfigurationOutput = Err(unsupported::no_such_configuration());
            "ListBucketIntelligentTieringConfigurations" ["intelligent-tiering"] BodyKind::None,
                list_bucket_intelligent_tiering_configurations(ListBucketIntelligentTieringConfigurationsInput)
                -> ListBucketIntelligentTieringConfigurationsOutput
                = Ok(ListBucketIntelligentTieringConfigurationsOutput { is_truncated: Some(false), ..Default::default() });
            "GetBucketIntelligentTieringConfiguration" ["intelligent-tiering", "id"] BodyKind::None,
                get_bucket_intelligent_tiering_configuration(GetBucketIntelligentTieringConfigurationInput)
                -> GetBucketIntelligentTieringConfigurationOutput = Err(unsupported::no_such_configuration());
            "DeleteBucketIntelligentTieringConfiguration" ["intelligent-tiering", "id"] BodyKind::None,
                delete_bucket_intelligent_tiering_configuration(DeleteBucketIntelligentTieringConfigurationInput)
                -> DeleteBucketIntelligentTieringConfigurationOutput = Err(unsupported::no_such_configuration());
            "ListBucketInventoryConfigurations" ["inventory"] BodyKind::None,
                list_bucket_inventory_configurations(ListBucketInventoryConfigurationsInput)
                -> ListBucketInventoryConfigurationsOutput
                = Ok(ListBucketInventoryConfigurationsOutput { is_truncated: Some(false), ..Default::default() });
            "GetBucketInventoryConfiguration" ["inventory", "id"] BodyKind::None,
                get_bucket_inventory_configuration(GetBucketInventoryConfigurationInput)
                -> GetBucketInventoryConfigurationOutput = Err(unsupported::no_such_configuration());
            "DeleteBucketInventoryConfiguration" ["inventory", "id"] BodyKind::None,
                delete_bucket_inventory_configuration(DeleteBucketInventoryConfigurationInput)
                -> DeleteBucketInventoryConfigurationOutput = Err(unsupported::no_such_configuration());
            "ListBucketMetricsConfigurations" ["metrics"] BodyKind::None,
                list_bucket_metrics_configurations(ListBucketMetricsConfigurationsInput)
                -> ListBucketMetricsConfigurationsOutput
                = Ok(ListBucketMetricsConfigurationsOutput { is_truncated: Some(false), ..Default::default() });
            "GetBucketMetricsConfiguration" ["metrics", "id"] BodyKind::None,
                get_bucket_metrics_configuration(GetBucketMetricsConfigurationInput)
                -> GetBucketMetricsConfigurationOutput = Err(unsupported::no_such_configuration());
            "DeleteBucketMetricsConfiguration" ["metrics", "id"] BodyKind::None,
                delete_bucket_metrics_configuration(DeleteBucketMetricsConfigurationInput)
                -> DeleteBucketMetricsConfigurationOutput = Err(unsupported::no_such_configuration());
        }
    };
}

/// Generates the methods of the `S3` trait. They are written in the form that `async_trait` produces, because it does
/// not expand inside macros.
macro_rules! methods {
    ($($name:literal $query:tt $body:expr, $method:ident($input:ident) -> $output:ident = $result:expr;)*) => { $(
        fn $method<'this, 'future>(
            &'this self,
            _: S3Request<$input>,
        ) -> core::pin::Pin<Box<dyn Future<Output = S3Result<S3Response<$output>>> + Send + 'future>>
        where
            'this: 'future,
            Self: 'future,
        {
            Box::pin(async move {
                let result: S3Result<$output> = $result;
                Ok(S3Response::new(result?))
            })
        }
    )* };
}

pub(crate) use {methods, table};

/// The error for a GET or DELETE of a configuration by id.
pub(crate) fn no_such_configuration() -> S3Error {
    let code = S3ErrorCode::Custom("NoSuchConfiguration".into());
    not_found(code, "The specified configuration does not exist.")
}

/// An error with status 404, for codes whose status s3s does not know.
pub(crate) fn not_found(code: S3ErrorCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(code, message);
    error.set_status_code(StatusCode::NOT_FOUND);
    error
}
