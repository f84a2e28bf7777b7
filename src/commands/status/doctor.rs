//! `cairn doctor`, a hidden alias of `cairn status --verbose`. Its JSON keeps the form that it had in release 0.3.0.

use std::process::ExitCode;

use cairn_admin_api::api::problem::{Problem, Severity};
use cairn_admin_api::api::quorum::Quorum;
use cairn_admin_api::client::ClientError;
use cairn_admin_api::format::{advice, durability};
use cairn_admin_api::{Empty, endpoints};
use serde::Serialize;

use super::StatusArgs;
use crate::connection::{ConnectionArgs, across_restart};
use crate::output;

#[derive(Debug, Default, Serialize)]
struct Report {
    healthy: bool,
    problems: Vec<String>,
    remedies: Vec<String>,
    warnings: Vec<String>,
    advice: Vec<String>,
    metadata: Vec<String>,
    healing: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    quorum: Option<Quorum>,
}

impl Report {
    fn new(problems: &[Problem]) -> Self {
        let mut report = Self::default();
        for problem in problems {
            match problem.severity {
                Severity::Hint => report.advice.push(problem.to_string()),
                Severity::Note => report.warnings.push(problem.to_string()),
                Severity::Warning | Severity::Critical => {
                    report.problems.push(problem.message.clone());
                    report.problems.extend(problem.details.iter().cloned());
                    report.remedies.push(problem.next.clone());
                }
            }
        }
        report.healthy = report.problems.is_empty();
        report
    }
}

pub async fn run(connection: ConnectionArgs) -> anyhow::Result<ExitCode> {
    if !connection.json {
        return super::run(StatusArgs { verbose: true, connection }).await;
    }
    let client = connection.client()?;
    let report = match across_restart(|| client.call(endpoints::GET_STATUS, &Empty {})).await {
        Ok(status) => Report {
            metadata: advice::metadata_locations(&status),
            healing: status.durability.as_ref().map(|estimate| durability::healing(&status, estimate)),
            ..Report::new(&status.problems())
        },
        Err(ClientError::NoQuorum(report)) => Report {
            healthy: false,
            warnings: vec![report.stale],
            quorum: Some(report.quorum),
            ..Report::new(&report.problems)
        },
        Err(error) => return Err(error.into()),
    };
    output::print(true, &report, String::new())?;
    Ok(output::exit_code(report.healthy))
}
