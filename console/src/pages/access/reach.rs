//! Which objects a user, group or role can reach through its policies and those of its groups.
//!
//! Bucket policies and ACLs are not considered, because that would mean reading every bucket and object. Each page that shows the
//! result says so with [`caveat`].

mod summary;

use std::collections::{BTreeMap, BTreeSet};

use cairn_admin_api::api::identity::{Identity, Kind};
use http::StatusCode;
use maud::{Markup, html};

use self::summary::{ENTRIES_MAX, Entries, Objects, Summary, Verb};
use super::target::Target;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{self, Tone, text};
use crate::url::url;

/// Limits on the admin API requests and the policy text that are read for one page. They suffice for a full page of 50 users,
/// each with its own group and its own policy.
const REQUESTS_MAX: usize = 150;
const POLICY_BYTES_MAX: usize = 2 << 20;

/// The most Allow entries, and the most Deny entries, that one row of a list shows.
const ROW_ENTRIES_MAX: usize = 3;

/// Reads the identities that one console page shows. Each of their groups and policies is read only once.
pub struct Reader<'a> {
    cx: &'a Context<'a>,
    groups: BTreeMap<String, Summary>,
    policies: BTreeMap<String, Summary>,
    requests: usize,
    policy_bytes: usize,
    /// The last server error. Further requests would probably fail the same way, each after a timeout, so they return this error
    /// at once.
    outage: Option<Error>,
}

impl<'a> Reader<'a> {
    pub fn new(cx: &'a Context<'a>) -> Self {
        Self { cx, groups: BTreeMap::new(), policies: BTreeMap::new(), requests: 0, policy_bytes: 0, outage: None }
    }

    pub async fn get(&mut self, kind: Kind, name: &str) -> Result<Identity> {
        if let Some(error) = &self.outage {
            return Err(error.clone());
        }
        if self.requests >= REQUESTS_MAX || self.policy_bytes >= POLICY_BYTES_MAX {
            return Err(Error::new(StatusCode::TOO_MANY_REQUESTS, "there are too many policies for one page"));
        }
        self.requests += 1;
        let result = Box::pin(Target { kind, name }.get(self.cx)).await;
        self.outage = result.as_ref().err().filter(|error| error.status.is_server_error()).cloned();
        result
    }

    /// Renders the objects that `identity` can access, shortened for a table cell.
    pub async fn cell(&mut self, identity: &Identity) -> Markup {
        render(&self.with_groups(identity).await, ROW_ENTRIES_MAX)
    }

    /// Renders the objects that `identity` can access, as a card for its own page.
    pub async fn card(&mut self, identity: &Identity) -> Markup {
        let summary = self.with_groups(identity).await;
        ui::card("Access to objects", html! {}, html! { (render(&summary, ENTRIES_MAX)) (caveat(self.cx)) })
    }

    async fn with_groups(&mut self, identity: &Identity) -> Summary {
        let mut summary = self.without_groups(identity).await;
        for name in &identity.groups {
            if !self.groups.contains_key(name) {
                let of_group = match self.get(Kind::Group, name).await {
                    Ok(group) => self.without_groups(&group).await,
                    Err(error) => Summary::omitted(reason(&error)),
                };
                self.groups.insert(name.clone(), of_group);
            }
            summary.merge(&self.groups[name]);
        }
        summary
    }

    async fn without_groups(&mut self, identity: &Identity) -> Summary {
        let mut summary = Summary::default();
        for policy in &identity.inline_policies {
            summary.merge(&self.summarize(&policy.document));
        }
        for name in &identity.policies {
            if !self.policies.contains_key(name) {
                let of_policy = match self.get(Kind::Policy, name).await {
                    Ok(policy) => self.summarize(policy.document.as_deref().unwrap_or_default()),
                    Err(error) => Summary::omitted(reason(&error)),
                };
                self.policies.insert(name.clone(), of_policy);
            }
            summary.merge(&self.policies[name]);
        }
        summary
    }

    fn summarize(&mut self, document: &str) -> Summary {
        self.policy_bytes += document.len();
        Summary::of_policy(document)
    }
}

fn reason(error: &Error) -> String {
    if error.is_denied() { "You may not read all of its policies.".to_owned() } else { error.sentence() }
}

/// The cell of an identity that could not be read.
pub fn unknown(error: &Error) -> Markup {
    render(&Summary::omitted(reason(error)), ROW_ENTRIES_MAX)
}

pub fn caveat(cx: &Context<'_>) -> Markup {
    html! {
        small {
            "From inline, attached and group policies; a denial takes precedence. Bucket policies, ACLs and assumed roles are not \
             included, and can change the result."
            @if cx.may("iam:SimulatePrincipalPolicy") { " " a href=(url!("access-check")) { "Check a request" } " to include the bucket policy." }
        }
    }
}

fn render(summary: &Summary, entries_max: usize) -> Markup {
    let allows_nothing = summary.allowed.verbs.is_empty();
    html! {
        ul.reach {
            @if allows_nothing && summary.omission.is_none() {
                li.muted { @if summary.has_permissions { "None, but has other permissions" } @else { "None" } }
            }
            (items(&summary.allowed, false, entries_max))
            (items(&summary.denied, true, entries_max))
            @if let Some(reason) = &summary.omission {
                li { (ui::badge(Tone::Neutral, if allows_nothing { "Unknown" } else { "Incomplete" })) " " small { (text(reason)) } }
            }
        }
    }
}

fn items(entries: &Entries, is_denial: bool, entries_max: usize) -> Markup {
    let badge = html! { @if is_denial { (ui::badge(Tone::Danger, "Denied")) " " } };
    let hidden = entries.verbs.len().saturating_sub(entries_max);
    html! {
        @for (scope, verbs) in entries.verbs.iter().take(entries_max) {
            li {
                (badge)
                @match &scope.objects {
                    Objects::All => strong { "All buckets" },
                    Objects::AllExcept(patterns) => { strong { "All except" } " " code { (text(patterns)) } }
                    Objects::Matching(pattern) => code { (text(pattern)) },
                }
                " " span.muted { (words(verbs, is_denial)) }
                @if scope.has_condition { " " (ui::badge(Tone::Neutral, "Conditional")) }
            }
        }
        @if entries.is_truncated {
            li.muted { (badge) "and more" }
        } @else if hidden > 0 {
            li.muted { (badge) "and " (hidden) " more" }
        }
    }
}

/// Joins the verbs into text. If a denial of reading or deleting does not cover versions, the text says so, because a request
/// with a version id evades that denial.
fn words(verbs: &BTreeSet<Verb>, is_denial: bool) -> String {
    let word = |verb: &Verb| match verb {
        Verb::Read if is_denial && !verbs.contains(&Verb::ReadVersions) => Some("read (except by version)"),
        Verb::Read => Some("read"),
        Verb::ReadVersions => (!verbs.contains(&Verb::Read)).then_some("read versions"),
        Verb::Write => Some("write"),
        Verb::Delete if is_denial && !verbs.contains(&Verb::DeleteVersions) => Some("delete (except by version)"),
        Verb::Delete => Some("delete"),
        Verb::DeleteVersions => (!verbs.contains(&Verb::Delete)).then_some("delete versions"),
    };
    verbs.iter().filter_map(word).collect::<Vec<_>>().join(", ")
}
