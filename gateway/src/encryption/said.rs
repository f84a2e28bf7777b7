//! What answers say of encryption.

use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use http::{HeaderMap, HeaderName, HeaderValue};
use s3s::dto::{
    CopyObjectOutput, CreateMultipartUploadOutput, ServerSideEncryption, UploadPartCopyOutput, UploadPartOutput,
};

use super::asked::{AES256, CustomerKey, KMS, OF_CUSTOMER};

/// What is said of the encryption of one object or upload; nothing of one that lies in plain.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Said {
    /// `x-amz-server-side-encryption`.
    pub method: Option<&'static str>,
    /// The name of the master key, where it could be chosen.
    pub key: Option<String>,
    /// The MD5 of the customer's key.
    pub customer: Option<String>,
}

impl Said {
    /// What is said to a request that sent this key of a customer's.
    pub fn of(kept: Option<&Encryption>, sent: Option<&CustomerKey>) -> Self {
        let Some(kept) = kept else { return Self::default() };
        match kept.holder {
            KeyHolder::Customer => Self { customer: sent.map(|key| key.md5.clone()), ..Self::default() },
            KeyHolder::Server => Self { method: Some(AES256), ..Self::default() },
            KeyHolder::Named => Self { method: Some(KMS), key: kept.master.clone(), ..Self::default() },
        }
    }

    /// The method, as s3s has it.
    pub fn method(&self) -> Option<ServerSideEncryption> {
        self.method.map(ServerSideEncryption::from_static)
    }
}

/// An answer that says it. s3s names the fields of each alike, and shares no type between them.
pub trait SaysEncryption {
    /// Says it.
    fn say_encryption(&mut self, said: Said);
}

macro_rules! says {
    ($($output:ty),*) => { $(
        impl SaysEncryption for $output {
            fn say_encryption(&mut self, said: Said) {
                self.server_side_encryption = said.method();
                self.ssekms_key_id = said.key;
                self.sse_customer_algorithm = said.customer.is_some().then(|| AES256.to_owned());
                self.sse_customer_key_md5 = said.customer;
            }
        }
    )* };
}

says!(CopyObjectOutput, CreateMultipartUploadOutput, UploadPartOutput, UploadPartCopyOutput);

/// The same of a customer's key as headers, for the one answer in which s3s has no field for it.
pub fn headers_of_customer(key: &CustomerKey) -> HeaderMap {
    let [algorithm, _, md5] = OF_CUSTOMER;
    let shown = HeaderValue::try_from(&key.md5).expect("BASE64 is a header's value");
    let headers = [(algorithm, HeaderValue::from_static(AES256)), (md5, shown)];
    headers.into_iter().map(|(name, value)| (HeaderName::from_static(name), value)).collect()
}
