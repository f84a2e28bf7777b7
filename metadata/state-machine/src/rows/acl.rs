//! The stored form of bucket and object ACLs. The gateway evaluates them.

use minicbor::{Decode, Encode};

/// The S3 limit.
pub const GRANTS_MAX: usize = 100;

pub const USER_ID_BYTES_MAX: usize = 128;

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub enum Grantee {
    #[n(0)]
    User(#[n(0)] String),
    /// The S3 `AllUsers` group, which includes anonymous clients.
    #[n(1)]
    Everyone,
    #[n(2)]
    Authenticated,
    #[n(3)]
    LogDelivery,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum Permission {
    /// List a bucket or read an object.
    #[n(0)]
    Read,
    /// Put and delete objects in a bucket.
    #[n(1)]
    Write,
    #[n(2)]
    ReadAcl,
    #[n(3)]
    WriteAcl,
    #[n(4)]
    FullControl,
}

#[derive(Debug, Clone, PartialEq, Eq, Encode, Decode)]
pub struct Grant {
    #[n(0)]
    pub grantee: Grantee,
    #[n(1)]
    pub permission: Permission,
}

impl Grant {
    pub fn is_public(&self) -> bool {
        matches!(self.grantee, Grantee::Everyone | Grantee::Authenticated)
    }
}

/// An access control list. Without one, only the bucket owner has access.
#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct Acl {
    /// `None` means the bucket owner.
    #[n(0)]
    pub owner: Option<String>,
    #[n(1)]
    pub grants: Vec<Grant>,
}

impl Acl {
    /// Whether the ACL is within the size limits.
    pub fn is_bounded(&self) -> bool {
        let fits = |grant: &Grant| match &grant.grantee {
            Grantee::User(id) => id.len() <= USER_ID_BYTES_MAX,
            _ => true,
        };
        let owner = self.owner.as_ref().is_none_or(|owner| owner.len() <= USER_ID_BYTES_MAX);
        owner && self.grants.len() <= GRANTS_MAX && self.grants.iter().all(fits)
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let of = |grant: &Grant| match &grant.grantee {
            Grantee::User(id) => id.len() + 10,
            _ => 8,
        };
        16 + self.owner.as_ref().map_or(0, |owner| owner.len() + 4) + self.grants.iter().map(of).sum::<usize>()
    }
}
