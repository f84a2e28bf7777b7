//! Bootstraps the cluster with its root key, and decides at each later start which root key is in force.
//!
//! ```text
//! the environment -> a root key in the log that can be decrypted -> credentials.json -> a new key (standalone), or wait (node)
//! ```
//!
//! A root key that cannot be decrypted stays in the log until a configured key replaces it, so that restoring the right cluster
//! file restores it.
//!
//! Settings can be outdated, or shared with the other site, so they must not bring a revoked key back: see [`decide`].

use std::cmp::Reverse;
use std::convert::Infallible;
use std::path::Path;
use std::time::Duration;

use cairn_core::Geometry;
use cairn_iam::{DecryptSecretError, SecretCipher};
use cairn_metadata::{Client, StartError};
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::operation::IdentityChange;
use cairn_state_machine::row::Row;
use cairn_state_machine::rows::access_key::AccessKeyRow;
use cairn_state_machine::rows::identity::{EntityId, LinkRow, LinkSource};
use cairn_state_machine::rows::session::SessionKind;
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::{Operation, Outcome, Rejection, RowSource};
use minicbor::bytes::ByteVec;
use tokio::task::spawn_blocking;

use crate::api_error::commit;
use crate::config::credentials::{Credentials, new_site_key};
use crate::config::state_dir;
use crate::drives::locked::LockedDrives;
use crate::drives::raft_identity::FIRST_VOTER;
use crate::drives::topology::new_drive;
use crate::environment::Environment;
use crate::maintenance::secret_rotation::new_salt;
use crate::metadata_store::MetadataStore;
use crate::start::failure::{StartFailure, StartRefusal};

/// How often a node without a usable root key checks whether another node has set one.
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// How often the key in `credentials.json` is compared with the log.
const SAVED_KEY_INTERVAL: Duration = Duration::from_secs(1);

const GUESSABLE_SECRET: &str = "the secret of the new root key is easy to guess, and anyone who can reach the S3 port can try. \
    Start with a new CAIRN_ROOT_ACCESS_KEY, and a CAIRN_ROOT_SECRET_KEY from `openssl rand -hex 20`";

const ROOT_KEY_RESET: &str = "the configured root key has replaced all root keys. After a theft, that is only the first step: \
    see docs/how-to/after-a-leak.md";

#[derive(Debug, Clone, Default)]
pub struct RootKeySources {
    /// The key from the environment. If the log lacks it, it replaces all root keys, unless there is a reason to ignore it.
    pub from_env: Option<Credentials>,
    /// From `credentials.json`. It is added to the log only if that has no root key that can be decrypted.
    pub saved: Option<Credentials>,
    /// This process has served before, so `from_env` may be older than the settings.
    pub is_restart: bool,
    /// A cluster gets a new secret only on purpose, as after a theft, so it never sets a key of the old secret again. A standalone
    /// server must: it gets a new secret whenever it starts without its state directory.
    pub is_cluster: bool,
    /// The node is new to its cluster, so it may not replace the root key.
    pub is_joining: bool,
    /// The cluster secret comes from the settings, and no cluster file confirms it. It may be wrong, so the start is refused
    /// unless it decrypts a root key.
    pub is_secret_unconfirmed: bool,
    /// Whether to warn if the key from the environment is new and easy to guess. Development servers do not.
    pub warns_if_guessable: bool,
}

/// The root key in force.
#[derive(Debug)]
pub struct RootKey {
    pub credentials: Credentials,
    /// Set if the key in the settings was ignored. The text is worded to follow the node's name.
    pub warning: Option<String>,
    /// What to print once about a key that this start has set.
    pub notices: Vec<String>,
}

/// The first node of a new cluster.
#[derive(Debug)]
pub struct Founder {
    pub zone: String,
    /// Whether its drives take chunks, and not only the metadata.
    pub stores_chunks: bool,
}

/// Waits until the metadata is ready, bootstrapping the cluster if it is new, and returns the root key in
/// force.
pub async fn resolve(
    env: &Environment,
    store: &MetadataStore,
    locked: &LockedDrives,
    sources: RootKeySources,
    founder: Founder,
) -> Result<RootKey, StartFailure> {
    let secret_cipher = SecretCipher::new(locked.secret().expose());
    let mut is_bootstrapped_now = false;
    match store.node.ready().await {
        Ok(()) => {}
        Err(StartError::NotBootstrapped) => {
            let key = sources.from_env.clone().or(sources.saved.clone());
            let key = key.unwrap_or_else(|| Credentials::generate(&*env.entropy));
            let bootstrap = bootstrap_operation(env, locked, (&secret_cipher, &key), founder)?;
            store.node.bootstrap(bootstrap).await.map_err(anyhow::Error::from)?;
            store.node.ready().await?;
            is_bootstrapped_now = true;
        }
        Err(error) => return Err(error.into()),
    }
    choose(env, store, secret_cipher, sources, is_bootstrapped_now)
        .await?
        .ok_or(StartFailure::Refused(StartRefusal::WrongSecret))
}

/// Returns `None` if the cluster secret is unconfirmed and decrypts no root key.
async fn choose(
    env: &Environment,
    store: &MetadataStore,
    secret_cipher: SecretCipher,
    sources: RootKeySources,
    is_bootstrapped_now: bool,
) -> anyhow::Result<Option<RootKey>> {
    let RootKeySources { mut from_env, mut saved, is_restart, is_cluster, is_joining, is_secret_unconfirmed, .. } =
        sources;
    let client = store.node.client(SessionKind::Gateway).await?;
    let view = client.read().await?;
    let known = decryptable_root_keys(&view, &secret_cipher)?;
    if known.is_empty() && is_secret_unconfirmed {
        return Ok(None);
    }
    let (was_paired, mut warning) = (Site::read(&view)?.is_some(), None);
    let enabled = Vec::from_iter(enabled_root_keys(&view)?.into_iter().map(|(id, _)| id));
    let status_of = |id: &String| -> anyhow::Result<IdStatus> {
        Ok(match AccessKeyRow::get(&view, id)?.filter(|row| row.is_root()) {
            None => IdStatus::Unused,
            Some(row) if !row.active => IdStatus::Revoked,
            Some(_) if known.iter().any(|key| key.access_key == *id) => IdStatus::InForce,
            Some(_) if is_cluster => IdStatus::Revoked,
            Some(_) => IdStatus::Undecryptable,
        })
    };
    let new_id = from_env.as_ref().filter(|key| !known.contains(key)).map(|key| key.access_key.clone());
    let decision = new_id.as_ref().map(status_of).transpose()?.map(|status| decide(status, was_paired, is_restart));
    if let (Some(id), Some(Decision::Ignore(reason))) = (new_id, decision) {
        // Start anyway, because this site may be the only one that is left. But the operator may have configured the key in order
        // to revoke a stolen one, and must learn that this has not happened.
        tracing::warn!(access_key = id, "ignoring CAIRN_ROOT_ACCESS_KEY: this root key is not in force");
        warning = Some(format!(
            "has ignored its configured root key {id} at its start, because {reason}. Restart the node with a current key, or none"
        ));
        from_env = None;
    }
    saved = match saved {
        Some(key) if was_paired && !known.contains(&key) => None,
        Some(key) if status_of(&key.access_key)? == IdStatus::Revoked => Some(Credentials::generate(&*env.entropy)),
        saved => saved,
    };
    let lacks_site_key = was_paired && Credentials::site_key(&view, &secret_cipher)?.is_none();
    drop(view);
    if lacks_site_key && client.read_only().is_none() {
        tracing::warn!("the site key cannot be decrypted with this cluster file: generating a new one");
        commit(&client, vec![new_site_key(&*env.entropy, &secret_cipher)?]).await?;
    }
    let mut notices = Vec::new();
    let new_key = from_env.as_ref().filter(|key| is_bootstrapped_now || !known.contains(key));
    if sources.warns_if_guessable && new_key.is_some_and(Credentials::is_easy_to_guess) {
        notices.push(GUESSABLE_SECRET.to_owned());
    }
    let credentials = match (from_env, known.first(), saved) {
        (Some(key), ..) | (None, _, Some(key)) if known.contains(&key) => key,
        // Do not let a joining node replace the root key: a mistake in its settings would lock out all clients.
        (Some(_), Some(_), _) if is_joining => anyhow::bail!(
            "the configured root key is not a root key of the cluster that this node joins: give it the same key as the \
             other nodes, or none"
        ),
        (Some(key), ..) if decision == Some(Decision::ReplaceAll) => {
            notices.push(ROOT_KEY_RESET.to_owned());
            replace(env, &client, &secret_cipher, key, enabled).await?
        }
        (Some(key), ..) | (None, None, Some(key)) => replace(env, &client, &secret_cipher, key, Vec::new()).await?,
        (None, Some(key), _) => key.clone(),
        (None, None, None) => wait_for_root_key(&client, &secret_cipher).await?,
    };
    client.close().await;
    Ok(Some(RootKey { credentials, warning, notices }))
}

/// What the log knows about the id of a root key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum IdStatus {
    Unused,
    InForce,
    /// The key was set with another cluster file of this standalone server. A new cluster file alone revokes nothing.
    Undecryptable,
    /// The key was removed, replaced or disabled, or was set with an earlier secret of this cluster.
    Revoked,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Decision {
    /// Reset the root key: set this one, and revoke all others.
    ReplaceAll,
    /// The cluster file was lost or restored. That is not a reset, so the other root keys are kept.
    Add,
    Ignore(&'static str),
}

/// Decides what to do with a configured root key that is not in force.
fn decide(id: IdStatus, was_paired: bool, is_restart: bool) -> Decision {
    match id {
        // The other site may have revoked the key, and does not copy the record of that.
        _ if was_paired => Decision::Ignore(
            "settings change no key of a site that has or had a standby. Use `cairn key add --root` and `cairn key rm KEY` \
             (KEY is in `cairn key ls`) at the primary. After a theft, first run `cairn standby rm --force` and \
             `cairn standby set --new-site-key`, and stop the standby",
        ),
        IdStatus::Revoked => Decision::Ignore(
            "a key with that id was removed, replaced or disabled, or needs another cluster.json. A new root key needs a new id",
        ),
        _ if is_restart => Decision::Ignore("it was replaced while the process was running"),
        IdStatus::Unused | IdStatus::InForce => Decision::ReplaceAll,
        IdStatus::Undecryptable => Decision::Add,
    }
}

/// Stores `key`, and revokes the `replaced` root keys.
async fn replace(
    env: &Environment,
    client: &Client,
    secret_cipher: &SecretCipher,
    key: Credentials,
    replaced: Vec<String>,
) -> anyhow::Result<Credentials> {
    let id = key.access_key.clone();
    // Refuse a user's access key before proposing anything. The proposal below would remove the old root keys even if the new one
    // were rejected.
    if AccessKeyRow::get(&client.read_stale(), &id)?.is_some_and(|row| !row.is_root()) {
        anyhow::bail!("{id} is the access key of a user: configure another one as the root key");
    }
    if client.read_only().is_some() {
        anyhow::bail!(
            "the root key cannot be set while the operation log is read-only: restore the missing drives, or start with \
             the original cluster.json and root key, or continue with --without"
        );
    }
    if replaced.is_empty() {
        tracing::warn!(access_key = id, "setting a root key for this cluster file");
    } else {
        tracing::warn!(access_key = id, ?replaced, "the configured root key replaces all root keys");
    }
    let encrypted_secret = ByteVec::from(secret_cipher.encrypt(&id, &key.secret_key, &*env.entropy)?);
    let mut operations = vec![Operation::PutRootKey { id, encrypted_secret }];
    // The thief of a root key can have obtained the cluster secret, with which temporary keys can be forged.
    let ends_sessions = !replaced.is_empty() && client.machine_version() >= RELEASE_0_4_VERSION;
    for other in replaced.into_iter().filter(|other| *other != key.access_key) {
        operations.push(IdentityChange::RetireKey(other).into());
    }
    if ends_sessions {
        tracing::warn!("the reset of the root key ends all temporary keys and console logins");
        operations.push(new_salt(&*env.entropy));
    }
    for outcome in client.propose(operations).await? {
        // An unknown key was just removed by another node that starts with the same settings.
        if let Outcome::Rejected(rejection) = outcome
            && !matches!(rejection, Rejection::Unknown { .. })
        {
            anyhow::bail!("the root key cannot be replaced: {rejection}");
        }
    }
    Ok(key)
}

/// Waits until another node has set a root key. This node keeps voting meanwhile, because that node needs a quorum.
async fn wait_for_root_key(client: &Client, secret_cipher: &SecretCipher) -> anyhow::Result<Credentials> {
    tracing::warn!(
        "no root key can be decrypted with this cluster file: waiting until one is set. Start any node with a new \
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
    founder: Founder,
) -> anyhow::Result<Operation> {
    let dirs = if founder.stores_chunks { locked.dirs() } else { &[] };
    Ok(Operation::Bootstrap {
        cluster: locked.cluster(),
        node: locked.node(),
        zone: founder.zone,
        drives: dirs.iter().map(|dir| new_drive(dir)).collect(),
        standard: Geometry::standard_for(dirs.len()),
        access_key: key.access_key.clone(),
        encrypted_secret: ByteVec::from(secret_cipher.encrypt(&key.access_key, &key.secret_key, &*env.entropy)?),
        voter: FIRST_VOTER,
    })
}

fn enabled_root_keys(rows: &impl RowSource) -> anyhow::Result<Vec<(String, AccessKeyRow)>> {
    let (root, mut keys) = (EntityId::DEFAULT_ACCOUNT, Vec::new());
    for source in LinkRow::sources(rows, (root, root), None, usize::MAX)? {
        let LinkSource::Key(id) = source else { continue };
        keys.extend(AccessKeyRow::get(rows, &id)?.filter(|row| row.active).map(|row| (id, row)));
    }
    Ok(keys)
}

/// The enabled root keys that can be decrypted, newest first and the site key last.
fn decryptable_root_keys(rows: &impl RowSource, secret_cipher: &SecretCipher) -> anyhow::Result<Vec<Credentials>> {
    let mut known = Vec::new();
    for (access_key, row) in enabled_root_keys(rows)? {
        match secret_cipher.decrypt(&access_key, &row.encrypted_secret) {
            Ok(secret) => known.push((
                (row.is_site_key.is_none(), row.created),
                Credentials { access_key, secret_key: secret.to_string() },
            )),
            Err(DecryptSecretError::Invalid { .. }) => {}
            Err(error @ DecryptSecretError::Newer { .. }) => return Err(error.into()),
        }
    }
    known.sort_by_key(|(rank, _)| Reverse(*rank));
    Ok(known.into_iter().map(|(_, key)| key).collect())
}

/// Replaces the key in `credentials.json` when it is removed or disabled, so that local commands keep working on every node.
pub(crate) async fn keep_saved(client: &Client, secret_cipher: &SecretCipher, dir: &Path) -> Infallible {
    let mut failing = false;
    loop {
        let result = update_saved(client, secret_cipher, dir).await;
        if let (Err(error), false) = (&result, failing) {
            tracing::warn!(%error, dir = %dir.display(), "cannot update the root key in credentials.json");
        }
        failing = result.is_err();
        client.idle().sleep(SAVED_KEY_INTERVAL).await;
    }
}

/// The root keys that may be saved for `cairn env`. Clients need a key that works at both sites of a pair, so the site key is
/// included only if there is no other key.
fn keys_for_clients(rows: &impl RowSource, secret_cipher: &SecretCipher) -> anyhow::Result<Vec<Credentials>> {
    let mut keys = Vec::new();
    for key in decryptable_root_keys(rows, secret_cipher)? {
        if keys.is_empty() || AccessKeyRow::require(rows, &key.access_key)?.is_site_key.is_none() {
            keys.push(key);
        }
    }
    Ok(keys)
}

async fn update_saved(client: &Client, secret_cipher: &SecretCipher, dir: &Path) -> anyhow::Result<()> {
    let (site_key, state) = (Credentials::site_key(&client.read_stale(), secret_cipher)?, dir.to_owned());
    spawn_blocking(move || state_dir::save_site_key(&state, site_key.as_ref())).await??;
    let (reading, writing) = (dir.to_owned(), dir.to_owned());
    let Some(saved) = spawn_blocking(move || Credentials::read(&reading)).await?? else { return Ok(()) };
    if keys_for_clients(&client.read_stale(), secret_cipher)?.contains(&saved) {
        return Ok(());
    }
    // Check again with a linearizable read, because the saved key may be newer than the local rows.
    let known = keys_for_clients(&client.read().await?, secret_cipher)?;
    if let Some(newest) = known.first().filter(|_| !known.contains(&saved)).cloned() {
        spawn_blocking(move || state_dir::save_root_key(&writing, &newest)).await??;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn configured_key_is_set_only_at_the_first_start_of_a_site_without_a_standby() {
        for (id, expected) in [
            (IdStatus::Unused, Some(Decision::ReplaceAll)),
            (IdStatus::InForce, Some(Decision::ReplaceAll)),
            (IdStatus::Undecryptable, Some(Decision::Add)),
            (IdStatus::Revoked, None),
        ] {
            let change = |was_paired, is_restart| {
                Some(decide(id, was_paired, is_restart)).filter(|it| !matches!(it, Decision::Ignore(_)))
            };
            assert_eq!(change(false, false), expected, "{id:?}");
            assert_eq!([change(true, false), change(false, true), change(true, true)], [None; 3], "{id:?}");
        }
    }
}
