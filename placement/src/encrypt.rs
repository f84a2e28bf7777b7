//! Encrypts extents before they are written.
//!
//! An extent's key is derived from its id, and every write attempt assigns a new id. Each attempt therefore encrypts
//! the original plaintext again.

use bytes::Bytes;
use cairn_core::{Buffers, DataKey, ExtentId};
use cairn_erasure::CodingPool;

use crate::PendingExtent;

fn encrypt(key: &DataKey, id: ExtentId, plain: &[u8]) -> Bytes {
    let mut written = Buffers::shared().take(plain.len());
    key.apply(id, 0, plain, written.as_full_slice());
    written.into_bytes()
}

/// Returns the data to store for each extent under the corresponding id.
pub(crate) async fn encrypt_extents(pool: &CodingPool, pending: &[PendingExtent], ids: &[ExtentId]) -> Vec<Bytes> {
    let with_key = pending.iter().filter(|extent| extent.cipher.is_some());
    let bytes: usize = with_key.map(|extent| extent.data.len()).sum();
    let extents = pending.iter().zip(ids).map(|(extent, id)| (*id, extent.cipher.clone(), extent.data.clone()));
    let extents: Vec<_> = extents.collect();
    let write = move || {
        let written = extents.into_iter().map(|(id, key, data)| match key {
            Some(key) => encrypt(&key, id, &data),
            None => data,
        });
        written.collect::<Vec<_>>()
    };
    pool.run(bytes, write).await
}

#[cfg(test)]
mod tests {
    use cairn_core::entropy::SeededEntropy;
    use cairn_core::{BucketId, ObjectKey, SessionId, WriteId};

    use super::*;

    #[tokio::test]
    async fn extents_with_key_are_always_encrypted() {
        let key = DataKey::generate(&*SeededEntropy::new(3));
        let pending = |cipher: Option<&DataKey>, length: usize| PendingExtent {
            id: None,
            bucket: BucketId(1),
            key: ObjectKey::new("k").unwrap(),
            part: None,
            offset: 0,
            data: Bytes::from(vec![7; length]),
            cipher: cipher.cloned(),
            origin: None,
            frames: None,
        };
        // Small extents are encrypted inline, and large ones on the coding pool.
        let all =
            [pending(Some(&key), 100), pending(None, 100), pending(Some(&key), 100_000), pending(Some(&key), 1 << 20)];
        let names = |counter| [0, 1, 2, 3].map(|ordinal| name(counter, ordinal));
        let first = encrypt_extents(&CodingPool::per_core(), &all, &names(1)).await;
        let again = encrypt_extents(&CodingPool::per_core(), &all, &names(2)).await;
        for (at, extent) in all.iter().enumerate() {
            assert_eq!(extent.data, vec![7; extent.data.len()], "the plaintext is unchanged");
            let Some(key) = &extent.cipher else {
                assert_eq!(first[at], extent.data);
                continue;
            };
            assert_ne!(first[at], extent.data, "{at}");
            assert_ne!(first[at], again[at], "a different id gives a different keystream");
            let mut plain = vec![0; extent.data.len()];
            key.apply(name(1, at as u16), 0, &first[at], &mut plain);
            assert_eq!(plain, extent.data);
        }
    }

    fn name(counter: u64, ordinal: u16) -> ExtentId {
        ExtentId { write: WriteId { session: SessionId(1), counter }, ordinal }
    }
}
