//! The node's consumers of request records: the buffer that `cairn trace` reads, and the JSON access log.

pub mod access_log;
pub(crate) mod trace_buffer;

use cairn_admin_api::api::trace::TraceRecord;
use cairn_gateway::RequestRecord;

use cairn_admin_api::format::timestamp;

/// The form of a record in JSON.
pub(crate) fn to_api(record: &RequestRecord) -> TraceRecord {
    let caller = record.caller.as_ref();
    TraceRecord {
        time: timestamp(record.time),
        request_id: record.id.to_string(),
        node: record.id.node.to_string(),
        source: record.source.map(|address| address.to_string()),
        arn: caller.map(|caller| caller.arn.clone()),
        user: caller.and_then(|caller| caller.user.clone()),
        account: caller.and_then(|caller| caller.account.clone()),
        access_key: record.access_key.clone(),
        operation: record.operation.clone(),
        method: record.method.clone(),
        path: record.path.clone(),
        bucket: record.bucket.clone(),
        key: record.key.clone(),
        status: record.status,
        resource: record.resource.clone(),
        error_code: record.error_code.clone(),
        reason: record.reason.clone(),
        denied_action: record.denied_action.clone(),
        denied_resource: record.denied_resource.clone(),
        duration_micros: record.duration.as_micros() as u64,
        received_bytes: record.received_bytes,
        sent_bytes: record.sent_bytes,
        aborted: record.aborted,
        user_agent: record.user_agent.clone(),
    }
}
