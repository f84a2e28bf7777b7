//! Whether the new objects of a bucket are compressed.

use cairn_admin_api::api::bucket::{Compression, SetCompressionRequest};
use cairn_admin_api::endpoints;
use maud::{Markup, html};

use super::quota::usage;
use super::setting::{self, State};
use crate::context::Context;
use crate::error::{Error, Result};
use crate::reply::Reply;
use crate::ui::{Command, Field, Form, Tone};
use crate::url::url;

fn label(compression: Compression) -> &'static str {
    match compression {
        Compression::Off => "Off",
        Compression::On => "On",
        Compression::Encrypted => "On, also for encrypted objects",
    }
}

pub async fn row(cx: &Context<'_>, bucket: &str) -> Markup {
    let state = usage(cx, bucket).await.map(|usage| {
        let (tone, state) =
            if usage.compression == Compression::Off { (Tone::Neutral, "Off") } else { (Tone::Good, "On") };
        let description = setting::summary(tone, state, usage.compression.describe());
        let change = setting::button(url!("bucket-compression", bucket = bucket), "Change", "compression");
        State { description, actions: html! { @if cx.may("cairn:SetBucketCompression") { (change) } } }
    });
    setting::row("Compression", "Saves space on text, logs and other compressible data.", state)
}

pub async fn dialog(cx: &Context<'_>) -> Result<Reply> {
    let bucket = cx.required("bucket")?;
    let current = usage(cx, bucket).await?.compression;
    let command = Command::new("cairn bucket compression")
        .arg(bucket)
        .when("compression", "off", |it| it.words("off"))
        .when("compression", "on", |it| it.words("on"))
        .when("compression", "encrypted", |it| it.words("on --encrypted"));
    let options = Compression::ALL.map(|compression| (compression, label(compression)));
    let fields = html! {
        p { "Clients see no difference. Existing objects stay as they are." }
        (Field::select("compression", "Compression", options).value(current)
            .help("The stored length of a compressed object reveals something about its content, even if it is encrypted."))
    };
    Ok(Reply::dialog(
        "Compression",
        Form::new(url!("bucket-compression", bucket = bucket), "Save", command).fields(fields),
    ))
}

pub async fn save(cx: &Context<'_>) -> Result<Reply> {
    let (bucket, name) = (cx.required("bucket")?.to_owned(), cx.required("compression")?);
    let compression = Compression::ALL.into_iter().find(|compression| compression.to_string() == name);
    let compression = compression.ok_or_else(|| Error::invalid("the setting is unknown"))?;
    cx.admin(endpoints::SET_COMPRESSION, &SetCompressionRequest { bucket, compression }).await?;
    Ok(Reply::done(compression.describe()))
}
