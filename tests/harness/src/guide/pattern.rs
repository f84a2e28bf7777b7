//! Compares the output in a guide with real output, without the parts that differ from run to run: ids, times and sizes.

use std::collections::BTreeMap;

/// A number before one of these words is a size or a time.
const UNITS: &[&str] = &[
    "B", "KiB", "MiB", "GiB", "TiB", "B/s", "KiB/s", "MiB/s", "GiB/s", "chunk", "chunks", "stripe", "stripes",
    "extent", "extents", "file", "files", "rows", "ms", "s", "second", "seconds", "min",
];

/// A number after one of these words is a position in the log.
const POSITIONS: [&str; 3] = ["index", "term", "generation"];

const PUNCTUATION: [char; 12] = ['(', ')', '[', ']', '"', '\'', '`', '.', ',', ';', ':', '='];

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Token<'a> {
    Word(&'a str),
    /// Matches any other id.
    Id(&'a str),
    /// A time, a size or a position in the log. It matches any other.
    Quantity,
    /// `...`, which matches any words of a line. Alone on its line, it matches any lines.
    Wildcard,
}

fn is_number(word: &str) -> bool {
    word.starts_with(|first: char| first.is_ascii_digit()) && word.chars().all(|it| it.is_ascii_digit() || it == '.')
}

/// A date, a time of day, a percentage, or a duration such as `12s`.
fn is_quantity(word: &str) -> bool {
    let shape: String = word.chars().map(|it| if it.is_ascii_digit() { '0' } else { it }).collect();
    let is_time = shape.starts_with("0000-00-00") || shape.starts_with("00:00");
    is_time || word.strip_suffix(['%', 's']).is_some_and(is_number)
}

/// A hexadecimal id, a key, a token, or a name that contains a position in the log or a time.
fn is_id(word: &str) -> bool {
    let is_hexadecimal = word.len() >= 8 && word.chars().all(|it| it.is_ascii_hexdigit() || it == '-');
    let is_key = word.len() >= 20 && word.chars().filter(char::is_ascii_uppercase).count() >= 4;
    let is_key = is_key && word.chars().all(|it| it.is_ascii_alphanumeric() || "+/".contains(it));
    let is_numbered = |prefix| word.strip_prefix(prefix).is_some_and(|rest: &str| rest.starts_with(char::is_numeric));
    let prefixes = ["i", "before-rewind-", "unsent-", "cairn-report-", "cairn-settings-"];
    let is_token = word.starts_with("cairn-join-") || word.starts_with("cairn-standby-");
    is_hexadecimal || is_key || is_token || prefixes.into_iter().any(is_numbered)
}

/// Splits a line at white space, and separates the punctuation at the ends of each word.
fn words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for word in line.split_whitespace().flat_map(|word| word.split_inclusive('=')) {
        if word == "..." {
            words.push(word);
            continue;
        }
        let rest = word.trim_start_matches(PUNCTUATION);
        let core = rest.trim_end_matches(PUNCTUATION);
        let parts = [&word[..word.len() - rest.len()], core, &rest[core.len()..]];
        words.extend(parts.into_iter().filter(|part| !part.is_empty()));
    }
    words
}

fn tokens(line: &str) -> Vec<Token<'_>> {
    let words = words(line);
    let mut tokens = Vec::new();
    let mut rest = &words[..];
    while let [word, later @ ..] = rest {
        let follows_position = matches!(tokens.last(), Some(Token::Word(before)) if POSITIONS.contains(before));
        let (token, length) = match later {
            _ if *word == "..." => (Token::Wildcard, 1),
            [unit, ..] if (is_number(word) || *word == "a") && UNITS.contains(unit) => (Token::Quantity, 2),
            ["of", total, unit, ..] if is_number(word) && is_number(total) && UNITS.contains(unit) => {
                (Token::Quantity, 4)
            }
            // A line of the log begins with its index and its time.
            [time, ..] if tokens.is_empty() && is_number(word) && is_quantity(time) => (Token::Quantity, 2),
            _ if is_quantity(word) || (follows_position && is_number(word)) => (Token::Quantity, 1),
            _ if is_id(word) => (Token::Id(word), 1),
            _ => (Token::Word(word), 1),
        };
        rest = &rest[length..];
        // A duration can have several parts, as in `2 min 5 s`.
        if token != Token::Quantity || tokens.last() != Some(&Token::Quantity) {
            tokens.push(token);
        }
    }
    tokens
}

fn lines(text: &str) -> Vec<Vec<Token<'_>>> {
    text.lines().map(tokens).filter(|line| !line.is_empty()).collect()
}

/// Pairs of an id in the guide and the real one.
type Pairs<'a> = Vec<(&'a str, &'a str)>;

fn match_in_any_order<'a>(shown: &[Vec<Token<'a>>], mut printed: Vec<Vec<Token<'a>>>) -> Option<Pairs<'a>> {
    let mut pairs = Vec::new();
    for line in shown {
        let mut candidates = printed.iter().enumerate();
        let (position, found) = candidates.find_map(|(position, it)| Some((position, match_tokens(line, it)?)))?;
        printed.remove(position);
        pairs.extend(found);
    }
    printed.is_empty().then_some(pairs)
}

fn match_lines<'a>(shown: &[Vec<Token<'a>>], printed: &[Vec<Token<'a>>]) -> Option<Pairs<'a>> {
    let Some((first, rest)) = shown.split_first() else { return printed.is_empty().then(Vec::new) };
    if *first == [Token::Wildcard] {
        return (0..=printed.len()).find_map(|skipped| match_lines(rest, &printed[skipped..]));
    }
    let (line, later) = printed.split_first()?;
    let mut pairs = match_tokens(first, line)?;
    pairs.extend(match_lines(rest, later)?);
    Some(pairs)
}

fn match_tokens<'a>(shown: &[Token<'a>], printed: &[Token<'a>]) -> Option<Pairs<'a>> {
    match (shown, printed) {
        ([], []) => Some(Vec::new()),
        ([Token::Wildcard, rest @ ..], _) => {
            (0..=printed.len()).find_map(|skipped| match_tokens(rest, &printed[skipped..]))
        }
        ([Token::Id(example), rest @ ..], [Token::Id(real), later @ ..]) => {
            let mut pairs = match_tokens(rest, later)?;
            pairs.push((example, real));
            Some(pairs)
        }
        ([expected, rest @ ..], [found, later @ ..]) if expected == found => match_tokens(rest, later),
        _ => None,
    }
}

/// The real id for each one that the guide has shown.
#[derive(Debug, Default)]
pub struct Ids(BTreeMap<String, String>);

impl Ids {
    /// Whether the guide shows all that was printed. If so, its ids are remembered.
    pub fn compare(&mut self, shown: &str, printed: &str) -> bool {
        let shown = lines(shown);
        !shown.concat().contains(&Token::Wildcard) && self.remember(match_in_any_order(&shown, lines(printed)))
    }

    pub fn compare_with_wildcards(&mut self, shown: &str, printed: &str) -> bool {
        self.remember(match_lines(&lines(shown), &lines(printed)))
    }

    fn remember(&mut self, pairs: Option<Pairs<'_>>) -> bool {
        let Some(pairs) = pairs else { return false };
        self.0.extend(pairs.into_iter().map(|(example, real)| (example.to_owned(), real.to_owned())));
        true
    }

    pub fn to_real(&self, command: &str) -> String {
        let real = |word| self.0.get(word).map_or(word, String::as_str);
        command.split(' ').map(real).collect::<Vec<_>>().join(" ")
    }

    /// Replaces the ids for which the guide has examples, so that newly written output agrees with the rest of the guide.
    pub fn to_shown(&self, printed: &str) -> String {
        self.0.iter().fold(printed.to_owned(), |text, (example, real)| text.replace(real, example))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ids_times_and_sizes_may_differ() {
        for (shown, printed) in [
            ("drive 5c1e0b7a94d2f3e8.", "drive 0123456789abcdef."),
            ("KEY='AKIAIOSFODNN7EXAMPLE'", "KEY='AKIA6XQ2BBBBCCCCDDDD'"),
            ("since 2027-01-05T02:14:07Z (12 s ago)", "since 2028-02-06T03:15:08.311Z (1 min 3 s ago)"),
            ("room for 1.2 TiB;   40 chunks", "room for 0 B; 1 chunk"),
            ("up to index 41, i41", "up to index 5120, i7"),
            ("11 of 72 chunks take about a second", "9 of 70 chunks take about 5 s"),
            ("41 2027-01-05T02:14:07Z root", "5120 2027-01-06T02:14:07Z root"),
        ] {
            assert!(Ids::default().compare(shown, printed), "{shown}");
        }
    }

    #[test]
    fn nothing_else_may_differ() {
        for (shown, printed) in [
            ("survives the loss of 2 more drives", "survives the loss of 1 more drives"),
            ("STANDARD is 4+2", "STANDARD is 2+2"),
            ("node 10.0.0.1:7000", "node 10.0.0.2:7000"),
            ("/srv/disk-1/cairn", "/srv/disk-2/cairn"),
            ("Restored 2 objects.", "Restored 3 objects."),
            ("SAFE", "SAFE\nWarning"),
            ("SAFE\n...", "SAFE\nWarning"),
            ("", "SAFE"),
        ] {
            assert!(!Ids::default().compare(shown, printed), "{shown}");
        }
    }

    #[test]
    fn wildcards_match_words_and_lines() {
        assert!(Ids::default().compare_with_wildcards("a ... d\n...\nend", "a b c d\n1\n2\nend"));
        assert!(!Ids::default().compare_with_wildcards("a ... d", "a b\nc d"));
    }

    #[test]
    fn shown_id_stands_for_the_real_one() {
        let mut ids = Ids::default();
        assert!(ids.compare("added 4f7a4f7a", "added 77aa77aa"));
        assert_eq!(ids.to_real("cairn node show 4f7a4f7a"), "cairn node show 77aa77aa");
        assert_eq!(ids.to_shown("removed 77aa77aa."), "removed 4f7a4f7a.");
    }
}
