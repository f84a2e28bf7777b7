//! Access control lists: canned ACLs, the stored form, and evaluation.

use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};

use crate::principal::Identity;

/// The lists that have names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CannedAcl {
    /// The owner alone.
    Private,
    /// And everybody may read.
    PublicRead,
    /// And write.
    PublicReadWrite,
    /// And whoever signs may read.
    AuthenticatedRead,
    /// And the owner of the bucket may read.
    BucketOwnerRead,
    /// And the owner of the bucket may do everything.
    BucketOwnerFullControl,
    /// And whoever writes access logs may do so.
    LogDeliveryWrite,
}

/// The grants of a list that has a name.
pub fn canned_grants(canned: CannedAcl, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    let user = |id: &str| Grantee::User(id.to_owned());
    let all = |id| Grant { grantee: user(id), permission: Permission::FullControl };
    let more: &[(Grantee, Permission)] = match canned {
        CannedAcl::Private => &[],
        CannedAcl::PublicRead => &[(Grantee::Everyone, Permission::Read)],
        CannedAcl::PublicReadWrite => &[(Grantee::Everyone, Permission::Read), (Grantee::Everyone, Permission::Write)],
        CannedAcl::AuthenticatedRead => &[(Grantee::Authenticated, Permission::Read)],
        CannedAcl::LogDeliveryWrite => {
            &[(Grantee::LogDelivery, Permission::Write), (Grantee::LogDelivery, Permission::ReadAcl)]
        }
        CannedAcl::BucketOwnerRead | CannedAcl::BucketOwnerFullControl if owner == bucket_owner => &[],
        CannedAcl::BucketOwnerRead => &[(user(bucket_owner), Permission::Read)],
        CannedAcl::BucketOwnerFullControl => &[(user(bucket_owner), Permission::FullControl)],
    };
    let more = more.iter().map(|(grantee, permission)| Grant { grantee: grantee.clone(), permission: *permission });
    [all(owner)].into_iter().chain(more).collect()
}

/// A list as it is kept: none where it says no more than that the owner of the bucket has full control.
pub fn to_stored(owner: &str, bucket_owner: &str, grants: Vec<Grant>) -> Option<Acl> {
    if owner == bucket_owner && grants == canned_grants(CannedAcl::Private, owner, bucket_owner) {
        return None;
    }
    Some(Acl { owner: (owner != bucket_owner).then(|| owner.to_owned()), grants })
}

/// Whether a list grants the public anything.
pub fn is_public(grants: &[Grant]) -> bool {
    grants.iter().any(|grant| matches!(grant.grantee, Grantee::Everyone | Grantee::Authenticated))
}

/// Whether a list grants somebody a right. What it grants the public may be ignored.
pub fn permits(acl: &Acl, identity: &Identity, wanted: Permission, ignores_public: bool) -> bool {
    acl.grants.iter().any(|grant| {
        let meant = match &grant.grantee {
            Grantee::User(id) => identity.id() == Some(id.as_str()),
            Grantee::Everyone => !ignores_public,
            Grantee::Authenticated => !ignores_public && identity.id().is_some(),
            Grantee::LogDelivery => false,
        };
        meant && (grant.permission == wanted || grant.permission == Permission::FullControl)
    })
}
