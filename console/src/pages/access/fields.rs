//! The fields that several forms have.

use cairn_admin_api::api::identity::{BucketAccess, Change, Kind, ListRequest};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::target::singular;
use crate::context::Context;
use crate::error::{Error, Result};
use crate::ui::{Command, Field};

const CHOICES_MAX: usize = 200;

/// Each access level, its label, and the flags that precede the bucket in the equivalent CLI command.
const ACCESS: [(BucketAccess, &str, &str); 5] = [
    (BucketAccess::ReadOnly, "Read only", "--access read-only --bucket"),
    (BucketAccess::ReadWrite, "Read and write", "--access read-write --bucket"),
    (BucketAccess::ReadWritePublic, "Read, write and make public", "--access read-write-public --bucket"),
    (BucketAccess::WriteOnly, "Upload only", "--access write-only --bucket"),
    (BucketAccess::Replica, "Receive replicas", "--access replica --bucket"),
];

/// A field for the name of an identity. It is a text field if the choices are too many, or cannot be listed.
pub async fn chooser(cx: &Context<'_>, kind: Kind, name: &'static str, label: Option<&str>) -> Field {
    let label = label.unwrap_or(singular(kind));
    let request = ListRequest { kind, account: None, after: None, limit: Some(CHOICES_MAX) };
    match cx.admin(endpoints::LIST_IDENTITIES, &request).await {
        Ok(page) if page.next.is_none() => {
            let names = page.identities.iter().map(|identity| (identity.name.as_str(), identity.name.as_str()));
            Field::select(name, label, [("", "None")].into_iter().chain(names))
        }
        _ => Field::text(name, label).placeholder("Name"),
    }
}

/// The fields `bucket` and `access`.
pub fn grant(is_required: bool) -> Markup {
    let bucket = Field::text("bucket", "Bucket").placeholder("bucket or bucket/prefix");
    let help = "Read and write includes deleting objects, and their versions.";
    html! {
        (if is_required { bucket.required() } else { bucket })
        (Field::select("access", "Access", ACCESS.map(|(access, label, _)| (access, label))).help(help))
    }
}

/// Appends the flags for the fields of [`grant`]. They are omitted while the `bucket` field is empty.
pub fn grant_flags(command: Command) -> Command {
    ACCESS.iter().fold(command, |command, (access, _, flags)| {
        command.when("access", &access.to_string(), |part| part.field(flags, "bucket"))
    })
}

pub fn access(cx: &Context<'_>) -> Result<BucketAccess> {
    let given = cx.required("access")?;
    let mut levels = ACCESS.into_iter().map(|(access, ..)| access);
    levels.find(|access| access.to_string() == given).ok_or_else(|| Error::invalid("unknown level of access"))
}

pub fn grant_change(cx: &Context<'_>) -> Result<Change> {
    Ok(Change::Grant { bucket: cx.required("bucket")?.trim().to_owned(), access: access(cx)? })
}
