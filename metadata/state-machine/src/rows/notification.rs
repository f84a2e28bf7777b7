//! The rules of a bucket's notification configuration, and the S3 event names of changes.

use minicbor::{Decode, Encode};

use crate::rows::change::{ChangeRow, Event};

/// The S3 limit.
pub const NOTIFICATION_RULES_MAX: usize = 100;

/// The XML element in which the client sent a rule, so that it can be returned unchanged.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(index_only)]
pub enum NotificationForm {
    #[n(0)]
    #[default]
    Queue,
    #[n(1)]
    Topic,
    #[n(2)]
    Function,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Encode, Decode)]
#[cbor(map)]
pub struct NotificationRule {
    #[n(0)]
    pub id: String,
    #[n(1)]
    pub form: NotificationForm,
    /// As the client sent it.
    #[n(2)]
    pub arn: String,
    /// The name of the target in the ARN.
    #[n(3)]
    pub target: String,
    /// Event names as the client sent them, such as `s3:ObjectCreated:Put` or `s3:ObjectRemoved:*`.
    #[n(4)]
    pub events: Vec<String>,
    #[n(5)]
    pub prefix: Option<String>,
    #[n(6)]
    pub suffix: Option<String>,
}

impl NotificationRule {
    /// Changes that a migration imports never match, so they cause no notification.
    pub fn matches(&self, change: &ChangeRow) -> bool {
        let (key, name) = (change.key.as_str(), event_name(change));
        change.imported.is_none()
            && change.round.is_none()
            && self.prefix.as_deref().is_none_or(|prefix| key.starts_with(prefix))
            && self.suffix.as_deref().is_none_or(|suffix| key.ends_with(suffix))
            && self.events.iter().any(|pattern| selects(pattern, name))
    }

    /// The estimated encoded size.
    pub fn weight(&self) -> usize {
        let texts = [&self.id, &self.arn, &self.target].into_iter().chain(&self.prefix).chain(&self.suffix);
        16 + texts.chain(&self.events).map(|text| text.len() + 4).sum::<usize>()
    }
}

/// Every result of [`event_name`].
pub const EVENT_NAMES: [&str; 12] = [
    "s3:ObjectCreated:Put",
    "s3:ObjectCreated:Copy",
    "s3:ObjectCreated:CompleteMultipartUpload",
    "s3:ObjectRemoved:Delete",
    "s3:ObjectRemoved:DeleteMarkerCreated",
    "s3:LifecycleExpiration:Delete",
    "s3:LifecycleExpiration:DeleteMarkerCreated",
    "s3:ObjectTagging:Put",
    "s3:ObjectTagging:Delete",
    "s3:ObjectAcl:Put",
    "s3:ObjectRetention:Put",
    "s3:ObjectLegalHold:Put",
];

/// As in S3, `s3:ObjectRemoved` does not include what lifecycle rules delete.
pub fn event_name(change: &ChangeRow) -> &'static str {
    match change.event {
        Event::Put => "s3:ObjectCreated:Put",
        Event::Copy => "s3:ObjectCreated:Copy",
        Event::CompleteUpload => "s3:ObjectCreated:CompleteMultipartUpload",
        Event::Delete if change.by_lifecycle() => "s3:LifecycleExpiration:Delete",
        Event::DeleteMarker if change.by_lifecycle() => "s3:LifecycleExpiration:DeleteMarkerCreated",
        Event::Delete => "s3:ObjectRemoved:Delete",
        Event::DeleteMarker => "s3:ObjectRemoved:DeleteMarkerCreated",
        Event::Tags => "s3:ObjectTagging:Put",
        Event::TagsRemoved => "s3:ObjectTagging:Delete",
        Event::Acl => "s3:ObjectAcl:Put",
        Event::Retention => "s3:ObjectRetention:Put",
        Event::LegalHold => "s3:ObjectLegalHold:Put",
    }
}

/// Whether an event name from a rule selects one of [`EVENT_NAMES`]. A POST is recorded as a put.
pub fn selects(pattern: &str, name: &str) -> bool {
    match pattern.strip_suffix('*') {
        Some(family) => family.ends_with(':') && name.starts_with(family),
        None => pattern == name || (pattern, name) == ("s3:ObjectCreated:Post", "s3:ObjectCreated:Put"),
    }
}
