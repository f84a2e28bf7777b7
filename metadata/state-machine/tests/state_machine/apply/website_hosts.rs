//! The host names of websites.

use cairn_state_machine::rows::website::{WEBSITE_HOSTS_MAX, WebsiteHostRow, is_host_name};

use super::*;

const HOST: &str = "www.example.org";

fn add(host: &str, bucket: BucketId) -> Operation {
    Operation::AddWebsiteHost(host.into(), bucket)
}

/// Follows a host name through the deletion of its bucket, in a copy of `harness`, which may be in any state.
pub(super) fn exercise(harness: &Harness) -> Harness {
    let mut harness = harness.clone();
    let assigned = |harness: &Harness| harness.get::<WebsiteHostRow>(&HOST.into()).map(|row| row.bucket);
    let (first, second) = (harness.bucket("first-site"), harness.bucket("second-site"));
    for _ in 0..2 {
        assert_eq!(harness.one(GATEWAY, add(HOST, first)), Outcome::Done);
    }
    assert_eq!(harness.one(GATEWAY, add(HOST, second)), Outcome::Rejected(Rejection::Conflict));

    assert_eq!(harness.one(GATEWAY, Operation::DeleteBucket { id: first }), Outcome::Done);
    assert_ne!(harness.bucket("first-site"), first);
    assert_eq!(assigned(&harness), Some(first), "the name stays with the deleted bucket");
    assert_eq!(harness.one(GATEWAY, add("other.example.org", first)), Outcome::Rejected(Rejection::NoSuchBucket));

    assert_eq!(harness.one(GATEWAY, add(HOST, second)), Outcome::Done);
    assert_eq!(assigned(&harness), Some(second));
    for _ in 0..2 {
        assert_eq!(harness.one(GATEWAY, Operation::RemoveWebsiteHost(HOST.into())), Outcome::Done);
        assert_eq!(assigned(&harness), None);
    }
    harness
}

#[test]
fn host_name_is_taken_over_only_from_a_deleted_bucket() {
    exercise(&Harness::bootstrapped().0);
}

#[test]
fn host_names_are_valid_and_bounded() {
    let (mut harness, bucket) = Harness::bootstrapped();
    let long = "a.".repeat(126) + "org";
    for name in
        ["", "www", "WWW.example.org", "10.0.0.1", "a.0x1", "a..b", "a.b.", "*.a.b", "-a.b", "a.b:80", "ü.org", &long]
    {
        assert!(is_malformed(&harness.one(GATEWAY, add(name, bucket))), "{name}");
    }
    assert!(is_host_name("1.xn--bcher-kva.example"));
    let additions = (0..=WEBSITE_HOSTS_MAX).map(|number| add(&format!("{number}.example.org"), bucket));
    let outcomes = harness.propose(GATEWAY, additions.collect());
    assert!(outcomes[..WEBSITE_HOSTS_MAX].iter().all(|outcome| *outcome == Outcome::Done));
    assert!(is_malformed(&outcomes[WEBSITE_HOSTS_MAX]));
}
