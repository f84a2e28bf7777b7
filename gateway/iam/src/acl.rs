//! Access control lists: canned ACLs, the stored form, and evaluation.

use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};

/// The predefined ACLs of S3. Each gives the owner full control, plus the grants described below.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CannedAcl {
    /// No further grants.
    Private,
    PublicRead,
    PublicReadWrite,
    AuthenticatedRead,
    BucketOwnerRead,
    BucketOwnerFullControl,
    /// The log delivery group may write objects, and may read the ACL.
    LogDeliveryWrite,
}

pub fn canned_grants(canned: CannedAcl, owner: &str, bucket_owner: &str) -> Vec<Grant> {
    let user = |id: &str| Grantee::User(id.to_owned());
    let all = |id| Grant { grantee: user(id), permission: Permission::FullControl };
    let extra: &[(Grantee, Permission)] = match canned {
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
    let extra = extra.iter().map(|(grantee, permission)| Grant { grantee: grantee.clone(), permission: *permission });
    [all(owner)].into_iter().chain(extra).collect()
}

/// Returns the stored form of an ACL: `None` for the default, which only gives the bucket owner full control.
pub fn to_stored(owner: &str, bucket_owner: &str, grants: Vec<Grant>) -> Option<Acl> {
    if owner == bucket_owner && grants == canned_grants(CannedAcl::Private, owner, bucket_owner) {
        return None;
    }
    Some(Acl { owner: (owner != bucket_owner).then(|| owner.to_owned()), grants })
}

/// Whether any grant is to all users or to all authenticated users.
pub fn is_public(grants: &[Grant]) -> bool {
    grants.iter().any(Grant::is_public)
}

/// The grantees to which `acl` gives the permission `wanted`.
fn grantees(acl: &Acl, wanted: Permission) -> impl Iterator<Item = &Grantee> {
    let sufficient = move |grant: &&Grant| grant.permission == wanted || grant.permission == Permission::FullControl;
    acl.grants.iter().filter(sufficient).map(|grant| &grant.grantee)
}

/// Whether `acl` grants `wanted` to an account by name.
pub fn permits_account(acl: &Acl, account: &str, wanted: Permission) -> bool {
    grantees(acl, wanted).any(|grantee| matches!(grantee, Grantee::User(id) if id == account))
}

/// Whether `acl` lets the log delivery group write objects.
pub fn permits_log_delivery(acl: &Acl) -> bool {
    grantees(acl, Permission::Write).any(|grantee| *grantee == Grantee::LogDelivery)
}

/// Whether `acl` grants `wanted` to everyone or, if the caller is `authenticated`, to all authenticated users.
pub fn permits_public(acl: &Acl, authenticated: bool, wanted: Permission) -> bool {
    grantees(acl, wanted)
        .any(|grantee| *grantee == Grantee::Everyone || (authenticated && *grantee == Grantee::Authenticated))
}
