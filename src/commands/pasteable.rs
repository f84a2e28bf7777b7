//! Makes the commands in a message work when they are pasted: they get the `--dir` or `--endpoint` that this process was given.

use cairn_admin_api::format::shell::quote;
use clap::{ArgMatches, Command};

use super::help;
use crate::connection::state_directory;

/// Adds this process's connection options to each command in backticks that connects to a server. A command that is followed by
/// "there" or "at the ..." is meant for another server, and stays as it is.
pub fn with_connection(message: &str) -> String {
    if !message.contains("`cairn ") {
        return message.to_owned();
    }
    let mut cairn = help::command();
    let matches = cairn.try_get_matches_from_mut(std::env::args_os());
    let options = matches.map(|matches| connection_options(&cairn, &matches)).unwrap_or_default();
    add_options(&mut cairn, message, &options)
}

/// The arguments of the innermost subcommand, if it connects to a server.
fn client_arguments<'a>(command: &Command, matches: &'a ArgMatches) -> Option<&'a ArgMatches> {
    if let Some((name, inner)) = matches.subcommand() {
        return client_arguments(command.find_subcommand(name)?, inner);
    }
    let has = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
    (has("dir") && has("endpoint") && has("ca")).then_some(matches)
}

/// The `--dir`, `--endpoint` and `--ca` of this process, each preceded by a space. `--dir` is omitted if it is the default.
fn connection_options(cairn: &Command, matches: &ArgMatches) -> String {
    let Some(arguments) = client_arguments(cairn, matches) else { return String::new() };
    let option = |name: &str| {
        let value = arguments.get_raw(name)?.next()?;
        let is_default = name == "dir" && state_directory(None).as_os_str() == value;
        (!is_default).then(|| format!(" --{name} {}", quote(&value.to_string_lossy())))
    };
    ["dir", "endpoint", "ca"].into_iter().filter_map(option).collect()
}

fn add_options(cairn: &mut Command, message: &str, options: &str) -> String {
    let mut pieces: Vec<String> = message.split('`').map(str::to_owned).collect();
    for position in (1..pieces.len()).step_by(2) {
        let is_for_other_server =
            pieces.get(position + 1).is_some_and(|rest| rest.starts_with(" at the ") || rest.starts_with(" there"));
        if !pieces[position].starts_with("cairn ") || is_for_other_server {
            continue;
        }
        let completed = format!("{}{options}", pieces[position]);
        let matches = cairn.try_get_matches_from_mut(words(&completed));
        if matches.is_ok_and(|matches| client_arguments(cairn, &matches).is_some()) {
            pieces[position] = completed;
        }
    }
    pieces.join("`")
}

/// Splits a command at the spaces outside single quotes. The quotes stay.
fn words(command: &str) -> Vec<String> {
    let mut is_quoted = false;
    let is_separator = |character: char| {
        is_quoted ^= character == '\'';
        character == ' ' && !is_quoted
    };
    command.replace(r"\'", "").split(is_separator).map(str::to_owned).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::{Path, PathBuf};

    use clap::error::ErrorKind;

    use super::*;

    #[test]
    fn only_complete_client_commands_get_the_connection() {
        let mut cairn = help::command();
        let matches = cairn.try_get_matches_from_mut(["cairn", "status", "--dir", "Jo's state"]).unwrap();
        let options = connection_options(&cairn, &matches);
        let completed = add_options(&mut cairn, "run `cairn drive add '/a b'`", &options);
        assert_eq!(completed, r"run `cairn drive add '/a b' --dir 'Jo'\''s state'`");
        let others = "`cairn dev`, `cairn drive`, `cairn recover --help`, `cairn status --dir x`, `dmesg`";
        assert_eq!(add_options(&mut cairn, others, &options), others);
        let elsewhere = "`cairn standby follow` at the other site, and `cairn upgrade finalize` there";
        assert_eq!(add_options(&mut cairn, elsewhere, &options), elsewhere);
    }

    fn collect_sources(dir: &Path, sources: &mut Vec<PathBuf>) {
        for entry in fs::read_dir(dir).unwrap().map(Result::unwrap) {
            let name = entry.file_name().to_string_lossy().into_owned();
            if name.starts_with('.') || ["target", "tests", "tests.rs", "benches", "cairn-data"].contains(&&*name) {
                continue;
            }
            if entry.file_type().unwrap().is_dir() {
                collect_sources(&entry.path(), sources);
            } else if name.ends_with(".rs") && name != "pasteable.rs" {
                sources.push(entry.path());
            }
        }
    }

    /// The code without comments and tests, with continued string literals joined.
    fn code(source: &str) -> String {
        let lines = source.split("#[cfg(test)]\nmod tests {").next().unwrap().lines().map(str::trim_start);
        lines.filter(|line| !line.starts_with("//")).collect::<Vec<_>>().join("\n").replace("\\\n", "")
    }

    /// Why a command cannot be run. A message that only refers to a command may omit its arguments.
    fn problem(cairn: &mut Command, command: &str, may_be_name: bool) -> Option<String> {
        let error = cairn.try_get_matches_from_mut(words(command)).err()?;
        let text = error.to_string();
        let is_acceptable = match error.kind() {
            ErrorKind::DisplayHelp => true,
            ErrorKind::MissingRequiredArgument
            | ErrorKind::MissingSubcommand
            | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => may_be_name,
            // Accept the error if the rejected word is a placeholder that is filled in at run time.
            _ => text.split('\'').nth(1).is_some_and(|word| word.contains('{') || word == "COMMAND"),
        };
        (!is_acceptable).then_some(text)
    }

    /// The placeholders for values that only the operator knows or chooses.
    const UNKNOWN_VALUES: [&str; 7] = ["DIR", "FILE", "NAME", "TIME", "TOKEN", "URL", "ZONE"];

    /// Finds a placeholder that the `rest` of the message does not explain. If the placeholder stands for a name that Cairn
    /// knows, the message must also give an `ls` command.
    fn unexplained_placeholder<'a>(command: &'a str, rest: &str) -> Option<&'a str> {
        let fixed_parts = command.split(['{', '}']).step_by(2);
        let words = fixed_parts.flat_map(|part| part.split([' ', '/', ':', '=', ',', '.', '[', ']']));
        let is_placeholder = |word: &&str| {
            word.starts_with(|it: char| it.is_ascii_uppercase() || it == '<') && !["STANDARD", "COMMAND"].contains(word)
        };
        words.filter(is_placeholder).find(|word| {
            !(rest.contains(&format!("{word} is ")) && (UNKNOWN_VALUES.contains(word) || rest.contains(" ls`")))
        })
    }

    #[test]
    fn placeholder_needs_an_explanation_and_a_known_name_a_listing() {
        assert_eq!(unexplained_placeholder("cairn drive add DIR{}", ""), Some("DIR"));
        assert_eq!(unexplained_placeholder("cairn drive replace {ID} DIR", "DIR is new"), None);
        assert_eq!(unexplained_placeholder("cairn drive drain DRIVE", "DRIVE is old"), Some("DRIVE"));
        assert_eq!(unexplained_placeholder("cairn drive drain DRIVE", "DRIVE is in `cairn drive ls`"), None);
    }

    #[test]
    fn every_command_in_a_message_can_be_pasted() {
        let mut cairn = help::command();
        for command in ["cairn drive add", "cairn drive polish {id}", "cairn status --loud"] {
            assert!(problem(&mut cairn, command, false).is_some(), "{command}");
        }
        let mut sources = Vec::new();
        collect_sources(Path::new("."), &mut sources);
        let mut wrong = Vec::new();
        let mut count = 0;
        for path in sources {
            let code = code(&fs::read_to_string(&path).unwrap());
            // These two files only mention commands, as counterparts of `mc admin` or in the help of settings, so arguments may
            // be omitted.
            let lists_names = path.ends_with("minio/unsupported.rs") || path.ends_with("config/settings.rs");
            for (start, _) in code.match_indices("`cairn ") {
                let (command, rest) = code[start + 1..].split_once('`').unwrap();
                let rest = rest.split('"').next().unwrap();
                let is_name = lists_names
                    || [" see ", " of ", " that ", " for "].iter().any(|word| code[..start].ends_with(word));
                let problem = problem(&mut cairn, command, is_name).or_else(|| {
                    let word = unexplained_placeholder(command, rest)?;
                    Some(format!("print the value of {word}, or add \"{word} is ...\""))
                });
                wrong.extend(problem.map(|problem| format!("{}: `{command}`\n{problem}", path.display())));
                count += 1;
            }
        }
        assert!(count > 200, "only {count} commands were found");
        assert!(wrong.is_empty(), "{}", wrong.join("\n"));
    }
}
