//! Collects what the layers of the gateway learn about the current request, for its log record.
//!
//! The notes are part of the [`RequestScope`]. Outside a request, the functions of this module do nothing.

use core::fmt::Display;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::lock::Mutex;
use cairn_core::request::RequestScope;
use cairn_core::{BucketId, BucketName, LogIndex};
use cairn_iam::{Denial, Principal};
use cairn_state_machine::rows::identity::EntityId;
use cairn_state_machine::rows::logging::BucketLogging;

/// A bucket with server access logging.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoggedBucket {
    pub id: BucketId,
    pub name: BucketName,
    pub account: EntityId,
    pub config: BucketLogging,
}

/// The result for one key of a multi-key request, such as DeleteObjects.
#[derive(Debug)]
pub struct KeyResult {
    /// The operation's name in server access logs.
    pub operation: &'static str,
    pub key: String,
    pub status: u16,
    pub error_code: Option<String>,
}

#[derive(Debug, Default)]
pub struct Notes {
    /// Whether a log record of the request is certain to be written. If not, notes that need an allocation are skipped, unless
    /// the request fails.
    pub is_recorded: bool,
    pub principal: Option<Principal>,
    /// The key that the signature names, whether or not the signature is valid.
    pub access_key: Option<String>,
    /// The operation's name, if it is more specific than its label in the metrics, such as the action of an IAM request.
    pub operation: Option<String>,
    /// The action and the ARN of an identity that the request acts on.
    pub identity_action: Option<(String, String)>,
    /// Whether authorization has found the bucket, so that `logged` is known.
    pub is_resolved: bool,
    /// The bucket for whose metrics the request counts.
    pub bucket: Option<BucketId>,
    /// Whether the request is for a website, so that its path names no bucket.
    pub is_website: bool,
    /// The bucket and key that were authorized. For a POST form or a website they differ from the path.
    pub target: Option<(String, Option<String>)>,
    pub logged: Option<Arc<LoggedBucket>>,
    /// If the path names an alias (a bucket at a past moment), the log index of that moment.
    pub alias_index: Option<LogIndex>,
    /// The bucket and key of each copy source whose bucket has access logging. Only an atomic commit has several.
    pub logged_sources: BTreeMap<(BucketId, String), Arc<LoggedBucket>>,
    /// Whether the request was allowed only because of an ACL. Known only if the bucket is logged.
    pub acl_required: bool,
    /// The result for each of the request's keys, at most 1,000. Filled only if the bucket is logged.
    pub key_results: Vec<KeyResult>,
    /// The reason of the first denial. DeleteObjects can have one for each key.
    pub denial: Option<String>,
    /// The action and the resource of the first denial, if that denial came from policy evaluation.
    pub denied: Option<(String, String)>,
    pub denials: usize,
    /// The body of an error response, saved before it is stripped from a response to HEAD.
    pub error_document: Option<Bytes>,
    /// The code of the last error. It is noted separately, because s3s sends no error document for HEAD.
    pub error_code: Option<String>,
}

fn note(change: impl FnOnce(&mut Notes)) {
    RequestScope::with(|scope| {
        let notes = scope.notes.as_deref()?.downcast_ref::<Mutex<Notes>>()?;
        change(&mut notes.lock());
        Some(())
    });
}

pub fn principal(principal: &Principal) {
    note(|notes| notes.principal = Some(principal.clone()));
}

/// Call this only after `id` has been found to be a real key id. A misconfigured client may send its secret in that field, and it
/// must not be logged.
pub fn access_key(id: &str) {
    note(|notes| {
        if notes.is_recorded {
            notes.access_key = Some(id.to_owned());
        }
    });
}

pub fn operation(name: &str) {
    note(|notes| notes.operation = Some(name.to_owned()));
}

/// Notes a permission check on an identity. Of several checks, the first one that is not a read is kept, or else the first.
pub fn note_identity_action(action: &str, resource: &str) {
    let is_read = |action: &str| action.contains(":Get") || action.contains(":List");
    note(|notes| {
        if notes.identity_action.as_ref().is_none_or(|(first, _)| is_read(first) && !is_read(action)) {
            notes.identity_action = Some((action.to_owned(), resource.to_owned()));
        }
    });
}

/// Notes the bucket and key that are being authorized. The first call counts.
pub fn target(bucket: &str, key: Option<&str>, logged: Option<Arc<LoggedBucket>>) {
    note(|notes| {
        if !std::mem::replace(&mut notes.is_resolved, true) {
            notes.is_recorded |= logged.is_some();
            notes.target = notes.is_recorded.then(|| (bucket.to_owned(), key.map(str::to_owned)));
            notes.logged = logged;
        }
    });
}

/// Notes the bucket that the request is for. The first call counts.
pub fn bucket(id: BucketId) {
    note(|notes| notes.bucket = notes.bucket.or(Some(id)));
}

pub fn website() {
    note(|notes| notes.is_website = true);
}

/// Clears the notes that a provisional authorization decision has written.
pub fn forget_decision() {
    note(|notes| {
        (notes.is_resolved, notes.bucket, notes.target, notes.logged) = (false, None, None, None);
        (notes.acl_required, notes.denial, notes.denied, notes.denials) = (false, None, None, 0);
    });
}

pub fn set_alias_index(index: LogIndex) {
    note(|notes| notes.alias_index = Some(index));
}

pub fn alias_index() -> Option<LogIndex> {
    let mut index = None;
    note(|notes| index = notes.alias_index);
    index
}

pub fn logged_source(bucket: Arc<LoggedBucket>, key: &str) {
    note(|notes| drop(notes.logged_sources.insert((bucket.id, key.to_owned()), bucket)));
}

pub fn key_result(operation: &'static str, key: &str, status: u16, error_code: Option<&str>) {
    note(|notes| {
        if notes.logged.is_some() {
            let key = key[..key.floor_char_boundary(1024)].to_owned();
            notes.key_results.push(KeyResult { operation, key, status, error_code: error_code.map(str::to_owned) });
        }
    });
}

/// Notes the full reason for a denial, which may say more than the response does. It must contain no secret.
pub fn denial(reason: &dyn Display) {
    note(|notes| {
        notes.denials += 1;
        notes.denial.get_or_insert_with(|| reason.to_string());
    });
}

/// Like [`denial`], for a denial by policies. Also notes the action and the resource.
pub fn policy_denial(denied: &Denial) {
    note(|notes| {
        if notes.denial.is_none() {
            notes.denied = Some((denied.action.clone(), denied.resource.clone()));
        }
    });
    denial(denied);
}

pub fn error_document(document: Option<Bytes>) {
    note(|notes| notes.error_document = document);
}

pub fn error_code(code: &str) {
    note(|notes| notes.error_code = Some(code.to_owned()));
}

pub fn acl_required() {
    note(|notes| notes.acl_required = true);
}
