//! `cairn explain`: prints the page of a problem. It needs no server.

use anyhow::Context as _;
use cairn_admin_api::api::problem::ProblemKind;
use serde_json::json;

use crate::output::{self, Table};

#[derive(Debug, clap::Args)]
pub struct ExplainArgs {
    /// The name that `cairn status` prints in brackets [default: list all names]
    name: Option<String>,
    /// Print the result as JSON
    #[arg(long)]
    json: bool,
}

pub fn run(ExplainArgs { name, json }: &ExplainArgs) -> anyhow::Result<()> {
    let to_json = |kind: &ProblemKind| json!({ "name": kind.name(), "title": kind.title(), "page": kind.page() });
    let Some(name) = name else {
        let mut table = Table::new(&["NAME", "MEANING"]);
        for kind in by_name() {
            table.row(&[kind.name(), kind.title()]);
        }
        return output::print(*json, &Vec::from_iter(by_name().iter().map(to_json)), table.render());
    };
    let kind = ProblemKind::from_name(name.trim_matches(['[', ']']))
        .with_context(|| format!("this release knows no problem named {name:?}: `cairn explain` lists the names"))?;
    output::print(*json, &to_json(&kind), format!("{}: {}\n\n{}", kind.name(), kind.title(), kind.page()))
}

fn by_name() -> Vec<ProblemKind> {
    let mut kinds = ProblemKind::ALL.to_vec();
    kinds.sort_by_key(|kind| kind.name());
    kinds
}

#[cfg(test)]
mod tests {
    use super::*;

    const PATH: &str = "docs/reference/problems.md";

    const INTRODUCTION: &str = "# Problems

<!-- Generated from admin/api/src/api/problem/kind.rs. To update it, run the tests with CAIRN_GOLDEN=write. -->

`cairn status`, the console, the alerts and the metric `cairn_problems` show the same list of problems. Each has one of the names below, a
severity, and a next step that depends on the state of your installation. `cairn explain NAME` prints the same text as this page.

| Severity | Meaning | Exit code of `cairn status` | Alert |
|---|---|---|---|
| `critical` | Data is lost, one more failure can lose it, or requests fail | 3 | Yes |
| `warning` | You must act before something worse happens | 3 | Yes |
| `note` | A limitation, or a fault that may pass by itself | 0 | No |
| `hint` | A possible improvement, shown only with `--verbose` | 0 | No |
";

    /// Turns a path such as `docs/how-to/tls.md.` into a link.
    fn linked(word: &str) -> String {
        let Some((path, rest)) = word.strip_prefix("docs/").and_then(|it| it.split_once(".md")) else {
            return word.to_owned();
        };
        let page = std::fs::read_to_string(format!("docs/{path}.md")).unwrap();
        format!("[{}](../{path}.md){rest}", page.lines().next().unwrap().trim_start_matches("# "))
    }

    #[test]
    fn reference_has_the_page_of_every_problem() {
        let mut expected = INTRODUCTION.to_owned();
        for kind in by_name() {
            let page: String = kind.page().split_inclusive([' ', '\n']).map(linked).collect();
            expected += &format!("\n## {}\n\n{page}", kind.name());
        }
        if std::env::var("CAIRN_GOLDEN").is_ok_and(|mode| mode == "write") {
            std::fs::write(PATH, &expected).unwrap();
        }
        assert!(
            std::fs::read_to_string(PATH).unwrap() == expected,
            "{PATH} is outdated: run this test with CAIRN_GOLDEN=write"
        );
    }
}
