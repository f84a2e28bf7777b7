//! The rules that all commands share. They are applied to the whole command tree, so no command declares them itself.

#[cfg(test)]
mod tests;

use std::ffi::OsString;

use clap::error::{ContextKind, ContextValue, ErrorKind};
use clap::{Arg, ArgAction, Command};

/// Each subcommand name that the help shows, and its hidden aliases, which work under every parent command.
const SYNONYMS: [(&str, &[&str]); 5] =
    [("ls", &["list"]), ("show", &["info"]), ("add", &["create"]), ("rm", &["remove", "delete"]), ("jobs", &["job"])];

/// Commands and options of earlier releases that are now refused, as (command or "" for any, removed verb or option, advice).
const REMOVED: [(&str, &str, &str); 9] = [
    ("bucket", "usage", "use `bucket show`"),
    ("bucket", "quota", "use `limit set --bucket NAME`, or `show` or `rm` in place of `set`"),
    ("bucket", "limit", "use `limit set --max-buckets N` with --account or --all-accounts"),
    ("limit", "clear", "use `limit rm`"),
    ("group", "remove-user", "use `group rm-user`"),
    (
        "cairn",
        "init",
        "to form a cluster, start `cairn server` with the same --peers and --cluster-secret-file on each machine. `cairn node convert` \
         replaces --from-server, and docs/how-to/keys.md says what to do instead of --recover. See docs/how-to/cluster.md",
    ),
    (
        "cairn",
        "join",
        "start `cairn server` with the drives, with --peers, and with the output of `cairn node token` in CAIRN_CLUSTER_SECRET. See \
         docs/how-to/cluster.md",
    ),
    ("", "--state", "use --dir"),
    ("", "--memtable-dir", "omit it, because memtables are always in memory"),
];

/// The options that may also come before a subcommand, as in `cairn --json drive ls`. The switches take no value.
const SHARED_SWITCHES: [&str; 3] = ["--json", "--yes", "-y"];
const SHARED_OPTIONS: [&str; 3] = ["--dir", "--endpoint", "--ca"];

/// Adds the aliases and `--yes` to a command and its subcommands.
pub fn apply(command: Command) -> Command {
    let mut command = command.mut_subcommands(apply);
    if let Some((_, aliases)) = SYNONYMS.iter().find(|(name, _)| *name == command.get_name()) {
        command = command.aliases(aliases.iter().copied());
    }
    if has_argument(&command, "yes") {
        command.mut_arg("yes", |yes| yes.short('y'))
    } else if has_argument(&command, "json") {
        // Accept a hidden `--yes` here too, so that a script need not know which commands prompt.
        command.arg(Arg::new("yes").long("yes").short('y').action(ArgAction::SetTrue).hide(true))
    } else {
        command
    }
}

fn has_argument(command: &Command, id: &str) -> bool {
    command.get_arguments().any(|argument| argument.get_id() == id)
}

/// Moves shared options such as `--json` behind the last subcommand. They cannot be global options of clap, because some commands
/// lack them or define them differently.
pub fn move_shared_options(mut command: &Command, arguments: Vec<OsString>) -> Vec<OsString> {
    let mut arguments = arguments.into_iter().peekable();
    let mut path = Vec::from_iter(arguments.next());
    let mut shared = Vec::new();
    while let Some(argument) = arguments.peek() {
        if let Some(subcommand) = command.find_subcommand(argument) {
            command = subcommand;
            path.extend(arguments.next());
            continue;
        }
        let text = argument.to_str().unwrap_or_default();
        let count = match text.split_once('=') {
            Some((name, _)) if SHARED_OPTIONS.contains(&name) => 1,
            None if SHARED_SWITCHES.contains(&text) => 1,
            None if SHARED_OPTIONS.contains(&text) => 2,
            _ => break,
        };
        shared.extend(arguments.by_ref().take(count));
    }
    // If the subcommand is missing or unknown, drop the shared options, so that the error is about the subcommand.
    if command.is_subcommand_required_set() {
        shared.clear();
    }
    path.into_iter().chain(shared).chain(arguments).collect()
}

/// Adds a tip to the error for an unknown subcommand or option: its replacement if it was removed, or the valid subcommands.
pub fn add_tip(mut error: clap::Error, definition: &Command, arguments: &[OsString]) -> clap::Error {
    let nouns = arguments.iter().skip(1).scan(definition, |command, argument| {
        *command = command.find_subcommand(argument)?;
        Some(*command)
    });
    let noun = nouns.last().unwrap_or(definition);
    let unknown = match error.kind() {
        ErrorKind::InvalidSubcommand => error.get(ContextKind::InvalidSubcommand),
        ErrorKind::UnknownArgument => error.get(ContextKind::InvalidArg),
        _ => None,
    };
    let Some(unknown) = unknown.map(ToString::to_string) else { return error };
    let removed = REMOVED.iter().find(|(command, word, _)| ["", noun.get_name()].contains(command) && *word == unknown);
    let tip = match removed {
        Some((.., remedy)) => {
            error.remove(ContextKind::SuggestedSubcommand);
            format!("'{unknown}' was removed: {remedy}")
        }
        // The top level has too many subcommands to list.
        None if error.kind() == ErrorKind::InvalidSubcommand && noun.get_name() != definition.get_name() => {
            let verbs: Vec<_> = noun.get_subcommands().map(Command::get_name).collect();
            format!("the subcommands of '{}' are {}", noun.get_name(), verbs.join(", "))
        }
        None => return error,
    };
    error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![tip.into()]));
    error
}
