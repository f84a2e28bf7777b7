//! `cairn env`: prints the environment variables with which S3 clients connect as root.

use std::collections::BTreeMap;
use std::process::ExitCode;

use anyhow::Context as _;
use cairn_s3_client::signature::REGION;

use crate::connection::ConnectionArgs;
use crate::output;

pub fn run(args: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let target = args.local_targets()?.into_iter().next().context("no local node serves S3")?;
    let mut variables = BTreeMap::from([
        ("AWS_ACCESS_KEY_ID", target.access_key),
        ("AWS_SECRET_ACCESS_KEY", target.secret_key),
        ("AWS_ENDPOINT_URL", target.endpoint),
        ("AWS_DEFAULT_REGION", REGION.to_owned()),
    ]);
    variables.extend(target.session_token.map(|token| ("AWS_SESSION_TOKEN", token)));
    output::print(args.json, &variables, exports(&variables))?;
    Ok(ExitCode::SUCCESS)
}

/// Shell commands that set these variables.
pub fn exports(variables: &BTreeMap<&str, String>) -> String {
    variables.iter().map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"))).collect()
}
