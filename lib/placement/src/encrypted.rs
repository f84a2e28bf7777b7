//! Extents as drives get them: encrypted, where they come with a key.
//!
//! The key of an extent is made from its name, and each attempt to place new bytes gives them another one. So they are encrypted anew each
//! time, from what their writer sent, which is left as it is.

use bytes::Bytes;
use cairn_core::{Buffers, DataKey, ExtentId};
use cairn_erasure::CodingPool;

use crate::PendingExtent;

fn encrypted(key: &DataKey, id: ExtentId, plain: &[u8]) -> Bytes {
    let mut written = Buffers::shared().take(plain.len());
    key.apply(id, 0, plain, written.room());
    written.into_bytes()
}

/// The bytes of extents that are to be written under these names, in their order.
pub(crate) async fn as_written(pool: &CodingPool, pending: &[PendingExtent], ids: &[ExtentId]) -> Vec<Bytes> {
    let with_key = pending.iter().filter(|extent| extent.cipher.is_some());
    let bytes: usize = with_key.map(|extent| extent.data.len()).sum();
    let extents = pending.iter().zip(ids).map(|(extent, id)| (*id, extent.cipher.clone(), extent.data.clone()));
    let extents: Vec<_> = extents.collect();
    let write = move || {
        let written = extents.into_iter().map(|(id, key, data)| match key {
            Some(key) => encrypted(&key, id, &data),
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
    async fn what_has_a_key_is_written_in_no_other_way_than_encrypted() {
        let key = DataKey::draw(&*SeededEntropy::new(3));
        let pending = |cipher: Option<&DataKey>, length: usize| PendingExtent {
            id: None,
            bucket: BucketId(1),
            key: ObjectKey::new("k").unwrap(),
            part: None,
            offset: 0,
            data: Bytes::from(vec![7; length]),
            cipher: cipher.cloned(),
        };
        // Short ones are encrypted where they are, long ones where coding runs.
        let all =
            [pending(Some(&key), 100), pending(None, 100), pending(Some(&key), 100_000), pending(Some(&key), 1 << 20)];
        let names = |counter| [0, 1, 2, 3].map(|ordinal| name(counter, ordinal));
        let first = as_written(&CodingPool::per_core(), &all, &names(1)).await;
        let again = as_written(&CodingPool::per_core(), &all, &names(2)).await;
        for (at, extent) in all.iter().enumerate() {
            assert_eq!(extent.data, vec![7; extent.data.len()], "what its writer sent is left as it is");
            let Some(key) = &extent.cipher else {
                assert_eq!(first[at], extent.data);
                continue;
            };
            assert_ne!(first[at], extent.data, "{at}");
            assert_ne!(first[at], again[at], "another name, another stream");
            let mut plain = vec![0; extent.data.len()];
            key.apply(name(1, at as u16), 0, &first[at], &mut plain);
            assert_eq!(plain, extent.data);
        }
    }

    fn name(counter: u64, ordinal: u16) -> ExtentId {
        ExtentId { write: WriteId { session: SessionId(1), counter }, ordinal }
    }
}
