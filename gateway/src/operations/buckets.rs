//! The operations that create, delete, describe and list buckets.

use cairn_state_machine::rows::acl::Permission::Read;

use super::requirements::RequiredGrant::{Account, Bucket, Owner};
use super::requirements::{LIST, LIST_VERSIONS, bucket};
use super::spec::{PAYER, XML, requires};

const LIST_HEADERS: &[&str] = &["x-amz-optional-object-attributes", "x-amz-request-payer"];

table! {
    ListBuckets: requires(bucket("s3:ListAllMyBuckets", Account))
        .parameters(&["bucket-region", "continuation-token", "max-buckets", "prefix"])
    => {
        fn list_buckets(ListBucketsInput) -> ListBucketsOutput;
        |context, Account(access), request| ok(bucket::list(context, request.input, access).await?)
    }
    CreateBucket: requires(bucket("s3:CreateBucket", Account))
        .headers(&[
            "x-amz-acl",
            "x-amz-bucket-namespace",
            "x-amz-bucket-object-lock-enabled",
            "x-amz-grant-*",
            "x-amz-object-ownership",
        ])
        .body(XML)
    => {
        fn create_bucket(CreateBucketInput) -> CreateBucketOutput;
        |context, Account(access), request| ok(bucket::create(context, request.input, access, &request.headers).await?)
    }
    HeadBucket: requires(LIST).serves_alias() => {
        fn head_bucket(HeadBucketInput) -> HeadBucketOutput;
        |context, Read(decision), _| ok(bucket::head(context, &decision))
    }
    DeleteBucket: requires(bucket("s3:DeleteBucket", Owner)) => {
        fn delete_bucket(DeleteBucketInput) -> DeleteBucketOutput;
        |context, Write(write), _| empty(bucket::removal::delete(context, write).await)
    }
    GetBucketLocation: requires(bucket("s3:GetBucketLocation", Owner))
        .subresource("location").logged_as("LOCATION").serves_alias()
    => {
        fn get_bucket_location(GetBucketLocationInput) -> GetBucketLocationOutput;
        |context, Read(_), _| ok(bucket::location(context))
    }
    ListObjects: requires(LIST)
        .parameters(&["delimiter", "encoding-type", "marker", "max-keys", "prefix"])
        .headers(LIST_HEADERS)
        .serves_alias()
    => {
        fn list_objects(ListObjectsInput) -> ListObjectsOutput;
        |context, Read(decision), request| {
            Ok(bucket::listing::list(context, &decision, request.input).await?.into_response())
        }
    }
    ListObjectsV2: requires(LIST)
        .parameters(&[
            "continuation-token",
            "delimiter",
            "encoding-type",
            "fetch-owner",
            "list-type",
            "max-keys",
            "prefix",
            "start-after",
        ])
        .ignored_parameters(&["metadata", "unsorted"])
        .headers(LIST_HEADERS)
        .serves_alias()
    => {
        fn list_objects_v2(ListObjectsV2Input) -> ListObjectsV2Output;
        |context, Read(decision), request| {
            Ok(bucket::listing::list_v2(context, &decision, request.input).await?.into_response())
        }
    }
    ListObjectVersions: requires(LIST_VERSIONS)
        .subresource("versions")
        .logged_as("BUCKETVERSIONS")
        .parameters(&["delimiter", "encoding-type", "key-marker", "max-keys", "prefix", "version-id-marker"])
        .ignored_parameters(&["metadata"])
        .headers(LIST_HEADERS)
        .serves_alias()
    => {
        fn list_object_versions(ListObjectVersionsInput) -> ListObjectVersionsOutput;
        |context, Read(decision), request| Ok(bucket::versions::list(context, &decision, request.input).await?.into_response())
    }
    GetBucketPolicyStatus: requires(bucket("s3:GetBucketPolicyStatus", Owner))
        .subresource("policyStatus").logged_as("POLICY_STATUS")
    => {
        fn get_bucket_policy_status(GetBucketPolicyStatusInput) -> GetBucketPolicyStatusOutput;
        |_, Read(decision), _| ok(bucket::policy::status(&decision)?)
    }
    ListMultipartUploads: requires(bucket("s3:ListBucketMultipartUploads", Bucket(Read)))
        .subresource("uploads")
        .logged_as("UPLOADS")
        .parameters(&["delimiter", "encoding-type", "key-marker", "max-uploads", "prefix", "upload-id-marker"])
        .headers(PAYER)
    => {
        fn list_multipart_uploads(ListMultipartUploadsInput) -> ListMultipartUploadsOutput;
        |_, Read(decision), request| ok(multipart::list_uploads::list(&decision, request.input, &request.headers)?)
    }
}
