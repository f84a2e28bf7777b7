//! Sends a command to the server that the AWS CLI uses in the same shell, or prints a notice if it goes to another server.
//!
//! | The command has | `AWS_ENDPOINT_URL` names | It uses |
//! |---|---|---|
//! | `--dir` or `--endpoint` | anything | that |
//! | neither | nothing, or the local server | the local server and its key |
//! | `CAIRN_DIR` or a similar variable | another server | the local server, with a notice |
//! | none of these | another server | that server with the exported key, if it is a Cairn server |

use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::Context as _;
use cairn_admin_api::client::{Trust, check_health};
use cairn_node::config::credentials::Credentials;
use cairn_node::config::state_dir::read_nodes;
use cairn_node::config::{host, peers_file};
use clap::Command;

use crate::connection::{named_directory, state_directory};
use crate::output;

const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

pub fn exported() -> Option<String> {
    variable("AWS_ENDPOINT_URL_S3").or_else(|| variable("AWS_ENDPOINT_URL"))
}

/// The endpoint of `aws`, from the environment or from its current profile.
pub fn configured() -> Option<String> {
    if variable("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS").is_some_and(|value| value.eq_ignore_ascii_case("true")) {
        return None;
    }
    let profile =
        variable("AWS_DEFAULT_PROFILE").or_else(|| variable("AWS_PROFILE")).unwrap_or_else(|| "default".to_owned());
    let of_file = |name: &str, default: &str| {
        let file = variable(name).or_else(|| Some(variable("HOME")? + default))?;
        let text = std::fs::read_to_string(file).ok()?;
        let setting = |section: &str, name: &str| {
            let lines =
                text.lines().map(str::trim).skip_while(|line| !line.starts_with(&format!("[{section}]"))).skip(1);
            let mut pairs = lines.take_while(|line| !line.starts_with('[')).filter_map(|line| line.split_once('='));
            pairs.find(|(key, _)| key.trim() == name).map(|(_, value)| value.trim().to_owned())
        };
        let of_profile = |name| setting(&format!("profile {profile}"), name).or_else(|| setting(&profile, name));
        let of_service = of_profile("services").and_then(|name| setting(&format!("services {name}"), "endpoint_url"));
        of_service.or_else(|| of_profile("endpoint_url"))
    };
    exported()
        .or_else(|| of_file("AWS_SHARED_CREDENTIALS_FILE", "/.aws/credentials"))
        .or_else(|| of_file("AWS_CONFIG_FILE", "/.aws/config"))
}

/// Adds `--endpoint` and `--ca` if the environment selects the server. The arguments must begin with the command's full name.
pub fn apply(definition: &mut Command, mut arguments: Vec<OsString>) -> anyhow::Result<Vec<OsString>> {
    let Some(url) = configured() else { return Ok(arguments) };
    let Ok(matches) = definition.try_get_matches_from_mut(&arguments) else { return Ok(arguments) };
    let (mut command, mut matches, mut depth) = (&*definition, &matches, 1);
    while let Some((name, inner)) = matches.subcommand() {
        command = command.find_subcommand(name).expect("the subcommand was parsed");
        (matches, depth) = (inner, depth + 1);
    }
    let accepts = |id: &str| command.get_arguments().any(|argument| argument.get_id() == id);
    let lacks = |id: &str| accepts(id) && !matches.contains_id(id);
    // Two commands always use the local server: `cairn env`, which prints new values for the AWS variables, and the health check
    // of a container.
    let is_local = command.get_name() == "env" || command.get_name() == "health" && host::is_image();
    if !lacks("dir") || !lacks("endpoint") || is_local {
        return Ok(arguments);
    }
    let dir = state_directory(None);
    let normalize = |url: &str| url.trim_end_matches('/').replace("://localhost:", "://127.0.0.1:");
    let mut local = read_nodes(&dir).into_iter().flatten().map(|node| node.s3).chain(peers_file::read(&dir));
    if local.any(|endpoint| normalize(&endpoint) == normalize(&url)) {
        return Ok(arguments);
    }
    if exported().is_none() || named_directory(None).is_some() {
        output::notice(format_args!("using the server in {}, although `aws` uses {url}", dir.display()));
        return Ok(arguments);
    }
    anyhow::ensure!(
        !accepts("s3_endpoint"),
        "AWS_ENDPOINT_URL could mean this server or the backup's: name this server with --dir or --endpoint"
    );
    anyhow::ensure!(
        Credentials::from_environment()?.is_none_or(|key| Some(key.access_key) == variable("AWS_ACCESS_KEY_ID")),
        "the root key in the environment may not be for {url}, which AWS_ENDPOINT_URL names: choose the server with --dir or --endpoint"
    );
    let bundle = variable("AWS_CA_BUNDLE").filter(|_| lacks("ca"));
    // Check that the endpoint is a Cairn server before a command sends it secrets. These three commands send none.
    if !["health", "report", "bench"].contains(&command.get_name()) {
        let ca = matches.get_one::<PathBuf>("ca").cloned().or(bundle.clone().map(PathBuf::from));
        let trust = ca.map_or(Trust::System, Trust::Authorities);
        super::block_on(async { Ok(check_health(&url, trust, true, PROBE_TIMEOUT).await?) }).with_context(|| {
            format!(
                "AWS_ENDPOINT_URL is {url}, but no Cairn server responds there (unset it, or use --dir or --endpoint)"
            )
        })?;
    }
    let options = [format!("--endpoint={url}")].into_iter().chain(bundle.map(|path| format!("--ca={path}")));
    arguments.splice(depth..depth, options.map(OsString::from));
    Ok(arguments)
}
