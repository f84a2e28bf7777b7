//! What `cairn secret` prints, and how it asks.

pub mod renew;

use cairn_core::clock::SystemClock;
use comfy_table::{Table, presets};

use crate::cli::{AdminArgs, RotateArgs};
use crate::client::{self, Question, Target};
use crate::output::status;
use cairn_node::admin::secret::{SECRET_PATH, Secrets};

/// Looks at what the nodes accept.
pub async fn status(args: &AdminArgs) -> anyhow::Result<Secrets> {
    let answer = client::any(&Target::find(args)?, SECRET_PATH, &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// Changes the secret.
pub async fn rotate(args: &RotateArgs) -> anyhow::Result<Secrets> {
    let query = client::query(&[("without", &args.without.join(","))]);
    let question = Question::change(SECRET_PATH, &query);
    let answer = client::one_of(&Target::find(&args.server)?, question, &*SystemClock::start()).await?;
    Ok(serde_json::from_slice(&answer)?)
}

/// What came of a change, for people.
pub fn rotated(secrets: &Secrets) -> String {
    let head = "the nodes have a new secret, and the old one opens nothing any more\n";
    let tail = "tokens from before are worth nothing: `cairn node token` prints new ones\n";
    format!("{head}{}{tail}", show(secrets))
}

/// The nodes and what their secrets are told apart by.
pub fn show(secrets: &Secrets) -> String {
    let mut table = Table::new();
    table.load_preset(presets::NOTHING);
    table.set_header(["NODE", "ADDRESS", "SECRET"]);
    for holder in &secrets.nodes {
        let accepted = match (&holder.problem, &holder.secrets[..]) {
            (Some(problem), _) => problem.clone(),
            (None, [newest, before]) => format!("{newest}, and still {before}: run `cairn secret rotate` again"),
            (None, accepted) => accepted.join(", "),
        };
        table.add_row([holder.node.clone(), holder.address.clone().unwrap_or_else(|| "-".to_owned()), accepted]);
    }
    status::lines(&table)
}
