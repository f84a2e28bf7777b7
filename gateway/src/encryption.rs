//! Server-side encryption: whose key seals the data key of an object, and for whom it is opened again.
//!
//! ```text
//! what a request wishes, or its bucket -> data key, drawn -+-> sealed: in the row of the version or upload
//!                                                          +-> encrypts its extents, where their names are given
//! row -> opened with the customer's key or a master key -> decrypts its extents, behind every check
//! ```
//! Drives, the log and repair see what is encrypted and no key.
//!
//! - [`asked`]: what headers say, and what buckets say for those that say nothing
//! - [`said`]: what answers say
//! - [`digests`]: ETags and checksums, which are stored encrypted too
//! - [`keys`]: customers' keys and master keys

pub mod asked;
pub mod digests;
pub mod keys;
pub mod said;

use std::sync::Arc;

use cairn_core::{BucketId, DataKey, Entropy};
use cairn_state_machine::rows::encryption::{Encryption, KeyHolder};
use http::HeaderMap;
use s3s::{S3Error, S3ErrorCode, S3Result, s3_error};

use self::asked::{CustomerKey, Wish};
use self::keys::{MasterKey, MasterKeys};
use self::said::Said;
use crate::fault::Fault;
use crate::front::Core;

/// A data key, and how it is kept.
#[derive(Debug, Clone)]
pub struct SealedKey {
    /// What extents are encrypted with.
    pub data: DataKey,
    /// What stands in the row.
    pub kept: Encryption,
    /// What is answered.
    pub said: Said,
}

impl SealedKey {
    /// What is to be done with it: by whom extents are written, by whom the row is, and in the answer. All three say nothing where there
    /// is none.
    pub fn parts(sealed: Option<Self>) -> (Option<DataKey>, Option<Encryption>, Said) {
        match sealed {
            None => (None, None, Said::default()),
            Some(Self { data, kept, said }) => (Some(data), Some(kept), said),
        }
    }
}

impl Core {
    /// A data key for what a request makes in a bucket, sealed as its headers say, or else the bucket; none where nobody wants any.
    /// The rows as they are here will do, as for everything that a bucket says of new objects.
    pub fn key_of_new(&self, bucket: BucketId, headers: &HeaderMap) -> Result<Option<SealedKey>, Fault> {
        let wish = match Wish::of_headers(headers)? {
            Some(wish) => Some(wish),
            None => Wish::of_bucket(&self.stripes.client.read_stale(), bucket)?,
        };
        Ok(wish.map(|wish| self.data_keys.draw(&wish)).transpose()?)
    }
}

/// Seals data keys, and opens them.
#[derive(Debug)]
pub struct DataKeys {
    masters: MasterKeys,
    entropy: Arc<dyn Entropy>,
}

impl DataKeys {
    /// With these master keys.
    pub fn new(masters: MasterKeys, entropy: Arc<dyn Entropy>) -> Self {
        Self { masters, entropy }
    }

    /// A new data key, sealed as is wished.
    pub fn draw(&self, wish: &Wish) -> S3Result<SealedKey> {
        self.seal(wish, DataKey::draw(&*self.entropy))
    }

    /// Seals a data key as is wished. One that is sealed in another way, too, encrypts the same extents for both.
    pub fn seal(&self, wish: &Wish, data: DataKey) -> S3Result<SealedKey> {
        let (holder, master) = match wish {
            Wish::Customer(key) => {
                let sealed = key.sealing.seal(&data, &*self.entropy).into();
                let kept = Encryption { holder: KeyHolder::Customer, master: None, sealed };
                let said = Said::of(Some(&kept), Some(key));
                return Ok(SealedKey { data, kept, said });
            }
            Wish::Server => (KeyHolder::Server, self.first()?),
            Wish::Named(None) => (KeyHolder::Named, self.first()?),
            Wish::Named(Some(id)) => {
                self.first()?;
                let name = asked::name_of(id);
                (KeyHolder::Named, self.masters.named(name).ok_or_else(|| no_such_key(name))?)
            }
        };
        let sealed = master.sealing.seal(&data, &*self.entropy).into();
        let kept = Encryption { holder, master: Some(master.name.clone()), sealed };
        let said = Said::of(Some(&kept), None);
        Ok(SealedKey { data, kept, said })
    }

    /// The master key that seals what names none. Without any, nothing can be encrypted but with customers' keys.
    pub fn first(&self) -> S3Result<&MasterKey> {
        self.masters.first().ok_or_else(|| {
            s3_error!(
                NotImplemented,
                "Server side encryption needs master keys, and this server was started without any."
            )
        })
    }

    /// The data key of what is encrypted like this, for a request that sends this key of a customer's.
    pub fn open(&self, kept: Option<&Encryption>, sent: Option<&CustomerKey>) -> Result<Option<DataKey>, Fault> {
        let Some(kept) = kept else {
            return if sent.is_none() { Ok(None) } else { Err(not_applicable().into()) };
        };
        let data = match (&kept.master, sent) {
            (None, None) => {
                return Err(s3_error!(
                    InvalidRequest,
                    "The object was stored using a form of Server Side Encryption. The correct parameters must be \
                     provided to retrieve the object."
                )
                .into());
            }
            (None, Some(key)) => key.sealing.open(&kept.sealed).ok_or_else(|| {
                s3_error!(InvalidRequest, "The provided encryption parameters did not match the ones used originally.")
            })?,
            (Some(_), Some(_)) => return Err(not_applicable().into()),
            (Some(name), None) => {
                let opened = self.masters.named(name).and_then(|master| master.sealing.open(&kept.sealed));
                opened.ok_or_else(|| Fault::NoMasterKey { name: name.clone() })?
            }
        };
        Ok(Some(data))
    }

    /// Whether a request with this key of a customer's may hear of what is encrypted like this. Where the server has the key, everyone
    /// may who may hear of the object, and the key is not asked for.
    pub fn judge(&self, kept: Option<&Encryption>, sent: Option<&CustomerKey>) -> Result<(), Fault> {
        match (kept, sent) {
            (Some(Encryption { master: Some(_), .. }), None) => Ok(()),
            _ => self.open(kept, sent).map(|_| ()),
        }
    }
}

fn not_applicable() -> S3Error {
    s3_error!(InvalidRequest, "The encryption parameters are not applicable to this object.")
}

/// What is said of a master key that is not there.
pub(crate) fn no_such_key(name: &str) -> S3Error {
    let code = S3ErrorCode::Custom("KMS.NotFoundException".into());
    let mut error = S3Error::with_message(code, format!("This server has no master key with the name '{name}'."));
    error.set_status_code(http::StatusCode::BAD_REQUEST);
    error
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;

    use super::*;

    const KEYS: &str =
        "new AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8=\nold //////////////////////////////////////////8=";

    fn data_keys(text: &str) -> DataKeys {
        let masters = if text.is_empty() { MasterKeys::default() } else { MasterKeys::parse(text).unwrap() };
        DataKeys::new(masters, SeededEntropy::new(1))
    }

    fn customer(byte: u8) -> CustomerKey {
        CustomerKey { sealing: keys::SealingKey::of_customer(&[byte; 32]), md5: format!("of {byte}") }
    }

    fn code<T>(result: Result<T, Fault>) -> Option<String> {
        result.err().map(|fault| S3Error::from(fault).code().as_str().to_owned())
    }

    #[test]
    fn master_keys_open_what_they_have_sealed_for_as_long_as_they_are_there() {
        let both = data_keys(KEYS);
        for (wish, name) in [
            (Wish::Server, "new"),
            (Wish::Named(None), "new"),
            (Wish::Named(Some("old".into())), "old"),
            (Wish::Named(Some("arn:aws:kms:eu-north-1:1:key/old".into())), "old"),
        ] {
            let SealedKey { data, kept, .. } = both.draw(&wish).unwrap();
            assert!(kept.is_sound());
            assert_eq!(kept.master.as_deref(), Some(name));
            assert_eq!(both.open(Some(&kept), None).unwrap().unwrap().as_bytes(), data.as_bytes());
            assert_eq!(code(both.open(Some(&kept), Some(&customer(1)))).as_deref(), Some("InvalidRequest"));
            for others in ["", "other AAECAwQFBgcICQoLDA0ODxAREhMUFRYXGBkaGxwdHh8="] {
                let without = data_keys(others);
                let lost = without.open(Some(&kept), None).unwrap_err();
                assert!(matches!(&lost, Fault::NoMasterKey { name: missing } if missing == name), "{lost}");
                without.judge(Some(&kept), None).unwrap();
            }
        }
        let unknown = both.draw(&Wish::Named(Some("third".into()))).unwrap_err();
        assert_eq!(unknown.code().as_str(), "KMS.NotFoundException");
        let none = data_keys("").draw(&Wish::Server).unwrap_err();
        assert_eq!(none.code().as_str(), "NotImplemented");
    }

    #[test]
    fn what_a_customer_sealed_opens_for_that_customer_alone() {
        let keys = data_keys("");
        let SealedKey { data, kept, .. } = keys.draw(&Wish::Customer(customer(1))).unwrap();
        assert!(kept.is_sound());
        assert_eq!(keys.open(Some(&kept), Some(&customer(1))).unwrap().unwrap().as_bytes(), data.as_bytes());
        for sent in [None, Some(&customer(2))] {
            assert_eq!(code(keys.open(Some(&kept), sent)).as_deref(), Some("InvalidRequest"));
            assert_eq!(code(keys.judge(Some(&kept), sent)).as_deref(), Some("InvalidRequest"));
        }
        assert!(keys.open(None, None).unwrap().is_none());
        assert_eq!(code(keys.open(None, Some(&customer(1)))).as_deref(), Some("InvalidRequest"));
    }
}
