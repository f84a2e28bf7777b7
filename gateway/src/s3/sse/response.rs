//! Sets the server-side encryption headers of a response.

use cairn_objects::encryption::{AES256, CustomerKey, EncryptionStatus};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{
    CopyObjectOutput, CreateMultipartUploadOutput, ServerSideEncryption, UploadPartCopyOutput, UploadPartOutput,
};

use crate::s3::sse::request::CUSTOMER_KEY_HEADERS;

/// An s3s output with encryption fields. These types have the same field names but share no trait.
pub trait SetEncryption {
    fn set_encryption(&mut self, status: EncryptionStatus);
}

macro_rules! impl_set_encryption {
    ($($output:ty),*) => { $(
        impl SetEncryption for $output {
            fn set_encryption(&mut self, status: EncryptionStatus) {
                self.server_side_encryption = status.method.map(ServerSideEncryption::from_static);
                self.ssekms_key_id = status.key;
                self.sse_customer_algorithm = status.customer.is_some().then(|| AES256.to_owned());
                self.sse_customer_key_md5 = status.customer;
            }
        }
    )* };
}

impl_set_encryption!(CopyObjectOutput, CreateMultipartUploadOutput, UploadPartOutput, UploadPartCopyOutput);

/// The SSE-C response headers, for CompleteMultipartUpload, whose s3s output lacks the fields.
pub fn customer_key_headers(key: &CustomerKey) -> HeaderMap {
    let [algorithm, _, md5] = CUSTOMER_KEY_HEADERS;
    let md5_value = HeaderValue::try_from(&key.md5).expect("base64 is a valid header value");
    let headers = [(algorithm, HeaderValue::from_static(AES256)), (md5, md5_value)];
    headers.into_iter().map(|(name, value)| (HeaderName::from_static(name), value)).collect()
}
