//! The operations on bucket settings that are not implemented, such as analytics and inventory.
//!
//! No bucket can have these settings, so the responses are those that S3 gives for an unconfigured bucket. A PUT operation is
//! listed here only if it can be used to disable the feature.

use super::requirements::RequiredGrant::Owner;
use super::requirements::bucket;
use super::spec::{CONFIGURATION, PAYER, requires};

table! {
    PutBucketAbac: requires(bucket("s3:PutBucketAbac", Owner)).subresource("abac").body(CONFIGURATION) => {
        fn put_bucket_abac(PutBucketAbacInput) -> PutBucketAbacOutput;
        |_, Write(write), request| validate_only(write, bucket::noop_put::abac(&request.input.abac_status)).await
    }
    GetBucketAbac: requires(bucket("s3:GetBucketAbac", Owner)).subresource("abac").headers(PAYER) => {
        fn get_bucket_abac(GetBucketAbacInput) -> GetBucketAbacOutput;
        |_, Read(_), _| {
            let status = Some(BucketAbacStatus::from_static(BucketAbacStatus::DISABLED));
            ok(GetBucketAbacOutput { abac_status: Some(AbacStatus { status }) })
        }
    }
    PutBucketAccelerateConfiguration: requires(bucket("s3:PutAccelerateConfiguration", Owner))
        .subresource("accelerate").logged_as("ACCELERATE").body(CONFIGURATION)
    => {
        fn put_bucket_accelerate_configuration(PutBucketAccelerateConfigurationInput)
            -> PutBucketAccelerateConfigurationOutput;
        |_, Write(mut write), request| {
            write.peek().await?;
            bucket::noop_put::acceleration(&request.input.accelerate_configuration)?;
            empty(write.put_config(BucketConfig::AccelerationSuspended).await)
        }
    }
    GetBucketAccelerateConfiguration: requires(bucket("s3:GetAccelerateConfiguration", Owner))
        .subresource("accelerate").logged_as("ACCELERATE").headers(PAYER)
    => {
        fn get_bucket_accelerate_configuration(GetBucketAccelerateConfigurationInput)
            -> GetBucketAccelerateConfigurationOutput;
        |_, Read(decision), _| {
            let suspended = BucketAccelerateStatus::from_static(BucketAccelerateStatus::SUSPENDED);
            let status = decision.config(ConfigKind::AccelerationSuspended)?.map(|_| suspended);
            ok(GetBucketAccelerateConfigurationOutput { status, request_charged: None })
        }
    }
    ListBucketAnalyticsConfigurations: requires(bucket("s3:GetAnalyticsConfiguration", Owner))
        .subresource("analytics").headers(PAYER)
    => {
        fn list_bucket_analytics_configurations(ListBucketAnalyticsConfigurationsInput)
            -> ListBucketAnalyticsConfigurationsOutput;
        |_, Read(_), _| ok(ListBucketAnalyticsConfigurationsOutput { is_truncated: Some(false), ..Default::default() })
    }
    GetBucketAnalyticsConfiguration: requires(bucket("s3:GetAnalyticsConfiguration", Owner))
        .subresource("analytics").parameters(&["id"]).headers(PAYER)
    => {
        fn get_bucket_analytics_configuration(GetBucketAnalyticsConfigurationInput)
            -> GetBucketAnalyticsConfigurationOutput;
        |_, Read(_), _| Err(unsupported::no_such_configuration())
    }
    DeleteBucketAnalyticsConfiguration: requires(bucket("s3:PutAnalyticsConfiguration", Owner))
        .subresource("analytics").parameters(&["id"]).headers(PAYER)
    => {
        fn delete_bucket_analytics_configuration(DeleteBucketAnalyticsConfigurationInput)
            -> DeleteBucketAnalyticsConfigurationOutput;
        |_, Write(_), _| Err(unsupported::no_such_configuration())
    }
    ListBucketIntelligentTieringConfigurations: requires(bucket("s3:GetIntelligentTieringConfiguration", Owner))
        .subresource("intelligent-tiering").headers(PAYER)
    => {
        fn list_bucket_intelligent_tiering_configurations(ListBucketIntelligentTieringConfigurationsInput)
            -> ListBucketIntelligentTieringConfigurationsOutput;
        |_, Read(_), _| {
            ok(ListBucketIntelligentTieringConfigurationsOutput { is_truncated: Some(false), ..Default::default() })
        }
    }
    GetBucketIntelligentTieringConfiguration: requires(bucket("s3:GetIntelligentTieringConfiguration", Owner))
        .subresource("intelligent-tiering").parameters(&["id"]).headers(PAYER)
    => {
        fn get_bucket_intelligent_tiering_configuration(GetBucketIntelligentTieringConfigurationInput)
            -> GetBucketIntelligentTieringConfigurationOutput;
        |_, Read(_), _| Err(unsupported::no_such_configuration())
    }
    DeleteBucketIntelligentTieringConfiguration: requires(bucket("s3:PutIntelligentTieringConfiguration", Owner))
        .subresource("intelligent-tiering").parameters(&["id"]).headers(PAYER)
    => {
        fn delete_bucket_intelligent_tiering_configuration(DeleteBucketIntelligentTieringConfigurationInput)
            -> DeleteBucketIntelligentTieringConfigurationOutput;
        |_, Write(_), _| Err(unsupported::no_such_configuration())
    }
    ListBucketInventoryConfigurations: requires(bucket("s3:GetInventoryConfiguration", Owner))
        .subresource("inventory").headers(PAYER)
    => {
        fn list_bucket_inventory_configurations(ListBucketInventoryConfigurationsInput)
            -> ListBucketInventoryConfigurationsOutput;
        |_, Read(_), _| ok(ListBucketInventoryConfigurationsOutput { is_truncated: Some(false), ..Default::default() })
    }
    GetBucketInventoryConfiguration: requires(bucket("s3:GetInventoryConfiguration", Owner))
        .subresource("inventory").parameters(&["id"]).headers(PAYER)
    => {
        fn get_bucket_inventory_configuration(GetBucketInventoryConfigurationInput)
            -> GetBucketInventoryConfigurationOutput;
        |_, Read(_), _| Err(unsupported::no_such_configuration())
    }
    DeleteBucketInventoryConfiguration: requires(bucket("s3:PutInventoryConfiguration", Owner))
        .subresource("inventory").parameters(&["id"]).headers(PAYER)
    => {
        fn delete_bucket_inventory_configuration(DeleteBucketInventoryConfigurationInput)
            -> DeleteBucketInventoryConfigurationOutput;
        |_, Write(_), _| Err(unsupported::no_such_configuration())
    }
    ListBucketMetricsConfigurations: requires(bucket("s3:GetMetricsConfiguration", Owner))
        .subresource("metrics").headers(PAYER)
    => {
        fn list_bucket_metrics_configurations(ListBucketMetricsConfigurationsInput)
            -> ListBucketMetricsConfigurationsOutput;
        |_, Read(_), _| ok(ListBucketMetricsConfigurationsOutput { is_truncated: Some(false), ..Default::default() })
    }
    GetBucketMetricsConfiguration: requires(bucket("s3:GetMetricsConfiguration", Owner))
        .subresource("metrics").parameters(&["id"]).headers(PAYER)
    => {
        fn get_bucket_metrics_configuration(GetBucketMetricsConfigurationInput) -> GetBucketMetricsConfigurationOutput;
        |_, Read(_), _| Err(unsupported::no_such_configuration())
    }
    DeleteBucketMetricsConfiguration: requires(bucket("s3:PutMetricsConfiguration", Owner))
        .subresource("metrics").parameters(&["id"]).headers(PAYER)
    => {
        fn delete_bucket_metrics_configuration(DeleteBucketMetricsConfigurationInput)
            -> DeleteBucketMetricsConfigurationOutput;
        |_, Write(_), _| Err(unsupported::no_such_configuration())
    }
    PutBucketRequestPayment: requires(bucket("s3:PutBucketRequestPayment", Owner))
        .subresource("requestPayment")
        .logged_as("REQUEST_PAYMENT")
        .body(CONFIGURATION)
    => {
        fn put_bucket_request_payment(PutBucketRequestPaymentInput) -> PutBucketRequestPaymentOutput;
        |_, Write(write), request| {
            validate_only(write, bucket::noop_put::request_payment(&request.input.request_payment_configuration)).await
        }
    }
    GetBucketRequestPayment: requires(bucket("s3:GetBucketRequestPayment", Owner))
        .subresource("requestPayment")
        .logged_as("REQUEST_PAYMENT")
        .headers(PAYER)
    => {
        fn get_bucket_request_payment(GetBucketRequestPaymentInput) -> GetBucketRequestPaymentOutput;
        |_, Read(_), _| ok(GetBucketRequestPaymentOutput { payer: Some(Payer::from_static(Payer::BUCKET_OWNER)) })
    }
}
