//! What `cairn dev --temp` adds to a development server (`docs/reference/temporary-server.md`).

mod directory;
mod parent;
mod seed;

use std::net::SocketAddr;

pub use self::directory::TemporaryDir;
pub(super) use self::directory::require_permanent;
pub use self::parent::Parent;
pub use self::seed::Seed;
use crate::config::console::ConsoleListen;
use crate::config::node::{NodeConfig, PUBLIC_SECRET_KEY};
use crate::terminal;

const ACCESS_KEY: &str = "cairn";

/// The memory budget of a temporary server. The usual default would assume that it has the machine to itself.
const MEMORY: &str = "1GiB";

/// Completes the settings of a temporary server in `dir`.
pub fn configure(config: &mut NodeConfig, dir: &TemporaryDir) -> anyhow::Result<()> {
    anyhow::ensure!(
        config.root_access_key.is_some() == config.root_secret_key.is_some(),
        "give both --root-access-key and --root-secret-key, or neither"
    );
    let host = config.s3_address().ip();
    if !host.is_loopback() && config.root_secret_key.is_none() {
        terminal::notice("the default root key is public, and other machines may reach this server");
    }
    config.is_temporary = true;
    config.state = dir.path().to_owned();
    config.root_access_key.get_or_insert_with(|| ACCESS_KEY.into());
    config.root_secret_key.get_or_insert_with(|| PUBLIC_SECRET_KEY.into());
    config.memory.get_or_insert_with(|| MEMORY.to_owned());
    config.timeouts.shutdown_delay_seconds = 0;
    // On loopback, give the console any free port, because another server may need the usual one. Otherwise keep the usual port,
    // which a container must know in order to publish it.
    if host.is_loopback() {
        config.console.listen.get_or_insert(ConsoleListen::At(SocketAddr::new(host, 0)));
    }
    Ok(())
}
