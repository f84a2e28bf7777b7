//! The list of buckets, and the settings of a bucket. Each setting has a module with its row on the page and its dialogs.

mod cors;
mod creation;
mod deletion;
mod encryption;
mod export;
mod items;
mod json;
mod lifecycle;
mod list;
mod lock;
mod policy;
mod profile;
mod public_access;
mod quota;
mod setting;
mod settings;
mod tags;
mod versioning;

use maud::{Markup, html};

pub(super) use self::public_access::{is_known_public, public_warning};
use super::{Route, routes};
use crate::ui;
use crate::url::url;

pub static ROUTES: &[Route] = routes![
    GET "buckets" => list::page,
    GET "export" => export::download,
    GET "bucket-create" => creation::dialog,
    POST "bucket-create" => creation::create,
    GET "bucket-delete" => deletion::dialog,
    POST "bucket-delete" => deletion::delete,
    GET "bucket-settings" => settings::page,
    GET "bucket-versioning" => versioning::dialog,
    POST "bucket-versioning" => versioning::save,
    GET "bucket-lock" => lock::dialog,
    POST "bucket-lock" => lock::save,
    GET "bucket-encryption" => encryption::dialog,
    POST "bucket-encryption" => encryption::save,
    GET "bucket-quota" => quota::dialog,
    POST "bucket-quota" => quota::save,
    GET "bucket-profile" => profile::dialog,
    POST "bucket-profile-plan" => profile::plan,
    POST "bucket-profile" => profile::apply,
    GET "bucket-item" => items::dialog,
    POST "bucket-item-review" => items::review,
    POST "bucket-item-back" => items::dialog,
    POST "bucket-item" => items::save,
    GET "bucket-item-remove" => items::removal_dialog,
    POST "bucket-item-remove" => items::remove,
    GET "bucket-policy" => policy::dialog,
    POST "bucket-policy-draft" => policy::draft,
    POST "bucket-policy" => policy::save,
    GET "bucket-policy-remove" => policy::removal_dialog,
    POST "bucket-policy-remove" => policy::remove,
    GET "bucket-public" => public_access::dialog,
    POST "bucket-public" => public_access::review,
    GET "bucket-private" => public_access::private_dialog,
    GET "bucket-block" => public_access::block_dialog,
    POST "bucket-block" => public_access::block,
];

/// The top of the pages of one bucket. `current_tab` is `Objects` or `Settings`.
pub(super) fn header(bucket: &str, current_tab: &str, actions: Markup) -> Markup {
    let tabs = [("Objects", url!("objects", bucket = bucket)), ("Settings", url!("bucket-settings", bucket = bucket))];
    html! {
        (ui::breadcrumbs([("Buckets", url!("buckets"))]))
        (ui::header(ui::text(bucket), "", actions))
        (ui::tabs(tabs, current_tab))
    }
}
