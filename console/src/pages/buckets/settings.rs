//! The page with all settings of a bucket.

use cairn_gateway::BucketSetting;
use futures::FutureExt as _;
use futures::future::{BoxFuture, join_all};
use http::Method;
use maud::{Markup, html};

use super::items::ItemList;
use super::{compression, deletion, editor, header, history, policy, profile, public_access, quota};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Card {
    Protection,
    Storage,
    Access,
    Transfers,
    Management,
}

pub enum Editor {
    /// The dialogs of the module `items` edit the setting.
    List(&'static ItemList),
    /// Renders a row whose buttons open the setting's own dialogs.
    Row(for<'a> fn(&'a Context<'a>, &'a str) -> BoxFuture<'a, Markup>),
}

pub fn item_list(subresource: &str) -> Option<&'static ItemList> {
    let setting = BucketSetting::ALL.iter().find(|setting| setting.subresource() == subresource)?;
    match editor(*setting)? {
        (_, Editor::List(list)) => Some(list),
        (_, Editor::Row(_)) => None,
    }
}

async fn rows(cx: &Context<'_>, bucket: &str, card: Card) -> Vec<Markup> {
    let mut rows = Vec::new();
    for &setting in BucketSetting::ALL {
        match editor(setting).filter(|(shown_in, _)| *shown_in == card) {
            Some((_, Editor::List(list))) => rows.push(list.row(cx, bucket).boxed()),
            Some((_, Editor::Row(row))) => rows.push(row(cx, bucket)),
            None => {}
        }
    }
    join_all(rows).await
}

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    // Check that the bucket exists. Ignore a denial: the user may still be allowed to read some of its settings.
    if let Err(error) = cx.bucket(Method::GET, bucket).query("location", "").send().await
        && !error.is_denied()
    {
        return Err(error);
    }
    let (
        history,
        protection,
        quota,
        profile,
        compression,
        storage,
        (warning, public),
        policy,
        access,
        transfers,
        management,
    ) = futures::join!(
        history::settings::row(cx, bucket).boxed(),
        rows(cx, bucket, Card::Protection),
        quota::row(cx, bucket).boxed(),
        profile::row(cx, bucket).boxed(),
        compression::row(cx, bucket).boxed(),
        rows(cx, bucket, Card::Storage),
        public_access::warning_and_rows(cx, bucket).boxed(),
        policy::row(cx, bucket).boxed(),
        rows(cx, bucket, Card::Access),
        rows(cx, bucket, Card::Transfers),
        rows(cx, bucket, Card::Management),
    );
    let body = html! {
        (header(cx, bucket, "Settings", html! {}).await)
        (warning)
        (card("Data protection", [history].into_iter().chain(protection)))
        (card("Storage", [quota, profile, compression].into_iter().chain(storage)))
        (card("Access", [public, policy].into_iter().chain(access)))
        (card("Transfers", transfers))
        (card("Management", management.into_iter().chain([deletion::row(bucket)])))
    };
    Ok(Page::new(Section::Buckets, format!("Settings of {bucket}"), body).into())
}

fn card(title: &str, rows: impl IntoIterator<Item = Markup>) -> Markup {
    ui::card(title, html! {}, html! { div.settings { @for row in rows { (row) } } })
}
