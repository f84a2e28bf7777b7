//! Whoever moves data is asked first: the plan has been shown, and a script says `--yes`.

use std::io::{BufRead, IsTerminal, Write};

/// Nothing was changed.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoConsent {
    /// Nobody is there to be asked.
    #[error("nobody is there to be asked, and nothing was changed: say --yes to do what the plan says")]
    NobodyThere,
    /// The answer was no.
    #[error("nothing was changed")]
    Refused,
}

/// Asks on the terminal, unless `yes` was said already.
pub fn consent(yes: bool, question: &str) -> Result<(), NoConsent> {
    if yes {
        return Ok(());
    }
    let input = std::io::stdin();
    if !input.is_terminal() {
        return Err(NoConsent::NobodyThere);
    }
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    // Who cannot be heard has not agreed.
    let heard = std::io::stderr().flush().and_then(|()| input.lock().read_line(&mut answer));
    if heard.is_ok() && agrees(&answer) { Ok(()) } else { Err(NoConsent::Refused) }
}

fn agrees(answer: &str) -> bool {
    matches!(answer.trim().to_ascii_lowercase().as_str(), "y" | "yes")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_yes_is_one() {
        assert!(agrees("y\n") && agrees(" YES \n"));
        assert!(!agrees("") && !agrees("\n") && !agrees("yesterday"));
        assert_eq!(consent(true, "?"), Ok(()));
    }
}
