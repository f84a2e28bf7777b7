//! Tests of `protocol::grants`.

use cairn_gateway::protocol::grants::{EVERYONE, RequestedAcl, acl_to_s3, from_headers};
use cairn_iam::acl::{CannedAcl, canned_grants, is_public, permits_account, permits_public, to_stored};
use cairn_state_machine::rows::acl::{Acl, Grant, Grantee, Permission};
use http::{HeaderName, HeaderValue};

fn parse(sent: &[(&'static str, &str)]) -> Result<Option<RequestedAcl>, String> {
    let pairs =
        sent.iter().map(|(name, value)| (HeaderName::from_static(name), HeaderValue::try_from(*value).unwrap()));
    from_headers(&pairs.collect()).map_err(|error| error.code().as_str().to_owned())
}

#[test]
fn headers_specify_canned_acl_or_grants() {
    assert_eq!(parse(&[]), Ok(None));
    assert_eq!(parse(&[("x-amz-acl", "public-read")]), Ok(Some(RequestedAcl::Canned(CannedAcl::PublicRead))));
    let grants = vec![
        Grant { grantee: Grantee::User("ab".into()), permission: Permission::Read },
        Grant { grantee: Grantee::Everyone, permission: Permission::Read },
        Grant { grantee: Grantee::User("cd".into()), permission: Permission::WriteAcl },
    ];
    let read = format!("id=\"ab\", uri=\"{EVERYONE}\"");
    let sent = [("x-amz-grant-read", read.as_str()), ("x-amz-grant-write-acp", "id=cd")];
    assert_eq!(parse(&sent), Ok(Some(RequestedAcl::Grants(grants))));
    for (sent, code) in [
        (&[("x-amz-acl", "made-up")][..], "InvalidArgument"),
        (&[("x-amz-acl", "aws-exec-read")], "NotImplemented"),
        (&[("x-amz-acl", "private"), ("x-amz-grant-read", "id=ab")], "InvalidRequest"),
        (&[("x-amz-grant-read", "ab")], "InvalidArgument"),
        (&[("x-amz-grant-read", "uri=\"http://x\"")], "InvalidArgument"),
        (&[("x-amz-grant-read", "emailAddress=\"a@b\"")], "UnresolvableGrantByEmailAddress"),
    ] {
        assert_eq!(parse(sent), Err(code.to_owned()), "{sent:?}");
    }
}

#[test]
fn canned_acls_grant_expected_permissions() {
    use Permission::{Read, ReadAcl, Write, WriteAcl};
    let of = |canned| Acl { owner: Some("owner".into()), grants: canned_grants(canned, "owner", "bucket") };
    for (canned, identity, requested, granted) in [
        (CannedAcl::Private, Some("owner"), WriteAcl, true),
        (CannedAcl::Private, Some("bucket"), Read, false),
        (CannedAcl::Private, None, Read, false),
        (CannedAcl::PublicRead, None, Read, true),
        (CannedAcl::PublicRead, None, Write, false),
        (CannedAcl::PublicRead, None, ReadAcl, false),
        (CannedAcl::PublicReadWrite, None, Write, true),
        (CannedAcl::AuthenticatedRead, None, Read, false),
        (CannedAcl::AuthenticatedRead, Some("x"), Read, true),
        (CannedAcl::BucketOwnerRead, Some("bucket"), Read, true),
        (CannedAcl::BucketOwnerRead, Some("bucket"), WriteAcl, false),
        (CannedAcl::BucketOwnerFullControl, Some("bucket"), WriteAcl, true),
        (CannedAcl::LogDeliveryWrite, Some("x"), Write, false),
    ] {
        assert_eq!(
            identity.is_some_and(|id| permits_account(&of(canned), id, requested))
                || permits_public(&of(canned), identity.is_some(), requested),
            granted,
            "{canned:?} {identity:?} {requested:?}"
        );
    }
    assert!(!permits_account(&of(CannedAcl::PublicReadWrite), "x", Read), "a public grant names no account");
    assert!(is_public(&of(CannedAcl::AuthenticatedRead).grants) && !is_public(&of(CannedAcl::BucketOwnerRead).grants));
}

#[test]
fn default_acl_is_not_stored() {
    let private = |owner: &str| to_stored(owner, "me", canned_grants(CannedAcl::Private, owner, "me"));
    assert_eq!(private("me"), None);
    assert_eq!(private("you").unwrap().owner.as_deref(), Some("you"));
    assert_eq!(to_stored("me", "me", vec![]), Some(Acl::default()));
    let (owner, grants) = acl_to_s3(None, "me");
    assert_eq!((owner.id.as_deref(), grants.len()), (Some("me"), 1));
}

#[test]
fn grants_are_returned_in_fixed_order() {
    let users = [Permission::FullControl, Permission::WriteAcl, Permission::Read]
        .map(|permission| Grant { grantee: Grantee::User("me".into()), permission });
    let public = canned_grants(CannedAcl::PublicReadWrite, "me", "me");
    for grants in [[&users[1..], &public[..]].concat(), [&public[1..], &users[..]].concat()] {
        let (_, grants) = acl_to_s3(Some(&Acl { owner: None, grants }), "me");
        let listed: Vec<_> = grants
            .iter()
            .map(|grant| {
                let grantee = grant.grantee.as_ref().unwrap();
                (grantee.id.as_deref(), grant.permission.as_ref().unwrap().as_str())
            })
            .collect();
        let everyone = [(None, "READ"), (None, "WRITE")];
        let me = [(Some("me"), "READ"), (Some("me"), "WRITE_ACP"), (Some("me"), "FULL_CONTROL")];
        assert_eq!(listed, [&everyone[..], &me[..]].concat());
    }
}
