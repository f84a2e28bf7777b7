//! Policy documents. They are compared as JSON, so that their formatting makes no difference.

use cairn_iam::policy::{POLICY_BYTES_MAX, Policy, PolicyKind};
use cairn_state_machine::rows::identity::EntityId;
use serde_json::Value;

use crate::source::{Node, Parsed};
use crate::transport::{Result, ServerError};

/// Validates a document as the server will.
pub fn validate(node: &Node<'_>, text: &str, kind: PolicyKind<'_>) -> Parsed<Value> {
    let checked = Policy::parse(text, kind, EntityId::DEFAULT_ACCOUNT, |_| {});
    node.check(checked.map_err(|error| format!("invalid policy: {error}")))?;
    node.check(text.parse())
}

pub fn parse(node: &Node<'_>, kind: PolicyKind<'_>) -> Parsed<Value> {
    validate(node, node.string()?, kind)
}

pub fn from_server(text: &[u8]) -> Result<Value> {
    serde_json::from_slice(text).map_err(|_| ServerError::Malformed)
}

/// A policy's text for an export or a diff. It is indented unless it would then exceed the size limit.
pub fn display(document: &Value) -> Value {
    let indented = format!("{document:#}\n");
    if indented.len() <= POLICY_BYTES_MAX { indented.into() } else { document.to_string().into() }
}
