//! The page with all settings of a bucket.

use futures::FutureExt as _;
use futures::future::join_all;
use http::Method;
use maud::{Markup, html};

use super::{
    cors, deletion, encryption, header, lifecycle, lock, policy, profile, public_access, quota, tags, versioning,
};
use crate::context::Context;
use crate::error::Result;
use crate::reply::{Page, Reply, Section};
use crate::ui;

pub async fn page(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    // A user who may not list the bucket may still read some of its settings.
    if let Err(error) = cx.bucket(Method::GET, bucket).query("location", "").send().await
        && !error.is_denied()
    {
        return Err(error);
    }
    let protection =
        [versioning::row(cx, bucket).boxed(), lock::row(cx, bucket).boxed(), encryption::row(cx, bucket).boxed()];
    let storage =
        [quota::row(cx, bucket).boxed(), profile::row(cx, bucket).boxed(), lifecycle::RULES.row(cx, bucket).boxed()];
    let access = [policy::row(cx, bucket).boxed(), cors::RULES.row(cx, bucket).boxed()];
    let (protection, storage, access, (warning, public), tags) = futures::join!(
        join_all(protection),
        join_all(storage),
        join_all(access),
        public_access::warning_and_rows(cx, bucket).boxed(),
        tags::TAGS.row(cx, bucket).boxed(),
    );
    let body = html! {
        (header(cx, bucket, "Settings", html! {}))
        (warning)
        (card("Data protection", protection))
        (card("Storage", storage))
        (card("Access", [public].into_iter().chain(access)))
        (card("Management", [tags, deletion::row(bucket)]))
    };
    Ok(Page::new(Section::Buckets, format!("Settings of {bucket}"), body).into())
}

fn card(title: &str, rows: impl IntoIterator<Item = Markup>) -> Markup {
    ui::card(title, html! {}, html! { div.settings { @for row in rows { (row) } } })
}
