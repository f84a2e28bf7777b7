//! Sets the server-side encryption headers of a response.

use cairn_objects::encryption::{AES256, CustomerKey, EncryptionStatus};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{
    CopyObjectOutput, CreateMultipartUploadOutput, ServerSideEncryption, UploadPartCopyOutput, UploadPartOutput,
};

use crate::s3::sse::request::CUSTOMER_KEY_HEADERS;

/// An answer that says it. s3s names the fields of each alike, and shares no type between them.
pub trait SetEncryption {
    /// Says it.
    fn set_encryption(&mut self, said: EncryptionStatus);
}

macro_rules! says {
    ($($output:ty),*) => { $(
        impl SetEncryption for $output {
            fn set_encryption(&mut self, said: EncryptionStatus) {
                self.server_side_encryption = said.method.map(ServerSideEncryption::from_static);
                self.ssekms_key_id = said.key;
                self.sse_customer_algorithm = said.customer.is_some().then(|| AES256.to_owned());
                self.sse_customer_key_md5 = said.customer;
            }
        }
    )* };
}

says!(CopyObjectOutput, CreateMultipartUploadOutput, UploadPartOutput, UploadPartCopyOutput);

/// The same of a customer's key as headers, for the one answer in which s3s has no field for it.
pub fn customer_key_headers(key: &CustomerKey) -> HeaderMap {
    let [algorithm, _, md5] = CUSTOMER_KEY_HEADERS;
    let shown = HeaderValue::try_from(&key.md5).expect("BASE64 is a header's value");
    let headers = [(algorithm, HeaderValue::from_static(AES256)), (md5, shown)];
    headers.into_iter().map(|(name, value)| (HeaderName::from_static(name), value)).collect()
}
