//! Checks the grammar on the whole command tree.

use super::*;
use crate::commands::{Cli, help};

fn parse(definition: &mut Command, line: &str) -> Result<String, clap::Error> {
    Cli::parse_with(definition, line.split_whitespace().map(OsString::from).collect()).map(|cli| format!("{cli:?}"))
}

fn walk(command: &Command, path: &str, visit: &mut dyn FnMut(&str, &Command)) {
    for subcommand in command.get_subcommands() {
        let path = format!("{path} {}", subcommand.get_name());
        visit(&path, subcommand);
        walk(subcommand, &path, visit);
    }
}

#[test]
fn every_noun_has_the_same_verbs_and_aliases() {
    let other_verbs = ["list", "info", "get", "describe", "create", "new", "make", "remove", "delete", "del", "clear"];
    walk(&help::command(), "cairn", &mut |path, command| {
        let verb = command.get_name().split('-').next().unwrap();
        // `drive clear` is not another word for `rm`: like `zpool clear`, it resets error counts and removes nothing.
        assert!(!other_verbs.contains(&verb) || path == "cairn drive clear", "{path}: use ls, show, add or rm");
        assert_eq!(command.get_visible_aliases().count(), 0, "{path}");
        for (name, aliases) in SYNONYMS.iter().filter(|(name, _)| command.find_subcommand(name).is_some()) {
            for alias in *aliases {
                assert_eq!(command.find_subcommand(alias).map(Command::get_name), Some(*name), "{path} {alias}");
            }
        }
    });
}

#[test]
fn what_can_be_added_can_be_listed_and_removed() {
    let mut missing = Vec::new();
    walk(&help::command(), "cairn", &mut |path, command| {
        for suffix in command.get_subcommands().filter_map(|verb| verb.get_name().strip_prefix("add")) {
            // `add-host` is undone by `rm-host` if there is one, and otherwise by `rm`.
            let own = format!("rm{suffix}");
            let removal = if command.find_subcommand(&own).is_some() { &own } else { "rm" };
            let absent = ["ls", removal].into_iter().filter(|verb| command.find_subcommand(verb).is_none());
            missing.extend(absent.map(|verb| format!("{path} {verb}")));
        }
    });
    missing.sort();
    // These verbs are absent on purpose: a drive is drained or replaced instead, stripes refer to their profile forever, and
    // `raft status` lists the members.
    assert_eq!(missing, ["cairn drive rm", "cairn profile rm", "cairn raft ls"]);
}

#[test]
fn every_command_that_a_script_runs_accepts_yes() {
    walk(&help::command(), "cairn", &mut |path, command| {
        let option = |long: &str| command.get_arguments().find(|argument| argument.get_long() == Some(long));
        assert_eq!(option("yes").and_then(Arg::get_short), option("json").map(|_| 'y'), "{path}");
    });
}

#[test]
fn limits_are_shown_in_one_place() {
    walk(&help::command(), "cairn", &mut |path, command| {
        let is_limit = ["limit", "quota"].iter().any(|word| command.get_name().contains(word));
        assert!(!is_limit || path == "cairn limit", "{path}");
    });
}

#[test]
fn other_spellings_and_orders_mean_the_same() {
    let mut definition = help::command();
    for (other, canonical) in [
        ("cairn jobs --json show expiration", "cairn jobs show expiration --json"),
        ("cairn --json job", "cairn jobs --json"),
        ("cairn --dir status bucket --ca=ls list", "cairn bucket ls --dir status --ca ls"),
        ("cairn recover --json status", "cairn recover status --json"),
        ("cairn -y user delete ls", "cairn user rm ls --yes"),
        ("cairn bucket create photos --yes", "cairn bucket add photos"),
        ("cairn quota remove --user app", "cairn limit rm --user app"),
    ] {
        assert_eq!(parse(&mut definition, other).unwrap(), parse(&mut definition, canonical).unwrap());
    }
    assert_eq!(parse(&mut definition, "cairn --json bucket lss").unwrap_err().kind(), ErrorKind::InvalidSubcommand);
    for invalid in ["cairn --json server", "cairn bucket --dir", "cairn --wait migrate status"] {
        assert!(parse(&mut definition, invalid).is_err(), "{invalid}");
    }
}

#[test]
fn error_for_an_unknown_verb_names_the_others() {
    let error = parse(&mut help::command(), "cairn drive rm d1").unwrap_err().to_string();
    assert!(error.contains("drain"), "{error}");
}

#[test]
fn removed_spellings_are_refused_with_their_replacements() {
    let mut definition = help::command();
    for (line, remedy) in [
        ("cairn bucket usage photos", "use `bucket show`"),
        ("cairn bucket quota photos --bytes 1TiB", "use `limit set --bucket NAME`"),
        ("cairn bucket limit --max 100", "use `limit set --max-buckets N`"),
        ("cairn limit clear --user app", "use `limit rm`"),
        ("cairn group remove-user staff app", "use `group rm-user`"),
        ("cairn init disk --peer-listen 10.0.0.1:7000", "to form a cluster, start `cairn server`"),
        ("cairn join disk --token x", "start `cairn server`"),
        ("cairn status --state node", "use --dir"),
        ("cairn server disk --memtable-dir memtables", "omit it"),
    ] {
        let error = parse(&mut definition, line).unwrap_err().to_string();
        assert!(error.contains(&format!("was removed: {remedy}")), "{line}: {error}");
    }
}
