//! Encryption of the ETags and checksums of encrypted objects, so that stored digests cannot confirm a guess of the content.
//!
//! | | stored | ETag shown | checksum shown |
//! |---|---|---|---|
//! | unencrypted | digest | digest | digest |
//! | SSE-S3, SSE-KMS | encrypted digest | digest | digest |
//! | SSE-C | encrypted digest | stored value | digest, if the request has the key |
//!
//! The key for the digests is derived from the data key, so a copy that shares the data key also shares the stored digests. If
//! the master key is missing, clients see the stored ETag and no checksum. If the key service is only unavailable, the request
//! fails instead, because a client would mistake the different ETag for a change of the object.

use cairn_core::{BucketId, DataKey, ObjectKey};
use cairn_metadata::query;
use cairn_state_machine::operation::{Conditions, EtagCondition, VersionChoice};
use cairn_state_machine::rows::encryption::Encryption;
use cairn_state_machine::rows::object::{Attributes, Checksum, Etag, ObjectRow, VersionKind};
use futures::future::try_join_all;
use zeroize::Zeroizing;

use crate::encryption::{CustomerKey, KeyManager};
use crate::error::ObjectError;
use crate::store::ObjectStore;

/// The number of Feistel rounds, as in FF1 (NIST SP 800-38G), which is designed for values as short as a CRC-32.
const ROUNDS: u8 = 10;

/// How many data keys a listing unwraps at a time.
const LISTING_CONCURRENCY: usize = 16;

/// Encrypts digests with a Feistel network, which preserves their length. A stream cipher would be unsafe: parts and copies share
/// a data key, and a stored digest has no room for a nonce, so the keystream would repeat.
#[derive(Clone)]
pub struct DigestKey(Zeroizing<[u8; 32]>);

cairn_core::opaque_debug!(DigestKey);

impl DigestKey {
    pub fn derive(data: &DataKey) -> Self {
        Self(Zeroizing::new(blake3::derive_key("cairn 2026 digests of encrypted objects v1", data.as_bytes())))
    }

    /// The stored form of an ETag.
    pub fn encrypt_etag(&self, mut etag: Etag) -> Etag {
        self.feistel(b'e', &mut etag.md5, 0..ROUNDS);
        etag
    }

    pub fn encrypt_checksum(&self, mut checksum: Checksum) -> Checksum {
        self.feistel(b'c', &mut checksum.digest, 0..ROUNDS);
        checksum
    }

    fn decrypt_etag(&self, mut etag: Etag) -> Etag {
        self.feistel(b'e', &mut etag.md5, (0..ROUNDS).rev());
        etag
    }

    fn decrypt_checksum(&self, mut checksum: Checksum) -> Checksum {
        self.feistel(b'c', &mut checksum.digest, (0..ROUNDS).rev());
        checksum
    }

    /// Each round is its own inverse, so the rounds in reverse order decrypt. A digest has at most 64 bytes.
    fn feistel(&self, domain: u8, digest: &mut [u8], rounds: impl Iterator<Item = u8>) {
        let (left, right) = digest.split_at_mut(digest.len() / 2);
        for round in rounds {
            let (source, target) = if round % 2 == 0 { (&*left, &mut *right) } else { (&*right, &mut *left) };
            let mask = blake3::Hasher::new_keyed(&self.0).update(&[domain, round]).update(source).finalize();
            target.iter_mut().zip(mask.as_bytes()).for_each(|(byte, mask)| *byte ^= mask);
        }
    }
}

/// Converts between the stored digests of one object or upload and those that a client sees.
#[derive(Debug, Clone)]
pub enum DigestView {
    /// The object is not encrypted.
    Plain,
    /// SSE-S3 or SSE-KMS.
    Server(DigestKey),
    /// SSE-C, with the customer's key.
    Customer(DigestKey),
    KeyUnavailable,
}

impl DigestView {
    pub fn new(encryption: Option<&Encryption>, data: Option<&DataKey>) -> Self {
        match (encryption, data) {
            (None, _) => Self::Plain,
            (Some(_), None) => Self::KeyUnavailable,
            (Some(Encryption { master: Some(_), .. }), Some(data)) => Self::Server(DigestKey::derive(data)),
            (Some(_), Some(data)) => Self::Customer(DigestKey::derive(data)),
        }
    }

    /// The ETag that is shown for a stored one.
    pub fn etag(&self, stored: Etag) -> Etag {
        match self {
            Self::Server(key) => key.decrypt_etag(stored),
            Self::Plain | Self::Customer(_) | Self::KeyUnavailable => stored,
        }
    }

    pub fn checksum(&self, stored: Option<Checksum>) -> Option<Checksum> {
        match self {
            Self::Plain => stored,
            Self::Server(key) | Self::Customer(key) => stored.map(|stored| key.decrypt_checksum(stored)),
            Self::KeyUnavailable => None,
        }
    }

    /// Replaces the stored digests of an object with those that are shown.
    pub fn reveal(&self, attributes: &mut Attributes) {
        attributes.etag = self.etag(attributes.etag);
        attributes.checksum = self.checksum(attributes.checksum.take());
    }

    /// The inverse of [`Self::etag`] and [`Self::checksum`].
    pub fn stored(&self, etag: Etag, checksum: Option<Checksum>) -> (Etag, Option<Checksum>) {
        match self {
            Self::Plain => (etag, checksum),
            Self::Server(key) => (key.encrypt_etag(etag), checksum.map(|sum| key.encrypt_checksum(sum))),
            Self::Customer(key) => (etag, checksum.map(|sum| key.encrypt_checksum(sum))),
            Self::KeyUnavailable => (etag, None),
        }
    }
}

impl KeyManager {
    /// The view for a request that sent this customer key, if any. It does not validate the request: a missing or wrong key
    /// gives [`DigestView::KeyUnavailable`].
    pub async fn digest_view(
        &self,
        encryption: Option<&Encryption>,
        customer_key: Option<&CustomerKey>,
    ) -> Result<DigestView, ObjectError> {
        let data = match encryption {
            None => None,
            Some(Encryption { master: None, wrapped_key, .. }) => {
                customer_key.and_then(|key| key.wrapping.unwrap_key(wrapped_key))
            }
            Some(Encryption { master: Some(name), wrapped_key, .. }) => {
                match self.unwrap_with_master_key(name, wrapped_key).await {
                    Err(ObjectError::NoMasterKey { .. }) => None,
                    result => Some(result?),
                }
            }
        };
        Ok(DigestView::new(encryption, data.as_ref()))
    }

    /// The ETag that clients see. No customer key is needed, because an SSE-C object shows its stored ETag.
    pub async fn visible_etag(&self, attributes: &Attributes) -> Result<Etag, ObjectError> {
        Ok(self.digest_view(attributes.encryption.as_ref(), None).await?.etag(attributes.etag))
    }

    /// Decrypts the ETags of the rows of a listing. Checksums stay encrypted, because a listing shows only their algorithm.
    pub async fn reveal_etags(&self, rows: Vec<&mut ObjectRow>) -> Result<(), ObjectError> {
        let mut pending = Vec::new();
        for row in rows {
            if let VersionKind::Object { attributes, .. } = &mut row.kind
                && attributes.encryption.is_some()
            {
                pending.push(async move {
                    attributes.etag = self.visible_etag(attributes).await?;
                    Ok::<(), ObjectError>(())
                });
            }
            if pending.len() == LISTING_CONCURRENCY {
                try_join_all(core::mem::take(&mut pending)).await?;
            }
        }
        try_join_all(pending).await.map(drop)
    }

    /// Translates the ETags in the conditions of a write into the stored ETag of the `current` version. `encrypts` says whether
    /// the write creates an encrypted object.
    ///
    /// The state machine compares stored ETags, and the client's ETags must not enter the log, because each may be the MD5 of
    /// encrypted content. The condition is therefore evaluated here, and replaced by one that holds only while the current
    /// version has the same stored ETag.
    pub async fn stored_conditions(
        &self,
        mut conditions: Conditions,
        current: Option<&Attributes>,
        encrypts: bool,
    ) -> Result<Conditions, ObjectError> {
        let visible = match current {
            Some(current) => Some(self.visible_etag(current).await?),
            None => None,
        };
        let matching = |tags: &[Etag]| current.filter(|_| visible.is_some_and(|etag| tags.contains(&etag)));
        let only = |version: Option<&Attributes>| Some(EtagCondition::OneOf(Vec::from_iter(version.map(|it| it.etag))));
        if let Some(EtagCondition::OneOf(tags)) = &conditions.if_match {
            conditions.if_match = only(matching(tags));
        }
        let involves_encryption = encrypts || current.is_some_and(|current| current.encryption.is_some());
        if involves_encryption && let Some(EtagCondition::OneOf(tags)) = &conditions.if_none_match {
            let matches = matching(tags).is_some();
            conditions.if_none_match = (matches || current.is_none()).then_some(EtagCondition::Any);
            if conditions.if_none_match.is_none() && conditions.if_match != only(None) {
                conditions.if_match = only(current);
            }
        }
        Ok(conditions)
    }
}

impl ObjectStore {
    /// Translates the client's conditions for a write into those that the state machine checks. Every conditional write must call
    /// this. It reads the version only if a condition names an ETag.
    pub async fn stored_conditions(
        &self,
        conditions: Conditions,
        (bucket, key, version): (BucketId, &ObjectKey, VersionChoice),
        encrypts: bool,
    ) -> Result<Conditions, ObjectError> {
        let names_tags = |condition: &Option<EtagCondition>| matches!(condition, Some(EtagCondition::OneOf(_)));
        if !names_tags(&conditions.if_match) && !names_tags(&conditions.if_none_match) {
            return Ok(conditions);
        }
        let row = query::version(&self.stripes.client.read().await?, bucket, key, version)?;
        let current = row.as_ref().and_then(ObjectRow::object).map(|(attributes, _)| attributes);
        self.data_keys.stored_conditions(conditions, current, encrypts).await
    }

    /// The error for a write that the state machine rejected because of its translated conditions. `requested` are the client's
    /// own.
    ///
    /// Overwriting an encrypted object with the same content changes its stored ETag, but not the one that clients see. If the
    /// client's conditions still hold, the write therefore only lost a race, and can be retried.
    pub async fn precondition_error(
        &self,
        requested: &Conditions,
        (bucket, key, version): (BucketId, &ObjectKey, VersionChoice),
    ) -> ObjectError {
        let current =
            async { Ok::<_, ObjectError>(query::version(&self.stripes.client.read().await?, bucket, key, version)?) };
        let row = match current.await {
            Ok(row) => row,
            Err(error) => return error,
        };
        let Some((attributes, _)) = row.as_ref().and_then(ObjectRow::object) else {
            return ObjectError::PreconditionFailed;
        };
        let etag = match self.data_keys.visible_etag(attributes).await {
            Ok(etag) => etag,
            Err(error) => return error,
        };
        let matches = |condition: &EtagCondition| match condition {
            EtagCondition::Any => true,
            EtagCondition::OneOf(etags) => etags.contains(&etag),
        };
        let still_holds = requested.if_match.as_ref().is_none_or(matches)
            && !requested.if_none_match.as_ref().is_some_and(matches)
            && requested.size.is_none_or(|size| size == attributes.size)
            && requested.modified.is_none()
            && requested.revision.is_none();
        if still_holds { ObjectError::ConditionalConflict } else { ObjectError::PreconditionFailed }
    }
}

#[cfg(test)]
mod tests {
    use cairn_state_machine::rows::object::ChecksumKind;

    use super::*;

    fn key(byte: u8) -> DigestKey {
        DigestKey::derive(&DataKey::from_bytes(&[byte; 32]).unwrap())
    }

    #[test]
    fn digests_of_every_length_round_trip_and_depend_on_the_key() {
        for length in [4, 8, 16, 20, 32, 64] {
            let checksum = Checksum { kind: ChecksumKind::Sha512, digest: vec![0; length], parts: None };
            let stored = key(1).encrypt_checksum(checksum.clone());
            assert!(stored.digest.chunks(length / 2).all(|half| half.iter().any(|byte| *byte != 0)), "{length}");
            assert_ne!(stored, key(2).encrypt_checksum(checksum.clone()));
            assert_eq!(key(1).decrypt_checksum(stored), checksum);
        }
    }

    #[test]
    fn stored_etag_format_is_stable() {
        // Computed independently from the description in docs/formats/encrypted-secrets.md.
        assert_eq!(
            key(1).encrypt_etag(Etag { md5: [0; 16], parts: None }).to_string(),
            "6eb09efd3fc6e79dbee5b0bf52b2cdbb"
        );
    }
}
