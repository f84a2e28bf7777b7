//! The targets of notification and replication rules: choosing one, adding one, and the state of the delivery.

use cairn_admin_api::api::consumer::{ConsumerKind, ListConsumersRequest};
use cairn_admin_api::api::target::{Target, TargetKind};
use cairn_admin_api::format::consumer;
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};
use serde_json::Value;

use crate::context::Context;
use crate::error::Result;
use crate::pages::transfers::target_form::{self, PUT_TARGET};
use crate::reply::Reply;
use crate::ui::{self, Field, Tone};
use crate::url::{Url, url};

/// Only users of this account can list targets, so a user who sees the list belongs to it.
const DEFAULT_ACCOUNT: &str = "default";

pub struct RuleTargets {
    pub consumer: ConsumerKind,
    pub kinds: &'static [TargetKind],
    /// The name of a rule's target.
    pub name_in: fn(&Value) -> Option<&str>,
    /// Introduces the form for a new target. Commands are in backticks.
    pub introduction: &'static str,
    /// What happens when the last rule for a target is removed.
    pub when_unused: &'static str,
}

impl RuleTargets {
    /// The targets that are available to a bucket, or `None` if the user may not list them.
    pub async fn choices(&self, cx: &Context<'_>, bucket: &str) -> Result<Option<Vec<Target>>> {
        if !cx.may("cairn:ListTargets") {
            return Ok(None);
        }
        let mut targets = cx.admin(endpoints::LIST_TARGETS, &Empty {}).await?;
        targets.retain(|target| {
            let is_for_account = target.buckets.is_empty() && target.account == DEFAULT_ACCOUNT;
            self.kinds.contains(&target.kind) && (is_for_account || target.buckets.iter().any(|name| name == bucket))
        });
        Ok(Some(targets))
    }

    pub fn add_dialog(&self, action: Url, bucket: &str) -> Reply {
        let body = html! {
            p.muted { (ui::message(self.introduction)) }
            (target_form::form(action, self.kinds, bucket))
        };
        Reply::dialog("Add a target for the rule", body)
    }

    /// A warning if no rule in `remaining` uses the target of the rule `original`.
    pub fn unused_warning(&self, original: &Value, remaining: &[Value]) -> Markup {
        let is_unused = |name: &&str| remaining.iter().all(|rule| (self.name_in)(rule) != Some(*name));
        html! {
            @if let Some(name) = (self.name_in)(original).filter(is_unused) {
                (ui::notice(Tone::Warning, html! { "No rule for " strong { (ui::text(name)) } " remains. " (self.when_unused) }))
            }
        }
    }

    /// For each target of the bucket's rules: a link to the details of its consumer, and a badge if the consumer has a problem.
    pub async fn delivery(&self, cx: &Context<'_>, bucket: &str) -> Markup {
        if !cx.may("cairn:ListConsumers") {
            return html! {};
        }
        let request = ListConsumersRequest { bucket: Some(bucket.to_owned()), ..ListConsumersRequest::default() };
        let mut consumers = match cx.admin(endpoints::LIST_CONSUMERS, &request).await {
            Ok(page) => page.consumers,
            Err(error) => return ui::failure(&error),
        };
        consumers.retain(|it| it.kind == self.consumer && !it.bucket_deleted);
        html! {
            @for it in &consumers {
                p {
                    @let details = url!("consumer", bucket = bucket, target = it.target);
                    (ui::dialog_button(details, "link", html! { "Delivery to " (ui::text(&it.target)) }))
                    @if !consumer::problems(it).is_empty() { " " (ui::badge(Tone::Warning, consumer::state(it))) }
                }
            }
        }
    }
}

/// The field `target`, with a button that opens `add_url`. It is a text field if there is nothing to choose from.
pub fn chooser(cx: &Context<'_>, choices: Option<Vec<Target>>, selected: Option<&str>, add_url: Url) -> Markup {
    let selected = selected.unwrap_or_default();
    let choices = choices.unwrap_or_default();
    let field = if choices.is_empty() {
        Field::text("target", "Target").placeholder("The name that an administrator gave it")
    } else {
        let mut options = vec![("", "Choose a target".to_owned())];
        options.extend(choices.iter().map(|it| (it.name.as_str(), format!("{} ({})", it.name, it.url))));
        if options.iter().all(|(name, _)| *name != selected) {
            options.push((selected, selected.to_owned()));
        }
        Field::select("target", "Target", options)
    };
    html! {
        div.filters {
            (field.value(selected).required())
            @if cx.may(PUT_TARGET) { (ui::dialog_button(add_url, "", html! { (ui::icon("plus")) "New target" })) }
        }
    }
}
