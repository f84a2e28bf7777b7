//! The table of supported operations, with the parameters and headers that each accepts. Anything not listed is
//! rejected.

use cairn_core::units::{KIB, MIB};
use cairn_objects::checksum::ExpectedDigests;
use http::HeaderMap;
use s3s::{S3Result, s3_error};

use crate::protocol::checksum_headers;
use crate::s3::bucket::unsupported;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BodyKind {
    /// No body. If one is sent, it is not read.
    None,
    /// A short XML document, whose digests are verified as it is read.
    Xml {
        bytes_max: u64,
    },
    Object,
    /// Streamed data of one part. The object's attributes were set when the upload was created.
    Part,
}

#[derive(Debug)]
pub struct OperationSpec {
    /// Its name in s3s.
    pub name: &'static str,
    /// The supported query parameters, in addition to those of a signature.
    pub query: &'static [&'static str],
    /// The supported `x-amz-*` headers, in addition to the common ones. A trailing `*` matches any suffix.
    pub headers: &'static [&'static str],
    pub body: BodyKind,
}

impl OperationSpec {
    /// The digests that the body must have. The checksum headers of CompleteMultipartUpload describe the object and not
    /// the body.
    pub fn expected_digests(&self, headers: &HeaderMap) -> S3Result<ExpectedDigests> {
        match self.name {
            COMPLETE => checksum_headers::md5_only(headers),
            _ => checksum_headers::from_headers(headers),
        }
    }

    /// The memory needed to hold and parse an XML body of this size.
    pub fn parse_memory(&self, bytes: u64) -> u64 {
        match self.name {
            COMPLETE => COMPLETE_MEMORY_FACTOR * bytes,
            // Includes the result, which escapes each key (up to six times its length) and adds an outcome to it.
            "DeleteObjects" => 10 * bytes,
            // A member of 22 bytes is parsed into 440, in a `Vec` that doubles. That also covers the stripe for the bodies.
            "Commit" => 40 * bytes,
            _ => 2 * bytes,
        }
    }
}

const COMPLETE: &str = "CompleteMultipartUpload";

const LIST_HEADERS: &[&str] = &["x-amz-optional-object-attributes", "x-amz-request-payer"];

const LIST: &[&str] = &["delimiter", "encoding-type", "marker", "max-keys", "prefix"];

const LIST_V2: &[&str] = &[
    "continuation-token",
    "delimiter",
    "encoding-type",
    "fetch-owner",
    "list-type",
    "max-keys",
    "prefix",
    "start-after",
];

const LIST_VERSIONS: &[&str] =
    &["delimiter", "encoding-type", "key-marker", "max-keys", "prefix", "version-id-marker", "versions"];

const READ: &[&str] = &[
    "partNumber",
    "response-cache-control",
    "response-content-disposition",
    "response-content-encoding",
    "response-content-language",
    "response-content-type",
    "response-expires",
    "versionId",
];

/// `mc` sends the tagging directive with its downloads. As on AWS, it has no effect there.
const READ_HEADERS: &[&str] = &[
    "x-amz-checksum-mode",
    "x-amz-request-payer",
    "x-amz-server-side-encryption-customer-*",
    "x-amz-tagging-directive",
];

const COPY_HEADERS: &[&str] = &[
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
];

const DOCUMENT: BodyKind = BodyKind::Xml { bytes_max: 64 * KIB };

/// 10,000 parts, each a number, a tag and a checksum, with the elements around them and room for spaces.
const COMPLETE_BYTES_MAX: u64 = 3 * MIB;

/// s3s needs 280 bytes per part, in a `Vec` that doubles as it grows. The shortest part element has seven bytes.
pub const COMPLETE_MEMORY_FACTOR: u64 = 2 * 280 / 7;

const CREATE_UPLOAD_HEADERS: &[&str] = &[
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
];

const PART_COPY_HEADERS: &[&str] = &[
    "x-amz-copy-source",
    "x-amz-copy-source-if-*",
    "x-amz-copy-source-range",
    "x-amz-copy-source-server-side-encryption-customer-*",
    "x-amz-request-payer",
    "x-amz-server-side-encryption",
    "x-amz-server-side-encryption-aws-kms-key-id",
    "x-amz-server-side-encryption-customer-*",
    "x-amz-source-expected-bucket-owner",
];

const LIST_UPLOADS: &[&str] =
    &["delimiter", "encoding-type", "key-marker", "max-uploads", "prefix", "upload-id-marker", "uploads"];

/// 1,000 keys of 1,024 bytes, each byte up to six characters of XML, and the elements around them.
const DELETE_OBJECTS_BYTES_MAX: u64 = 8 * MIB;

const OPERATIONS: &[OperationSpec] = &[
    // Searched linearly, so the most frequent operations come first.
    OperationSpec { name: "GetObject", query: READ, headers: READ_HEADERS, body: BodyKind::None },
    OperationSpec { name: "HeadObject", query: READ, headers: READ_HEADERS, body: BodyKind::None },
    OperationSpec {
        name: "PutObject",
        query: &[],
        headers: &[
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
        ],
        body: BodyKind::Object,
    },
    OperationSpec {
        name: "ListBuckets",
        query: &["bucket-region", "continuation-token", "max-buckets", "prefix"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "CreateBucket",
        query: &[],
        headers: &["x-amz-acl", "x-amz-bucket-object-lock-enabled", "x-amz-grant-*", "x-amz-object-ownership"],
        body: DOCUMENT,
    },
    OperationSpec { name: "HeadBucket", query: &[], headers: &[], body: BodyKind::None },
    OperationSpec { name: "DeleteBucket", query: &[], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketLocation", query: &["location"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "ListObjects", query: LIST, headers: LIST_HEADERS, body: BodyKind::None },
    OperationSpec { name: "ListObjectsV2", query: LIST_V2, headers: LIST_HEADERS, body: BodyKind::None },
    OperationSpec { name: "ListObjectVersions", query: LIST_VERSIONS, headers: LIST_HEADERS, body: BodyKind::None },
    OperationSpec {
        name: "GetChanges",
        query: &["after", "cairn-changes", "max", "prefix", "wait"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "ListenBucketNotification",
        query: &["events", "ping", "prefix", "suffix"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec { name: "GetBucketVersioning", query: &["versioning"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketVersioning", query: &["versioning"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "GetBucketTagging", query: &["tagging"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketTagging", query: &["tagging"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "DeleteBucketTagging", query: &["tagging"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketPolicy", query: &["policy"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketPolicyStatus", query: &["policyStatus"], headers: &[], body: BodyKind::None },
    // The header has no effect: as on AWS, the root of the bucket's account can always replace the policy.
    OperationSpec {
        name: "PutBucketPolicy",
        query: &["policy"],
        headers: &["x-amz-confirm-remove-self-bucket-access"],
        body: DOCUMENT,
    },
    OperationSpec { name: "DeleteBucketPolicy", query: &["policy"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetPublicAccessBlock", query: &["publicAccessBlock"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutPublicAccessBlock", query: &["publicAccessBlock"], headers: &[], body: DOCUMENT },
    OperationSpec {
        name: "DeletePublicAccessBlock",
        query: &["publicAccessBlock"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "GetBucketOwnershipControls",
        query: &["ownershipControls"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec { name: "PutBucketOwnershipControls", query: &["ownershipControls"], headers: &[], body: DOCUMENT },
    OperationSpec {
        name: "DeleteBucketOwnershipControls",
        query: &["ownershipControls"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "GetBucketLifecycleConfiguration",
        query: &["lifecycle"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutBucketLifecycleConfiguration",
        query: &["lifecycle"],
        headers: &["x-amz-request-payer", "x-amz-transition-default-minimum-object-size"],
        body: DOCUMENT,
    },
    OperationSpec { name: "DeleteBucketLifecycle", query: &["lifecycle"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketReplication", query: &["replication"], headers: &[], body: BodyKind::None },
    OperationSpec {
        name: "PutBucketReplication",
        query: &["replication"],
        headers: &["x-amz-bucket-object-lock-token"],
        body: DOCUMENT,
    },
    OperationSpec { name: "DeleteBucketReplication", query: &["replication"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketWebsite", query: &["website"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketWebsite", query: &["website"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "DeleteBucketWebsite", query: &["website"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketEncryption", query: &["encryption"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketEncryption", query: &["encryption"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "DeleteBucketEncryption", query: &["encryption"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketCors", query: &["cors"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketCors", query: &["cors"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "DeleteBucketCors", query: &["cors"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "GetBucketLogging", query: &["logging"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketLogging", query: &["logging"], headers: &[], body: DOCUMENT },
    OperationSpec {
        name: "GetBucketNotificationConfiguration",
        query: &["notification"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutBucketNotificationConfiguration",
        query: &["notification"],
        headers: &["x-amz-skip-destination-validation"],
        body: DOCUMENT,
    },
    OperationSpec { name: "PutBucketRequestPayment", query: &["requestPayment"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "PutBucketAccelerateConfiguration", query: &["accelerate"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "PutBucketAbac", query: &["abac"], headers: &[], body: DOCUMENT },
    OperationSpec { name: "GetObjectLockConfiguration", query: &["object-lock"], headers: &[], body: BodyKind::None },
    OperationSpec {
        name: "PutObjectLockConfiguration",
        query: &["object-lock"],
        headers: &["x-amz-request-payer"],
        body: DOCUMENT,
    },
    OperationSpec {
        name: "GetObjectRetention",
        query: &["retention", "versionId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutObjectRetention",
        query: &["retention", "versionId"],
        headers: &["x-amz-bypass-governance-retention", "x-amz-request-payer"],
        body: DOCUMENT,
    },
    OperationSpec {
        name: "GetObjectLegalHold",
        query: &["legal-hold", "versionId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutObjectLegalHold",
        query: &["legal-hold", "versionId"],
        headers: &["x-amz-request-payer"],
        body: DOCUMENT,
    },
    OperationSpec { name: "GetBucketAcl", query: &["acl"], headers: &[], body: BodyKind::None },
    OperationSpec { name: "PutBucketAcl", query: &["acl"], headers: &["x-amz-acl", "x-amz-grant-*"], body: DOCUMENT },
    OperationSpec {
        name: "DeleteObjects",
        query: &["delete"],
        headers: &["x-amz-bypass-governance-retention", "x-amz-request-payer"],
        body: BodyKind::Xml { bytes_max: DELETE_OBJECTS_BYTES_MAX },
    },
    OperationSpec { name: "GetReplicaMarker", query: &["cairn-replica-marker"], headers: &[], body: BodyKind::None },
    OperationSpec {
        name: "PutReplicaMarker",
        query: &["cairn-replica-marker", "expected"],
        headers: &[],
        body: BodyKind::None,
    },
    OperationSpec { name: "Commit", query: &["cairn-commit"], headers: &[], body: BodyKind::Xml { bytes_max: MIB } },
    OperationSpec {
        name: "RenameObject",
        query: &["renameObject"],
        headers: &[
            "x-amz-client-token",
            "x-amz-rename-source",
            "x-amz-rename-source-if-match",
            "x-amz-rename-source-if-modified-since",
            "x-amz-rename-source-if-none-match",
            "x-amz-rename-source-if-unmodified-since",
        ],
        body: BodyKind::None,
    },
    OperationSpec { name: "CopyObject", query: &[], headers: COPY_HEADERS, body: BodyKind::None },
    OperationSpec {
        name: "GetObjectTagging",
        query: &["tagging", "versionId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutObjectTagging",
        query: &["tagging", "versionId"],
        headers: &["x-amz-request-payer"],
        body: DOCUMENT,
    },
    OperationSpec { name: "DeleteObjectTagging", query: &["tagging", "versionId"], headers: &[], body: BodyKind::None },
    OperationSpec {
        name: "ListObjectAnnotations",
        query: &["annotation", "annotation-prefix", "continuation-token", "max-annotation-results", "versionId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "GetObjectAcl",
        query: &["acl", "versionId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "PutObjectAcl",
        query: &["acl", "versionId"],
        headers: &["x-amz-acl", "x-amz-grant-*", "x-amz-request-payer"],
        body: DOCUMENT,
    },
    OperationSpec {
        name: "GetObjectAttributes",
        query: &["attributes", "versionId"],
        headers: &[
            "x-amz-max-parts",
            "x-amz-object-attributes",
            "x-amz-part-number-marker",
            "x-amz-request-payer",
            "x-amz-server-side-encryption-customer-*",
        ],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "CreateMultipartUpload",
        query: &["uploads"],
        headers: CREATE_UPLOAD_HEADERS,
        body: BodyKind::None,
    },
    OperationSpec {
        name: "UploadPart",
        query: &["partNumber", "uploadId"],
        headers: &[
            "x-amz-checksum-type",
            "x-amz-decoded-content-length",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-customer-*",
        ],
        body: BodyKind::Part,
    },
    OperationSpec {
        name: "UploadPartCopy",
        query: &["partNumber", "uploadId"],
        headers: PART_COPY_HEADERS,
        body: BodyKind::None,
    },
    OperationSpec {
        name: COMPLETE,
        query: &["uploadId"],
        headers: &[
            "x-amz-checksum-type",
            "x-amz-mp-object-size",
            "x-amz-request-payer",
            "x-amz-server-side-encryption",
            "x-amz-server-side-encryption-aws-kms-key-id",
            "x-amz-server-side-encryption-customer-*",
            "x-cairn-replica",
        ],
        body: BodyKind::Xml { bytes_max: COMPLETE_BYTES_MAX },
    },
    OperationSpec {
        name: "AbortMultipartUpload",
        query: &["uploadId"],
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "ListParts",
        query: &["max-parts", "part-number-marker", "uploadId"],
        headers: &["x-amz-request-payer", "x-amz-server-side-encryption-customer-*"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "ListMultipartUploads",
        query: LIST_UPLOADS,
        headers: &["x-amz-request-payer"],
        body: BodyKind::None,
    },
    OperationSpec {
        name: "DeleteObject",
        query: &["versionId"],
        headers: &[
            "x-amz-bypass-governance-retention",
            "x-amz-if-match-last-modified-time",
            "x-amz-if-match-size",
            "x-amz-request-payer",
            "x-cairn-replica",
        ],
        body: BodyKind::None,
    },
];

pub fn names() -> impl Iterator<Item = &'static str> {
    OPERATIONS.iter().chain(UNSUPPORTED_CONFIGURATIONS).map(|spec| spec.name)
}

/// Looks up an operation. Fails with NotImplemented if it is not supported.
pub fn find(name: &str) -> S3Result<&'static OperationSpec> {
    OPERATIONS
        .iter()
        .chain(UNSUPPORTED_CONFIGURATIONS)
        .find(|spec| spec.name == name)
        .ok_or_else(|| s3_error!(NotImplemented, "The operation {name} is not implemented."))
}

macro_rules! specs {
    ($($name:literal [$($query:literal),*] $body:expr, $method:ident($input:ident) -> $output:ident = $response:expr;)*) => {
        const UNSUPPORTED_CONFIGURATIONS: &[OperationSpec] =
            &[$(OperationSpec { name: $name, query: &[$($query),*], headers: &["x-amz-request-payer"], body: $body }),*];
    };
}

unsupported::table!(specs);
