//! One-time links that log in to the web console.

use std::sync::Arc;

use cairn_admin_api::Empty;
use cairn_admin_api::api::console::LoginLink;
use cairn_admin_api::format::timestamp;
use cairn_gateway::ConsoleAddress;
use cairn_identity::{Caller, Directory};

use crate::api_error::{Result, conflict};

/// Needs no permission: the link grants only the caller's own rights, and becomes invalid with the caller's credentials.
pub(super) async fn link(
    (directory, console): (Arc<Directory>, Option<ConsoleAddress>),
    caller: Caller,
    Empty {}: Empty,
) -> Result<LoginLink> {
    let (url, port) = match console {
        Some(ConsoleAddress::Url(url)) => (Some(url), None),
        Some(ConsoleAddress::Port(port)) => (None, Some(port)),
        None => return Err(conflict("this node does not serve the console; start it with --console HOST:PORT")),
    };
    let (token, expires) = directory.login_link(&caller.principal)?;
    Ok(LoginLink { token, expires: timestamp(expires), url, port })
}
