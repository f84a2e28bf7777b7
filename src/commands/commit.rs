//! `cairn commit`.

use std::io::Read as _;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_admin_api::client::HttpRequest;
use cairn_core::BucketName;
use cairn_core::entropy::SystemEntropy;
use cairn_core::units::MIB;
use clap::Args;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::connection::ConnectionArgs;
use crate::output::{self, Table};

/// The server's limit on the size of a commit's JSON document.
const DOCUMENT_BYTES_MAX: u64 = MIB;

#[derive(Debug, Args)]
pub struct CommitArgs {
    /// The bucket
    bucket: String,
    /// The JSON file, or - for standard input
    file: PathBuf,
    /// Idempotency token: for an hour, repeating the commit returns the first result [default: the file's, or a random one]
    #[arg(long)]
    token: Option<String>,
    #[command(flatten)]
    connection: ConnectionArgs,
}

/// The JSON document of a commit. Its members are untyped here, because the server validates them.
#[derive(Debug, Deserialize, Serialize)]
#[serde(deny_unknown_fields)]
struct Document {
    token: Option<String>,
    members: Vec<Map<String, Value>>,
}

fn read(source: impl std::io::Read, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    source.take(bytes_max + 1).read_to_end(&mut bytes)?;
    ensure!(
        bytes.len() as u64 <= bytes_max,
        "a commit has at most 1 MiB, including its bodies in base64; upload large objects to temporary keys, and copy them in the commit"
    );
    Ok(bytes)
}

fn read_file(path: &Path, bytes_max: u64) -> anyhow::Result<Vec<u8>> {
    let bytes = std::fs::File::open(path).map_err(Into::into).and_then(|file| read(file, bytes_max));
    bytes.with_context(|| format!("cannot read {}", path.display()))
}

/// Reads the document, and replaces each `file` with that file's content. Paths are relative to the document.
fn load(path: &Path) -> anyhow::Result<Document> {
    let text = match path == Path::new("-") {
        true => read(std::io::stdin(), DOCUMENT_BYTES_MAX)?,
        false => read_file(path, DOCUMENT_BYTES_MAX)?,
    };
    let mut document: Document = serde_json::from_slice(&text).context("the commit is malformed")?;
    let mut bytes_left = DOCUMENT_BYTES_MAX / 4 * 3;
    for (position, member) in document.members.iter_mut().enumerate() {
        let Some(file) = member.remove("file") else { continue };
        let file = file.as_str().filter(|_| !member.contains_key("text") && !member.contains_key("base64"));
        let file = file.with_context(|| format!("members[{position}]: file must be a path, and the only body"))?;
        let body = read_file(&path.parent().unwrap_or(path).join(file), bytes_left)?;
        bytes_left -= body.len() as u64;
        member.insert("base64".into(), BASE64.encode(body).into());
    }
    Ok(document)
}

pub async fn run(CommitArgs { bucket, file, token, connection }: CommitArgs) -> anyhow::Result<()> {
    let (bucket, mut document) = (BucketName::new(bucket)?, load(&file)?);
    // Always set an idempotency token: without a response, the client repeats the request on another node.
    let token = token.or(document.token).unwrap_or_else(|| format!("{:032x}", SystemEntropy::shared().next_u128()));
    document.token = Some(token.clone());
    let body = serde_json::to_vec(&document)?.into();
    let request = HttpRequest::s3("POST".parse()?, format!("/{bucket}"), "cairn-commit=".into(), body);
    let client = connection.client()?;
    let result: Value = match client.send_any(&request).await {
        Ok((_, body)) => serde_json::from_slice(&body)?,
        Err(error) if error.should_try_another_node() => {
            return Err(error).context(format!("the outcome is unknown; repeat the command with --token {token}"));
        }
        Err(error) => return Err(error).context("the commit was refused"),
    };
    let mut table = Table::new(&["KEY", "VERSION", "ETAG", "REVISION"]);
    for member in result["members"].as_array().into_iter().flatten() {
        let field = |name| member[name].as_str().unwrap_or("-");
        table.row(&[&output::escape(field("key")), field("version"), field("etag"), field("revision")]);
    }
    let verb = if result["replayed"] == true { "Already committed" } else { "Committed" };
    output::print(connection.json, &result, format!("{verb} at index {}.\n{}", result["index"], table.render()))
}
