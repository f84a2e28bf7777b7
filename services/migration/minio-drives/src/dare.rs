//! Decrypts DARE 2.0, the format of encrypted objects and of their sealed keys.
//!
//! ```text
//! package = 0x20 | cipher | length - 1 (u16, little-endian) | nonce (12) | ciphertext of up to 64 KiB | tag (16)
//! ```
//! The first four bytes are the associated data. The package's number is XORed into the last four bytes of the nonce, and the top bit
//! of the nonce's first byte marks the last package.

use std::ops::Range;

use ring::aead::{AES_256_GCM, Aad, Algorithm, CHACHA20_POLY1305, LessSafeKey, Nonce, UnboundKey};
use zeroize::Zeroizing;

use crate::blocks::{BLOCK_BYTES, Blocks, Input};
use crate::error::{Result, unreadable};

const HEADER_BYTES: usize = 16;
const TAG_BYTES: usize = 16;
const OVERHEAD_BYTES: u64 = (HEADER_BYTES + TAG_BYTES) as u64;
const PAYLOAD_BYTES: u64 = 64 << 10;
const PACKAGE_BYTES: u64 = PAYLOAD_BYTES + OVERHEAD_BYTES;
const PACKAGES_PER_BLOCK: u64 = BLOCK_BYTES as u64 / PAYLOAD_BYTES;

pub(crate) type SecretBytes = Zeroizing<[u8; 32]>;

/// Returns `None` if no valid encrypted stream can be `stored` bytes long.
pub(crate) fn plaintext_size(stored: u64) -> Option<u64> {
    let is_valid = !(1..=OVERHEAD_BYTES).contains(&(stored % PACKAGE_BYTES));
    is_valid.then(|| stored - stored.div_ceil(PACKAGE_BYTES) * OVERHEAD_BYTES)
}

/// Decrypts a ciphertext with its tag in place.
pub(crate) fn open_aead<'a>(
    cipher: &'static Algorithm,
    key: &[u8],
    nonce: &[u8],
    associated: &[u8],
    sealed: &'a mut [u8],
) -> Option<&'a mut [u8]> {
    let key = LessSafeKey::new(UnboundKey::new(cipher, key).ok()?);
    key.open_in_place(Nonce::try_assume_unique_for_key(nonce).ok()?, Aad::from(associated), sealed).ok()
}

fn open_package<'a>(
    key: &[u8; 32],
    header: &[u8],
    number: u64,
    is_last: bool,
    sealed: &'a mut [u8],
) -> Option<&'a mut [u8]> {
    let (associated @ &[0x20, cipher, low, high], nonce) = header.split_first_chunk()? else { return None };
    let cipher = *[&AES_256_GCM, &CHACHA20_POLY1305].get(usize::from(cipher))?;
    let mut nonce: [u8; 12] = nonce.try_into().ok()?;
    if usize::from(u16::from_le_bytes([low, high])) + 1 + TAG_BYTES != sealed.len() || (nonce[0] >= 0x80) != is_last {
        return None;
    }
    for (byte, mask) in nonce[8..].iter_mut().zip(u32::try_from(number).ok()?.to_le_bytes()) {
        *byte ^= mask;
    }
    open_aead(cipher, key, &nonce, associated, sealed)
}

/// Decrypts a stream of one package.
pub(crate) fn unseal(key: &[u8; 32], package: &[u8]) -> Option<Zeroizing<Vec<u8>>> {
    let (header, sealed) = package.split_at_checked(HEADER_BYTES)?;
    Some(open_package(key, header, 0, true, &mut Zeroizing::new(sealed.to_vec()))?.to_vec().into())
}

/// Decrypts a range of a plaintext of `size` bytes. `read` returns a range of the encrypted stream.
pub(crate) fn decrypt(
    key: SecretBytes,
    size: u64,
    range: Range<u64>,
    read: impl FnOnce(Range<u64>) -> Result<Blocks>,
) -> Result<Blocks> {
    let packages = size.div_ceil(PAYLOAD_BYTES);
    let first = range.start / PAYLOAD_BYTES;
    let end = range.end.div_ceil(PAYLOAD_BYTES);
    let mut input =
        Input::new(read(first * PACKAGE_BYTES..(end * PACKAGE_BYTES).min(size + packages * OVERHEAD_BYTES))?);
    let blocks = (first..end).step_by(PACKAGES_PER_BLOCK as usize).map(move |start| {
        let count = (end - start).min(PACKAGES_PER_BLOCK);
        let mut block = Vec::with_capacity((count * PAYLOAD_BYTES).min(size) as usize + TAG_BYTES);
        for number in start..start + count {
            let header = input.take(HEADER_BYTES)?;
            let offset = block.len();
            let length = (size - number * PAYLOAD_BYTES).min(PAYLOAD_BYTES) as usize;
            input.append_to(&mut block, length + TAG_BYTES)?;
            open_package(&key, &header, number, number + 1 == packages, &mut block[offset..])
                .ok_or_else(|| unreadable("its encrypted data is damaged, or is not in the format DARE 2.0"))?;
            block.truncate(offset + length);
        }
        Ok(block.into())
    });
    let start = first * PAYLOAD_BYTES;
    Ok(Input::new(Box::new(blocks)).slice(range.start - start..range.end - start))
}
