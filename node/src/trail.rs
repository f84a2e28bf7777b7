//! The audit trail as a node presents it, and the records of requests whose effect is outside the metadata.

use cairn_admin_api::api::log::{LogChange, TRAIL_GAP};
use cairn_admin_api::format::{counted, timestamp};
use cairn_admin_api::grant::Scope;
use cairn_core::request::PrincipalName;
use cairn_core::{BucketId, VersionId};
use cairn_metadata::{Client, ProposeError, trail};
use cairn_state_machine::Operation;
use cairn_state_machine::rows::trail::{Topic, TrailRow};

/// Records a request that this node is about to carry out or pass on. Its effect is not in the log, or is proposed there by another
/// node, which does not know the caller. Such requests help to rescue a cluster, so a log that accepts no write does not stop them.
pub async fn record_request(client: &Client, name: &str, request: impl core::fmt::Display) {
    let operation = Operation::RecordRequest(name.to_owned(), format!("requested {request}"));
    match client.propose(vec![operation]).await {
        Ok(_) | Err(ProposeError::UnsupportedVersion { .. }) => {}
        Err(error) => tracing::warn!(name, %error, "cannot record a request in the audit trail"),
    }
}

/// Names a policy that `--bucket` and `--access` have generated, instead of listing its twenty actions.
pub fn name_grant(document: &str) -> Option<String> {
    let (scope, access) = Scope::of_document(document)?;
    Some(format!("{access} access to {}", trail::quote(&scope.to_string())))
}

/// An access key as the API shows it.
pub fn access_key(key: &str) -> String {
    if key.is_empty() { "anonymous".to_owned() } else { key.to_owned() }
}

/// Fills in the fields that name the principal. An identity provider can put any text in a name, so names are quoted if necessary.
pub fn with_principal(change: LogChange, principal: Option<&PrincipalName>) -> LogChange {
    let Some(PrincipalName { user, origin_key, role, .. }) = principal else { return change };
    LogChange {
        user: Some(trail::quote(user)),
        origin_key: origin_key.clone(),
        assumed_role: role.as_deref().map(trail::quote),
        ..change
    }
}

pub fn to_change(position: VersionId, record: &TrailRow) -> LogChange {
    let note = &record.note;
    let (operation, description) = match record.dropped {
        None => (note.operation.clone(), note.text.clone()),
        Some(dropped) => {
            let dropped = counted(dropped, "record");
            let topic = match note.topic {
                Topic::Administration => "administration",
                Topic::Buckets => "buckets",
                Topic::UserKeys => "the keys of users",
                Topic::WhileFull => "the times of a full disk",
            };
            let text =
                format!("dropped the oldest {dropped} about {topic} in account {}, for lack of space", note.account);
            (TRAIL_GAP.to_owned(), text)
        }
    };
    // The proposer of a new bucket did not know its id, which follows from the position.
    let bucket_id = note.bucket.as_ref().map(|(id, _)| match id {
        BucketId(0) => cairn_state_machine::rows::bucket::bucket_id_at(position.index, position.ordinal),
        id => *id,
    });
    let change = LogChange {
        index: position.index.0,
        ordinal: position.ordinal.into(),
        time: Some(timestamp(record.time.displayed())),
        access_key: record.access_key.as_deref().map(access_key),
        source: record.source.map(|source| source.to_string()),
        account: Some(note.account.to_string()),
        operation,
        bucket: note.bucket.as_ref().map(|(_, name)| name.clone()),
        bucket_id: bucket_id.map(|id| id.to_string()),
        description: Some(description),
        ..LogChange::default()
    };
    with_principal(change, record.principal.as_ref())
}
