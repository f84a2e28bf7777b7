//! The differences between a setup file and a server, and the requests that remove them.

use core::fmt;

use cairn_admin_api::client::HttpRequest;
use cairn_admin_api::format::counted;
use serde::Serialize;
use serde_json::Value;

use crate::text;

/// How many unchanged lines a diff shows around the changed lines of a value.
const CONTEXT_LINES: usize = 2;

/// What was changed, or would be. It contains no secret.
#[derive(Debug, Serialize)]
pub struct Report {
    pub dry_run: bool,
    pub changes: Vec<Change>,
    /// Differences that applying the file does not remove, and other cautions.
    pub warnings: Vec<String>,
}

/// The change of one bucket, policy, group, user or role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Change {
    pub action: Action,
    pub kind: String,
    pub name: String,
    pub fields: Vec<FieldChange>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Action {
    Create,
    Update,
}

/// The change of one field, with its values as they are written in a file.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct FieldChange {
    pub field: String,
    pub before: Option<Value>,
    pub after: Option<Value>,
}

/// When a request is sent. Within a stage, requests are sent in the order of their plans.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Stage {
    Main,
    /// After all bucket policies are in place.
    Final,
}

/// The changes and requests for one bucket or identity. It has no `Debug`, because a request may contain a secret.
pub(crate) struct Plan {
    pub change: Change,
    pub steps: Vec<(Stage, HttpRequest)>,
    pub warnings: Vec<String>,
}

impl Plan {
    pub fn new(kind: impl ToString, name: &str, exists: bool) -> Self {
        let action = if exists { Action::Update } else { Action::Create };
        let change = Change { action, kind: kind.to_string(), name: name.to_owned(), fields: Vec::new() };
        Self { change, steps: Vec::new(), warnings: Vec::new() }
    }

    /// Records a change of a field if the values differ, and returns whether they do.
    pub fn differs(&mut self, field: &str, before: Option<Value>, after: Option<Value>) -> bool {
        let differs = before != after;
        self.change.fields.extend(differs.then(|| FieldChange { field: field.to_owned(), before, after }));
        differs
    }

    pub fn push(&mut self, request: HttpRequest) {
        self.steps.push((Stage::Main, request));
    }
}

impl Report {
    /// Such as `2 created, 1 updated`.
    pub fn summary(&self) -> String {
        let created = self.changes.iter().filter(|change| change.action == Action::Create).count();
        match (self.changes.len(), self.dry_run) {
            (0, _) => "no changes".to_owned(),
            (count, true) => format!("dry run: {} would be made", counted(count, "change")),
            (count, false) => format!("{created} created, {} updated", count - created),
        }
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for Change { action, kind, name, fields } in &self.changes {
            writeln!(f, "{} {kind} {name}", if *action == Action::Create { '+' } else { '~' })?;
            fields.iter().try_for_each(|field| field.fmt(f))?;
        }
        self.warnings.iter().try_for_each(|warning| writeln!(f, "warning: {warning}"))?;
        writeln!(f, "{}", self.summary())
    }
}

impl fmt::Display for FieldChange {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [before, after] = [&self.before, &self.after]
            .map(|value| value.as_ref().map(|value| text::assignment(&self.field, value)).unwrap_or_default());
        let (before, after): (Vec<_>, Vec<_>) = (before.lines().collect(), after.lines().collect());
        let head = before.iter().zip(&after).take_while(|(old, new)| old == new).count();
        let tail = before[head..].iter().rev().zip(after[head..].iter().rev()).take_while(|(old, new)| old == new);
        let tail = tail.count();
        let mut write = |mark: char, lines: &[&str]| lines.iter().try_for_each(|line| writeln!(f, "    {mark} {line}"));
        if head > CONTEXT_LINES + 2 {
            // The first line names the field.
            write(' ', &[before[0], "..."])?;
            write(' ', &before[head - CONTEXT_LINES..head])?;
        } else {
            write(' ', &before[..head])?;
        }
        write('-', &before[head..before.len() - tail])?;
        write('+', &after[head..after.len() - tail])?;
        write(' ', &after[after.len() - tail..][..tail.min(CONTEXT_LINES)])?;
        write(' ', if tail > CONTEXT_LINES { &["..."] } else { &[] })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn diff_shows_changed_lines_with_context() {
        let [before, after] = ["1\n2\n3\n4\n5\n6\n7\n8\n", "1\n2\n3\n4\nx\n6\n7\n8\n"].map(|text| Some(text.into()));
        let diff = FieldChange { field: "policy".to_owned(), before, after }.to_string();
        let lines: Vec<_> = diff.lines().map(str::trim).collect();
        assert_eq!(lines, ["policy = '''", "...", "3", "4", "- 5", "+ x", "6", "7", "..."]);
    }
}
