//! The storage classes with their drives and data, and the dialog that sets the class of a drive.

use cairn_admin_api::api::drive::SetDriveClassRequest;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::{bytes, safety, tiers};
use cairn_admin_api::{Empty, endpoints};
use maud::{Markup, html};

use super::details::find_drive;
use crate::context::Context;
use crate::error::Result;
use crate::reply::Reply;
use crate::ui::{self, Command, Field, Form, Tone, text};
use crate::url::url;

/// Empty while STANDARD is the only class and uses all drives.
pub fn card(status: &ClusterStatus) -> Markup {
    if status.classes.iter().all(|(class, usage)| class == "STANDARD" && usage.drive_class.is_none()) {
        return html! {};
    }
    let size = |size: Option<u64>| size.map_or_else(|| "Unknown".to_owned(), bytes);
    let rows = html! {
        @for (class, usage) in &status.classes {
            tr {
                td { (text(class)) }
                td { (text(&tiers::drives(usage))) }
                td { @if let Some(it) = &usage.survival { (safety::profile_tolerance(it.drives, Some(it))) } @else { "Unknown" } }
                td.number { (size(usage.stored_bytes)) }
                td.number { (size(usage.usable_bytes)) }
                td.number { (size(usage.stranded_bytes)) }
            }
        }
    };
    let body = html! {
        @for problem in tiers::problems(status) { (ui::notice(Tone::Warning, ui::message(&problem.to_string()))) }
        (ui::table("Storage classes", &["Class", "Drives", "Survives the loss of", "Stored, with parity|number", "Usable|number", "Stranded|number"], rows))
    };
    ui::card("Storage classes", html! {}, body)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let status = cx.admin(endpoints::GET_STATUS, &Empty {}).await?;
    let (drive, _) = find_drive(&status, cx.required("id")?)?;
    let command = Command::new("cairn drive set-class").field("", "class").arg(&drive.id);
    let field =
        Field::text("class", "Drive class").value(drive.class.as_deref().unwrap_or_default()).placeholder("None");
    let fields =
        html! { (field.help("Such as flash or hdd. Existing data stays on the drive until the next rebalance.")) };
    Ok(Reply::dialog("Drive class", Form::new(url!("drive-class", id = drive.id), "Save", command).fields(fields)))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let (drives, class) = (vec![cx.required("id")?.to_owned()], cx.optional("class").unwrap_or_default().to_owned());
    cx.admin(endpoints::SET_DRIVE_CLASS, &SetDriveClassRequest { drives, class }).await?;
    Ok(Reply::done("The drive class is saved."))
}
