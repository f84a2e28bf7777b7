//! The operations on objects and multipart uploads. The table is searched linearly, so the most frequent ones come first.

use cairn_core::units::MIB;
use cairn_state_machine::rows::acl::Permission::{Read, ReadAcl};

use super::requirements::RequiredGrant::{Initiator, Object, Owner, UploadWriter};
use super::requirements::{
    DELETE, DELETE_OBJECT_TAGS, GET, GET_LEGAL_HOLD, GET_OBJECT_TAGS, GET_RETENTION, PUT, PUT_LEGAL_HOLD,
    PUT_OBJECT_ACL, PUT_OBJECT_TAGS, PUT_RETENTION, Requirement, object, versioned,
};
use super::spec::ExistingObject::{Ignored, Modified};
use super::spec::{ALL_CONDITIONS, BodyKind, PAYER, XML, requires};
use crate::http::body::document::DocumentLimits;
use crate::http::body::xml::check_xml;

/// The query parameters of a read. Validation also accepts [`RESPONSE_OVERRIDES`](super::parameters::RESPONSE_OVERRIDES).
const READ_PARAMETERS: &[&str] = &["partNumber", "versionId"];

/// The headers of a read. Some have no effect, as on AWS, but clients send them: `mc` the tagging directive, and the AWS SDK for
/// Java a checksum of its empty request body and `x-amz-te`, which asks for an optional MD5 after the response body.
const READ_HEADERS: &[&str] = &[
    "x-amz-checksum-crc32",
    "x-amz-checksum-mode",
    "x-amz-request-payer",
    "x-amz-sdk-checksum-algorithm",
    "x-amz-server-side-encryption-customer-*",
    "x-amz-tagging-directive",
    "x-amz-te",
];

const KEY_LIST: BodyKind = BodyKind::Document(DocumentLimits {
    // 1,000 keys of 1,024 bytes, each byte up to six characters of XML, and the elements around them.
    bytes_max: 8 * MIB,
    // This also covers the response, which repeats each key, escaped to up to six times its length, with its outcome.
    memory_per_byte: 10,
    check: check_xml,
});

const PART_LIST: BodyKind = BodyKind::Document(DocumentLimits {
    // 10,000 parts, each with a number, an ETag and a checksum, plus the XML markup and white space.
    bytes_max: 3 * MIB,
    // s3s parses a part element of as few as seven bytes into 280 bytes, in a `Vec` that can have twice the needed capacity.
    memory_per_byte: 2 * 280 / 7,
    check: check_xml,
});

table! {
    GetObject: requires(GET).parameters(READ_PARAMETERS).headers(READ_HEADERS).serves_alias() => {
        fn get_object(GetObjectInput) -> GetObjectOutput;
        |context, Read(decision), request| Ok(object::get::get(context, decision, request).await?)
    }
    HeadObject: requires(GET).parameters(READ_PARAMETERS).headers(READ_HEADERS).serves_alias() => {
        fn head_object(HeadObjectInput) -> HeadObjectOutput;
        |context, Read(decision), request| Ok(object::get::head(context, decision, request).await?)
    }
    PutObject: requires(PUT)
        .headers(&[
            "x-amz-acl",
            "x-amz-checksum-type",
            "x-amz-decoded-content-length",
            "x-amz-grant-*",
            "x-amz-metadata-directive",
            "x-amz-object-lock-*",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-bucket-key-enabled",
            "x-amz-server-side-encryption-customer-*",
            "x-amz-storage-class",
            "x-amz-tagging",
            "x-amz-website-redirect-location",
            "x-cairn-replica",
        ])
        .conditions(&["if-match", "if-none-match"])
        .body(BodyKind::Object)
        .existing_object(Ignored)
    => {
        fn put_object(PutObjectInput) -> PutObjectOutput;
        |context, Write(write), mut request| put_object(context, write, &mut request).await
    }
    DeleteObject: requires(DELETE)
        .parameters(&["versionId"])
        .headers(&[
            "x-amz-bypass-governance-retention",
            "x-amz-if-match-last-modified-time",
            "x-amz-if-match-size",
            "x-amz-request-payer",
            "x-cairn-if-revision",
            "x-cairn-replica",
        ])
        .conditions(&["if-match"])
        .existing_object(Ignored)
    => {
        fn delete_object(DeleteObjectInput) -> DeleteObjectOutput;
        |context, Write(write), request| ok(object::delete::delete(context, write, request.input).await?)
    }
    GetObjectRetention: requires(GET_RETENTION)
        .subresource("retention")
        .logged_as("RETENTION")
        .parameters(&["versionId"])
        .headers(PAYER)
        .serves_alias()
    => {
        fn get_object_retention(GetObjectRetentionInput) -> GetObjectRetentionOutput;
        |_, Read(decision), _| ok(object::lock::get_retention(&decision)?)
    }
    PutObjectRetention: requires(PUT_RETENTION)
        .subresource("retention")
        .logged_as("RETENTION")
        .parameters(&["versionId"])
        .headers(&["x-amz-bypass-governance-retention", "x-amz-request-payer"])
        .body(XML)
        .existing_object(Modified)
    => {
        fn put_object_retention(PutObjectRetentionInput) -> PutObjectRetentionOutput;
        |context, Write(write), request| {
            empty(object::lock::put_retention(context, write, request.input).await.map(drop))
        }
    }
    GetObjectLegalHold: requires(GET_LEGAL_HOLD)
        .subresource("legal-hold")
        .logged_as("LEGAL_HOLD")
        .parameters(&["versionId"])
        .headers(PAYER)
        .serves_alias()
    => {
        fn get_object_legal_hold(GetObjectLegalHoldInput) -> GetObjectLegalHoldOutput;
        |_, Read(decision), _| ok(object::lock::get_legal_hold(&decision)?)
    }
    PutObjectLegalHold: requires(PUT_LEGAL_HOLD)
        .subresource("legal-hold")
        .logged_as("LEGAL_HOLD")
        .parameters(&["versionId"])
        .headers(PAYER)
        .body(XML)
        .existing_object(Modified)
    => {
        fn put_object_legal_hold(PutObjectLegalHoldInput) -> PutObjectLegalHoldOutput;
        |_, Write(write), request| empty(object::lock::put_legal_hold(write, request.input).await.map(drop))
    }
    DeleteObjects: requires(DELETE)
        .subresource("delete")
        .logged_as("MULTI_OBJECT_DELETE")
        .headers(&["x-amz-bypass-governance-retention", "x-amz-request-payer"])
        .body(KEY_LIST)
    => {
        fn delete_objects(DeleteObjectsInput) -> DeleteObjectsOutput;
        |context, Write(write), request| ok(object::delete::delete_many(context, write, request.input).await?)
    }
    RenameObject: requires(DELETE)
        .subresource("renameObject")
        .logged_as("RENAME")
        .headers(&[
            "x-amz-client-token",
            "x-amz-rename-source",
            "x-amz-rename-source-if-match",
            "x-amz-rename-source-if-modified-since",
            "x-amz-rename-source-if-none-match",
            "x-amz-rename-source-if-unmodified-since",
        ])
        .conditions(ALL_CONDITIONS)
    => {
        fn rename_object(RenameObjectInput) -> RenameObjectOutput;
        |context, Write(write), request| {
            empty(Box::pin(atomic::rename::rename(context, write, request.input, &request.headers)).await)
        }
    }
    CopyObject: requires(PUT)
        .needs_signature()
        .headers(&[
            "x-amz-acl",
            "x-amz-checksum-algorithm",
            "x-amz-copy-source",
            "x-amz-copy-source-if-*",
            "x-amz-copy-source-server-side-encryption-customer-*",
            "x-amz-grant-*",
            "x-amz-meta-*",
            "x-amz-metadata-directive",
            "x-amz-object-annotation-directive",
            "x-amz-object-lock-*",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-bucket-key-enabled",
            "x-amz-server-side-encryption-customer-*",
            "x-amz-source-expected-bucket-owner",
            "x-amz-storage-class",
            "x-amz-tagging",
            "x-amz-tagging-directive",
            "x-amz-website-redirect-location",
        ])
        .conditions(&["if-match", "if-none-match"])
        .existing_object(Ignored)
    => {
        fn copy_object(CopyObjectInput) -> CopyObjectOutput;
        |context, Write(write), mut request| {
            NonAsciiHeaders::restore(&mut request);
            ok(Box::pin(object::copy::copy(context, write, request)).await?)
        }
    }
    GetObjectTagging: requires(GET_OBJECT_TAGS)
        .subresource("tagging")
        .logged_as("TAGGING")
        .parameters(&["versionId"])
        .headers(PAYER)
        .serves_alias()
    => {
        fn get_object_tagging(GetObjectTaggingInput) -> GetObjectTaggingOutput;
        |_, Read(decision), _| ok(object::tagging::get(&decision)?)
    }
    PutObjectTagging: requires(PUT_OBJECT_TAGS)
        .subresource("tagging")
        .logged_as("TAGGING")
        .parameters(&["versionId"])
        .headers(PAYER)
        .body(XML)
        .existing_object(Modified)
    => {
        fn put_object_tagging(PutObjectTaggingInput) -> PutObjectTaggingOutput;
        |_, Write(write), request| ok(object::tagging::put(write, request.input).await?)
    }
    DeleteObjectTagging: requires(DELETE_OBJECT_TAGS)
        .subresource("tagging").logged_as("TAGGING").parameters(&["versionId"])
    => {
        fn delete_object_tagging(DeleteObjectTaggingInput) -> DeleteObjectTaggingOutput;
        |_, Write(write), _| ok(object::tagging::delete(write).await?)
    }
    ListObjectAnnotations: requires(object("s3:ListObjectAnnotations", Owner))
        .subresource("annotation")
        .parameters(&["annotation-prefix", "continuation-token", "max-annotation-results", "versionId"])
        .headers(PAYER)
        .serves_alias()
    => {
        fn list_object_annotations(ListObjectAnnotationsInput) -> ListObjectAnnotationsOutput;
        |_, Read(decision), request| ok(object::annotations::list(&decision, request.input)?)
    }
    GetObjectAcl: requires(versioned("s3:GetObjectAcl", "s3:GetObjectVersionAcl", Object(ReadAcl)))
        .subresource("acl")
        .logged_as("ACL")
        .parameters(&["versionId"])
        .headers(PAYER)
        .serves_alias()
    => {
        fn get_object_acl(GetObjectAclInput) -> GetObjectAclOutput;
        |_, Read(decision), request| {
            let output = acl::get_object_acl(&decision)?;
            if minio::is_sdk(&request.headers) { Ok(minio::acl_document(&output).into_response()) } else { ok(output) }
        }
    }
    PutObjectAcl: requires(PUT_OBJECT_ACL)
        .needs_signature()
        .subresource("acl")
        .logged_as("ACL")
        .parameters(&["versionId"])
        .headers(&["x-amz-acl", "x-amz-grant-*", "x-amz-request-payer"])
        .body(XML)
        .existing_object(Modified)
    => {
        fn put_object_acl(PutObjectAclInput) -> PutObjectAclOutput;
        |_, Write(write), request| empty(acl::put_object_acl(write, request.input, &request.headers).await)
    }
    GetObjectAttributes: requires(versioned("s3:GetObjectAttributes", "s3:GetObjectVersionAttributes", Object(Read)))
        .subresource("attributes")
        .logged_as("OBJECT_ATTRIBUTES")
        .parameters(&["versionId"])
        .headers(&[
            "x-amz-max-parts",
            "x-amz-object-attributes",
            "x-amz-part-number-marker",
            "x-amz-request-payer",
            "x-amz-server-side-encryption-customer-*",
        ])
        .serves_alias()
    => {
        fn get_object_attributes(GetObjectAttributesInput) -> GetObjectAttributesOutput;
        |context, Read(decision), request| ok(object::get_attributes::attributes(context, &decision, request).await?)
    }
    // Conditional headers are accepted here, because some clients send them with every request of an upload. Only
    // CompleteMultipartUpload evaluates them.
    CreateMultipartUpload: requires(PUT)
        .needs_signature()
        .subresource("uploads")
        .logged_as("UPLOADS")
        .headers(&[
            "x-amz-acl",
            "x-amz-checksum-algorithm",
            "x-amz-checksum-type",
            "x-amz-grant-*",
            "x-amz-meta-*",
            "x-amz-metadata-directive",
            "x-amz-object-lock-*",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-bucket-key-enabled",
            "x-amz-server-side-encryption-customer-*",
            "x-amz-storage-class",
            "x-amz-tagging",
            "x-amz-website-redirect-location",
        ])
        .conditions(ALL_CONDITIONS)
        .existing_object(Ignored)
    => {
        fn create_multipart_upload(CreateMultipartUploadInput) -> CreateMultipartUploadOutput;
        |context, Write(write), mut request| {
            NonAsciiHeaders::restore(&mut request);
            ok(multipart::create::create(context, write, request.input, &request.headers).await?)
        }
    }
    UploadPart: requires(Requirement { grant: UploadWriter, ..PUT })
        .subresource("uploadId")
        .logged_as("UPLOAD")
        .parameters(&["partNumber"])
        .headers(&[
            "x-amz-checksum-type",
            "x-amz-decoded-content-length",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-customer-*",
        ])
        .conditions(ALL_CONDITIONS)
        .body(BodyKind::Part)
        .existing_object(Ignored)
    => {
        fn upload_part(UploadPartInput) -> UploadPartOutput;
        |context, Write(write), request| ok(Box::pin(multipart::upload_part::upload(context, write, request)).await?)
    }
    UploadPartCopy: requires(Requirement { grant: UploadWriter, ..PUT })
        .subresource("uploadId")
        .logged_as("UPLOAD")
        .parameters(&["partNumber"])
        .headers(&[
            "x-amz-copy-source",
            "x-amz-copy-source-if-*",
            "x-amz-copy-source-range",
            "x-amz-copy-source-server-side-encryption-customer-*",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-customer-*",
            "x-amz-source-expected-bucket-owner",
        ])
        .conditions(ALL_CONDITIONS)
        .existing_object(Ignored)
    => {
        fn upload_part_copy(UploadPartCopyInput) -> UploadPartCopyOutput;
        |context, Write(write), request| ok(Box::pin(multipart::upload_part_copy::copy(context, write, request)).await?)
    }
    CompleteMultipartUpload: requires(Requirement { grant: UploadWriter, ..PUT })
        .subresource("uploadId")
        .logged_as("UPLOAD")
        .headers(&[
            "x-amz-checksum-type",
            "x-amz-mp-object-size",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-customer-*",
            "x-cairn-replica",
        ])
        .conditions(&["if-match", "if-none-match"])
        .body(PART_LIST)
        .existing_object(Ignored)
    => {
        fn complete_multipart_upload(CompleteMultipartUploadInput) -> CompleteMultipartUploadOutput;
        |context, Write(write), request| Ok(multipart::complete::complete(context, write, request).await?)
    }
    AbortMultipartUpload: requires(object("s3:AbortMultipartUpload", Initiator))
        .subresource("uploadId")
        .logged_as("UPLOAD")
        .headers(PAYER)
        .conditions(ALL_CONDITIONS)
        .existing_object(Ignored)
    => {
        fn abort_multipart_upload(AbortMultipartUploadInput) -> AbortMultipartUploadOutput;
        |_, Write(write), _| ok(multipart::abort(write).await?)
    }
    ListParts: requires(object("s3:ListMultipartUploadParts", Initiator))
        .subresource("uploadId")
        .logged_as("UPLOAD")
        .parameters(&["max-parts", "part-number-marker"])
        .headers(&["x-amz-request-payer", "x-amz-server-side-encryption-customer-*"])
        .existing_object(Ignored)
    => {
        fn list_parts(ListPartsInput) -> ListPartsOutput;
        |context, Read(decision), request| {
            ok(multipart::list_parts::list(context, &decision, request.input, &request.headers).await?)
        }
    }
}
