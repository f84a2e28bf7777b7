//! Implements the `S3` trait of s3s by calling the operations in `crate::s3`.

use std::sync::Arc;

use cairn_state_machine::rows::config::ConfigKind;
use http::StatusCode;
use s3s::dto::*;
use s3s::{S3, S3Request, S3Response, S3Result, s3_error};

use crate::authz::authorized_write::AuthorizedWrite;
use crate::authz::decision::Decision;
use crate::context::Context;
use crate::s3::bucket;
use crate::s3::bucket::unsupported::{self, methods};
use crate::s3::object::raw_headers::NonAsciiHeaders;
use crate::s3::{acl, atomic, multipart, object};

/// Dispatches supported operations. Validation rejects all others with NotImplemented before they get here.
#[derive(Debug, Clone)]
pub struct Dispatcher(pub Arc<Context>);

fn ok<T>(output: T) -> S3Result<S3Response<T>> {
    Ok(S3Response::new(output))
}

/// Takes the result of the access check out of a request. It is the handlers' only way to a bucket or an object.
fn take<T, A: Send + Sync + 'static>(request: &mut S3Request<T>) -> S3Result<A> {
    request.extensions.remove().ok_or_else(|| s3_error!(InternalError, "The request was not authorized."))
}

fn decision<T>(request: &mut S3Request<T>) -> S3Result<Decision> {
    take(request)
}

fn authorized<T>(request: &mut S3Request<T>) -> S3Result<AuthorizedWrite> {
    take(request)
}

#[async_trait::async_trait]
impl S3 for Dispatcher {
    async fn list_buckets(&self, mut request: S3Request<ListBucketsInput>) -> S3Result<S3Response<ListBucketsOutput>> {
        let access = take(&mut request)?;
        ok(bucket::list(&self.0, request.input, access).await?)
    }

    async fn create_bucket(
        &self,
        mut request: S3Request<CreateBucketInput>,
    ) -> S3Result<S3Response<CreateBucketOutput>> {
        let access = take(&mut request)?;
        ok(bucket::create(&self.0, request.input, access, &request.headers).await?)
    }

    async fn head_bucket(&self, mut request: S3Request<HeadBucketInput>) -> S3Result<S3Response<HeadBucketOutput>> {
        ok(bucket::head(&self.0, &decision(&mut request)?))
    }

    async fn delete_bucket(
        &self,
        mut request: S3Request<DeleteBucketInput>,
    ) -> S3Result<S3Response<DeleteBucketOutput>> {
        bucket::removal::delete(&self.0, authorized(&mut request)?).await?;
        ok(DeleteBucketOutput {})
    }

    async fn get_bucket_location(
        &self,
        _: S3Request<GetBucketLocationInput>,
    ) -> S3Result<S3Response<GetBucketLocationOutput>> {
        ok(bucket::location(&self.0))
    }

    async fn list_objects(&self, mut request: S3Request<ListObjectsInput>) -> S3Result<S3Response<ListObjectsOutput>> {
        Ok(bucket::listing::list(&self.0, &decision(&mut request)?, request.input).await?.into_response())
    }

    async fn list_objects_v2(
        &self,
        mut request: S3Request<ListObjectsV2Input>,
    ) -> S3Result<S3Response<ListObjectsV2Output>> {
        Ok(bucket::listing::list_v2(&self.0, &decision(&mut request)?, request.input).await?.into_response())
    }

    async fn get_bucket_tagging(
        &self,
        mut request: S3Request<GetBucketTaggingInput>,
    ) -> S3Result<S3Response<GetBucketTaggingOutput>> {
        ok(bucket::tagging::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_tagging(
        &self,
        mut request: S3Request<PutBucketTaggingInput>,
    ) -> S3Result<S3Response<PutBucketTaggingOutput>> {
        bucket::tagging::put(authorized(&mut request)?, request.input).await?;
        let mut response = S3Response::new(PutBucketTaggingOutput {});
        response.extensions.insert(StatusCode::NO_CONTENT);
        Ok(response)
    }

    async fn delete_bucket_tagging(
        &self,
        mut request: S3Request<DeleteBucketTaggingInput>,
    ) -> S3Result<S3Response<DeleteBucketTaggingOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Tags).await?;
        ok(DeleteBucketTaggingOutput {})
    }

    async fn get_bucket_acl(
        &self,
        mut request: S3Request<GetBucketAclInput>,
    ) -> S3Result<S3Response<GetBucketAclOutput>> {
        ok(acl::get_bucket_acl(&decision(&mut request)?)?)
    }

    async fn put_bucket_acl(
        &self,
        mut request: S3Request<PutBucketAclInput>,
    ) -> S3Result<S3Response<PutBucketAclOutput>> {
        acl::put_bucket_acl(authorized(&mut request)?, request.input, &request.headers).await?;
        ok(PutBucketAclOutput {})
    }

    async fn list_object_versions(
        &self,
        mut request: S3Request<ListObjectVersionsInput>,
    ) -> S3Result<S3Response<ListObjectVersionsOutput>> {
        ok(bucket::versions::list(&self.0, &decision(&mut request)?, request.input).await?)
    }

    async fn get_bucket_versioning(
        &self,
        mut request: S3Request<GetBucketVersioningInput>,
    ) -> S3Result<S3Response<GetBucketVersioningOutput>> {
        ok(bucket::versioning::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_versioning(
        &self,
        mut request: S3Request<PutBucketVersioningInput>,
    ) -> S3Result<S3Response<PutBucketVersioningOutput>> {
        bucket::versioning::put(authorized(&mut request)?, request.input).await?;
        ok(PutBucketVersioningOutput {})
    }

    async fn put_object(&self, mut request: S3Request<PutObjectInput>) -> S3Result<S3Response<PutObjectOutput>> {
        NonAsciiHeaders::restore(&mut request);
        let authorized = authorized(&mut request)?;
        let S3Request { input, headers, extensions, trailing_headers, .. } = &mut request;
        let response_headers =
            Box::pin(object::put::put(&self.0, authorized, input, headers, extensions, trailing_headers.take()))
                .await?;
        Ok(S3Response::with_headers(PutObjectOutput::default(), response_headers))
    }

    async fn copy_object(&self, mut request: S3Request<CopyObjectInput>) -> S3Result<S3Response<CopyObjectOutput>> {
        NonAsciiHeaders::restore(&mut request);
        ok(Box::pin(object::copy::copy(&self.0, authorized(&mut request)?, request)).await?)
    }

    async fn rename_object(
        &self,
        mut request: S3Request<RenameObjectInput>,
    ) -> S3Result<S3Response<RenameObjectOutput>> {
        Box::pin(atomic::rename::rename(&self.0, authorized(&mut request)?, request.input, &request.headers)).await?;
        ok(RenameObjectOutput {})
    }

    async fn get_object_tagging(
        &self,
        mut request: S3Request<GetObjectTaggingInput>,
    ) -> S3Result<S3Response<GetObjectTaggingOutput>> {
        ok(object::tagging::get(&decision(&mut request)?)?)
    }

    async fn put_object_tagging(
        &self,
        mut request: S3Request<PutObjectTaggingInput>,
    ) -> S3Result<S3Response<PutObjectTaggingOutput>> {
        ok(object::tagging::put(authorized(&mut request)?, request.input).await?)
    }

    async fn delete_object_tagging(
        &self,
        mut request: S3Request<DeleteObjectTaggingInput>,
    ) -> S3Result<S3Response<DeleteObjectTaggingOutput>> {
        ok(object::tagging::delete(authorized(&mut request)?).await?)
    }

    async fn get_object_acl(
        &self,
        mut request: S3Request<GetObjectAclInput>,
    ) -> S3Result<S3Response<GetObjectAclOutput>> {
        ok(acl::get_object_acl(&decision(&mut request)?)?)
    }

    async fn put_object_acl(
        &self,
        mut request: S3Request<PutObjectAclInput>,
    ) -> S3Result<S3Response<PutObjectAclOutput>> {
        acl::put_object_acl(authorized(&mut request)?, request.input, &request.headers).await?;
        ok(PutObjectAclOutput::default())
    }

    async fn get_object(&self, mut request: S3Request<GetObjectInput>) -> S3Result<S3Response<GetObjectOutput>> {
        Ok(object::get::get(&self.0, decision(&mut request)?, request).await?)
    }

    async fn head_object(&self, mut request: S3Request<HeadObjectInput>) -> S3Result<S3Response<HeadObjectOutput>> {
        Ok(object::get::head(&self.0, decision(&mut request)?, request).await?)
    }

    async fn get_object_attributes(
        &self,
        mut request: S3Request<GetObjectAttributesInput>,
    ) -> S3Result<S3Response<GetObjectAttributesOutput>> {
        ok(object::get_attributes::attributes(&self.0, &decision(&mut request)?, request).await?)
    }

    async fn create_multipart_upload(
        &self,
        mut request: S3Request<CreateMultipartUploadInput>,
    ) -> S3Result<S3Response<CreateMultipartUploadOutput>> {
        NonAsciiHeaders::restore(&mut request);
        ok(multipart::create::create(&self.0, authorized(&mut request)?, request.input, &request.headers).await?)
    }

    async fn upload_part(&self, mut request: S3Request<UploadPartInput>) -> S3Result<S3Response<UploadPartOutput>> {
        ok(Box::pin(multipart::upload_part::upload(&self.0, authorized(&mut request)?, request)).await?)
    }

    async fn upload_part_copy(
        &self,
        mut request: S3Request<UploadPartCopyInput>,
    ) -> S3Result<S3Response<UploadPartCopyOutput>> {
        ok(Box::pin(multipart::upload_part_copy::copy(&self.0, authorized(&mut request)?, request)).await?)
    }

    async fn complete_multipart_upload(
        &self,
        mut request: S3Request<CompleteMultipartUploadInput>,
    ) -> S3Result<S3Response<CompleteMultipartUploadOutput>> {
        Ok(multipart::complete::complete(&self.0, authorized(&mut request)?, request).await?)
    }

    async fn abort_multipart_upload(
        &self,
        mut request: S3Request<AbortMultipartUploadInput>,
    ) -> S3Result<S3Response<AbortMultipartUploadOutput>> {
        ok(multipart::abort(authorized(&mut request)?).await?)
    }

    async fn list_parts(&self, mut request: S3Request<ListPartsInput>) -> S3Result<S3Response<ListPartsOutput>> {
        ok(multipart::list_parts::list(&self.0, &decision(&mut request)?, request.input, &request.headers).await?)
    }

    async fn list_multipart_uploads(
        &self,
        mut request: S3Request<ListMultipartUploadsInput>,
    ) -> S3Result<S3Response<ListMultipartUploadsOutput>> {
        ok(multipart::list_uploads::list(&decision(&mut request)?, request.input)?)
    }

    async fn delete_object(
        &self,
        mut request: S3Request<DeleteObjectInput>,
    ) -> S3Result<S3Response<DeleteObjectOutput>> {
        ok(object::delete::delete(&self.0, authorized(&mut request)?, request.input).await?)
    }

    async fn delete_objects(
        &self,
        mut request: S3Request<DeleteObjectsInput>,
    ) -> S3Result<S3Response<DeleteObjectsOutput>> {
        ok(object::delete::delete_many(&self.0, authorized(&mut request)?, request.input).await?)
    }

    async fn get_bucket_cors(
        &self,
        mut request: S3Request<GetBucketCorsInput>,
    ) -> S3Result<S3Response<GetBucketCorsOutput>> {
        ok(bucket::cors::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_cors(
        &self,
        mut request: S3Request<PutBucketCorsInput>,
    ) -> S3Result<S3Response<PutBucketCorsOutput>> {
        bucket::cors::put(authorized(&mut request)?, request.input).await?;
        ok(PutBucketCorsOutput {})
    }

    async fn delete_bucket_cors(
        &self,
        mut request: S3Request<DeleteBucketCorsInput>,
    ) -> S3Result<S3Response<DeleteBucketCorsOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Cors).await?;
        ok(DeleteBucketCorsOutput {})
    }

    async fn get_bucket_logging(
        &self,
        mut request: S3Request<GetBucketLoggingInput>,
    ) -> S3Result<S3Response<GetBucketLoggingOutput>> {
        ok(bucket::logging::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_logging(
        &self,
        mut request: S3Request<PutBucketLoggingInput>,
    ) -> S3Result<S3Response<PutBucketLoggingOutput>> {
        bucket::logging::put(&self.0, authorized(&mut request)?, request.input.bucket_logging_status).await?;
        ok(PutBucketLoggingOutput {})
    }

    async fn get_bucket_notification_configuration(
        &self,
        mut request: S3Request<GetBucketNotificationConfigurationInput>,
    ) -> S3Result<S3Response<GetBucketNotificationConfigurationOutput>> {
        ok(bucket::notification::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_notification_configuration(
        &self,
        mut request: S3Request<PutBucketNotificationConfigurationInput>,
    ) -> S3Result<S3Response<PutBucketNotificationConfigurationOutput>> {
        bucket::notification::put(authorized(&mut request)?, request.input.notification_configuration).await?;
        ok(PutBucketNotificationConfigurationOutput {})
    }

    async fn put_bucket_request_payment(
        &self,
        mut request: S3Request<PutBucketRequestPaymentInput>,
    ) -> S3Result<S3Response<PutBucketRequestPaymentOutput>> {
        authorized(&mut request)?.decide().await?;
        bucket::noop_put::request_payment(&request.input.request_payment_configuration)?;
        ok(PutBucketRequestPaymentOutput {})
    }

    async fn put_bucket_accelerate_configuration(
        &self,
        mut request: S3Request<PutBucketAccelerateConfigurationInput>,
    ) -> S3Result<S3Response<PutBucketAccelerateConfigurationOutput>> {
        authorized(&mut request)?.decide().await?;
        bucket::noop_put::acceleration(&request.input.accelerate_configuration)?;
        ok(PutBucketAccelerateConfigurationOutput {})
    }

    async fn put_bucket_abac(
        &self,
        mut request: S3Request<PutBucketAbacInput>,
    ) -> S3Result<S3Response<PutBucketAbacOutput>> {
        authorized(&mut request)?.decide().await?;
        bucket::noop_put::abac(&request.input.abac_status)?;
        ok(PutBucketAbacOutput {})
    }

    async fn get_bucket_lifecycle_configuration(
        &self,
        mut request: S3Request<GetBucketLifecycleConfigurationInput>,
    ) -> S3Result<S3Response<GetBucketLifecycleConfigurationOutput>> {
        ok(bucket::lifecycle::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_lifecycle_configuration(
        &self,
        mut request: S3Request<PutBucketLifecycleConfigurationInput>,
    ) -> S3Result<S3Response<PutBucketLifecycleConfigurationOutput>> {
        ok(bucket::lifecycle::put(authorized(&mut request)?, request.input).await?)
    }

    async fn delete_bucket_lifecycle(
        &self,
        mut request: S3Request<DeleteBucketLifecycleInput>,
    ) -> S3Result<S3Response<DeleteBucketLifecycleOutput>> {
        bucket::lifecycle::delete(authorized(&mut request)?).await?;
        ok(DeleteBucketLifecycleOutput {})
    }

    async fn get_bucket_replication(
        &self,
        mut request: S3Request<GetBucketReplicationInput>,
    ) -> S3Result<S3Response<GetBucketReplicationOutput>> {
        ok(bucket::replication::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_replication(
        &self,
        mut request: S3Request<PutBucketReplicationInput>,
    ) -> S3Result<S3Response<PutBucketReplicationOutput>> {
        bucket::replication::put(authorized(&mut request)?, request.input.replication_configuration).await?;
        ok(PutBucketReplicationOutput {})
    }

    async fn delete_bucket_replication(
        &self,
        mut request: S3Request<DeleteBucketReplicationInput>,
    ) -> S3Result<S3Response<DeleteBucketReplicationOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Replication).await?;
        ok(DeleteBucketReplicationOutput {})
    }

    async fn get_bucket_website(
        &self,
        mut request: S3Request<GetBucketWebsiteInput>,
    ) -> S3Result<S3Response<GetBucketWebsiteOutput>> {
        ok(bucket::website::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_website(
        &self,
        mut request: S3Request<PutBucketWebsiteInput>,
    ) -> S3Result<S3Response<PutBucketWebsiteOutput>> {
        bucket::website::put(authorized(&mut request)?, request.input).await?;
        ok(PutBucketWebsiteOutput {})
    }

    async fn delete_bucket_website(
        &self,
        mut request: S3Request<DeleteBucketWebsiteInput>,
    ) -> S3Result<S3Response<DeleteBucketWebsiteOutput>> {
        bucket::website::delete(authorized(&mut request)?).await?;
        ok(DeleteBucketWebsiteOutput {})
    }

    async fn get_bucket_encryption(
        &self,
        mut request: S3Request<GetBucketEncryptionInput>,
    ) -> S3Result<S3Response<GetBucketEncryptionOutput>> {
        ok(bucket::encryption::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_encryption(
        &self,
        mut request: S3Request<PutBucketEncryptionInput>,
    ) -> S3Result<S3Response<PutBucketEncryptionOutput>> {
        bucket::encryption::put(&self.0, authorized(&mut request)?, request.input).await?;
        ok(PutBucketEncryptionOutput {})
    }

    async fn delete_bucket_encryption(
        &self,
        mut request: S3Request<DeleteBucketEncryptionInput>,
    ) -> S3Result<S3Response<DeleteBucketEncryptionOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Encryption).await?;
        ok(DeleteBucketEncryptionOutput {})
    }

    async fn get_bucket_policy(
        &self,
        mut request: S3Request<GetBucketPolicyInput>,
    ) -> S3Result<S3Response<GetBucketPolicyOutput>> {
        ok(bucket::policy::get(&decision(&mut request)?)?)
    }

    async fn get_bucket_policy_status(
        &self,
        mut request: S3Request<GetBucketPolicyStatusInput>,
    ) -> S3Result<S3Response<GetBucketPolicyStatusOutput>> {
        ok(bucket::policy::status(&decision(&mut request)?)?)
    }

    async fn put_bucket_policy(
        &self,
        mut request: S3Request<PutBucketPolicyInput>,
    ) -> S3Result<S3Response<PutBucketPolicyOutput>> {
        bucket::policy::put(authorized(&mut request)?, request.input).await?;
        ok(PutBucketPolicyOutput {})
    }

    async fn delete_bucket_policy(
        &self,
        mut request: S3Request<DeleteBucketPolicyInput>,
    ) -> S3Result<S3Response<DeleteBucketPolicyOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Policy).await?;
        ok(DeleteBucketPolicyOutput {})
    }

    async fn get_public_access_block(
        &self,
        mut request: S3Request<GetPublicAccessBlockInput>,
    ) -> S3Result<S3Response<GetPublicAccessBlockOutput>> {
        ok(bucket::public_access::get(&decision(&mut request)?)?)
    }

    async fn put_public_access_block(
        &self,
        mut request: S3Request<PutPublicAccessBlockInput>,
    ) -> S3Result<S3Response<PutPublicAccessBlockOutput>> {
        bucket::public_access::put(authorized(&mut request)?, request.input).await?;
        ok(PutPublicAccessBlockOutput {})
    }

    async fn delete_public_access_block(
        &self,
        mut request: S3Request<DeletePublicAccessBlockInput>,
    ) -> S3Result<S3Response<DeletePublicAccessBlockOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::PublicAccess).await?;
        ok(DeletePublicAccessBlockOutput {})
    }

    async fn get_bucket_ownership_controls(
        &self,
        mut request: S3Request<GetBucketOwnershipControlsInput>,
    ) -> S3Result<S3Response<GetBucketOwnershipControlsOutput>> {
        ok(bucket::ownership::get(&decision(&mut request)?)?)
    }

    async fn put_bucket_ownership_controls(
        &self,
        mut request: S3Request<PutBucketOwnershipControlsInput>,
    ) -> S3Result<S3Response<PutBucketOwnershipControlsOutput>> {
        bucket::ownership::put(authorized(&mut request)?, request.input).await?;
        ok(PutBucketOwnershipControlsOutput {})
    }

    async fn delete_bucket_ownership_controls(
        &self,
        mut request: S3Request<DeleteBucketOwnershipControlsInput>,
    ) -> S3Result<S3Response<DeleteBucketOwnershipControlsOutput>> {
        authorized(&mut request)?.remove_config(ConfigKind::Ownership).await?;
        ok(DeleteBucketOwnershipControlsOutput {})
    }

    async fn get_object_lock_configuration(
        &self,
        mut request: S3Request<GetObjectLockConfigurationInput>,
    ) -> S3Result<S3Response<GetObjectLockConfigurationOutput>> {
        ok(bucket::lock::get(&decision(&mut request)?)?)
    }

    async fn put_object_lock_configuration(
        &self,
        mut request: S3Request<PutObjectLockConfigurationInput>,
    ) -> S3Result<S3Response<PutObjectLockConfigurationOutput>> {
        bucket::lock::put(authorized(&mut request)?, request.input).await?;
        ok(PutObjectLockConfigurationOutput::default())
    }

    async fn get_object_retention(
        &self,
        mut request: S3Request<GetObjectRetentionInput>,
    ) -> S3Result<S3Response<GetObjectRetentionOutput>> {
        ok(object::lock::get_retention(&decision(&mut request)?)?)
    }

    async fn put_object_retention(
        &self,
        mut request: S3Request<PutObjectRetentionInput>,
    ) -> S3Result<S3Response<PutObjectRetentionOutput>> {
        object::lock::put_retention(&self.0, authorized(&mut request)?, request.input).await?;
        ok(PutObjectRetentionOutput::default())
    }

    async fn list_object_annotations(
        &self,
        mut request: S3Request<ListObjectAnnotationsInput>,
    ) -> S3Result<S3Response<ListObjectAnnotationsOutput>> {
        ok(object::annotations::list(&decision(&mut request)?, request.input)?)
    }

    async fn get_object_legal_hold(
        &self,
        mut request: S3Request<GetObjectLegalHoldInput>,
    ) -> S3Result<S3Response<GetObjectLegalHoldOutput>> {
        ok(object::lock::get_hold(&decision(&mut request)?)?)
    }

    async fn put_object_legal_hold(
        &self,
        mut request: S3Request<PutObjectLegalHoldInput>,
    ) -> S3Result<S3Response<PutObjectLegalHoldOutput>> {
        object::lock::put_hold(authorized(&mut request)?, request.input).await?;
        ok(PutObjectLegalHoldOutput::default())
    }

    unsupported::table!(methods);
}
