//! The list of buckets, and the tables, the history and the settings of a bucket. Each setting has a module with its row on the page and its dialogs.

mod compression;
mod cors;
mod creation;
mod deletion;
mod document;
mod encryption;
mod export;
mod filter;
pub(super) mod history;
mod items;
pub(super) mod json;
mod lifecycle;
mod list;
mod lock;
mod notifications;
mod policy;
mod profile;
mod public_access;
mod quota;
mod replication;
mod rule_targets;
pub(super) mod setting;
mod settings;
mod tables;
mod tags;
mod versioning;
mod website;

use cairn_gateway::BucketSetting;
use cairn_iam::history::GET_HISTORY;
use maud::{Markup, html};

pub(super) use self::public_access::{folder_warning, is_known_public};
use self::settings::{Card, Editor};
use super::{Route, routes};
use crate::context::Context;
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
    GET "bucket-compression" => compression::dialog,
    POST "bucket-compression" => compression::save,
    GET "bucket-profile" => profile::dialog,
    POST "bucket-profile-plan" => profile::plan,
    POST "bucket-profile" => profile::apply,
    GET "bucket-item" => items::dialog,
    POST "bucket-item-review" => items::review,
    POST "bucket-item-back" => items::dialog,
    POST "bucket-item" => items::save,
    GET "bucket-item-target" => items::target_dialog,
    POST "bucket-item-target" => items::add_target,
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
    GET "bucket-website" => website::dialog,
    POST "bucket-website" => website::publish,
    GET "bucket-unpublish" => website::unpublish_dialog,
    POST "bucket-unpublish" => website::unpublish,
    GET "website-host-remove" => website::host_removal_dialog,
    POST "website-host-remove" => website::remove_host,
    GET "bucket-tables" => tables::page,
    GET "table" => tables::details::table,
    GET "view" => tables::details::view,
    GET "bucket-history" => history::page,
    GET "history-settings" => history::settings::dialog,
    POST "history-settings" => history::settings::save,
    GET "history-off" => history::settings::off_dialog,
    POST "history-off" => history::settings::switch_off,
    GET "history-schedule" => history::settings::schedule_dialog,
    POST "history-schedule" => history::settings::save_schedule,
    GET "history-feed" => history::settings::feed_dialog,
    POST "history-feed" => history::settings::save_feed,
    GET "snapshot-create" => history::snapshots::dialog,
    POST "snapshot-create" => history::snapshots::create,
    GET "snapshot-delete" => history::snapshots::delete_dialog,
    POST "snapshot-delete" => history::snapshots::delete,
    GET "history-diff" => history::diff::page,
    GET "bucket-rewind" => history::job::rewind_dialog,
    POST "bucket-rewind-plan" => history::job::rewind_dialog,
    POST "bucket-rewind" => history::job::rewind,
    GET "bucket-fork" => history::job::fork_dialog,
    POST "bucket-fork" => history::job::fork,
    GET "history-cancel" => history::job::cancel_dialog,
    POST "history-cancel" => history::job::cancel,
    GET "bucket-undelete" => history::undelete::dialog,
    POST "bucket-undelete" => history::undelete::undelete,
];

/// Where and how the settings page shows a setting.
fn editor(setting: BucketSetting) -> Option<(Card, Editor)> {
    Some(match setting {
        BucketSetting::Versioning => {
            (Card::Protection, Editor::Row(|cx, bucket| Box::pin(versioning::row(cx, bucket))))
        }
        BucketSetting::ObjectLock => (Card::Protection, Editor::Row(|cx, bucket| Box::pin(lock::row(cx, bucket)))),
        BucketSetting::Encryption => {
            (Card::Protection, Editor::Row(|cx, bucket| Box::pin(encryption::row(cx, bucket))))
        }
        BucketSetting::Tags => (Card::Management, Editor::List(&tags::TAGS)),
        BucketSetting::Lifecycle => (Card::Storage, Editor::List(&lifecycle::RULES)),
        BucketSetting::Cors => (Card::Access, Editor::List(&cors::RULES)),
        BucketSetting::Website => (Card::Access, Editor::Row(|cx, bucket| Box::pin(website::row(cx, bucket)))),
        BucketSetting::Notification => (Card::Transfers, Editor::List(&notifications::RULES)),
        BucketSetting::Replication => (Card::Transfers, Editor::List(&replication::RULES)),
        // The page renders these two itself, at the top of their card, because they decide whether the bucket is public.
        BucketSetting::Policy | BucketSetting::PublicAccess => return None,
        BucketSetting::Ownership | BucketSetting::Acl | BucketSetting::Logging => return None,
    })
}

/// The top of the pages of one bucket. `current_tab` is `Objects`, `Tables`, `History` or `Settings`.
pub(super) async fn header(cx: &Context<'_>, bucket: &str, current_tab: &str, actions: Markup) -> Markup {
    let has_tables = current_tab == "Tables" || tables::is_warehouse(cx, bucket).await;
    let tabs = [
        Some(("Objects", "objects")),
        has_tables.then_some(("Tables", "bucket-tables")),
        cx.may(GET_HISTORY).then_some(("History", "bucket-history")),
        Some(("Settings", "bucket-settings")),
    ];
    let tabs = tabs.into_iter().flatten().map(|(label, route)| (label, url!(route, bucket = bucket)));
    html! {
        (ui::breadcrumbs([("Buckets", url!("buckets"))]))
        (ui::header(ui::text(bucket), "", actions))
        (ui::tabs(tabs, current_tab))
    }
}
