//! The list of bucket settings, and the operations that read, write and delete them.

use cairn_state_machine::rows::acl::Permission::{ReadAcl, WriteAcl};

use self::BucketSetting::*;
use super::requirements::RequiredGrant::{Bucket, Owner};
use super::requirements::bucket;
use super::spec::{CONFIGURATION, PAYER, POLICY, XML, requires};

/// What a migration does with a setting of the source bucket.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OnMigration {
    /// The setting is copied. If it cannot be read, the migration does not start, because versions or locks would be lost.
    Required,
    Copied,
    /// The setting is reported but not copied, because it names other buckets, targets or accounts of the source.
    Reported,
}

macro_rules! settings {
    ($($name:ident: $subresource:literal, $log_name:literal, $on_migration:ident;)*) => {
        /// A setting of a bucket in the S3 API. The gateway, `cairn apply` and the console each `match` on it without a wildcard,
        /// so a new setting does not compile until all of them handle it.
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum BucketSetting {
            $($name),*
        }

        impl BucketSetting {
            /// All settings, in an order in which they can be applied to a new bucket.
            pub const ALL: &[Self] = &[$(Self::$name),*];

            /// The query parameter that selects it.
            pub const fn subresource(self) -> &'static str {
                match self { $(Self::$name => $subresource),* }
            }

            pub(super) const fn log_name(self) -> &'static str {
                match self { $(Self::$name => $log_name),* }
            }

            pub const fn on_migration(self) -> OnMigration {
                match self { $(Self::$name => OnMigration::$on_migration),* }
            }
        }
    };
}

// Settings are applied in this order. Object Lock needs versioning first. The policy comes late, because it can deny the requests
// after it, but before the public access block, which would refuse a public policy.
settings! {
    Versioning: "versioning", "VERSIONING", Required;
    ObjectLock: "object-lock", "OBJECT_LOCK_CONFIGURATION", Required;
    Encryption: "encryption", "ENCRYPTION", Copied;
    Tags: "tagging", "TAGGING", Copied;
    Lifecycle: "lifecycle", "LIFECYCLE", Copied;
    Cors: "cors", "CORS", Copied;
    Website: "website", "WEBSITE", Copied;
    Ownership: "ownershipControls", "OWNERSHIP_CONTROLS", Copied;
    Policy: "policy", "BUCKETPOLICY", Copied;
    PublicAccess: "publicAccessBlock", "PUBLIC_ACCESS_BLOCK", Copied;
    Acl: "acl", "ACL", Reported;
    Logging: "logging", "LOGGING_STATUS", Reported;
    Notification: "notification", "NOTIFICATION", Reported;
    Replication: "replication", "REPLICATION", Reported;
}

table! {
    GetBucketVersioning: requires(bucket("s3:GetBucketVersioning", Owner)).setting(Versioning).serves_alias() => {
        fn get_bucket_versioning(GetBucketVersioningInput) -> GetBucketVersioningOutput;
        |_, Read(decision), _| ok(bucket::versioning::get(&decision)?)
    }
    PutBucketVersioning: requires(bucket("s3:PutBucketVersioning", Owner)).setting(Versioning).body(CONFIGURATION) => {
        fn put_bucket_versioning(PutBucketVersioningInput) -> PutBucketVersioningOutput;
        |_, Write(write), request| empty(bucket::versioning::put(write, request.input).await)
    }
    GetObjectLockConfiguration: requires(bucket("s3:GetBucketObjectLockConfiguration", Owner))
        .setting(ObjectLock).serves_alias()
    => {
        fn get_object_lock_configuration(GetObjectLockConfigurationInput) -> GetObjectLockConfigurationOutput;
        |_, Read(decision), _| ok(bucket::lock::get(&decision)?)
    }
    PutObjectLockConfiguration: requires(bucket("s3:PutBucketObjectLockConfiguration", Owner))
        .setting(ObjectLock).headers(PAYER).body(XML)
    => {
        fn put_object_lock_configuration(PutObjectLockConfigurationInput) -> PutObjectLockConfigurationOutput;
        |_, Write(write), request| empty(bucket::lock::put(write, request.input).await)
    }
    GetBucketEncryption: requires(bucket("s3:GetEncryptionConfiguration", Owner)).setting(Encryption) => {
        fn get_bucket_encryption(GetBucketEncryptionInput) -> GetBucketEncryptionOutput;
        |_, Read(decision), _| ok(bucket::encryption::get(&decision)?)
    }
    PutBucketEncryption: requires(bucket("s3:PutEncryptionConfiguration", Owner))
        .setting(Encryption).body(CONFIGURATION)
    => {
        fn put_bucket_encryption(PutBucketEncryptionInput) -> PutBucketEncryptionOutput;
        |context, Write(write), request| empty(bucket::encryption::put(context, write, request.input).await)
    }
    DeleteBucketEncryption: requires(bucket("s3:PutEncryptionConfiguration", Owner)).setting(Encryption) => {
        fn delete_bucket_encryption(DeleteBucketEncryptionInput) -> DeleteBucketEncryptionOutput;
        |_, Write(write), _| remove(write, ConfigKind::Encryption).await
    }
    GetBucketTagging: requires(bucket("s3:GetBucketTagging", Owner)).setting(Tags) => {
        fn get_bucket_tagging(GetBucketTaggingInput) -> GetBucketTaggingOutput;
        |_, Read(decision), _| ok(bucket::tagging::get(&decision)?)
    }
    PutBucketTagging: requires(bucket("s3:PutBucketTagging", Owner)).setting(Tags).body(XML) => {
        fn put_bucket_tagging(PutBucketTaggingInput) -> PutBucketTaggingOutput;
        |_, Write(write), request| {
            let response = empty(bucket::tagging::put(write, request.input).await)?;
            // AWS returns 204, but minio-js accepts only 200.
            Ok(if minio::is_sdk(&request.headers) { response } else { no_content(response) })
        }
    }
    DeleteBucketTagging: requires(bucket("s3:PutBucketTagging", Owner)).setting(Tags) => {
        fn delete_bucket_tagging(DeleteBucketTaggingInput) -> DeleteBucketTaggingOutput;
        |_, Write(write), _| remove(write, ConfigKind::Tags).await
    }
    GetBucketLifecycleConfiguration: requires(bucket("s3:GetLifecycleConfiguration", Owner))
        .setting(Lifecycle)
        .ignored_parameters(&["withUpdatedAt"])
        .headers(PAYER)
    => {
        fn get_bucket_lifecycle_configuration(GetBucketLifecycleConfigurationInput)
            -> GetBucketLifecycleConfigurationOutput;
        |_, Read(decision), _| ok(bucket::lifecycle::get(&decision)?)
    }
    PutBucketLifecycleConfiguration: requires(bucket("s3:PutLifecycleConfiguration", Owner))
        .setting(Lifecycle)
        .headers(&["x-amz-request-payer", "x-amz-transition-default-minimum-object-size"])
        .body(CONFIGURATION)
    => {
        fn put_bucket_lifecycle_configuration(PutBucketLifecycleConfigurationInput)
            -> PutBucketLifecycleConfigurationOutput;
        |_, Write(write), request| ok(bucket::lifecycle::put(write, request.input).await?)
    }
    DeleteBucketLifecycle: requires(bucket("s3:PutLifecycleConfiguration", Owner)).setting(Lifecycle) => {
        fn delete_bucket_lifecycle(DeleteBucketLifecycleInput) -> DeleteBucketLifecycleOutput;
        |_, Write(write), _| empty(bucket::lifecycle::delete(write).await)
    }
    GetBucketCors: requires(bucket("s3:GetBucketCORS", Owner)).setting(Cors) => {
        fn get_bucket_cors(GetBucketCorsInput) -> GetBucketCorsOutput;
        |_, Read(decision), _| ok(bucket::cors::get(&decision)?)
    }
    PutBucketCors: requires(bucket("s3:PutBucketCORS", Owner)).setting(Cors).body(CONFIGURATION) => {
        fn put_bucket_cors(PutBucketCorsInput) -> PutBucketCorsOutput;
        |_, Write(write), request| empty(bucket::cors::put(write, request.input).await)
    }
    DeleteBucketCors: requires(bucket("s3:PutBucketCORS", Owner)).setting(Cors) => {
        fn delete_bucket_cors(DeleteBucketCorsInput) -> DeleteBucketCorsOutput;
        |_, Write(write), _| remove(write, ConfigKind::Cors).await
    }
    GetBucketWebsite: requires(bucket("s3:GetBucketWebsite", Owner)).setting(Website) => {
        fn get_bucket_website(GetBucketWebsiteInput) -> GetBucketWebsiteOutput;
        |_, Read(decision), _| ok(bucket::website::get(&decision)?)
    }
    PutBucketWebsite: requires(bucket("s3:PutBucketWebsite", Owner)).setting(Website).body(CONFIGURATION) => {
        fn put_bucket_website(PutBucketWebsiteInput) -> PutBucketWebsiteOutput;
        |_, Write(write), request| empty(bucket::website::put(write, request.input).await)
    }
    DeleteBucketWebsite: requires(bucket("s3:DeleteBucketWebsite", Owner)).setting(Website) => {
        fn delete_bucket_website(DeleteBucketWebsiteInput) -> DeleteBucketWebsiteOutput;
        |_, Write(write), _| empty(bucket::website::delete(write).await)
    }
    GetBucketOwnershipControls: requires(bucket("s3:GetBucketOwnershipControls", Owner))
        .setting(Ownership).needs_signature()
    => {
        fn get_bucket_ownership_controls(GetBucketOwnershipControlsInput) -> GetBucketOwnershipControlsOutput;
        |_, Read(decision), _| ok(bucket::ownership::get(&decision)?)
    }
    PutBucketOwnershipControls: requires(bucket("s3:PutBucketOwnershipControls", Owner))
        .setting(Ownership).needs_signature().body(CONFIGURATION)
    => {
        fn put_bucket_ownership_controls(PutBucketOwnershipControlsInput) -> PutBucketOwnershipControlsOutput;
        |_, Write(write), request| empty(bucket::ownership::put(write, request.input).await)
    }
    DeleteBucketOwnershipControls: requires(bucket("s3:PutBucketOwnershipControls", Owner))
        .setting(Ownership).needs_signature()
    => {
        fn delete_bucket_ownership_controls(DeleteBucketOwnershipControlsInput) -> DeleteBucketOwnershipControlsOutput;
        |_, Write(write), _| remove(write, ConfigKind::Ownership).await
    }
    GetBucketPolicy: requires(bucket("s3:GetBucketPolicy", Owner)).setting(Policy) => {
        fn get_bucket_policy(GetBucketPolicyInput) -> GetBucketPolicyOutput;
        |_, Read(decision), _| ok(bucket::policy::get(&decision)?)
    }
    // The confirmation header is ignored: as on AWS, the root of the bucket's account can always replace the policy.
    PutBucketPolicy: requires(bucket("s3:PutBucketPolicy", Owner))
        .setting(Policy)
        .headers(&["x-amz-confirm-remove-self-bucket-access"])
        .body(POLICY)
    => {
        fn put_bucket_policy(PutBucketPolicyInput) -> PutBucketPolicyOutput;
        |_, Write(write), request| empty(bucket::policy::put(write, request.input).await)
    }
    DeleteBucketPolicy: requires(bucket("s3:DeleteBucketPolicy", Owner)).setting(Policy) => {
        fn delete_bucket_policy(DeleteBucketPolicyInput) -> DeleteBucketPolicyOutput;
        |_, Write(write), _| remove(write, ConfigKind::Policy).await
    }
    GetPublicAccessBlock: requires(bucket("s3:GetBucketPublicAccessBlock", Owner)).setting(PublicAccess) => {
        fn get_public_access_block(GetPublicAccessBlockInput) -> GetPublicAccessBlockOutput;
        |_, Read(decision), _| ok(bucket::public_access::get(&decision)?)
    }
    PutPublicAccessBlock: requires(bucket("s3:PutBucketPublicAccessBlock", Owner)).setting(PublicAccess).body(XML) => {
        fn put_public_access_block(PutPublicAccessBlockInput) -> PutPublicAccessBlockOutput;
        |_, Write(write), request| empty(bucket::public_access::put(write, request.input).await)
    }
    DeletePublicAccessBlock: requires(bucket("s3:PutBucketPublicAccessBlock", Owner)).setting(PublicAccess) => {
        fn delete_public_access_block(DeletePublicAccessBlockInput) -> DeletePublicAccessBlockOutput;
        |_, Write(write), _| remove(write, ConfigKind::PublicAccess).await
    }
    GetBucketAcl: requires(bucket("s3:GetBucketAcl", Bucket(ReadAcl))).setting(Acl).serves_alias() => {
        fn get_bucket_acl(GetBucketAclInput) -> GetBucketAclOutput;
        |_, Read(decision), _| ok(acl::get_bucket_acl(&decision)?)
    }
    PutBucketAcl: requires(bucket("s3:PutBucketAcl", Bucket(WriteAcl)))
        .needs_signature()
        .setting(Acl)
        .headers(&["x-amz-acl", "x-amz-grant-*"])
        .body(CONFIGURATION)
    => {
        fn put_bucket_acl(PutBucketAclInput) -> PutBucketAclOutput;
        |_, Write(write), request| empty(acl::put_bucket_acl(write, request.input, &request.headers).await)
    }
    GetBucketLogging: requires(bucket("s3:GetBucketLogging", Owner)).setting(Logging) => {
        fn get_bucket_logging(GetBucketLoggingInput) -> GetBucketLoggingOutput;
        |_, Read(decision), _| ok(bucket::logging::get(&decision)?)
    }
    PutBucketLogging: requires(bucket("s3:PutBucketLogging", Owner)).setting(Logging).body(CONFIGURATION) => {
        fn put_bucket_logging(PutBucketLoggingInput) -> PutBucketLoggingOutput;
        |context, Write(write), request| {
            empty(bucket::logging::put(context, write, request.input.bucket_logging_status).await)
        }
    }
    GetBucketNotificationConfiguration: requires(bucket("s3:GetBucketNotification", Owner)).setting(Notification) => {
        fn get_bucket_notification_configuration(GetBucketNotificationConfigurationInput)
            -> GetBucketNotificationConfigurationOutput;
        |_, Read(decision), _| ok(bucket::notification::get(&decision)?)
    }
    PutBucketNotificationConfiguration: requires(bucket("s3:PutBucketNotification", Owner))
        .setting(Notification)
        .headers(&["x-amz-skip-destination-validation"])
        .body(CONFIGURATION)
    => {
        fn put_bucket_notification_configuration(PutBucketNotificationConfigurationInput)
            -> PutBucketNotificationConfigurationOutput;
        |_, Write(write), request| {
            empty(bucket::notification::put(write, request.input.notification_configuration).await)
        }
    }
    GetBucketReplication: requires(bucket("s3:GetReplicationConfiguration", Owner)).setting(Replication) => {
        fn get_bucket_replication(GetBucketReplicationInput) -> GetBucketReplicationOutput;
        |_, Read(decision), _| ok(bucket::replication::get(&decision)?)
    }
    PutBucketReplication: requires(bucket("s3:PutReplicationConfiguration", Owner))
        .setting(Replication)
        .headers(&["x-amz-bucket-object-lock-token"])
        .body(CONFIGURATION)
    => {
        fn put_bucket_replication(PutBucketReplicationInput) -> PutBucketReplicationOutput;
        |context, Write(write), request| {
            empty(bucket::replication::put(context, write, request.input.replication_configuration).await)
        }
    }
    DeleteBucketReplication: requires(bucket("s3:PutReplicationConfiguration", Owner)).setting(Replication) => {
        fn delete_bucket_replication(DeleteBucketReplicationInput) -> DeleteBucketReplicationOutput;
        |_, Write(write), _| remove(write, ConfigKind::Replication).await
    }
}
