//! `cairn console`: prints a one-time link that logs in to the web console.

use anyhow::Context as _;

use crate::connection::{ConnectionArgs, console_link};
use crate::output;

pub async fn run(args: ConnectionArgs) -> anyhow::Result<()> {
    args.wait_for_container();
    let mut first_error = None;
    for target in args.targets()? {
        match console_link(target).await {
            Ok(link) => {
                output::print(args.json, &link, format!("{}\n", link.url))?;
                if !args.json {
                    output::notice(format_args!("the link logs in once, and expires at {}", link.expires));
                }
                return Ok(());
            }
            Err(error) => first_error = first_error.or(Some(error)),
        }
    }
    Err(first_error.context("no node serves S3")?)
}
