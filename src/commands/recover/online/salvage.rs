//! `cairn recover salvage`: pages through the extents that are on the drives but not in the recovered metadata, and downloads
//! each object once all its extents have been listed.

use std::collections::{BTreeMap, BTreeSet};
use std::io::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use cairn_admin_api::api::recovery::{ListSalvageRequest, ReadSalvageRequest, SalvageExtent, SalvageStripe};
use cairn_admin_api::client::{Client, ClientError};
use cairn_admin_api::format::recovery::objects_and_parts;
use cairn_admin_api::format::{bytes, counted};
use cairn_admin_api::{ErrorCode, endpoints};
use cairn_objects::compression::decode_extent;
use cairn_repair::recovery::assembler::{Assembled, Assembler, Fragment};
use serde::Serialize;

use super::salvage_dir::{MANIFEST, SKIPPED, SalvageDir, file_name};
use crate::connection::ConnectionArgs;
use crate::output::{self, Progress, Text};

/// Progress is shown only after this time, so that a short salvage prints only its result.
const PROGRESS_DELAY: Duration = Duration::from_secs(2);

#[derive(Debug, Default, Serialize)]
struct Summary {
    /// Objects and parts that this run has written.
    objects: u64,
    bytes: u64,
    already_present: u64,
    skipped: u64,
    unlisted_drives: BTreeSet<String>,
}

/// An extent and its stripe. The stripe's own list of extents has been emptied.
struct Located {
    stripe: Arc<SalvageStripe>,
    extent: SalvageExtent,
}

struct Salvage {
    client: Client,
    dir: SalvageDir,
    summary: Summary,
    /// The location of the last stripe that was read, and its pieces by offset. One read serves many small objects.
    cached: (String, BTreeMap<u64, Vec<u8>>),
    progress: Progress,
    started: Instant,
    examined: u64,
}

pub async fn run(path: &Path, connection: &ConnectionArgs) -> anyhow::Result<ExitCode> {
    let client = connection.client()?;
    // Send the first request before creating the directory, so that a refusal leaves nothing behind.
    let mut page = client.call(endpoints::LIST_SALVAGE, &ListSalvageRequest::default()).await?;
    let dir = SalvageDir::open(path).with_context(|| format!("cannot salvage into {}", path.display()))?;
    let (summary, cached, progress) = (Summary::default(), Default::default(), Progress::new());
    let mut salvage = Salvage { client, dir, summary, cached, progress, started: Instant::now(), examined: 0 };
    let mut assembler = Assembler::default();
    loop {
        salvage.examined += page.stripes_examined;
        salvage.summary.unlisted_drives.extend(page.unlisted_drives);
        page.unreadable.iter().try_for_each(|reason| salvage.skip(None, reason))?;
        for stripe in page.stripes {
            salvage.add_stripe(&mut assembler, stripe).await?;
        }
        salvage.show_progress();
        let Some(after) = page.next else { break };
        page = salvage.client.call(endpoints::LIST_SALVAGE, &ListSalvageRequest { after: Some(after) }).await?;
    }
    for located in assembler.into_incomplete() {
        salvage.skip(Some(&located.extent), "incomplete: a range of it was not found on the drives")?;
    }
    let Salvage { dir, summary, progress, .. } = salvage;
    dir.sync().with_context(|| format!("cannot sync {}", path.display()))?;
    drop(progress);
    output::print(connection.json, &summary, render(&summary, path))?;
    Ok(output::exit_code(summary.skipped == 0 && summary.unlisted_drives.is_empty()))
}

fn object_bytes(extent: &SalvageExtent) -> u64 {
    extent.logical_length.unwrap_or(extent.length)
}

impl Salvage {
    async fn add_stripe(
        &mut self,
        assembler: &mut Assembler<String, Located>,
        mut stripe: SalvageStripe,
    ) -> anyhow::Result<()> {
        let extents = std::mem::take(&mut stripe.extents);
        let stripe = Arc::new(stripe);
        for extent in extents {
            let (write, offset, length, is_last) =
                (extent.write.clone(), extent.object_offset, object_bytes(&extent), extent.last);
            let payload = Located { stripe: stripe.clone(), extent };
            match assembler.add(write, Fragment { offset, length, is_last, payload }) {
                Assembled::Complete(extents) => self.save(&extents).await?,
                Assembled::Nothing => {}
                Assembled::Overflow(located) => self.skip(Some(&located.extent), "too many objects are incomplete")?,
            }
        }
        Ok(())
    }

    async fn save(&mut self, extents: &[Located]) -> anyhow::Result<()> {
        let Located { extent: first, stripe } = &extents[0];
        if extents.iter().any(|located| located.extent.encrypted) {
            return self.skip(Some(first), "encrypted: its data key was in the metadata that is lost");
        }
        let (name, size) = (file_name(first), extents.iter().map(|located| object_bytes(&located.extent)).sum());
        let cannot_write = || format!("cannot write {}", name.display());
        if self.dir.contains(&name, size).with_context(cannot_write)? {
            self.summary.already_present += 1;
            return Ok(());
        }
        let mut file = self.dir.begin_file().with_context(cannot_write)?;
        for Located { stripe, extent } in extents {
            match self.read_extent(&stripe.location, extent).await? {
                Ok(data) => file.write_all(&data).with_context(cannot_write)?,
                Err(reason) => return self.skip(Some(first), &format!("unreadable: {reason}")),
            }
            self.show_progress();
        }
        let record = serde_json::json!({
            "file": name,
            "bucket": first.bucket,
            "bucket_id": first.bucket_id,
            "key": first.key,
            "part": first.part,
            "bytes": size,
            "written": stripe.written,
        });
        self.dir.commit_file(&name, &record).with_context(cannot_write)?;
        self.summary.objects += 1;
        self.summary.bytes += size;
        Ok(())
    }

    /// Like [`Self::read`], but reads the whole extent and decompresses it if necessary.
    async fn read_extent(&mut self, location: &str, extent: &SalvageExtent) -> anyhow::Result<Result<Vec<u8>, String>> {
        let mut stored = Vec::new();
        while (stored.len() as u64) < extent.length {
            match self.read(location, extent.offset + stored.len() as u64).await? {
                Ok(data) => stored.extend(data),
                unreadable => return Ok(unreadable),
            }
        }
        Ok(match extent.logical_length {
            Some(length) => decode_extent(&stored, length).map_err(|error| error.to_string()),
            None => Ok(stored),
        })
    }

    /// Returns some bytes of the extent at this offset of a stripe, or why they cannot be read. The outer error ends the salvage.
    async fn read(&mut self, location: &str, offset: u64) -> anyhow::Result<Result<Vec<u8>, String>> {
        if self.cached.0 != location || !self.cached.1.contains_key(&offset) {
            let request = ReadSalvageRequest { location: location.to_owned(), offset };
            let pieces = match self.client.call(endpoints::READ_SALVAGE, &request).await {
                Err(ClientError::Api(error)) if error.code == ErrorCode::Conflict => return Ok(Err(error.message)),
                pieces => pieces?,
            };
            self.cached = (request.location, BTreeMap::new());
            for piece in pieces {
                self.cached.1.insert(piece.offset, BASE64.decode(piece.data).context("the response is not Base64")?);
            }
        }
        let data = self.cached.1.remove(&offset).filter(|data| !data.is_empty());
        Ok(data.ok_or_else(|| "it was purged after it was listed".to_owned()))
    }

    fn skip(&mut self, extent: Option<&SalvageExtent>, reason: &str) -> anyhow::Result<()> {
        self.summary.skipped += 1;
        let record = serde_json::json!({
            "bucket": extent.and_then(|extent| extent.bucket.as_ref()),
            "bucket_id": extent.map(|extent| &extent.bucket_id),
            "key": extent.map(|extent| &extent.key),
            "part": extent.and_then(|extent| extent.part),
            "reason": reason,
        });
        self.dir.skip(&record).with_context(|| format!("cannot write {SKIPPED}"))
    }

    fn show_progress(&mut self) {
        if self.started.elapsed() >= PROGRESS_DELAY {
            let (stripes, size) = (counted(self.examined, "stripe"), bytes(self.summary.bytes));
            self.progress.message(&format!("{stripes} examined and {size} saved so far"));
        }
    }
}

fn render(summary: &Summary, dir: &Path) -> String {
    let mut text = Text::default();
    let (objects, manifest) = (objects_and_parts(summary.objects), dir.join(MANIFEST));
    text.field("Salvaged", format!("{objects} ({}), listed in {}", bytes(summary.bytes), manifest.display()));
    if summary.already_present > 0 {
        text.field("", format!("and {} from an earlier run", summary.already_present));
    }
    if summary.skipped > 0 {
        text.field("Skipped", format!("{}, with the reasons in {}", summary.skipped, dir.join(SKIPPED).display()));
    }
    if !summary.unlisted_drives.is_empty() {
        let drives: Vec<&str> = summary.unlisted_drives.iter().map(String::as_str).collect();
        text.field("Unlisted", format!("{}; repeat the salvage when they are back", drives.join(", ")));
    }
    text.line("Empty objects, and those of up to 64 KiB, after any compression, that were not yet moved into a stripe, leave no trace and are not listed.");
    text.line("A file may be from a write that was refused, overwritten or deleted: review it before you upload it.");
    text.into()
}
