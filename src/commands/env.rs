//! `cairn env`: the environment variables with which S3 clients reach a server as root.

use std::collections::BTreeMap;

use anyhow::Context as _;

use crate::cli::AdminArgs;
use crate::client::Target;

/// The variables by name.
pub fn variables(args: &AdminArgs) -> anyhow::Result<BTreeMap<&'static str, String>> {
    let target = Target::local(args)?.into_iter().next().context("no node here serves S3")?;
    Ok(BTreeMap::from([
        ("AWS_ACCESS_KEY_ID", target.credentials.access_key),
        ("AWS_SECRET_ACCESS_KEY", target.credentials.secret_key),
        ("AWS_ENDPOINT_URL", target.endpoint),
        ("AWS_DEFAULT_REGION", crate::client::signature::REGION.to_owned()),
    ]))
}

/// The variables as commands for a POSIX shell.
pub fn exports(variables: &BTreeMap<&'static str, String>) -> String {
    variables.iter().map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"))).collect()
}
