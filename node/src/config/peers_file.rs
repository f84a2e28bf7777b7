//! `peers.json`: the S3 endpoints of the other nodes, so that commands still work when the local node does not respond.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use cairn_cluster::{Liveness, Members};
use cairn_core::task::essential;
use cairn_core::watch;
use tokio_util::task::AbortOnDropHandle;

use crate::config::tls;

const FILE: &str = "peers.json";

/// The most endpoints that are listed. A command probes all of them at once.
const PEERS_MAX: usize = 16;

/// The endpoints listed in a node's directory. The file is only a fallback, so one that cannot be read counts as empty.
pub fn read(dir: &Path) -> Vec<String> {
    std::fs::read(dir.join(FILE)).ok().and_then(|text| serde_json::from_slice(&text).ok()).unwrap_or_default()
}

/// Keeps the file current until the handle is dropped.
pub fn maintain(dir: PathBuf, mut members: watch::Receiver<Arc<Members>>) -> AbortOnDropHandle<()> {
    AbortOnDropHandle::new(tokio::spawn(essential("peers file", async move {
        let mut written = Vec::new();
        loop {
            let current = endpoints(&members.borrow_and_update());
            if current != written {
                match write(&dir, &current) {
                    Ok(()) => written = current,
                    Err(error) => {
                        tracing::warn!(%error, dir = %dir.display(), file = FILE, "cannot write the list of peers")
                    }
                }
            }
            if members.changed().await.is_err() {
                return;
            }
        }
    })))
}

/// Advice for a user whose command reached a node without a gateway: where to send it instead.
pub fn advice(endpoints: &[String]) -> String {
    let known = if endpoints.is_empty() { "URL".to_owned() } else { endpoints[..endpoints.len().min(3)].join(" or ") };
    format!("run the command on a node that has the role `gateway`, or use --endpoint {known}")
}

pub fn endpoints(members: &Members) -> Vec<String> {
    let known = members.0.values().filter(|member| member.liveness != Liveness::Dead);
    let endpoints = known.filter_map(|member| {
        let profile = member.info.as_ref()?;
        Some(tls::endpoint(profile.s3?, profile.tls))
    });
    endpoints.take(PEERS_MAX).collect()
}

fn write(dir: &Path, endpoints: &[String]) -> io::Result<()> {
    // The temporary name includes the process id, because several nodes may share the directory.
    let temporary = dir.join(format!(".{FILE}.{}", std::process::id()));
    std::fs::write(&temporary, serde_json::to_vec_pretty(endpoints)?)?;
    std::fs::rename(&temporary, dir.join(FILE))
}
