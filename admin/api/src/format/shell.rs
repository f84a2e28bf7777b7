//! Quoting of the arguments in commands that an operator pastes into a shell.

use core::fmt::Write as _;

/// Quotes a word for a shell. Characters for which [`is_hidden`] is true are escaped in the `$'...'` form of bash and zsh.
pub fn quote(word: &str) -> String {
    if !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"%+,-./:=@_".contains(&byte)) {
        return word.to_owned();
    }
    let mut quoted = String::from("'");
    for character in word.chars() {
        if character == '\'' {
            quoted.push_str(r"'\''");
        } else if is_hidden(character) {
            quoted.push_str("'$'");
            for byte in character.encode_utf8(&mut [0; 4]).bytes() {
                write!(quoted, r"\x{byte:02x}").expect("writing to a String cannot fail");
            }
            quoted.push_str("''");
        } else {
            quoted.push(character);
        }
    }
    quoted + "'"
}

/// Whether a character is invisible, or changes the direction of the text around it.
pub fn is_hidden(character: char) -> bool {
    character.is_control()
        || matches!(character, '\u{61C}' | '\u{200B}' | '\u{200E}' | '\u{200F}' | '\u{2028}'..='\u{202E}' | '\u{2060}'..='\u{2069}' | '\u{FEFF}')
}
