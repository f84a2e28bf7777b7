//! The encoding of row keys, in which byte order equals logical order.
//!
//! A tuple or struct is the concatenation of its fields. Numbers are big-endian. Text is stored unchanged at the end of a key, and is
//! escaped and terminated if another part follows it.

use cairn_core::{
    BucketId, BucketName, DriveId, ExtentId, LogIndex, NodeId, ObjectKey, SessionId, StripeId, VersionId, WallTime,
    WriteId,
};
use minicbor::bytes::ByteArray;

use crate::row::{read_terminated, write_terminated};

/// A whole key, or its last part.
pub trait Key: Sized {
    fn write(&self, out: &mut Vec<u8>);
    /// Returns `None` unless `bytes` is exactly one valid encoding.
    fn read(bytes: &[u8]) -> Option<Self>;
}

/// A part of a key whose encoding shows where it ends, so that other parts can follow.
pub trait KeyPart: Sized {
    fn write_part(&self, out: &mut Vec<u8>);
    /// Removes one part from the start of `bytes`.
    fn read_part(bytes: &mut &[u8]) -> Option<Self>;
}

impl Key for () {
    fn write(&self, _out: &mut Vec<u8>) {}

    fn read(bytes: &[u8]) -> Option<Self> {
        bytes.is_empty().then_some(())
    }
}

impl<A: KeyPart, B: Key> Key for (A, B) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write_part(out);
        self.1.write(out);
    }

    fn read(mut bytes: &[u8]) -> Option<Self> {
        Some((A::read_part(&mut bytes)?, B::read(bytes)?))
    }
}

impl<A: KeyPart, B: KeyPart, C: Key> Key for (A, B, C) {
    fn write(&self, out: &mut Vec<u8>) {
        self.0.write_part(out);
        self.1.write_part(out);
        self.2.write(out);
    }

    fn read(mut bytes: &[u8]) -> Option<Self> {
        Some((A::read_part(&mut bytes)?, B::read_part(&mut bytes)?, C::read(bytes)?))
    }
}

/// Implements [`Key`] and [`KeyPart`] for types that convert to and from a byte array with the two named functions.
macro_rules! fixed_size_key {
    ($to_bytes:ident, $from_bytes:ident: $($type:ty),+) => {$(
        impl Key for $type {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(&self.$to_bytes());
            }

            fn read(bytes: &[u8]) -> Option<Self> {
                bytes.try_into().ok().map(Self::$from_bytes)
            }
        }

        impl KeyPart for $type {
            fn write_part(&self, out: &mut Vec<u8>) {
                self.write(out);
            }

            fn read_part(bytes: &mut &[u8]) -> Option<Self> {
                let (part, rest) = bytes.split_first_chunk()?;
                *bytes = rest;
                Some(Self::$from_bytes(*part))
            }
        }
    )+};
}

fixed_size_key!(to_be_bytes, from_be_bytes: u8, u16, u32, u64);
fixed_size_key!(to_bytes, from_bytes: BucketId, DriveId, NodeId, SessionId, WriteId);

/// Implements [`Key`] and [`KeyPart`] for a struct whose fields have a fixed size. They are encoded in the listed order.
macro_rules! struct_key {
    ($type:ident: $($field:tt),+) => {
        impl $crate::key::Key for $type {
            fn write(&self, out: &mut Vec<u8>) {
                $crate::key::KeyPart::write_part(self, out);
            }

            fn read(mut bytes: &[u8]) -> Option<Self> {
                let key = $crate::key::KeyPart::read_part(&mut bytes)?;
                bytes.is_empty().then_some(key)
            }
        }

        impl $crate::key::KeyPart for $type {
            fn write_part(&self, out: &mut Vec<u8>) {
                $($crate::key::KeyPart::write_part(&self.$field, out);)+
            }

            fn read_part(bytes: &mut &[u8]) -> Option<Self> {
                Some(Self { $($field: $crate::key::KeyPart::read_part(bytes)?),+ })
            }
        }
    };
}
pub(crate) use struct_key;

struct_key!(LogIndex: 0);
struct_key!(WallTime: 0);
struct_key!(StripeId: 0);
struct_key!(ExtentId: write, ordinal);
struct_key!(VersionId: index, ordinal);

/// Implements [`Key`] and [`KeyPart`] for text. `$validate` converts a `String` to an `Option` of the type.
macro_rules! text_key {
    ($type:ty, $validate:expr) => {
        impl Key for $type {
            fn write(&self, out: &mut Vec<u8>) {
                out.extend_from_slice(str::as_bytes(self.as_str()));
            }

            fn read(bytes: &[u8]) -> Option<Self> {
                String::from_utf8(bytes.to_vec()).ok().and_then($validate)
            }
        }

        impl KeyPart for $type {
            fn write_part(&self, out: &mut Vec<u8>) {
                write_terminated(str::as_bytes(self.as_str()), out);
            }

            fn read_part(bytes: &mut &[u8]) -> Option<Self> {
                let (text, rest) = read_terminated(bytes)?;
                *bytes = rest;
                String::from_utf8(text).ok().and_then($validate)
            }
        }
    };
}

text_key!(String, Some);
text_key!(ObjectKey, |text| ObjectKey::new(text).ok());
text_key!(BucketName, |text| BucketName::new(text.as_str()).ok());

impl<const N: usize> Key for [u8; N] {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(self);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        bytes.try_into().ok()
    }
}

impl<const N: usize> Key for ByteArray<N> {
    fn write(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self[..]);
    }

    fn read(bytes: &[u8]) -> Option<Self> {
        <[u8; N]>::read(bytes).map(Self::from)
    }
}
