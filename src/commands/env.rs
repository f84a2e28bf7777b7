//! `cairn env`: prints the environment variables with which S3 clients connect as root.

use std::collections::BTreeMap;
use std::path::PathBuf;

use anyhow::Context as _;
use cairn_admin_api::client::{Target, Trust};
use cairn_gateway::tls;
use cairn_node::config::state_dir::read_nodes;
use cairn_s3_client::signature::REGION;

use crate::connection::ConnectionArgs;
use crate::output;

pub fn run(args: &ConnectionArgs) -> anyhow::Result<()> {
    args.wait_for_container();
    let target = args.local_targets()?.into_iter().next().context("no local node serves S3")?;
    let mut variables = server_variables(args, &target)?;
    variables.insert("AWS_ACCESS_KEY_ID", target.access_key);
    variables.insert("AWS_SECRET_ACCESS_KEY", target.secret_key);
    variables.extend(target.session_token.map(|token| ("AWS_SESSION_TOKEN", token)));
    let mut script = exports(&variables);
    if !variables.contains_key("AWS_SESSION_TOKEN") {
        // Otherwise clients would combine this key with the token of an earlier login, and be refused.
        script.push_str("unset AWS_SESSION_TOKEN\n");
    }
    output::print(args.json, &variables, script)
}

/// The environment variables that are the same for every access key.
pub fn server_variables(args: &ConnectionArgs, target: &Target) -> anyhow::Result<BTreeMap<&'static str, String>> {
    let nodes = if args.endpoint.is_some() { Vec::new() } else { read_nodes(&args.directory())? };
    let region = nodes.into_iter().find_map(|node| node.region).unwrap_or_else(|| REGION.to_owned());
    // In the container image, prefer the public URL: the image has no S3 client, so the variables are used outside.
    let public_url = std::env::var("CAIRN_S3_URL")
        .ok()
        .filter(|url| !url.is_empty() && cairn_node::config::host::is_image() && args.endpoint.is_none());
    // boto3 reads the region only from the first variable, and the SDKs for JavaScript and Java only from the second.
    let mut variables = BTreeMap::from([
        ("AWS_DEFAULT_REGION", region.clone()),
        ("AWS_REGION", region),
        ("AWS_ENDPOINT_URL", public_url.unwrap_or_else(|| target.endpoint.clone())),
    ]);
    // Clients prefer `AWS_ENDPOINT_URL_S3` to `AWS_ENDPOINT_URL`, so replace it too, or they would go to the previous server.
    if std::env::var_os("AWS_ENDPOINT_URL_S3").is_some() {
        variables.insert("AWS_ENDPOINT_URL_S3", variables["AWS_ENDPOINT_URL"].clone());
    }
    if let Some(path) = ca_bundle(target) {
        variables.insert("AWS_CA_BUNDLE", std::path::absolute(path)?.display().to_string());
    }
    Ok(variables)
}

/// The file for `AWS_CA_BUNDLE`. A bundle replaces the client's root certificates, so the server's own chain can serve as one
/// only if it includes its root. A chain from a public authority does not.
fn ca_bundle(target: &Target) -> Option<&PathBuf> {
    match &target.trust {
        Trust::Authorities(path) => Some(path),
        Trust::Pinned(path) => match tls::contains_root(path) {
            Ok(contains_root) => contains_root.then_some(path),
            Err(error) => {
                output::notice(format_args!("AWS_CA_BUNDLE is not set: {error}"));
                None
            }
        },
        Trust::System | Trust::Insecure => None,
    }
}

/// Shell commands that set these variables.
pub fn exports(variables: &BTreeMap<&str, String>) -> String {
    variables.iter().map(|(name, value)| format!("export {name}='{}'\n", value.replace('\'', r"'\''"))).collect()
}
