//! The confirmation prompt for commands that move or delete data.

use std::io::{BufRead, IsTerminal, Write};

#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotConfirmed {
    #[error("cannot ask for confirmation without a terminal, so nothing was changed: use --yes to proceed")]
    NoTerminal,
    #[error("cancelled; nothing was changed")]
    Declined,
}

/// Prompts on the terminal, unless `--yes` was given. An I/O error counts as no.
pub fn confirm(yes: bool, prompt: &str) -> Result<(), NotConfirmed> {
    if yes {
        return Ok(());
    }
    if is_yes(&read_reply(&format!("{prompt} [y/N]"))?) { Ok(()) } else { Err(NotConfirmed::Declined) }
}

/// Prompts on the terminal, and reads one line.
pub fn read_reply(prompt: &str) -> Result<String, NotConfirmed> {
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(NotConfirmed::NoTerminal);
    }
    eprint!("{prompt} ");
    let mut reply = String::new();
    let read = std::io::stderr().flush().and_then(|()| input.lock().read_line(&mut reply));
    read.map(|_| reply).map_err(|_| NotConfirmed::Declined)
}

fn is_yes(reply: &str) -> bool {
    matches!(reply.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_y_or_yes_confirms() {
        assert!(is_yes("y\n") && is_yes(" YES \n"));
        assert!(!is_yes("") && !is_yes("\n") && !is_yes("yesterday"));
        assert_eq!(confirm(true, "?"), Ok(()));
    }
}
