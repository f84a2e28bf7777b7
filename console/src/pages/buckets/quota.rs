//! The usage and the quota of a bucket.

use cairn_admin_api::api::bucket::{Bucket, ListBucketsRequest, SetQuotaRequest};
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use http::StatusCode;
use maud::{Markup, html};

use super::setting::{self, State};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;

const UNITS: [(&str, u64); 5] = [("B", 1), ("KiB", 1 << 10), ("MiB", 1 << 20), ("GiB", 1 << 30), ("TiB", 1 << 40)];

/// A quota that is used to this fraction is shown as a warning.
const NEARLY_FULL: f64 = 0.9;

pub async fn usage(cx: &Context<'_>, bucket: &str) -> Result<Bucket> {
    let request = ListBucketsRequest { from: Some(bucket.to_owned()), limit: Some(1), after: None };
    let found = cx.admin(endpoints::LIST_BUCKETS, &request).await?.buckets.into_iter().find(|it| it.name == bucket);
    found.ok_or_else(|| Error::new(StatusCode::NOT_FOUND, format!("there is no bucket {bucket}")))
}

/// For each quota of the bucket: the fraction that is used, and the limit as text.
fn quotas(bucket: &Bucket) -> impl Iterator<Item = (f64, String)> {
    let fraction = |used: u64, limit: u64| if limit == 0 { 1.0 } else { used as f64 / limit as f64 };
    let objects = bucket.versions + bucket.uploads + bucket.upload_parts;
    let size = bucket.quota_bytes.map(|limit| (fraction(bucket.bytes, limit), bytes(limit)));
    let count = bucket.quota_objects.map(|limit| (fraction(objects, limit), counted(ui::number(limit), "object")));
    size.into_iter().chain(count)
}

fn meter((fraction, limit): (f64, String)) -> Markup {
    let tone = match fraction {
        1.0.. => Tone::Danger,
        NEARLY_FULL.. => Tone::Warning,
        _ => Tone::Good,
    };
    let percent = (100.0 * fraction).floor();
    html! { div.quota { span { (percent) "% of " (limit) } (ui::bar(tone, "Quota used", fraction)) } }
}

/// The quota that is closest to its limit.
pub fn summary(bucket: &Bucket) -> Markup {
    quotas(bucket).max_by(|a, b| a.0.total_cmp(&b.0)).map_or_else(|| html! { span.muted { "None" } }, meter)
}

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = usage(cx, bucket).await.map(|usage| {
        let holds =
            format!("The bucket holds {} in {}.", bytes(usage.bytes), counted(ui::number(usage.objects), "object"));
        let description = match quotas(&usage).next() {
            Some(_) => html! { p { (holds) } @for quota in quotas(&usage) { (meter(quota)) } },
            None => setting::summary(Tone::Neutral, "None", holds),
        };
        let edit = setting::button(url!("bucket-quota", bucket = bucket), "Edit", "quota");
        State { description, actions: html! { @if cx.may("cairn:SetBucketQuota") { (edit) } } }
    });
    setting::row("Quota", "Limits the size and the number of objects.", state)
}

/// The fields `size` and `unit` for a limit.
pub fn size_fields(label: &str, limit: Option<u64>) -> Markup {
    let exact = limit.and_then(|size| {
        let (unit, factor) = UNITS.into_iter().rfind(|(_, factor)| size.is_multiple_of(*factor))?;
        Some(((size / factor).to_string(), unit))
    });
    let (size, unit) = exact.unwrap_or((String::new(), "GiB"));
    html! {
        div.fields {
            (Field::number("size", label).value(size).placeholder("No limit"))
            (Field::select("unit", "Unit", UNITS.map(|(unit, _)| (unit, unit))).value(unit))
        }
    }
}

/// Reads the submitted [`size_fields`], in bytes.
pub fn size(cx: &Context<'_>) -> Result<Option<u64>> {
    let unit = UNITS.into_iter().find(|(unit, _)| cx.optional("unit") == Some(unit));
    let (_, factor) = unit.ok_or_else(|| Error::invalid("the unit is unknown"))?;
    let too_large = || Error::invalid("the size is too large");
    cx.parse::<u64>("size")?.map(|size| size.checked_mul(factor).ok_or_else(too_large)).transpose()
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let Bucket { quota_bytes, quota_objects, .. } = usage(cx, bucket).await?;
    let mut command = Command::new("cairn limit set")
        .option("--bucket", bucket)
        .template("--bytes", "{size}{unit}")
        .field("--objects", "objects");
    for (field, flag, current) in [("size", "--bytes", quota_bytes), ("objects", "--objects", quota_objects)] {
        if current.is_some() {
            // An emptied field removes its quota, which needs a separate command. Join it with `;` instead of `&&`, because
            // `cairn limit set` has nothing to set, and may fail, if both fields are empty.
            command = command.when(field, "", |it| it.words("; cairn limit rm").option("--bucket", bucket).words(flag));
        }
    }
    let fields = html! {
        p { "A write that would exceed the quota fails. Existing objects are kept, and can always be deleted." }
        (size_fields("Maximum size", quota_bytes))
        (Field::number("objects", "Maximum number of objects").placeholder("No limit")
            .value(quota_objects.map(|count| count.to_string()).unwrap_or_default())
            .help("Versions, delete markers, incomplete uploads and their parts all count. With only a maximum size, \
                   the limit is one object for every 512 bytes, and at least 20,000."))
    };
    Ok(Reply::dialog("Quota", Form::new(url!("bucket-quota", bucket = bucket), "Save", command).fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?.to_owned();
    let request = SetQuotaRequest { bucket, bytes: Some(size(cx)?), objects: Some(cx.parse("objects")?) };
    cx.admin(endpoints::SET_QUOTA, &request).await?;
    Ok(Reply::done("Saved the quota."))
}
