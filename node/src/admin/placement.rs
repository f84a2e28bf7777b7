//! `cairn placement explain`: where the bytes of an object are, chunk by chunk, whether they are there, and where the ring would
//! put them today.
//!
//! ```text
//! GET /.cairn/v1/placement?from=BYTE&of=BUCKET/KEY|EXTENT&version=ID
//!      rows at one index: version -> extents -> stripes -> drives   (answered by any node)
//!      each chunk's head, asked of its drive
//! ```

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use cairn_core::{
    BucketName, ChunkError, ChunkName, DriveId, Drives, ExtentId, LogIndex, NodeId, ObjectKey, StripeId, VersionId,
    WriteId,
};
use cairn_gateway::names;
use cairn_metadata::query::{self, LocatedPlace};
use cairn_placement::{Layout, Topology};
use cairn_state_machine::operation::VersionChoice;
use cairn_state_machine::rows::extent::{ExtentPlace, ExtentRow};
use cairn_state_machine::rows::object::ObjectRow;
use cairn_state_machine::rows::profile::{ProfileId, ProfileRow};
use cairn_state_machine::rows::stripe::{StripeLiveRow, StripeRow};
use cairn_state_machine::rows::topology::{DriveRow, NodeRow};
use cairn_state_machine::{Row, RowError, RowSource};
use futures::future::join_all;
use http::StatusCode;
use serde::{Deserialize, Serialize};

use crate::admin::{self, Admin};
use crate::drives::names::Names;

/// Where it is asked for.
pub const PLACEMENT_PATH: &str = "/.cairn/v1/placement";

/// The most extents in one answer: each is a stripe, and each of its chunks a question to a drive.
const EXTENTS_MAX: usize = 16;

/// How long a drive may take to say whether it has a chunk.
const PATIENCE: Duration = Duration::from_secs(5);

/// Where the bytes are.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Explanation {
    /// The index of the rows.
    pub index: u64,
    /// The version that was meant; none where an extent was asked for.
    pub object: Option<Object>,
    /// Its extents, in the order of its bytes.
    pub extents: Vec<Extent>,
    /// The byte from which on the next answer goes; none where this is all.
    pub next: Option<u64>,
}

/// A version of an object.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Object {
    /// Its bucket.
    pub bucket: String,
    /// Its key.
    pub key: String,
    /// Its id, as S3 has it.
    pub version: String,
    /// How many bytes it has.
    pub bytes: u64,
    /// The storage class that was asked for.
    pub class: String,
    /// What that class asks for now.
    pub profile: String,
}

/// Bytes that lie together.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Extent {
    /// Its name.
    pub id: String,
    /// Which byte of the object its first one is.
    pub offset: u64,
    /// How many bytes the object uses of it.
    pub length: u64,
    /// How many versions and parts use it.
    pub references: u32,
    /// Where it is; none where the bytes stand in the metadata.
    pub stripe: Option<Stripe>,
}

/// A coded group.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Stripe {
    /// Its name.
    pub id: String,
    /// k+m.
    pub geometry: String,
    /// Where in its data the extent begins.
    pub offset: u64,
    /// How many bytes each chunk has.
    pub chunk_bytes: u64,
    /// Extents that live in it.
    pub live_extents: u32,
    /// Their bytes.
    pub live_bytes: u64,
    /// How many of its chunks may be lost before it cannot be read; none where too few are there already.
    pub survives: Option<u8>,
    /// Its chunks.
    pub chunks: Vec<Chunk>,
}

/// One chunk.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Chunk {
    /// Its position.
    pub position: u8,
    /// `data` or `parity`.
    pub kind: String,
    /// The drive that has it.
    pub drive: String,
    /// What a person calls that drive.
    pub label: String,
    /// The address of its node, or the id of a standalone server.
    pub node: String,
    /// The node's zone; empty where nobody said.
    pub zone: String,
    /// What the log says of the drive.
    pub state: String,
    /// `there`, `missing`, `damaged`, or `unknown`.
    pub found: String,
    /// Why, where it is not there.
    pub problem: Option<String>,
    /// Another drive, where the ring would have one instead of this.
    pub ring: Option<String>,
}

/// Why there is no explanation.
#[derive(Debug, thiserror::Error)]
enum Unexplained {
    #[error("{0}")]
    Wrong(String),
    #[error("{0}")]
    NotThere(String),
    #[error(transparent)]
    Rows(#[from] RowError),
}

/// The chunks of each extent, and the drives that should have them.
type ToAsk = Vec<Vec<(DriveId, ChunkName)>>;

/// What is asked.
#[derive(Debug, Clone, PartialEq, Eq)]
enum Subject {
    Object(BucketName, ObjectKey),
    Extent(ExtentId),
}

/// Explains.
pub async fn explain(admin: &Admin, asked: &str) -> (StatusCode, Bytes) {
    let view = match admin.client.read().await {
        Ok(view) => view,
        Err(error) => return admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    };
    let told = async {
        let layout = Topology::new(admin.client.clone(), admin.drives.clone()).layout()?;
        let (mut explanation, chunks) = by_rows(&view, &layout, asked, view.index())?;
        look(&mut explanation, chunks, &admin.drives).await;
        Ok(explanation)
    };
    match told.await {
        Ok(explanation) => admin::json(StatusCode::OK, &explanation),
        Err(Unexplained::Wrong(error)) => admin::refusal(StatusCode::BAD_REQUEST, error),
        Err(error @ Unexplained::NotThere(_)) => admin::refusal(StatusCode::NOT_FOUND, error.to_string()),
        Err(error @ Unexplained::Rows(_)) => admin::refusal(StatusCode::SERVICE_UNAVAILABLE, error.to_string()),
    }
}

/// `BUCKET/KEY`, or the name of an extent, which has no slash in it.
fn subject(text: &str) -> Result<Subject, Unexplained> {
    if let Some((bucket, key)) = text.split_once('/') {
        let bucket = BucketName::new(bucket).map_err(|error| Unexplained::Wrong(error.to_string()))?;
        let key = ObjectKey::new(key).map_err(|error| Unexplained::Wrong(error.to_string()))?;
        return Ok(Subject::Object(bucket, key));
    }
    let extent = || {
        let (write, ordinal) = text.rsplit_once('.')?;
        Some(ExtentId { write: write.parse::<WriteId>().ok()?, ordinal: ordinal.parse().ok()? })
    };
    let wrong = || Unexplained::Wrong(format!("{text:?} is neither BUCKET/KEY nor the name of an extent"));
    extent().map(Subject::Extent).ok_or_else(wrong)
}

/// What the rows say, and the chunks to ask drives for: of each extent in order.
fn by_rows(
    rows: &impl RowSource,
    layout: &Layout,
    asked: &str,
    index: LogIndex,
) -> Result<(Explanation, ToAsk), Unexplained> {
    let asked: BTreeMap<String, String> = form_urlencoded::parse(asked.as_bytes()).into_owned().collect();
    let of = |name: &str| asked.get(name).map(String::as_str).filter(|value| !value.is_empty());
    let from: u64 = of("from").unwrap_or("0").parse().map_err(|_| Unexplained::Wrong("from: a byte".to_owned()))?;
    let subject = subject(of("of").unwrap_or_default())?;
    let places = Places { rows, layout, names: Names::read(rows)? };
    let (mut extents, mut chunks, mut object, mut next) = (Vec::new(), Vec::new(), None, None);
    match subject {
        Subject::Extent(id) => {
            let row = ExtentRow::get(rows, &id)?;
            let row = row.ok_or_else(|| Unexplained::NotThere(format!("there is no extent {id}")))?;
            let stripe = match row.place {
                ExtentPlace::Here { .. } => None,
                ExtentPlace::Stripe { stripe, offset } => Some((stripe, offset)),
            };
            let (extent, asked) = places.extent(id, 0, row.length, stripe)?;
            extents.push(extent);
            chunks.push(asked);
        }
        Subject::Object(bucket, key) => {
            let version = version(rows, &bucket, &key, of("version"))?;
            let Some((attributes, content)) = version.object() else {
                return Err(Unexplained::NotThere(format!("{bucket}/{} is a delete marker", key.as_str())));
            };
            let found = query::locate(rows, content, from..attributes.size, EXTENTS_MAX)?;
            for place in found {
                let stripe = match &place.place {
                    LocatedPlace::Here(_) => None,
                    LocatedPlace::Stripe { id, offset, .. } => Some((*id, *offset)),
                };
                let (extent, asked) = places.extent(place.extent, place.object_offset, place.length, stripe)?;
                let end = place.object_offset + u64::from(place.length);
                next = Some(end).filter(|&end| end < attributes.size);
                extents.push(extent);
                chunks.push(asked);
            }
            let profile = profile(rows, attributes.profile)?;
            object = Some(Object {
                bucket: bucket.to_string(),
                key: key.as_str().to_owned(),
                version: names::version_id(version.version, version.null),
                bytes: attributes.size,
                profile: profile.geometry.to_string(),
                class: profile.class,
            });
        }
    }
    Ok((Explanation { index: index.0, object, extents, next }, chunks))
}

fn version(
    rows: &impl RowSource,
    bucket: &BucketName,
    key: &ObjectKey,
    version: Option<&str>,
) -> Result<ObjectRow, Unexplained> {
    let choice = match version {
        None => VersionChoice::Newest,
        Some("null") => VersionChoice::Null,
        Some(id) => {
            let id: VersionId = id.parse().map_err(|_| Unexplained::Wrong(format!("{id} is no version")))?;
            VersionChoice::Exactly(id)
        }
    };
    let found = query::bucket_by_name(rows, bucket)?;
    let (id, _) = found.ok_or_else(|| Unexplained::NotThere(format!("there is no bucket {bucket}")))?;
    let found = query::version(rows, id, key, choice)?;
    found.ok_or_else(|| Unexplained::NotThere(format!("there is no {bucket}/{}", key.as_str())))
}

fn profile(rows: &impl RowSource, id: ProfileId) -> Result<ProfileRow, RowError> {
    ProfileRow::get(rows, &id)?.ok_or_else(|| RowError::missing::<ProfileRow>(&ProfileRow::key(&id)))
}

struct Places<'a, R> {
    rows: &'a R,
    layout: &'a Layout,
    names: Names,
}

impl<R: RowSource> Places<'_, R> {
    fn extent(
        &self,
        id: ExtentId,
        offset: u64,
        length: u32,
        stripe: Option<(StripeId, u64)>,
    ) -> Result<(Extent, Vec<(DriveId, ChunkName)>), RowError> {
        let row = ExtentRow::get(self.rows, &id)?;
        let references = row.map_or(0, |row| row.references);
        let (stripe, asked) = match stripe {
            None => (None, Vec::new()),
            Some((stripe, within)) => {
                let row = StripeRow::get(self.rows, &stripe)?;
                let row = row.ok_or_else(|| RowError::missing::<StripeRow>(&StripeRow::key(&stripe)))?;
                let positions = (0u8..).zip(&row.positions);
                let asked = positions
                    .map(|(position, placed)| (placed.drive, ChunkName { stripe, position, write: placed.write }));
                (Some(self.stripe(stripe, &row, within)?), asked.collect())
            }
        };
        Ok((Extent { id: id.to_string(), offset, length: u64::from(length), references, stripe }, asked))
    }

    fn stripe(&self, id: StripeId, row: &StripeRow, offset: u64) -> Result<Stripe, RowError> {
        let live = StripeLiveRow::get(self.rows, &id)?.unwrap_or(StripeLiveRow { extents: 0, bytes: 0 });
        let geometry = row.shape.geometry;
        // Only what differs is told: which position is where says nothing, as long as the drives are the ring's.
        let wanted = self.layout.ring.place(id, geometry.positions(), &|drive| self.layout.is_active(drive));
        let wanted = wanted.unwrap_or_default();
        let has = |drive: &DriveId| row.positions.iter().any(|placed| placed.drive == *drive);
        let mut instead = wanted.iter().filter(|drive| !has(drive));
        let mut chunks = Vec::new();
        for (position, placed) in (0u8..).zip(&row.positions) {
            let other = if wanted.contains(&placed.drive) { None } else { instead.next() };
            let (label, state, node) = self.drive(placed.drive)?;
            let zone = NodeRow::get(self.rows, &node)?.map_or_else(String::new, |row| row.zone);
            let kind = if usize::from(position) < geometry.k() { "data" } else { "parity" };
            chunks.push(Chunk {
                position,
                kind: kind.to_owned(),
                drive: placed.drive.to_string(),
                label,
                node: self.names.node(node),
                zone,
                state,
                found: "unknown".to_owned(),
                problem: None,
                ring: other.map(|drive| Ok::<_, RowError>(self.drive(*drive)?.0)).transpose()?,
            });
        }
        Ok(Stripe {
            id: id.to_string(),
            geometry: geometry.to_string(),
            offset,
            chunk_bytes: u64::from(row.shape.chunk_bytes),
            live_extents: live.extents,
            live_bytes: live.bytes,
            survives: None,
            chunks,
        })
    }

    /// What a drive is called, what the log says of it, and whose it is.
    fn drive(&self, drive: DriveId) -> Result<(String, String, NodeId), RowError> {
        let row = DriveRow::get(self.rows, &drive)?;
        let row = row.ok_or_else(|| RowError::missing::<DriveRow>(&DriveRow::key(&drive)))?;
        Ok((self.names.drive(drive), format!("{:?}", row.state).to_lowercase(), row.node))
    }
}

/// Asks the drives, all at once: a person waits.
async fn look(explanation: &mut Explanation, asked: ToAsk, drives: &Drives) {
    let heads = asked.iter().flatten().map(|&(drive, chunk)| async move {
        let asked = async { drives.get(drive)?.head(chunk).await };
        let late = |_| Err(ChunkError::Unavailable(drive, "it takes too long for an answer".into()));
        tokio::time::timeout(PATIENCE, asked).await.unwrap_or_else(late)
    });
    let mut answers = join_all(heads).await.into_iter();
    for stripe in explanation.extents.iter_mut().filter_map(|extent| extent.stripe.as_mut()) {
        for (chunk, answer) in stripe.chunks.iter_mut().zip(&mut answers) {
            let found = match &answer {
                Ok(_) => "there",
                Err(ChunkError::NotFound(..)) => "missing",
                Err(ChunkError::Damaged { .. }) => "damaged",
                Err(_) => "unknown",
            };
            found.clone_into(&mut chunk.found);
            chunk.problem = answer.err().map(|error| error.to_string());
        }
        let there = stripe.chunks.iter().filter(|chunk| chunk.found == "there").count();
        let data = stripe.chunks.iter().filter(|chunk| chunk.kind == "data").count();
        stripe.survives = there.checked_sub(data).and_then(|spare| u8::try_from(spare).ok());
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_object_has_a_slash_and_an_extent_has_none() {
        let object = subject("photos/2026/a.jpg").unwrap();
        assert_eq!(object, Subject::Object(BucketName::new("photos").unwrap(), ObjectKey::new("2026/a.jpg").unwrap()));
        let write: WriteId = "00000000000000ab-1f".parse().unwrap();
        assert_eq!(subject("00000000000000ab-1f.7").unwrap(), Subject::Extent(ExtentId { write, ordinal: 7 }));
        for wrong in ["", "photos", "00000000000000ab-1f", "00000000000000ab-1f.x", "/key"] {
            assert!(matches!(subject(wrong), Err(Unexplained::Wrong(_))), "{wrong}");
        }
    }
}
