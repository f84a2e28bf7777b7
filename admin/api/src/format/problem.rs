//! Words the problems that the status shares with other commands.

use cairn_core::WallTime;

use crate::api::kms::{KeyUsage, KmsStatus, NodeKeys};
use crate::api::problem::Severity::{Critical, Note, Warning};
use crate::api::problem::{Problem, ProblemKind};
use crate::api::repair::RestartedTask;
use crate::format::{counted, duration, timestamp};

const DAY_SECONDS: u64 = 24 * 3600;

/// For example, `since 14:02 UTC (3 min ago)`.
pub fn since(since_ms: u64, now_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(since_ms) / 1000;
    let time = timestamp(WallTime(since_ms)).replace('T', " ");
    let start = if seconds < DAY_SECONDS { "YYYY-MM-DD ".len() } else { 0 };
    let time = &time[start.."YYYY-MM-DD hh:mm".len()];
    format!("since {time} UTC ({} ago)", duration::elapsed(seconds))
}

pub fn job_paused(job: &str) -> Problem {
    let protects_data = cairn_jobs::catalog::find(job).is_some_and(|spec| spec.protects_data);
    let (severity, effect) = if protects_data { (Warning, ", so data is less protected") } else { (Note, "") };
    // A forced promotion of a standby pauses this job, because an intruder at the former primary may have set lifecycle rules
    // that delete data.
    let run = if job == "expiration" { "Check that every lifecycle rule is intended, and then run" } else { "Run" };
    let message = format!("the background job {job} is paused{effect}");
    Problem::new(ProblemKind::JobPaused, severity, message, format!("{run} `cairn jobs resume {job}`.")).about(job)
}

/// `owner` is `node NAME` or `the server`.
pub fn job_stuck(job: &str, owner: &str, reason: &str) -> Problem {
    let message = format!("the background job {job} is stuck on {owner}, so its work is not being done");
    let next = format!("Remove the cause that `cairn jobs show {job}` gives.");
    Problem::new(ProblemKind::JobStuck, Warning, message, next).about(job).with_details([reason.to_owned()])
}

pub fn task_restarted(RestartedTask { node, task, panics, message: last }: &RestartedTask) -> Problem {
    let message = format!("on node {node}, the task \"{task}\" was restarted after a panic");
    let next = "Run `cairn report`, send us its archive with the node's log, and restart the node.";
    let detail = format!("{panics} so far; last: {last}");
    Problem::new(ProblemKind::TaskRestarted, Warning, message, next).about(task.as_str()).with_details([detail])
}

pub fn undecryptable_keys(count: u64) -> Option<Problem> {
    if count == 0 {
        return None;
    }
    let keys = if count == 1 { "key" } else { "keys" };
    let message = format!("{count} access {keys} cannot be decrypted, so requests with the {keys} are rejected");
    let next = format!(
        "Replace or remove the {keys}, or, if the previous cluster.json was not stolen, restore it and restart (docs/how-to/keys.md)."
    );
    Some(Problem::new(ProblemKind::AccessKeysUndecryptable, Warning, message, next))
}

/// The master keys that are in use and are not in Vault, but that the key file of some responding node lacks.
pub fn missing_keys<'a>(status: &KmsStatus, usage: &'a [KeyUsage]) -> Vec<&'a str> {
    let lacks = |node: &NodeKeys, name: &str| node.problem.is_none() && node.keys.iter().all(|key| key.name != name);
    let is_missing =
        |key: &&KeyUsage| key.vault_version.is_none() && status.nodes.iter().any(|node| lacks(node, &key.name));
    usage.iter().filter(is_missing).map(|key| &*key.name).collect()
}

/// One problem for each master key in use that is missing, or that was replaced by a different key with the same name.
pub fn of_key_usage(status: &KmsStatus, usage: &[KeyUsage]) -> Vec<Problem> {
    let mut problems = Vec::new();
    for name in missing_keys(status, usage) {
        let message =
            format!("the master key {name} is in use, but MISSING from a key file, so its objects cannot be read");
        let next = "Restore it to the file that `--master-keys` names, and run `cairn kms reload`. If it was MinIO's, restart with \
                    MINIO_KMS_SECRET_KEY.";
        problems.push(Problem::new(ProblemKind::MasterKeyMissing, Critical, message, next).about(name));
    }
    for KeyUsage { name, undecryptable, .. } in usage.iter().filter(|key| key.undecryptable > 0) {
        let data_keys = counted(*undecryptable, "data key");
        let message = format!(
            "the master key {name} cannot decrypt {data_keys}, because a different key with that name was used earlier"
        );
        let next = "Put the earlier key back into the key file, and restart the node (docs/how-to/keys.md).";
        problems.push(Problem::new(ProblemKind::MasterKeyMissing, Critical, message, next).about(name.as_str()));
    }
    problems
}

/// Whether a node can still read its key file and use Vault. The messages do not name the node.
pub fn of_key_sources(keys: &NodeKeys) -> Vec<Problem> {
    let mut problems = Vec::new();
    if let Some(error) = &keys.file_problem {
        let message = "the file of the master keys cannot be read, so the server would not start again";
        let problem = Problem::new(ProblemKind::MasterKeysUnavailable, Warning, message, "Restore the file.");
        problems.push(problem.about("key file").with_details([error.clone()]));
    }
    if let Some(error) = &keys.vault_problem {
        let message = "Vault cannot be used, so requests for the objects that it protects fail";
        let next = "Check that Vault is running and unsealed, and that the token is valid.";
        let problem = Problem::new(ProblemKind::MasterKeysUnavailable, Critical, message, next);
        problems.push(problem.about("Vault").with_details([error.clone()]));
    }
    problems
}

pub fn keys_differ(status: &KmsStatus) -> Option<Problem> {
    if status.is_uniform() {
        return None;
    }
    let message = "the gateways have different master keys, so some objects may be readable on only some of them";
    let next = "Give all nodes the same key file and Vault settings (see `cairn kms status`).";
    Some(Problem::new(ProblemKind::MasterKeysUnavailable, Warning, message, next))
}
