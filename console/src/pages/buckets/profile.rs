//! The storage profile of a bucket. A change shows its plan first.

use cairn_admin_api::api::profile::{ApplyProfileRequest, Profile, ProfilePlan, ProfilePlanRequest, Profiles};
use cairn_admin_api::format::{bytes, duration, safety};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use super::setting::{self, State};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

pub fn class_of<'a>(profiles: &'a Profiles, bucket: &str) -> &'a str {
    profiles.buckets.iter().find(|it| it.bucket == bucket).map_or("STANDARD", |it| &it.class)
}

fn describe(Profile { geometry, survives, overhead, .. }: &Profile) -> String {
    format!("{geometry} {} and uses {overhead:.2} times the space", safety::survival(*survives))
}

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = cx.admin(endpoints::LIST_PROFILES, &Empty {}).await.map(|profiles| {
        let class = class_of(&profiles, bucket);
        let profile = profiles.profiles.iter().find(|it| it.class == class);
        let description = html! {
            (setting::summary(Tone::Neutral, class, html! { @if let Some(it) = profile { (describe(it)) "." } }))
            @if profiles.buckets.iter().any(|it| it.bucket == bucket && !it.reencoded) {
                p.muted { "Existing objects are being re-encoded." }
            }
        };
        let change = setting::button(url!("bucket-profile", bucket = bucket), "Change", "storage profile");
        let is_allowed = cx.may("cairn:PlanProfile") && cx.may("cairn:ApplyProfile");
        State { description, actions: html! { @if is_allowed { (change) } } }
    });
    setting::row("Storage profile", "Sets the erasure coding of objects.", state)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let profiles = cx.admin(endpoints::LIST_PROFILES, &Empty {}).await?;
    let options = profiles.profiles.iter().map(|it| (&it.class, format!("{}: {}", it.class, describe(it))));
    let field = Field::select("class", "Profile", options).value(class_of(&profiles, bucket));
    let fields = html! { (field.help(html! { code { "cairn profile add" } " adds a profile." })) };
    Ok(Reply::dialog("Storage profile", setting::review_form(url!("bucket-profile-plan", bucket = bucket), fields)))
}

pub async fn plan(cx: &Context<'_>) -> Result<Reply> {
    let request = ProfilePlanRequest { bucket: cx.required("bucket")?.into(), class: cx.required("class")?.into() };
    let plan = cx.admin(endpoints::PLAN_PROFILE, &request).await?;
    let ProfilePlan { bucket, class, lowers_redundancy, .. } = &plan;
    if let Some(reason) = &plan.refused {
        return Err(Error::invalid(format!("the bucket cannot use {class}: {reason}")));
    }
    let fields = html! {
        dl.properties {
            dt { "Profile" } dd { "From " (ui::text(&plan.current)) " to " (ui::text(class)) " (" (plan.geometry) ")" }
            dt { "Re-encoding" } dd { "Up to " (bytes(plan.bytes)) " into " (bytes(plan.written_bytes)) }
            dt { "Free space" } dd { (bytes(plan.free_bytes)) }
            dt { "Duration" } dd { "About " (duration::elapsed(plan.seconds)) " on idle drives" }
            dt { "Afterwards" } dd { "An object " (safety::survival(plan.survives)) }
            @if let Some(change) = plan.survival.as_ref().filter(|change| change.after.nodes.is_some()) {
                dt { "Survives the loss of" }
                dd {
                    @if let Some(before) = &change.before { (safety::profile_tolerance(before.drives, Some(before))) " now; " }
                    (safety::profile_tolerance(plan.survives, Some(&change.after))) " afterwards"
                }
            }
        }
        p { "The bucket stays available. The old data is reclaimed afterwards." }
        @if plan.loses_failure_domains { (ui::notice(Tone::Warning, "This profile survives fewer failures of nodes or zones than the current one.")) }
        @if *lowers_redundancy { (ui::notice(Tone::Warning, "This profile survives fewer failures than STANDARD or the current one.")) }
    };
    let action = url!("bucket-profile", bucket = bucket, class = class, lower = lowers_redundancy);
    let form =
        Form::new(action, "Apply profile", Command::new("cairn profile apply").arg(bucket).arg(class).words("--yes"));
    let form = if *lowers_redundancy { form.confirm(bucket) } else { form };
    Ok(Reply::dialog("Change the storage profile", form.fields(fields)))
}

pub async fn apply(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, class) = (cx.required("bucket")?.to_owned(), cx.required("class")?.to_owned());
    let request = ApplyProfileRequest { bucket, class, allow_lower_redundancy: cx.flag("lower") };
    let plan = cx.admin(endpoints::APPLY_PROFILE, &request).await?;
    Ok(Reply::done(format!("The bucket now uses {}.", plan.class)))
}
