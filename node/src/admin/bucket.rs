//! Bucket usage, compression, quotas and bucket limits. The state machine enforces the quotas and limits; these handlers only read and set them.

use cairn_admin_api::api::bucket::{
    Bucket, BucketLimit, BucketLimitRequest, BucketPage, Compression, ListBucketsRequest, SetBucketLimitRequest,
    SetCompressionRequest, SetQuotaRequest,
};
use cairn_admin_api::{ApiError, ErrorCode};
use cairn_core::{BucketId, BucketName};
use cairn_gateway::host::Hosts;
use cairn_iam::entity;
use cairn_metadata::{Client, View, query};
use cairn_state_machine::rows::bucket::{BucketLedgerRow, BucketRow, Quota, Versioning};
use cairn_state_machine::rows::config::{BucketCompression, BucketConfig, BucketConfigRow, ConfigKind};
use cairn_state_machine::rows::history::HistoryRow;
use cairn_state_machine::rows::identity::{EntityId, EntityKind};
use cairn_state_machine::rows::owner::{EVERY_OWNER, OwnerRow};
use cairn_state_machine::rows::upload::BucketUploadsRow;
use cairn_state_machine::rows::website::WebsiteHostRow;
use cairn_state_machine::{Operation, Row};

use crate::api_error::{AdminError, Result, commit, invalid, not_found};

const PAGE_MAX: usize = 1000;

pub(super) async fn list((client, names): (Client, Hosts), request: ListBucketsRequest) -> Result<BucketPage> {
    let parse =
        |name: Option<String>| name.filter(|it| !it.is_empty()).map(BucketName::new).transpose().map_err(invalid);
    let (after, from) = (parse(request.after)?, parse(request.from)?);
    if after.is_some() && from.is_some() {
        return Err(invalid("after and from cannot be combined"));
    }
    let (view, limit) = (client.read().await?, request.limit.unwrap_or(PAGE_MAX).clamp(1, PAGE_MAX));
    let mut found = Vec::new();
    if let Some(name) = &from {
        found.extend(query::bucket_by_name(&view, name)?.map(|(id, row)| (name.clone(), id, row)));
    }
    found.extend(query::buckets(&view, after.or(from).as_ref(), limit - found.len())?);
    let next = found.get(limit - 1).map(|(name, ..)| name.to_string());
    let hosts = WebsiteHostRow::all(&view)?;
    let buckets =
        found.into_iter().map(|(_, id, row)| describe(&view, id, row, &hosts, &names)).collect::<Result<_>>()?;
    Ok(BucketPage { buckets, next })
}

pub(super) async fn set_quota((client, names): (Client, Hosts), request: SetQuotaRequest) -> Result<Bucket> {
    change_quota(&client, &request).await?;
    let view = client.read().await?;
    let (id, row) = find(&view, &request.bucket)?;
    describe(&view, id, row, &WebsiteHostRow::all(&view)?, &names)
}

pub(super) async fn change_quota(client: &Client, request: &SetQuotaRequest) -> Result<()> {
    let (id, row) = find(&client.read().await?, &request.bucket)?;
    let current = row.quota.unwrap_or_default();
    let quota =
        Quota { bytes: request.bytes.unwrap_or(current.bytes), objects: request.objects.unwrap_or(current.objects) };
    if quota != current {
        commit(client, vec![Operation::SetQuota(id, quota)]).await?;
    }
    Ok(())
}

pub(super) async fn set_compression(
    (client, names): (Client, Hosts),
    request: SetCompressionRequest,
) -> Result<Bucket> {
    let view = client.read().await?;
    let (id, _) = find(&view, &request.bucket)?;
    if compression(&view, id)? != request.compression {
        let includes_encrypted = request.compression == Compression::Encrypted;
        let config = BucketConfig::Compression(BucketCompression { includes_encrypted });
        let operation = match request.compression {
            Compression::Off => Operation::RemoveBucketConfig { id, kind: ConfigKind::Compression },
            Compression::On | Compression::Encrypted => Operation::PutBucketConfig { id, config },
        };
        commit(&client, vec![operation]).await?;
    }
    let view = client.read().await?;
    let (id, row) = find(&view, &request.bucket)?;
    describe(&view, id, row, &WebsiteHostRow::all(&view)?, &names)
}

fn compression(view: &View, bucket: BucketId) -> Result<Compression> {
    Ok(match BucketCompression::read(view, bucket)? {
        None => Compression::Off,
        Some(BucketCompression { includes_encrypted: false }) => Compression::On,
        Some(BucketCompression { includes_encrypted: true }) => Compression::Encrypted,
    })
}

pub(super) async fn get_limit(
    client: Client,
    BucketLimitRequest { account }: BucketLimitRequest,
) -> Result<BucketLimit> {
    let view = client.read().await?;
    let row = OwnerRow::get(&view, &owner_id(&view, account.as_deref())?)?.unwrap_or_default();
    let limit = row.effective_limit(&OwnerRow::get(&view, &EVERY_OWNER.to_owned())?.unwrap_or_default());
    let buckets = account.is_some().then_some(row.buckets);
    Ok(BucketLimit { account, buckets, limit, inherited: row.bucket_limit.is_none() })
}

pub(super) async fn set_limit(
    client: Client,
    SetBucketLimitRequest { account, max }: SetBucketLimitRequest,
) -> Result<BucketLimit> {
    let owner = owner_id(&client.read().await?, account.as_deref())?;
    commit(&client, vec![Operation::SetBucketLimit(owner, max)]).await?;
    get_limit(client, BucketLimitRequest { account }).await
}

pub(super) fn find(view: &View, name: &str) -> Result<(BucketId, BucketRow)> {
    let name = BucketName::new(name).map_err(invalid)?;
    query::bucket_by_name(view, &name)?.ok_or_else(|| not_found(format_args!("there is no bucket {name}")))
}

/// The key of the account's [`OwnerRow`], given its name or id. Without an account, the key of the default limit.
fn owner_id(view: &View, account: Option<&str>) -> Result<String> {
    let Some(name) = account else { return Ok(EVERY_OWNER.to_owned()) };
    match find_account(view, name)? {
        EntityId::DEFAULT_ACCOUNT => Err(invalid("the default account has no bucket limit")),
        id => Ok(id.to_string()),
    }
}

/// The account with this name or id.
pub(super) fn find_account(view: &View, name: &str) -> Result<EntityId> {
    let found = match name.parse() {
        Ok(id) => entity::get(view, id)?.filter(|found| found.kind() == EntityKind::Account),
        Err(_) => entity::find(view, EntityId::DEFAULT_ACCOUNT, EntityKind::Account, name)?,
    };
    found.map(|found| found.id).ok_or_else(|| not_found(format_args!("account {name} does not exist")))
}

fn describe(
    view: &View,
    id: BucketId,
    row: BucketRow,
    hosts: &[(String, WebsiteHostRow)],
    names: &Hosts,
) -> Result<Bucket> {
    let hosts = Vec::from_iter(hosts.iter().filter(|(_, row)| row.bucket == id).map(|(host, _)| host.clone()));
    let public = cairn_gateway::is_public(view, id, &row)
        .map_err(|error| ApiError::new(ErrorCode::Internal, error))
        .map_err(AdminError)?;
    let BucketLedgerRow { objects, versions, bytes } = BucketLedgerRow::get(view, &id)?.unwrap_or_default();
    let uploads = BucketUploadsRow::get(view, &id)?.unwrap_or_default();
    let quota = row.quota.unwrap_or_default();
    let versioning = match row.versioning {
        Versioning::Off => "off",
        Versioning::Enabled => "enabled",
        Versioning::Suspended => "suspended",
    };
    Ok(Bucket {
        name: row.name.to_string(),
        id: id.to_string(),
        created_ms: row.created.as_millis(),
        owner: row.owner,
        versioning: versioning.to_owned(),
        object_lock: row.lock.is_some(),
        objects,
        versions,
        bytes,
        uploads: uploads.uploads,
        upload_parts: uploads.parts,
        quota_bytes: quota.bytes,
        quota_objects: quota.objects,
        history_bytes: HistoryRow::get(view, &id)?.filter(|it| it.settings.is_some()).map(|it| it.bytes()),
        filling: row.filling.is_some(),
        public,
        website: BucketConfigRow::get(view, &(id, ConfigKind::Website))?.is_some(),
        unserved_hosts: hosts.iter().filter(|host| names.is_own_name(host)).cloned().collect(),
        hosts,
        compression: compression(view, id)?,
    })
}
