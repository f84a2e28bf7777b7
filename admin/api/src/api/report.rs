//! What the nodes contribute to a bug report. It has no secret, and no object's name or data.

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Selects a node.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct ReportRequest {
    /// The id of the node to report on. The default is the node that receives the request.
    pub node: Option<String>,
}

/// The contents of text files, by name.
pub type ReportFiles = BTreeMap<String, String>;

/// A placeholder for an error or other free text, which may quote a key or a URL. Only an OS error code is kept.
pub fn omitted(text: &str) -> String {
    let code = text.rsplit_once("(os error ").and_then(|(_, rest)| rest.split_once(')')?.0.parse::<u8>().ok());
    code.map_or_else(|| "(omitted)".to_owned(), |code| format!("(omitted) os error {code}"))
}
