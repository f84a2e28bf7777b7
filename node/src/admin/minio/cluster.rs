//! `mc admin info` and `mc quota`.

use cairn_admin_api::api::bucket::SetQuotaRequest;
use cairn_admin_api::api::drive::Drive;
use cairn_admin_api::api::status::ClusterStatus;
use cairn_admin_api::format::safety;
use cairn_core::Geometry;
use serde::Deserialize;
use serde_json::{Value, json};

use super::call::Call;
use crate::admin::bucket;
use crate::api_error::{Result, invalid};
use crate::status::for_operator;

pub(super) async fn info(call: Call) -> Result<Value> {
    let status = for_operator(&call.status).await?;
    let (verdict, headline) = (status.verdict(), safety::headline(&status));
    let ClusterStatus { version, cluster, standard, stored, nodes, drives, .. } = status;
    let is_online = |drive: &Drive| !verdict.failed_drives.contains(&drive.id);
    let describe = |drive: &Drive| {
        let used = drive.allocated_bytes.unwrap_or(drive.bytes);
        let available = drive.available_bytes.unwrap_or(0);
        json!({
            "endpoint": drive.label,
            "path": drive.path,
            "uuid": drive.id,
            "state": if is_online(drive) { "ok" } else { "offline" },
            "usedspace": used,
            "availspace": available,
            "totalspace": used.saturating_add(available),
        })
    };
    let servers = nodes.iter().map(|node| {
        json!({
            "endpoint": node.name(),
            "state": if node.is_alive() { "online" } else { "offline" },
            // The version is the only free text that mc prints, so it carries the verdict too.
            "version": format!("Cairn {version} ({headline})"),
            "is_leader": node.is_leader,
            "drives": drives.iter().filter(|drive| drive.node == node.id).map(describe).collect::<Value>(),
        })
    });
    let online = drives.iter().filter(|drive| is_online(drive)).count();
    let parity = standard.parse().ok().map(Geometry::tolerance);
    Ok(json!({
        "mode": "online",
        "deploymentID": cluster,
        "buckets": {"count": stored.buckets},
        "objects": {"count": stored.objects},
        "versions": {"count": stored.versions},
        "usage": {"size": stored.bytes},
        "backend": {
            "backendType": "Erasure",
            "onlineDisks": online,
            "offlineDisks": drives.len() - online,
            "standardSCParity": parity,
        },
        "servers": servers.collect::<Value>(),
    }))
}

pub(super) async fn get_quota(call: Call) -> Result<Value> {
    let (_, row) = bucket::find(&call.status.client.read().await?, call.required("bucket")?)?;
    let bytes = row.quota.and_then(|quota| quota.bytes);
    Ok(bytes.map_or_else(|| json!({}), |bytes| json!({"quota": bytes, "size": bytes, "quotatype": "hard"})))
}

/// Zero means no limit.
#[derive(Default, Deserialize)]
#[serde(default)]
struct Quota {
    size: u64,
    /// The former name of `size`.
    quota: u64,
    rate: u64,
    requests: u64,
}

pub(super) async fn set_quota(call: Call) -> Result<Value> {
    let Quota { size, quota, rate, requests } = call.json()?;
    if rate != 0 || requests != 0 {
        return Err(invalid("rates in a quota are not supported; see `cairn limit set --help`"));
    }
    let bytes = Some([size, quota].into_iter().find(|bytes| *bytes != 0));
    let request = SetQuotaRequest { bucket: call.required("bucket")?.to_owned(), bytes, objects: None };
    bucket::change_quota(&call.status.client, &request).await.map(|()| Value::Null)
}
