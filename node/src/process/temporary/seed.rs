//! `--seed DIR`: stores each file `DIR/BUCKET/KEY` as an object. All files are validated before the server starts.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, ensure};
use bytes::Bytes;
use cairn_core::units::MIB;
use cairn_core::{BucketName, ObjectKey};
use cairn_s3_client::S3Client;
use futures::{StreamExt as _, TryStreamExt as _};
use rustix::fs::{Access, OFlags};
use tokio::io::AsyncReadExt as _;

/// The part size, and the threshold for a multipart upload. Both are the AWS CLI's defaults, so the ETags match its uploads.
const PART_BYTES: u64 = 8 * MIB;

/// S3 allows 10,000 parts.
const FILE_BYTES_MAX: u64 = 10_000 * PART_BYTES;

/// Bounds the files and directories of a seed, because all names are held in memory.
const ENTRIES_MAX: usize = 1_000_000;

/// The number of files that are uploaded at once. Each upload holds one part in memory.
const CONCURRENT_FILES: usize = 16;

#[derive(Debug, Default)]
pub struct Seed {
    root: PathBuf,
    buckets: Vec<String>,
    /// The bucket and the object key of each file.
    files: Vec<(String, String)>,
}

impl Seed {
    pub fn scan(dir: &Path) -> anyhow::Result<Self> {
        let root = dir.canonicalize().with_context(|| cannot_seed(dir))?;
        let mut pending = vec![root.clone()];
        let mut seed = Self { root, ..Self::default() };
        let mut entries = 0;
        while let Some(dir) = pending.pop() {
            for entry in fs::read_dir(&dir).with_context(|| cannot_seed(&dir))? {
                entries += 1;
                ensure!(entries <= ENTRIES_MAX, "the seed has more than {ENTRIES_MAX} files and directories");
                let path = entry.with_context(|| cannot_seed(&dir))?.path();
                seed.add(&path, &mut pending).with_context(|| cannot_seed(&path))?;
            }
        }
        Ok(seed)
    }

    /// Adds a file to the list, or a directory to `pending`.
    fn add(&mut self, path: &Path, pending: &mut Vec<PathBuf>) -> anyhow::Result<()> {
        let name = path.strip_prefix(&self.root)?.to_str().context("its name is not UTF-8")?;
        // Skip top-level entries such as .git and .DS_Store. No bucket name begins with a dot.
        if name.starts_with('.') {
            return Ok(());
        }
        let mut metadata = path.symlink_metadata()?;
        if metadata.is_symlink() {
            let target = path.canonicalize().context("it is a broken symbolic link")?;
            metadata = target.metadata()?;
            ensure!(
                metadata.is_file() && target.starts_with(&self.root),
                "a symbolic link must point to a file inside the seed directory"
            );
        }
        match name.split_once('/') {
            None => {
                ensure!(metadata.is_dir(), "it is in no bucket: move it into a subdirectory");
                let bucket = BucketName::new(name).context("its name is not a bucket name")?;
                cairn_gateway::check_not_reserved(&bucket).map_err(anyhow::Error::msg)?;
                self.buckets.push(name.to_owned());
                pending.push(path.to_owned());
            }
            Some(_) if metadata.is_dir() => pending.push(path.to_owned()),
            Some((bucket, key)) => {
                ObjectKey::new(key)?;
                file_size(&metadata)?;
                rustix::fs::access(path, Access::READ_OK)?;
                self.files.push((bucket.to_owned(), key.to_owned()));
            }
        }
        Ok(())
    }

    pub fn buckets(&self) -> &[String] {
        &self.buckets
    }

    /// The buckets must exist.
    pub async fn upload(&self, client: &S3Client) -> anyhow::Result<()> {
        let files = futures::stream::iter(&self.files).map(Ok);
        let uploads = files.try_for_each_concurrent(CONCURRENT_FILES, |(bucket, key)| async move {
            let path = self.root.join(bucket).join(key);
            upload_file(client, bucket, key, &path).await.with_context(|| cannot_seed(&path))
        });
        uploads.await
    }
}

/// The path is quoted, because it may have control characters.
fn cannot_seed(path: &Path) -> String {
    format!("cannot seed from {path:?}")
}

fn file_size(metadata: &fs::Metadata) -> anyhow::Result<u64> {
    ensure!(metadata.is_file(), "it is not a regular file");
    ensure!(metadata.len() <= FILE_BYTES_MAX, "it is larger than {} MiB", FILE_BYTES_MAX / MIB);
    Ok(metadata.len())
}

async fn upload_file(client: &S3Client, bucket: &str, key: &str, path: &Path) -> anyhow::Result<()> {
    // Open without blocking, in case a FIFO has replaced the file since the scan.
    let nonblocking = OFlags::NONBLOCK.bits().cast_signed();
    let mut file = tokio::fs::OpenOptions::new().read(true).custom_flags(nonblocking).open(path).await?;
    let size = file_size(&file.metadata().await?)?;
    let bucket = client.bucket(bucket);
    if size < PART_BYTES {
        return Ok(bucket.put(key, Vec::new(), read(&mut file, size).await?).await?);
    }
    let upload = bucket.create_upload(key, Vec::new()).await?;
    let mut etags = Vec::new();
    for offset in (0..size).step_by(PART_BYTES as usize) {
        let part = read(&mut file, PART_BYTES.min(size - offset)).await?;
        etags.push(upload.put_part(etags.len() + 1, part).await?);
    }
    Ok(upload.complete(&etags, Vec::new()).await?)
}

async fn read(file: &mut tokio::fs::File, bytes: u64) -> std::io::Result<Bytes> {
    let mut buffer = vec![0; bytes as usize];
    file.read_exact(&mut buffer).await?;
    Ok(buffer.into())
}
