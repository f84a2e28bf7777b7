//! `cairn unreadable`: lists unreadable object versions, printing each page as it arrives.

use std::io::Write as _;
use std::process::ExitCode;

use cairn_admin_api::api::unreadable::{UnreadableRequest, UnreadableVersion};
use cairn_admin_api::client::Client;
use cairn_admin_api::endpoints;
use cairn_admin_api::format::{bytes, counted};
use clap::Args;

use crate::connection::ConnectionArgs;
use crate::output;

#[derive(Debug, Args)]
pub struct UnreadableArgs {
    /// List only the objects of this bucket
    bucket: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

pub async fn run(UnreadableArgs { bucket, connection }: UnreadableArgs) -> anyhow::Result<ExitCode> {
    let (client, mut out) = (connection.client()?, std::io::stdout());
    let mut request = UnreadableRequest { bucket, after: None };
    let (mut count, mut truncated) = (0, false);
    loop {
        let page = client.call(endpoints::LIST_UNREADABLE, &request).await?;
        for version in &page.versions {
            writeln!(out, "{}", if connection.json { serde_json::to_string(version)? } else { render(version) })?;
        }
        count += page.versions.len();
        truncated |= page.truncated;
        request.after = page.next;
        if request.after.is_none() {
            break;
        }
    }
    match (count, truncated) {
        _ if connection.json => {}
        (0, false) => writeln!(out, "all objects are readable")?,
        (_, false) => writeln!(out, "{} cannot be read", counted(count, "version"))?,
        (_, true) => writeln!(out, "at least {} cannot be read", counted(count, "version"))?,
    }
    // An object is listed if an extent that it uses is damaged, or a file of the backup that holds one. A copy of a range, which
    // UploadPartCopy makes, may use only the intact bytes.
    if count > 0 {
        output::notice(
            "try to download each object before you delete it: it is also listed if only data beside its own is damaged",
        );
    }
    Ok(output::exit_code(count == 0))
}

/// Names the first unreadable versions on standard error, for a command that could not move them.
pub async fn print_sample(client: &Client) -> anyhow::Result<()> {
    const VERSIONS_MAX: usize = 20;
    let page = client.call(endpoints::LIST_UNREADABLE, &UnreadableRequest::default()).await?;
    for version in page.versions.iter().take(VERSIONS_MAX) {
        output::notice(format!("unreadable: {}", render(version).trim_end()));
    }
    if page.versions.len() > VERSIONS_MAX || page.next.is_some() {
        output::notice("`cairn unreadable` lists all unreadable objects");
    }
    Ok(())
}

fn render(unreadable: &UnreadableVersion) -> String {
    let UnreadableVersion { bucket, key, version, latest, in_history, reason, .. } = unreadable;
    let history = if *in_history { ", only in history" } else { "" };
    let version = if unreadable.upload {
        format!(" (multipart upload {version}: abort it)")
    } else if *latest {
        String::new()
    } else {
        format!(" (version {version}{history})")
    };
    format!("{reason:<12} {:>10}  {bucket}/{}{version}", bytes(unreadable.bytes), output::escape(key))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_keys_are_escaped() {
        let mut version = UnreadableVersion {
            upload: false,
            bucket: "photos".into(),
            key: "a\nb\u{1b}[31m".into(),
            version: "null".into(),
            latest: true,
            in_history: false,
            bytes: 2048,
            modified: String::new(),
            reason: "lost".into(),
        };
        assert_eq!(render(&version), "lost            2.0 KiB  photos/a\\nb\\u{1b}[31m");
        version.latest = false;
        assert!(render(&version).ends_with(" (version null)"));
    }
}
