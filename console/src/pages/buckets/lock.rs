//! Object Lock and the default retention.

use cairn_admin_api::format::counted;
use maud::{Markup, html};

use super::setting::{self, State, summary};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone};
use crate::url::url;
use crate::xml::Element;

/// The mode, the period and its unit.
fn default_retention(configuration: &Element) -> Option<(&str, &str, &str)> {
    let retention = configuration.get("Rule/DefaultRetention")?;
    let period = retention.get("Days").or(retention.get("Years"))?;
    Some((retention.text("Mode")?, &period.content, &period.name))
}

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = setting::get(cx, bucket, "object-lock").await.map(|configuration| {
        let is_enabled = configuration.get("ObjectLockEnabled").is_some();
        let description = match default_retention(&configuration) {
            Some((mode, period, unit)) => {
                let (period, mode) =
                    (counted(period, if unit == "Days" { "day" } else { "year" }), mode.to_lowercase());
                summary(Tone::Good, "Enabled", format!("New versions are locked for {period} in {mode} mode."))
            }
            None if is_enabled => summary(Tone::Good, "Enabled", "Versions are locked only on request."),
            None => summary(Tone::Neutral, "Off", "Versions cannot be locked."),
        };
        let verb = if is_enabled { "Edit" } else { "Enable" };
        State { description, actions: setting::button(url!("bucket-lock", bucket = bucket), verb, "Object Lock") }
    });
    setting::row("Object Lock", "Protects versions from deletion.", state)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let configuration = setting::get(cx, bucket, "object-lock").await?;
    let (mode, period, unit) = default_retention(&configuration).unwrap_or(("", "30", "Days"));
    let flag = "--object-lock-configuration";
    let command = Command::new("aws s3api put-object-lock-configuration")
        .option("--bucket", bucket)
        .when("mode", "", |it| it.option(flag, "ObjectLockEnabled=Enabled"))
        .template(flag, "ObjectLockEnabled=Enabled,Rule={DefaultRetention={Mode={mode},{unit}={period}}}");
    let modes = [
        ("", "None: lock versions only on request"),
        ("GOVERNANCE", "Governance: users with a special permission can delete early"),
        ("COMPLIANCE", "Compliance: no user can delete early"),
    ];
    let fields = html! {
        @if configuration.get("ObjectLockEnabled").is_none() {
            (ui::notice(Tone::Warning, html! {
                strong { "Object Lock cannot be disabled later. " }
                "Versioning must already be enabled, and can then no longer be suspended."
            }))
        }
        (Field::select("mode", "Default retention", modes).value(mode)
            .help("It applies to versions that are written from now on."))
        div.fields.retention-period {
            (Field::number("period", "Period").value(period))
            (Field::select("unit", "Unit", [("Days", "Days"), ("Years", "Years")]).value(unit))
        }
        div data-when="mode" data-equals="COMPLIANCE" {
            (ui::notice(Tone::Danger, html! {
                strong { "Compliance mode cannot be undone. " }
                "Until its period ends, not even root can delete a version, shorten its period or delete the bucket."
            }))
        }
    };
    let form = Form::new(url!("bucket-lock", bucket = bucket), "Save", command).confirm(bucket);
    Ok(Reply::dialog("Object Lock", form.fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let retention = match cx.optional("mode") {
        Some(mode) => Some((mode, cx.parse::<u16>("period")?.ok_or_else(|| Error::invalid("the period is missing"))?)),
        None => None,
    };
    let document = html! {
        ObjectLockConfiguration {
            ObjectLockEnabled { "Enabled" }
            @if let Some((mode, period)) = retention {
                Rule { DefaultRetention {
                    Mode { (mode) }
                    @if cx.optional("unit") == Some("Years") { Years { (period) } } @else { Days { (period) } }
                } }
            }
        }
    };
    setting::put(cx, cx.required("bucket")?, "object-lock", document).await?;
    Ok(Reply::done("Saved the Object Lock configuration."))
}
