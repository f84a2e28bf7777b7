//! Encoding of chunk service requests and responses. See `docs/formats/wire.md`.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use cairn_core::chunk_store::{ChunkStat, DELETE_CANDIDATES_MAX, DriveHealth, RangeDigest};
use cairn_core::fault::Fault;
use cairn_core::{ChunkError, ChunkName, DriveId};
use minicbor::{Decode, Encode};

use crate::service::Method;

pub(super) const PUT: Method = Method(1);
pub(super) const GET: Method = Method(2);
pub(super) const HEAD: Method = Method(3);
pub(super) const READ_BACK: Method = Method(4);
pub(super) const DELETE: Method = Method(5);
pub(super) const LIST: Method = Method(6);
pub(super) const DIGEST: Method = Method(8);
pub(super) const DELETE_AROUND: Method = Method(9);
/// Returns the health of all drives of a node. It replaces the retired method number 7, which covered one drive.
pub(super) const NODE_HEALTH: Method = Method(10);
pub(super) const GET_UNCACHED: Method = Method(11);

/// The most entries in one listing page, which keeps it below 3 MiB.
pub(super) const PAGE_MAX: usize = 65_536;

/// Longer error messages are truncated.
const ERROR_TEXT_BYTES_MAX: usize = 1024;

const STAT_BYTES: usize = ChunkName::BYTES + 8;

#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("malformed {0}")]
pub(super) struct Malformed(pub &'static str);

pub(super) fn encode_request(drive: DriveId, rest: &[&[u8]]) -> Bytes {
    let mut bytes = Vec::with_capacity(DriveId::BYTES + rest.iter().map(|part| part.len()).sum::<usize>());
    bytes.extend_from_slice(&drive.to_bytes());
    rest.iter().for_each(|part| bytes.extend_from_slice(part));
    Bytes::from(bytes)
}

pub(super) fn split_drive(mut head: Bytes) -> Result<(DriveId, Bytes), Malformed> {
    let drive = head.get(..DriveId::BYTES).and_then(|bytes| bytes.try_into().ok()).ok_or(Malformed("drive"))?;
    Ok((DriveId::from_bytes(drive), head.split_off(DriveId::BYTES)))
}

pub(super) fn encode_range(name: &ChunkName, range: &Range<u32>) -> [u8; ChunkName::BYTES + 8] {
    let mut bytes = [0; ChunkName::BYTES + 8];
    bytes[..ChunkName::BYTES].copy_from_slice(&name.to_bytes());
    bytes[ChunkName::BYTES..ChunkName::BYTES + 4].copy_from_slice(&range.start.to_be_bytes());
    bytes[ChunkName::BYTES + 4..].copy_from_slice(&range.end.to_be_bytes());
    bytes
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    Some(u32::from_be_bytes(bytes.get(at..at + 4)?.try_into().ok()?))
}

pub(super) fn decode_range(bytes: &[u8]) -> Result<(ChunkName, Range<u32>), Malformed> {
    let range = || {
        let name = ChunkName::from_slice(bytes.get(..ChunkName::BYTES)?)?;
        let (start, end) = (u32_at(bytes, ChunkName::BYTES)?, u32_at(bytes, ChunkName::BYTES + 4)?);
        (bytes.len() == ChunkName::BYTES + 8).then_some((name, start..end))
    };
    range().ok_or(Malformed("range"))
}

pub(super) fn decode_name(bytes: &[u8]) -> Result<ChunkName, Malformed> {
    ChunkName::from_slice(bytes).ok_or(Malformed("name"))
}

pub(super) fn encode_names(names: &[ChunkName]) -> Bytes {
    names.iter().flat_map(|name| name.to_bytes()).collect()
}

/// Rejects more names than one batched delete may contain.
pub(super) fn decode_names(bytes: &[u8]) -> Result<Vec<ChunkName>, Malformed> {
    if bytes.len() > DELETE_CANDIDATES_MAX * ChunkName::BYTES {
        return Err(Malformed("list of names"));
    }
    bytes.chunks(ChunkName::BYTES).map(decode_name).collect()
}

pub(super) fn encode_page(after: Option<ChunkName>, limit: usize) -> Vec<u8> {
    let limit = u32::try_from(limit.min(PAGE_MAX)).expect("PAGE_MAX fits in u32");
    let mut bytes = limit.to_be_bytes().to_vec();
    bytes.extend(after.into_iter().flat_map(ChunkName::to_bytes));
    bytes
}

pub(super) fn decode_page(bytes: &[u8]) -> Result<(Option<ChunkName>, usize), Malformed> {
    let limit = u32_at(bytes, 0).ok_or(Malformed("page"))? as usize;
    if limit > PAGE_MAX {
        return Err(Malformed("page"));
    }
    match &bytes[4..] {
        [] => Ok((None, limit)),
        name => Ok((Some(decode_name(name)?), limit)),
    }
}

/// Encodes the range of a digest. The first byte has one bit for each bound that follows.
pub(super) fn encode_bounds(after: Option<ChunkName>, until: Option<ChunkName>) -> Vec<u8> {
    let mut bytes = vec![u8::from(after.is_some()) | u8::from(until.is_some()) << 1];
    bytes.extend(after.into_iter().chain(until).flat_map(ChunkName::to_bytes));
    bytes
}

pub(super) fn decode_bounds(bytes: &[u8]) -> Result<(Option<ChunkName>, Option<ChunkName>), Malformed> {
    let malformed = Malformed("bounds");
    let (&which, names) = bytes.split_first().ok_or(malformed)?;
    let mut names = names.chunks(ChunkName::BYTES);
    let mut next = |is_present: bool| match is_present {
        true => names.next().and_then(ChunkName::from_slice).map(Some).ok_or(malformed),
        false => Ok(None),
    };
    let bounds = (next(which & 1 != 0)?, next(which & 2 != 0)?);
    if which > 3 || names.next().is_some() {
        return Err(malformed);
    }
    Ok(bounds)
}

pub(super) fn encode_digest(digest: &RangeDigest) -> Bytes {
    Bytes::from([&digest.chunks.to_be_bytes()[..], &digest.hash].concat())
}

pub(super) fn decode_digest(bytes: &[u8]) -> Result<RangeDigest, Malformed> {
    let digest = || {
        let (chunks, hash) = bytes.split_at_checked(8)?;
        Some(RangeDigest { chunks: u64::from_be_bytes(chunks.try_into().ok()?), hash: hash.try_into().ok()? })
    };
    digest().ok_or(Malformed("digest"))
}

pub(super) fn encode_stats(stats: &[ChunkStat]) -> Bytes {
    let mut bytes = Vec::with_capacity(stats.len() * STAT_BYTES);
    for stat in stats {
        bytes.extend_from_slice(&stat.name.to_bytes());
        bytes.extend_from_slice(&stat.stored_bytes.to_be_bytes());
    }
    Bytes::from(bytes)
}

pub(super) fn decode_stats(bytes: &[u8]) -> Result<Vec<ChunkStat>, Malformed> {
    let (stats, []) = bytes.as_chunks() else { return Err(Malformed("listing")) };
    let stat = |bytes: &[u8; STAT_BYTES]| {
        let stored = bytes[ChunkName::BYTES..].try_into().ok()?;
        let name = ChunkName::from_slice(&bytes[..ChunkName::BYTES])?;
        Some(ChunkStat { name, stored_bytes: u64::from_be_bytes(stored) })
    };
    stats.iter().map(stat).collect::<Option<_>>().ok_or(Malformed("listing"))
}

/// A drive's health, with a sequence number so that the client can discard reports that arrive out of order.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct HealthReport {
    /// A random id chosen when the serving process starts.
    pub process: u64,
    /// Incremented for each report.
    pub number: u64,
    pub health: DriveHealth,
}

#[derive(Encode, Decode)]
struct HealthWire {
    #[n(0)]
    process: u64,
    #[n(1)]
    number: u64,
    // Field 2 is no longer used.
    #[n(3)]
    chunks: u64,
    #[n(4)]
    live_bytes: u64,
    #[n(5)]
    allocated_bytes: u64,
    #[n(6)]
    available_bytes: u64,
    #[n(7)]
    total_bytes: u64,
    #[n(8)]
    errors: u64,
    /// Why the drive rejects writes.
    #[n(9)]
    fault: Option<Fault>,
}

#[derive(Encode, Decode)]
enum ErrorWire {
    #[n(1)]
    NotFound(#[n(0)] minicbor::bytes::ByteVec),
    #[n(2)]
    Damaged(#[n(0)] minicbor::bytes::ByteVec, #[n(1)] String),
    #[n(3)]
    Full,
    #[n(4)]
    ReadOnly(#[n(0)] String),
    #[n(5)]
    Unavailable(#[n(0)] String),
    #[n(6)]
    Busy,
}

/// The header of every response: the result, and the drive's health after the operation.
#[derive(Encode, Decode)]
struct ResponseWire {
    #[n(0)]
    error: Option<ErrorWire>,
    #[n(1)]
    health: Option<HealthWire>,
    /// The return value, if it is small enough for the header, such as a chunk header or a flag.
    #[n(2)]
    #[cbor(with = "minicbor::bytes")]
    value: Vec<u8>,
}

fn truncate_text(text: &str) -> String {
    text.char_indices().take_while(|(at, _)| *at < ERROR_TEXT_BYTES_MAX).map(|(_, c)| c).collect()
}

impl HealthWire {
    fn new(report: HealthReport) -> Self {
        let HealthReport { process, number, health } = report;
        let fault = health.writable.err().map(|fault| Fault::new(fault.kind, truncate_text(&fault.message)));
        Self {
            process,
            number,
            chunks: health.chunks,
            live_bytes: health.live_bytes,
            allocated_bytes: health.allocated_bytes,
            available_bytes: health.available_bytes,
            total_bytes: health.total_bytes,
            errors: health.errors,
            fault,
        }
    }

    fn report(self) -> HealthReport {
        let health = DriveHealth {
            writable: self.fault.map_or(Ok(()), Err),
            chunks: self.chunks,
            live_bytes: self.live_bytes,
            allocated_bytes: self.allocated_bytes,
            available_bytes: self.available_bytes,
            total_bytes: self.total_bytes,
            errors: self.errors,
        };
        HealthReport { process: self.process, number: self.number, health }
    }
}

impl ErrorWire {
    fn new(error: &ChunkError) -> Self {
        let name = |name: &ChunkName| name.to_bytes().to_vec().into();
        match error {
            ChunkError::NotFound(chunk, _) => Self::NotFound(name(chunk)),
            ChunkError::Damaged { chunk, reason: detail, .. } => Self::Damaged(name(chunk), truncate_text(detail)),
            ChunkError::Full(_) => Self::Full,
            ChunkError::ReadOnly(_, reason) => Self::ReadOnly(truncate_text(reason)),
            ChunkError::Unavailable(_, reason) => Self::Unavailable(truncate_text(reason)),
            ChunkError::Busy(_) => Self::Busy,
        }
    }

    /// Converts back to a `ChunkError`. The drive id is not transmitted, so the caller supplies the one that it put in the
    /// request.
    fn error(self, drive: DriveId) -> Result<ChunkError, Malformed> {
        Ok(match self {
            Self::NotFound(name) => ChunkError::NotFound(decode_name(&name)?, drive),
            Self::Damaged(name, detail) => ChunkError::Damaged { chunk: decode_name(&name)?, drive, reason: detail },
            Self::Full => ChunkError::Full(drive),
            Self::ReadOnly(reason) => ChunkError::ReadOnly(drive, Arc::from(reason)),
            Self::Unavailable(reason) => ChunkError::Unavailable(drive, Arc::from(reason)),
            Self::Busy => ChunkError::Busy(drive),
        })
    }
}

pub(super) fn encode_response(result: Result<&[u8], &ChunkError>, health: Option<HealthReport>) -> Bytes {
    let response = ResponseWire {
        error: result.err().map(ErrorWire::new),
        health: health.map(HealthWire::new),
        value: result.unwrap_or_default().to_vec(),
    };
    Bytes::from(minicbor::to_vec(response).expect("encoding into memory does not fail"))
}

/// The health of each drive of a node, or `None` for a drive that did not report it in time.
pub(super) type NodeHealth = BTreeMap<DriveId, Option<HealthReport>>;

pub(super) fn encode_node_health(drives: NodeHealth) -> Bytes {
    let drives: BTreeMap<_, _> = drives.into_iter().map(|(id, report)| (id.0, report.map(HealthWire::new))).collect();
    Bytes::from(minicbor::to_vec(drives).expect("encoding into memory does not fail"))
}

pub(super) fn decode_node_health(bytes: &[u8]) -> Result<NodeHealth, Malformed> {
    let drives: BTreeMap<u64, Option<HealthWire>> = minicbor::decode(bytes).map_err(|_| Malformed("health report"))?;
    Ok(drives.into_iter().map(|(id, health)| (DriveId(id), health.map(HealthWire::report))).collect())
}

pub(super) struct ResponseHead {
    pub result: Result<Bytes, ChunkError>,
    pub health: Option<HealthReport>,
}

/// Decodes a response header. No size check is needed here, because the transport has already limited the length of `bytes`.
pub(super) fn decode_response(drive: DriveId, bytes: &[u8]) -> Result<ResponseHead, Malformed> {
    let response: ResponseWire = minicbor::decode(bytes).map_err(|_| Malformed("answer"))?;
    let result = match response.error {
        Some(error) => Err(error.error(drive)?),
        None => Ok(Bytes::from(response.value)),
    };
    Ok(ResponseHead { result, health: response.health.map(HealthWire::report) })
}

#[cfg(test)]
mod tests {
    use cairn_core::fault::FaultKind;
    use cairn_core::{SessionId, StripeId, WriteId};
    use proptest::prelude::*;

    use super::*;

    const DRIVE: DriveId = DriveId(9);

    fn name(a: u64, position: u8) -> ChunkName {
        let write = WriteId { session: SessionId(a), counter: !a };
        ChunkName { stripe: StripeId(write), position, write: WriteId { session: SessionId(!a), counter: a } }
    }

    #[test]
    fn every_error_round_trips() {
        let errors = [
            ChunkError::NotFound(name(1, 2), DRIVE),
            ChunkError::Damaged { chunk: name(3, 4), drive: DRIVE, reason: "block 7".to_owned() },
            ChunkError::Full(DRIVE),
            ChunkError::ReadOnly(DRIVE, Arc::from("an operator said so")),
            ChunkError::Unavailable(DRIVE, Arc::from("EIO")),
            ChunkError::Busy(DRIVE),
        ];
        for error in errors {
            let response = decode_response(DRIVE, &encode_response(Err(&error), None)).unwrap();
            assert_eq!(format!("{:?}", response.result.unwrap_err()), format!("{error:?}"));
        }
    }

    #[test]
    fn fault_of_a_later_release_is_a_failure() {
        let sent = minicbor::to_vec((200u8, "new")).unwrap();
        assert_eq!(minicbor::decode::<Fault>(&sent).unwrap(), Fault::new(FaultKind::Failed, "new"));
    }

    proptest! {
        #[test]
        fn requests_and_responses_round_trip(a: u64, position: u8, start: u32, end: u32, limit in 0..=PAGE_MAX) {
            let name = name(a, position);
            prop_assert_eq!(decode_range(&encode_range(&name, &(start..end))), Ok((name, start..end)));
            prop_assert_eq!(decode_page(&encode_page(Some(name), limit)), Ok((Some(name), limit)));
            prop_assert_eq!(decode_page(&encode_page(None, limit)), Ok((None, limit)));
            for (after, until) in [(None, None), (Some(name), None), (None, Some(name)), (Some(name), Some(name))] {
                let bounds = encode_bounds(after, until);
                prop_assert_eq!(decode_bounds(&bounds), Ok((after, until)));
                prop_assert!(decode_bounds(&bounds[..bounds.len() - 1]).is_err());
                prop_assert!(decode_bounds(&[&bounds[..], b"x"].concat()).is_err());
            }
            let digest = RangeDigest { chunks: a, hash: [position; 16] };
            prop_assert_eq!(decode_digest(&encode_digest(&digest)), Ok(digest));
            prop_assert!(decode_digest(&encode_digest(&digest)[1..]).is_err());
            let stats = [ChunkStat { name, stored_bytes: a }, ChunkStat { name, stored_bytes: !a }];
            prop_assert_eq!(decode_stats(&encode_stats(&stats)).unwrap(), stats);
            let (drive, rest) = split_drive(encode_request(DriveId(a), &[b"re", b"st"])).unwrap();
            prop_assert_eq!((drive, &rest[..]), (DriveId(a), &b"rest"[..]));
            let health = DriveHealth {
                writable: if position.is_multiple_of(2) { Ok(()) } else { Err(Fault::new(FaultKind::Hung, "no")) },
                chunks: a,
                live_bytes: 1,
                allocated_bytes: 2,
                available_bytes: 3,
                total_bytes: 4,
                errors: u64::from(start),
            };
            let report = HealthReport { process: a, number: 5, health };
            let response = decode_response(DRIVE, &encode_response(Ok(b"value"), Some(report.clone()))).unwrap();
            prop_assert_eq!(response.health, Some(report));
            prop_assert_eq!(&response.result.unwrap()[..], b"value");
        }

        #[test]
        fn arbitrary_bytes_do_not_panic(bytes in proptest::collection::vec(any::<u8>(), 0..100)) {
            let _ = (decode_range(&bytes).is_ok(), decode_page(&bytes).is_ok(), decode_stats(&bytes).is_ok());
            let _ = (decode_bounds(&bytes).is_ok(), decode_digest(&bytes).is_ok(), decode_node_health(&bytes).is_ok());
            let _ = (decode_response(DRIVE, &bytes).is_ok(), split_drive(Bytes::from(bytes)).is_ok());
        }
    }

    #[test]
    fn truncated_and_overlong_input_is_rejected() {
        let range = encode_range(&name(1, 1), &(0..5));
        assert!(decode_range(&range[..range.len() - 1]).is_err());
        assert!(decode_range(&[&range[..], b"x"].concat()).is_err());
        let page = encode_page(Some(name(1, 1)), 5);
        assert!(decode_page(&page[..page.len() - 1]).is_err() && decode_page(&page[..3]).is_err());
        assert!(decode_page(&u32::MAX.to_be_bytes()).is_err());
        assert!(decode_stats(&[0; STAT_BYTES + 1]).is_err());
        assert!(split_drive(Bytes::from_static(b"1234567")).is_err());
        let long = ChunkError::Unavailable(DRIVE, Arc::from("é".repeat(100_000)));
        assert!(encode_response(Err(&long), None).len() < 2 * ERROR_TEXT_BYTES_MAX);
    }
}
