//! Finalizes an upgrade.
//!
//! The metadata crate checks only that the Raft members support the new version. This handler also checks storage-only nodes,
//! because they too decode rows and chunks whose format depends on that version.

use std::cmp::Ordering;
use std::fmt::Display;
use std::sync::Arc;

use cairn_admin_api::api::upgrade::{FinalizeUpgradeRequest, UpgradeStatus};
use cairn_admin_api::grant::Scope;
use cairn_identity::INLINE_BYTES_MAX;
use cairn_metadata::Client;
use cairn_state_machine::batch::RELEASE_0_4_VERSION;
use cairn_state_machine::operation::{Guard, IdentityChange};
use cairn_state_machine::rows::identity::{Entity, EntityRow};
use cairn_state_machine::rows::standby::Site;
use cairn_state_machine::{Operation, Outcome, Row};

use crate::api_error::{Result, conflict};
use crate::status::probe::Probes;
use crate::status::upgrade::describe;
use crate::status::{StatusService, nodes};

const ENTITIES_PER_PAGE: usize = 100;

const WARNINGS_MAX: usize = 100;

pub(super) async fn finalize(
    service: Arc<StatusService>,
    FinalizeUpgradeRequest { version }: FinalizeUpgradeRequest,
) -> Result<UpgradeStatus> {
    let cluster = service.cluster_view.as_ref();
    let probes = Probes::of_alive(cluster).await;
    let read = async || {
        let view = service.client.read().await?;
        describe(&service, &view, &nodes::read(&view, &service.node.status(), cluster)?.1, &probes)
    };
    let before = read().await?;
    if version <= before.version {
        return Ok(before);
    }
    let blockers = before.blockers_of(version);
    if !blockers.is_empty() {
        return Err(conflict(format_args!(
            "cannot finalize the upgrade to version {version}: {}",
            blockers.join("; ")
        )));
    }
    // Earlier releases understand the updated grants. Updating them first lets a repeated request complete an interrupted one.
    let mut warnings = Vec::new();
    if before.version < RELEASE_0_4_VERSION && version >= RELEASE_0_4_VERSION {
        update_grants(&service.client, &mut warnings).await?;
    }
    service.client.finalize_upgrade(version).await?;
    tracing::info!(version, "finalized the upgrade: earlier state machine versions can no longer be used");
    Ok(UpgradeStatus { warnings, ..read().await? })
}

/// Gives the grants of earlier releases the actions that a new grant has. A standby receives them from its primary.
async fn update_grants(client: &Client, warnings: &mut Vec<String>) -> Result<()> {
    let mut skip = |entity: &Entity, reason: &dyn Display| {
        let (kind, name, account) = (entity.kind(), &entity.name, entity.account);
        let warning = format!("the grants of {kind} {name} in account {account} were not updated: {reason}");
        tracing::warn!(%kind, name, %account, %reason, "the grants of an identity were not updated");
        match warnings.len().cmp(&WARNINGS_MAX) {
            Ordering::Less => warnings.push(warning),
            Ordering::Equal => warnings.push("the server's log names further such identities".to_owned()),
            Ordering::Greater => {}
        }
    };
    if Site::write_refusal(&client.read().await?)?.is_some() {
        return Ok(());
    }
    let mut after = None;
    loop {
        let (page, decided_at) = {
            let view = client.read().await?;
            (EntityRow::page(&view, after.as_ref(), ENTITIES_PER_PAGE)?, view.index())
        };
        let Some((last, _)) = page.last() else { return Ok(()) };
        after = Some(*last);
        for (id, row) in page {
            let Some(entity) = with_updated_grants(&row.entity) else { continue };
            let bytes: usize = entity.inline_policies.iter().map(|(name, document)| name.len() + document.len()).sum();
            if bytes > INLINE_BYTES_MAX {
                skip(&entity, &"its inline policies would be too large. Move some of its grants to a group");
                continue;
            }
            // The guard keeps this from undoing a concurrent change, such as the removal of a grant.
            let guard = Guard { decided_at, access_key: None, bucket: None, object: None, entities: vec![id] };
            let update = IdentityChange::Update(id, Box::new(entity)).into();
            let outcomes = client.propose(vec![Operation::Guarded(guard, Box::new(update))]).await?;
            if let [Outcome::Rejected(rejection)] = &outcomes[..] {
                skip(&row.entity, &format_args!("{rejection}. Grant its access again"));
            }
        }
    }
}

/// `None` if the entity has no grant to update.
fn with_updated_grants(entity: &Entity) -> Option<Entity> {
    let mut updated = entity.clone();
    for (name, document) in &mut updated.inline_policies {
        if let Some(current) = Scope::updated_policy(name, document) {
            *document = current;
        }
    }
    (updated != *entity).then_some(updated)
}
