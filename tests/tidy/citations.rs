//! Every reference to a decision record or to a page of the documentation leads somewhere.

use std::fs;

use super::{files, relative, root};

/// The numbers in `ADR 0002` and in `ADRs 0002 and 0004`, even if a comment's line ends in between.
fn cited_records(text: &str) -> Vec<&str> {
    let mut numbers = Vec::new();
    for rest in text.split("ADR").skip(1) {
        let words = rest.trim_start_matches('s').split([' ', '\n', '/', '!', '[', ',']).filter(|word| !word.is_empty());
        for word in words.filter(|word| *word != "and") {
            match word.get(..4) {
                Some(number) if number.bytes().all(|byte| byte.is_ascii_digit()) => numbers.push(number),
                _ => break,
            }
        }
    }
    numbers
}

/// The fragment by which a link names a heading.
fn anchor(heading: &str) -> String {
    let words = heading.trim_start_matches('#').trim().to_lowercase().replace(' ', "-");
    words.replace(|character: char| !character.is_alphanumeric() && !"-_".contains(character), "")
}

#[test]
fn cited_decision_records_exist() {
    assert_eq!(cited_records("(ADRs 0002 and\n/// 0004), ADR [0007](x). An ADR is short"), ["0002", "0004", "0007"]);
    let records = Vec::from_iter(files(".md").iter().map(|path| relative(path)));
    let mut missing = Vec::new();
    for path in [".rs", ".md", ".py", ".toml"].into_iter().flat_map(files) {
        for number in cited_records(&fs::read_to_string(&path).unwrap()) {
            if !records.iter().any(|record| record.starts_with(&format!("docs/adr/{number}-"))) {
                missing.push(format!("{}: {number}", relative(&path)));
            }
        }
    }
    assert!(missing.is_empty(), "cite a section of a design page, or nothing: {missing:#?}");
}

#[test]
fn pages_and_sections_that_the_code_cites_exist() {
    let mut missing = Vec::new();
    for path in files(".rs") {
        let text = fs::read_to_string(&path).unwrap();
        for (start, _) in text.match_indices("docs/") {
            let is_in_name = |character: char| character.is_ascii_alphanumeric() || "/-_.#".contains(character);
            let cited = text[start..].split(|character| !is_in_name(character)).next().unwrap().trim_end_matches('.');
            let (file, section) = cited.split_once('#').unwrap_or((cited, ""));
            if !file.ends_with(".md") {
                continue;
            }
            let has_section = |page: String| {
                section.is_empty() || page.lines().any(|line| line.starts_with('#') && anchor(line) == section)
            };
            if !fs::read_to_string(root().join(file)).is_ok_and(has_section) {
                missing.push(format!("{}: {cited}", relative(&path)));
            }
        }
    }
    assert!(missing.is_empty(), "{missing:#?}");
}
