//! Completes the generated help: groups the top-level commands, and documents the default exit codes.

use std::path::Path;

use anyhow::Context as _;
use cairn_node::config::settings::SECTIONS;
use clap::{Arg, Command, CommandFactory as _};

use super::{Cli, grammar};
use crate::output::Text;

/// Appended to the help of commands that do not document their own exit codes.
const EXIT_CODES: &str = "Exit code: 0 on success, 1 on failure, 2 on a usage error.";

const GROUPS: [(&str, &[&str]); 8] = [
    (
        "Common commands",
        &["dev", "server", "status", "console", "env", "bucket", "user", "drive", "backup", "alert", "du", "top"],
    ),
    ("Find a problem", &["explain", "health", "log", "trace", "jobs", "unreadable", "placement", "audit", "report"]),
    ("Protect and recover", &["snapshot", "standby", "scrub", "repair", "extract", "restore", "recover"]),
    ("Clusters", &["node", "zone", "rebalance", "raft", "secret", "upgrade"]),
    ("Storage", &["profile", "limit", "kms", "tables", "commit", "website"]),
    ("Other servers", &["migrate", "target", "notification", "replication"]),
    ("Identity", &["key", "group", "role", "policy", "account", "sso"]),
    ("Tools", &["apply", "export", "bench", "completions", "man"]),
];

/// Several commands accept the server's settings, but only the help of `cairn server` lists them.
fn hide_settings(command: Command) -> Command {
    let is_setting = |argument: &Arg| {
        !argument.is_positional() && SECTIONS.iter().any(|(heading, _)| argument.get_help_heading() == Some(heading))
    };
    let command = command.mut_subcommands(hide_settings);
    if command.get_name() == "server" || !command.get_arguments().any(is_setting) {
        return command;
    }
    let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
    let command = command.mut_args(|argument| if is_setting(&argument) { argument.hide(true) } else { argument });
    command.after_help(format!(
        "It also accepts the server's settings. `cairn server --help` describes them.\n\n{examples}"
    ))
}

/// The complete command-line definition.
pub fn command() -> Command {
    let command = with_exit_codes(grammar::apply(Cli::command().mut_subcommands(hide_settings)));
    // clap cannot group subcommands, so the list is written into the template.
    let mut groups = Text::default();
    for (heading, names) in GROUPS {
        groups.line(format!("{heading}:"));
        for name in names {
            let about = command.find_subcommand(name).and_then(Command::get_about);
            groups.line(format!("  {name:<12} {}", about.map(ToString::to_string).unwrap_or_default()));
        }
        groups.line("");
    }
    let groups = String::from(groups);
    command.help_template(format!(
"{{about}}\n\n{{usage-heading}} {{usage}}\n\n{groups}Options:\n{{options}}\n\nRun `cairn COMMAND --help` for details and examples.\n"
))
}

/// Writes the help of every command as a manual page.
pub fn write_manual(dir: &Path) -> anyhow::Result<()> {
    let written = std::fs::create_dir_all(dir).and_then(|()| clap_mangen::generate_to(command(), dir));
    written.with_context(|| format!("cannot write manual pages to {}", dir.display()))
}

/// Whether the command does something itself, as opposed to only grouping subcommands.
fn is_runnable(command: &Command) -> bool {
    !command.has_subcommands() || command.get_arguments().next().is_some()
}

fn with_exit_codes(command: Command) -> Command {
    let command = command.mut_subcommands(with_exit_codes);
    let has_exit_codes = command.get_long_about().is_some_and(|about| about.to_string().contains("Exit code: "));
    if has_exit_codes || !is_runnable(&command) {
        return command;
    }
    let examples = command.get_after_help().map(|examples| format!("{examples}\n\n")).unwrap_or_default();
    command.after_long_help(format!("{examples}{EXIT_CODES}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// Commands that run a server or print a script have no JSON output.
    const WITHOUT_JSON: [&str; 3] = ["cairn server", "cairn completions", "cairn man"];

    /// Collects every runnable command with its full name.
    fn collect_runnable(command: &Command, name: String, found: &mut Vec<(String, Command)>) {
        for subcommand in command.get_subcommands() {
            collect_runnable(subcommand, format!("{name} {}", subcommand.get_name()), found);
        }
        if is_runnable(command) {
            found.push((name, command.clone()));
        }
    }

    #[test]
    fn every_command_has_example_exit_codes_and_json() {
        let (mut commands, mut wrong) = (Vec::new(), Vec::new());
        collect_runnable(&command(), "cairn".to_owned(), &mut commands);
        assert!(commands.len() > 40, "{}", commands.len());
        for (name, mut command) in commands {
            let has_json = command.get_arguments().any(|argument| argument.get_long() == Some("json"));
            if has_json == WITHOUT_JSON.contains(&&*name) {
                wrong.push(format!("{name}: --json"));
            }
            let help = command.render_long_help().to_string();
            if !help.split_once("\nExample").is_some_and(|(_, examples)| examples.contains(&*name)) {
                wrong.push(format!("{name}: no example"));
            }
            if help.matches("Exit code: ").count() != 1 {
                wrong.push(format!("{name}: exit codes"));
            }
        }
        assert!(wrong.is_empty(), "{wrong:#?}");
    }

    #[test]
    fn examples_parse() {
        let (mut commands, mut parsed_count) = (Vec::new(), 0);
        collect_runnable(&command(), "cairn".to_owned(), &mut commands);
        for (name, command) in commands {
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in examples.lines().map(str::trim).filter(|line| line.starts_with("cairn ")) {
                // Skip other programs, comments and shell substitutions.
                let end = [" #", " && ", " | ", " > "].iter().filter_map(|end| line.find(end)).min();
                let line = &line[..end.unwrap_or(line.len())];
                if !line.contains("$(") {
                    let parsed = Cli::try_parse_from(line.split_whitespace());
                    assert!(parsed.is_ok(), "{name} shows: {line}\n{:?}", parsed.err());
                    parsed_count += 1;
                }
            }
        }
        assert!(parsed_count > 50, "{parsed_count}");
    }

    #[test]
    fn top_level_help_lists_every_command_once() {
        let help = command().render_help().to_string();
        for subcommand in command().get_subcommands().filter(|subcommand| !subcommand.is_hide_set()) {
            let line = format!("\n  {:<12} {}\n", subcommand.get_name(), subcommand.get_about().unwrap());
            assert_eq!(help.matches(&line).count(), 1, "{line}{help}");
        }
    }
}
