//! Bootstraps the cluster with its root key, and decides at each later start which root key is in force.
//!
//! ```text
//! the environment -> a root key in the log that can be decrypted -> credentials.json -> a new key (standalone), or wait (node)
//! ```
//!
//! A root key that cannot be decrypted is left in the log, so that restoring the right cluster file restores it.

use std::ops::ControlFlow;
use std::time::Duration;

use cairn_core::Geometry;
use cairn_iam::DecryptSecretError;
use cairn_iam::SecretCipher;
use cairn_metadata::{Client, StartError};
use cairn_state_machine::row::{Row, Table};
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::{Operation, Outcome, RowSource};
use minicbor::bytes::ByteVec;

use crate::config::credentials::Credentials;
use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::FIRST_VOTER;
use crate::drives::topology::new_drive;
use crate::environment::Environment;
use crate::runtime::metadata_store::MetadataStore;

/// How often a node without a usable root key checks whether another node has set one.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

#[derive(Debug, Clone, Default)]
pub struct RootKeySources {
    /// From the environment. It replaces the root key in the log.
    pub from_env: Option<Credentials>,
    /// From `credentials.json`. It is used only if the log has no root key that can be decrypted.
    pub saved: Option<Credentials>,
}

/// Waits until the metadata is ready, bootstrapping the cluster in `zone` if it is new, and returns the root key in
/// force.
pub async fn resolve(
    env: &Environment,
    store: &MetadataStore,
    locked: &LockedDrives,
    RootKeySources { from_env, saved }: RootKeySources,
    zone: String,
) -> anyhow::Result<Credentials> {
    let secret_cipher = SecretCipher::new(locked.secret().expose());
    match store.node.ready().await {
        Ok(()) => {}
        Err(StartError::NotBootstrapped) => {
            let key = from_env.clone().or(saved.clone()).unwrap_or_else(|| Credentials::generate(&*env.entropy));
            store.node.bootstrap(bootstrap_operation(env, locked, (&secret_cipher, &key), zone)?).await?;
            store.node.ready().await?;
        }
        Err(error) => return Err(error.into()),
    }
    let client = store.node.client(SessionKind::Gateway).await?;
    let known = decryptable_root_keys(&client.read().await?, &secret_cipher)?;
    let credentials = match (from_env, known.first(), saved) {
        (Some(key), ..) if known == [key.clone()] => key,
        (Some(key), ..) | (None, None, Some(key)) => replace(env, &client, &secret_cipher, key, known).await?,
        (None, Some(key), _) => key.clone(),
        (None, None, None) => wait_for_root_key(&client, &secret_cipher).await?,
    };
    client.close().await;
    Ok(credentials)
}

/// Makes `key` the only root key that this cluster secret can decrypt.
async fn replace(
    env: &Environment,
    client: &Client,
    secret_cipher: &SecretCipher,
    key: Credentials,
    known: Vec<Credentials>,
) -> anyhow::Result<Credentials> {
    if known.is_empty() {
        tracing::warn!(access_key = key.access_key, "no root key can be decrypted with this cluster file: setting one");
    }
    if client.read_only().is_some() {
        anyhow::bail!(
            "the root key cannot be set while the operation log is read-only: restore the missing drives, or start with \
             the original cluster.json and root key, or continue with --without"
        );
    }
    let encrypted = secret_cipher.encrypt(&key.access_key, &key.secret_key, &*env.entropy)?;
    let put =
        Operation::PutAccessKey { id: key.access_key.clone(), encrypted_secret: ByteVec::from(encrypted), root: true };
    let others = known.into_iter().filter(|other| other.access_key != key.access_key);
    let removals = others.map(|other| Operation::RemoveAccessKey { id: other.access_key });
    for outcome in client.propose(std::iter::once(put).chain(removals).collect()).await? {
        if let Outcome::Rejected(rejection) = outcome {
            anyhow::bail!("the root key cannot be replaced: {rejection}");
        }
    }
    Ok(key)
}

/// Waits until another node has set a root key. This node keeps voting meanwhile, because that node needs a quorum.
async fn wait_for_root_key(client: &Client, secret_cipher: &SecretCipher) -> anyhow::Result<Credentials> {
    tracing::warn!(
        "no root key can be decrypted with this cluster file: waiting until one is set. Start any node with \
         CAIRN_ROOT_ACCESS_KEY and CAIRN_ROOT_SECRET_KEY, or restore the old cluster.json on every node"
    );
    loop {
        if let Some(key) = decryptable_root_keys(&client.read_stale(), secret_cipher)?.into_iter().next() {
            return Ok(key);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

fn bootstrap_operation(
    env: &Environment,
    locked: &LockedDrives,
    (secret_cipher, key): (&SecretCipher, &Credentials),
    zone: String,
) -> anyhow::Result<Operation> {
    Ok(Operation::Bootstrap {
        cluster: locked.cluster(),
        node: locked.node(),
        zone,
        drives: locked.dirs().iter().map(|dir| new_drive(dir)).collect(),
        standard: Geometry::standard_for(locked.dirs().len()),
        access_key: key.access_key.clone(),
        encrypted_secret: ByteVec::from(secret_cipher.encrypt(&key.access_key, &key.secret_key, &*env.entropy)?),
        voter: FIRST_VOTER,
    })
}

fn decryptable_root_keys(rows: &impl RowSource, secret_cipher: &SecretCipher) -> anyhow::Result<Vec<Credentials>> {
    let mut roots = Vec::new();
    AccessKeyRow::scan(rows, &[Table::AccessKey as u8], |id, row| {
        roots.extend(row.root.then_some((id, row)));
        ControlFlow::Continue(())
    })?;
    let mut known = Vec::new();
    for (access_key, row) in roots {
        match secret_cipher.decrypt(&access_key, &row.encrypted_secret) {
            Ok(secret) => known.push(Credentials { access_key, secret_key: secret.to_string() }),
            Err(DecryptSecretError::Invalid { .. }) => {}
            Err(error @ DecryptSecretError::Newer { .. }) => return Err(error.into()),
        }
    }
    Ok(known)
}
