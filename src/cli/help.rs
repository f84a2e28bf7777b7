//! The whole command line as it is parsed and explained: with what the help of every command has in common.

use clap::{Command, CommandFactory as _};

use crate::cli::Cli;

/// What is said of the exit codes of a command that has none of its own.
const EXIT_CODES: &str = "Exit code: 0 when it is done, 1 when it is not, 2 when the command line makes no sense.";

/// All commands.
pub fn whole() -> Command {
    explained(Cli::command())
}

/// Whether something happens when this is typed, with nothing behind it but flags and names.
fn acts(command: &Command) -> bool {
    !command.has_subcommands() || command.get_arguments().next().is_some()
}

fn explained(command: Command) -> Command {
    let command = command.mut_subcommands(explained);
    let says_so = command.get_long_about().is_some_and(|about| about.to_string().contains("Exit code: "));
    if says_so || !acts(&command) {
        return command;
    }
    let examples = command.get_after_help().map(|examples| format!("{examples}\n\n")).unwrap_or_default();
    command.after_long_help(format!("{examples}{EXIT_CODES}"))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    /// These serve, or print a script: there is no answer that could be one for programs.
    const WITHOUT_ANSWER: [&str; 4] = ["cairn dev", "cairn server", "cairn node", "cairn completions"];

    /// Every command that does something, by all that is typed to name it.
    fn acting(command: &Command, name: String, found: &mut Vec<(String, Command)>) {
        for below in command.get_subcommands() {
            acting(below, format!("{name} {}", below.get_name()), found);
        }
        if acts(command) {
            found.push((name, command.clone()));
        }
    }

    #[test]
    fn every_command_shows_an_example_says_its_exit_codes_and_answers_programs() {
        let (mut commands, mut wrong) = (Vec::new(), Vec::new());
        acting(&whole(), "cairn".to_owned(), &mut commands);
        assert!(commands.len() > 40, "{}", commands.len());
        for (name, mut command) in commands {
            let answers = command.get_arguments().any(|argument| argument.get_long() == Some("json"));
            if answers == WITHOUT_ANSWER.contains(&&*name) {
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
    fn what_an_example_shows_can_be_typed() {
        let (mut commands, mut typed) = (Vec::new(), 0);
        acting(&whole(), "cairn".to_owned(), &mut commands);
        for (name, command) in commands {
            let examples = command.get_after_help().map(ToString::to_string).unwrap_or_default();
            for line in examples.lines().map(str::trim).filter(|line| line.starts_with("cairn ")) {
                // Other programs, comments, and what a shell would put in are left out.
                let end = [" #", " && ", " | ", " > "].iter().filter_map(|end| line.find(end)).min();
                let line = &line[..end.unwrap_or(line.len())];
                if !line.contains("$(") {
                    let parsed = Cli::try_parse_from(line.split_whitespace());
                    assert!(parsed.is_ok(), "{name} shows: {line}\n{:?}", parsed.err());
                    typed += 1;
                }
            }
        }
        assert!(typed > 50, "{typed}");
    }
}
