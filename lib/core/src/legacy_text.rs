//! Messages that release 0.2.0 parses because it lacks typed fields for the same facts. No other module parses Cairn's own
//! messages.
//!
//! Each of these texts now has a typed field beside it, and is parsed only if the field is absent. The texts are still written
//! for nodes of 0.2.0, and into rows of state machine version 11, so the phrases here are part of those formats. No error type
//! uses them, so that error messages can be reworded. See `docs/formats/README.md`.

use crate::fault::{Fault, FaultKind};

const DETACHED: &str = "detached: ";
const DAMAGED: &str = "is damaged: ";
const OUTDATED_COPY: &str = "replaced-while-in-use";
const JOURNAL_FULL: &str = "disk full";
/// How the operating system, the standard library and the metadata reserve describe a lack of space.
const NO_SPACE: [&str; 4] = ["no storage space", "No space left", "quota exceeded", "reserve are full"];
const DISPLACED: &str = "another copy of this cluster has written to the backup location";
const DRILL: &str = "a drill with ";

/// The suffix of the failure reason of a key that a migration could not copy because of a conflict.
pub const CONFLICT: &str = "; resolve it by hand";

/// The reason that a recovery survey gives for a node that has a log but withholds it.
pub const WITHHELD_LOG: &str = "it has no usable log";

/// Derives the kind of a fault from its text. The text may quote a path that contains one of the phrases, so a phrase counts only
/// at the position where release 0.2.0 writes it. Only the phrase for damage has no fixed position, and matches anywhere.
pub fn read_drive_fault(text: &str) -> Fault {
    let innermost_cause = text.rsplit(": ").next().filter(|cause| !cause.contains(['/', '`'])).unwrap_or_default();
    let is_journal_full = text.contains(JOURNAL_FULL) && innermost_cause.ends_with(" are required");
    let kind = if text.starts_with(DETACHED) {
        FaultKind::Detached
    } else if text.trim_end_matches(['\'', '`']).ends_with(OUTDATED_COPY) {
        FaultKind::OutdatedCopy
    } else if is_journal_full || NO_SPACE.iter().any(|phrase| innermost_cause.contains(phrase)) {
        FaultKind::Full
    } else if text.contains(DAMAGED) {
        FaultKind::Damaged
    } else {
        FaultKind::Failed
    };
    Fault::new(kind, text)
}

/// Reads the `problem` of a drive in the status: a clause such as "does not accept writes", and then the fault.
pub fn read_drive_problem(problem: &str) -> FaultKind {
    read_drive_fault(problem.split_once(": ").map_or(problem, |(_, fault)| fault)).kind
}

/// A fault's message for the status. Adds the phrase by which 0.2.0 recognizes the kind, if the phrase is missing.
pub fn write_drive_problem(Fault { kind, message }: &Fault) -> String {
    match kind {
        _ if read_drive_fault(message).kind == *kind => message.to_string(),
        FaultKind::Detached => format!("{DETACHED}{message}"),
        FaultKind::OutdatedCopy => format!("{message}: {OUTDATED_COPY}"),
        FaultKind::Full => format!("{message}: {}", NO_SPACE[0]),
        FaultKind::Damaged => format!("the drive {DAMAGED}{message}"),
        FaultKind::Hung | FaultKind::Unreachable | FaultKind::Missing | FaultKind::Failed => message.to_string(),
    }
}

/// Like [`write_drive_problem`], for a field that only 0.2.0 reads. If the text happens to contain a phrase that 0.2.0 would
/// misread as "full" or "detached", as in a path, the spaces of that phrase are replaced with no-break spaces.
pub fn write_drive_fault(fault: &Fault) -> String {
    let no_space = NO_SPACE.into_iter().chain([JOURNAL_FULL]).filter(|_| !fault.is_full());
    let misleading = no_space.chain((fault.kind != FaultKind::Detached).then_some(DETACHED));
    misleading.fold(write_drive_problem(fault), |text, phrase| text.replace(phrase, &phrase.replace(' ', "\u{a0}")))
}

/// Whether a backup's failure message says that another copy of the cluster has written to the backup location.
pub fn is_displaced(reason: &str) -> bool {
    reason.starts_with(DISPLACED)
}

pub fn write_backup_failure(reason: String, is_displaced: bool) -> String {
    begin_with(DISPLACED, is_displaced, reason)
}

pub fn is_conflict(reason: &str) -> bool {
    reason.ends_with(CONFLICT)
}

/// Whether the `source` text of a recovery says that the recovery is a drill.
pub fn is_drill(source: &str) -> bool {
    source.starts_with(DRILL)
}

pub fn write_recovery_source(source: String, is_drill: bool) -> String {
    begin_with(DRILL, is_drill, source)
}

/// Ensures that `text` begins with `phrase` if and only if `applies` is true.
fn begin_with(phrase: &str, applies: bool, text: String) -> String {
    match (applies, text.starts_with(phrase)) {
        (true, false) => format!("{} {text}", phrase.trim_end()),
        (false, true) => format!("\"{text}\""),
        _ => text,
    }
}

/// Reads the action and the resource from the reason of a denied request. The resource is everything between the first " on " and
/// the last " because ", since an object key may itself contain these words.
pub fn read_denial(reason: &str) -> Option<(&str, &str)> {
    let (action, rest) = reason.split_once(" is not authorized to perform ")?.1.split_once(" on ")?;
    Some((action, rest.rsplit_once(" because ")?.0))
}

#[cfg(test)]
mod tests {
    use super::FaultKind::{Damaged, Detached, Failed, Full, Hung, Missing, OutdatedCopy, Unreachable};
    use super::*;

    const PATHS: [&str; 5] =
        ["/srv/d1", "/srv/disk full", "/srv/detached: x", "/srv/No space left", "/quota exceeded/1"];

    #[test]
    fn messages_of_0_2_0_are_read_whatever_the_path() {
        let messages = [
            (Full, "PATH/log: disk full: 0 bytes are available, 4096 are required"),
            (Full, "write PATH/chunks/1: No space left on device (os error 28)"),
            (Full, "I/O errors in 9 locations, most recently: punch PATH/chunks/1: Disk quota exceeded (os error 122)"),
            (Full, "create PATH/log/2: the filesystem and the metadata reserve are full"),
            (Full, "the chunk index failed: IO error: no storage space"),
            (Detached, "detached: PATH was deleted, moved or unmounted, so writes to the drive would be lost"),
            (Damaged, "the directory of drive 1 cannot be used: PATH is damaged: drive.json: EOF while parsing"),
            (
                OutdatedCopy,
                "PATH is damaged: its files were replaced by a copy. Run `rm -f 'PATH/replaced-while-in-use'`",
            ),
            (Failed, "sync PATH/chunks/1: Input/output error (os error 5)"),
            (Failed, "the directory is empty: mount its disk, or format it with `cairn drive add 'PATH'`"),
            (Failed, "a write has hung for 30 s"),
        ];
        for (kind, message) in messages {
            for text in PATHS.map(|path| message.replace("PATH", path)) {
                assert_eq!(read_drive_fault(&text).kind, kind, "{text}");
                assert_eq!(read_drive_problem(&format!("does not accept writes: {text}")), kind, "{text}");
            }
        }
    }

    #[test]
    fn release_0_2_0_understands_any_wording() {
        for kind in [Full, Hung, Detached, Unreachable, Missing, Damaged, OutdatedCopy, Failed] {
            for path in PATHS {
                let text = write_drive_fault(&Fault::new(kind, format!("new words about {path}")));
                // These are the phrases by which release 0.2.0 recognizes the kinds.
                let no_space = ["disk full", "reserve are full", "no storage space", "No space left", "quota exceeded"];
                assert_eq!(no_space.iter().any(|phrase| text.contains(phrase)), kind == Full, "{text}");
                assert_eq!(
                    [text.starts_with("detached: "), text.contains("detached: ")],
                    [kind == Detached; 2],
                    "{text}"
                );
                assert_eq!(text.contains("replaced-while-in-use"), kind == OutdatedCopy, "{text}");
                assert_eq!(text.contains("is damaged: "), kind == Damaged, "{text}");
            }
        }
    }

    #[test]
    fn rows_of_version_11_keep_their_meaning_in_any_wording() {
        let displaced = "another copy of this cluster has written to the backup location (it has a later timeline)";
        assert_eq!(write_backup_failure(displaced.to_owned(), true), displaced);
        assert_eq!(write_recovery_source("the drives".to_owned(), true), "a drill with the drives");
        for text in ["new words", displaced, "a drill with the drives"] {
            for applies in [false, true] {
                assert_eq!(is_displaced(&write_backup_failure(text.to_owned(), applies)), applies, "{text}");
                assert_eq!(is_drill(&write_recovery_source(text.to_owned(), applies)), applies, "{text}");
            }
        }
    }
}
