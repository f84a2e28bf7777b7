//! Identities and access keys as text.

use std::collections::BTreeMap;

use cairn_admin_api::api::identity::{Identity, Key, NewKey, Summary};
use cairn_admin_api::format::timestamp;
use cairn_core::WallTime;

use crate::commands::env::exports;
use crate::output::{self, Table, Text, or_dash};

fn time(ms: Option<u64>) -> String {
    or_dash(ms.map(|ms| timestamp(WallTime(ms))))
}

pub fn list(kind: &str, identities: &[Summary]) -> String {
    let mut table = Table::new(&[&kind.to_uppercase(), "ARN", "CREATED"]);
    for identity in identities {
        table.row(&[&identity.name, &identity.arn, &time(identity.created_ms)]);
    }
    table.render_or(&format!("there are no {kind}s"))
}

pub fn keys(keys: &[Key]) -> String {
    let headings = ["ACCESS KEY", "USER", "STATUS", "CREATED", "EXPIRES", "LAST USED", "RESTRICTED TO"];
    let columns = if keys.iter().any(|key| key.policy.is_some()) { headings.len() } else { headings.len() - 1 };
    let mut table = Table::new(&headings[..columns]);
    for key in keys {
        let [created, expires, used] = [Some(key.created_ms), key.expires_ms, key.last_used_ms].map(time);
        let user = key.user.as_deref().unwrap_or(if key.site_key { "(site key)" } else { "(root)" });
        let restriction = or_dash(key.restriction().as_deref().map(output::escape));
        table.row(&[&key.access_key, user, key.status(), &created, &expires, &used, &restriction][..columns]);
    }
    table.render_or("there are no access keys")
}

pub fn identity(identity: &Identity) -> String {
    let (mut text, Summary { name, id, arn, created_ms, description }) = (Text::default(), &identity.summary);
    let more = if identity.used_by_more { ", and more" } else { "" };
    let session = identity.session_seconds_max.map(|seconds| format!("at most {seconds} s"));
    let revoked = identity.sessions_revoked_ms.map(|ms| format!("sessions from before {}", time(Some(ms))));
    for (label, value) in [
        ("name", name.clone()),
        ("id", id.clone()),
        ("arn", arn.clone()),
        ("created", time(*created_ms)),
        ("imported", if identity.imported { "from MinIO".to_owned() } else { String::new() }),
        ("about", output::escape(description)),
        ("groups", identity.groups.join(", ")),
        ("policies", identity.policies.join(", ")),
        ("used by", identity.used_by.join(", ") + more),
        ("version", identity.version.map(|number| format!("v{number}")).unwrap_or_default()),
        ("session", session.unwrap_or_default()),
        ("revoked", revoked.unwrap_or_default()),
    ] {
        if !value.is_empty() {
            text.field(label, value);
        }
    }
    if !identity.keys.is_empty() {
        text.line("");
        text.append(&keys(&identity.keys));
    }
    let own = if identity.version.is_some() { "Document" } else { "Trust policy" };
    let inline = identity.inline_policies.iter().map(|it| (format!("Inline policy {}", it.name), &it.document));
    let of_keys = identity
        .keys
        .iter()
        .filter_map(|key| Some((format!("Policy of key {}", key.access_key), key.policy.as_ref()?)));
    for (heading, document) in
        identity.document.iter().map(|document| (own.to_owned(), document)).chain(inline).chain(of_keys)
    {
        text.line(format!("\n{heading}:"));
        let pretty = serde_json::from_str::<serde_json::Value>(document).map(|value| format!("{value:#}"));
        pretty.as_ref().unwrap_or(document).lines().for_each(|line| text.line(output::escape(line)));
    }
    text.into()
}

/// Renders a new key as shell `export` lines. All other lines are comments, so the whole text can be pasted into a shell.
pub fn new_key(heading: &str, key: &NewKey, server: anyhow::Result<BTreeMap<&str, String>>) -> String {
    // Print the key even if the endpoint cannot be determined, because the secret is shown only once.
    let mut variables = server.unwrap_or_else(|error| {
        output::notice(format_args!("cannot determine the endpoint: {error}"));
        BTreeMap::new()
    });
    variables.insert("AWS_ACCESS_KEY_ID", key.access_key.clone());
    variables.insert("AWS_SECRET_ACCESS_KEY", key.secret_key.clone());
    let expiry = key.expires_ms.map(|ms| format!(" The key expires at {}.", time(Some(ms)))).unwrap_or_default();
    format!("# {}\n# The secret key is shown only once.{expiry}\n{}", heading.trim_end(), exports(&variables))
}
