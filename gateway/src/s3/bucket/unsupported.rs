//! What a bucket cannot have, and can be asked for all the same.
//!
//! There is no replication here, no logging and so on, so no bucket has any of it; to say so is the whole
//! truth, and what clients expect of a bucket for which nothing was configured. To take such a thing away succeeds, as it
//! does where there is none. To configure it is refused with NotImplemented: those operations are not in the table. Some things
//! are taken away by configuring nothing; what that is, says [`crate::s3::bucket::noop_put`].
//!
//! The table is read twice: by [`crate::request::validate`], for the shapes of the operations, and by [`crate::request::dispatch`], which is made
//! of them.

use http::StatusCode;
use s3s::{S3Error, S3ErrorCode};

/// Calls a macro with every line: the operation, its parameters, its body, its method, its input and output, its answer.
macro_rules! table {
    ($use:ident) => {
        $use! {
            "GetBucketReplication" ["replication"] BodyKind::None, get_bucket_replication(GetBucketReplicationInput)
                -> GetBucketReplicationOutput = Err(s3_error!(
                    ReplicationConfigurationNotFoundError,
                    "The replication configuration was not found"
                ));
            "DeleteBucketReplication" ["replication"] BodyKind::None,
                delete_bucket_replication(DeleteBucketReplicationInput)
                -> DeleteBucketReplicationOutput = Ok(DeleteBucketReplicationOutput {});
            "GetBucketLogging" ["logging"] BodyKind::None, get_bucket_logging(GetBucketLoggingInput)
                -> GetBucketLoggingOutput = Ok(GetBucketLoggingOutput::default());
            "GetBucketNotificationConfiguration" ["notification"] BodyKind::None,
                get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
                -> GetBucketNotificationConfigurationOutput = Ok(GetBucketNotificationConfigurationOutput::default());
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

/// Makes the methods of the front, written out as `async_trait` would: it does not look into macros.
macro_rules! methods {
    ($($name:literal $query:tt $body:expr, $method:ident($input:ident) -> $output:ident = $answer:expr;)*) => { $(
        fn $method<'front, 'answer>(
            &'front self,
            _: S3Request<$input>,
        ) -> core::pin::Pin<Box<dyn Future<Output = S3Result<S3Response<$output>>> + Send + 'answer>>
        where
            'front: 'answer,
            Self: 'answer,
        {
            Box::pin(async move {
                let answer: S3Result<$output> = $answer;
                Ok(S3Response::new(answer?))
            })
        }
    )* };
}

pub(crate) use {methods, table};

/// What a client hears who asks for one of several configurations, or wants it removed.
pub(crate) fn no_such_configuration() -> S3Error {
    let code = S3ErrorCode::Custom("NoSuchConfiguration".into());
    not_found(code, "The specified configuration does not exist.")
}

/// For codes of which s3s does not know that AWS sends them with 404.
pub(crate) fn not_found(code: S3ErrorCode, message: &'static str) -> S3Error {
    let mut error = S3Error::with_message(code, message);
    error.set_status_code(StatusCode::NOT_FOUND);
    error
}
