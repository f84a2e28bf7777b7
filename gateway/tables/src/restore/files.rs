//! Finds the files that a directory has lost since the restore point, and copies them back. The copies share the stored data.

use std::collections::BTreeMap;

use super::Restore;
use crate::batch::{Action, Batch, Expected, MEMBERS_MAX};
use crate::error::{Error, Result};
use crate::names::Directory;
use crate::store::{Depth, File};

/// Which of the files that existed at the restore point count as lost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Lost {
    MissingOrChanged,
    /// Used to recheck files that were just copied. ETags are not compared, because encrypting a multipart file changes its ETag.
    Missing,
}

impl Restore<'_> {
    pub(super) async fn lost_files(&self, directory: &Directory, lost: Lost) -> Result<Vec<File>> {
        let mut files = self.past.store.list_all(&directory.prefix(), Depth::Recursive).await?.files;
        let present = self.present.store.list_all(&directory.prefix(), Depth::Recursive).await?.files;
        let present = BTreeMap::from_iter(present.iter().map(|file| (&file.key, file)));
        files.retain(|file| match present.get(&file.key) {
            Some(_) if lost == Lost::Missing => false,
            Some(now) => now.etag != file.etag || now.bytes != file.bytes || self.overwritten.contains(&file.key),
            None => true,
        });
        Ok(files)
    }

    /// Copies the lost files back. Returns the files that cannot be copied, such as those encrypted with SSE-C.
    pub(super) async fn copy_files(
        &self,
        directories: &[Directory],
        lost: Lost,
        progress: &(dyn Fn(u64) + Sync),
    ) -> Result<BTreeMap<String, Error>> {
        let mut uncopied = BTreeMap::new();
        for directory in directories {
            for files in self.lost_files(directory, lost).await?.chunks(MEMBERS_MAX) {
                self.copy(files, &mut uncopied).await?;
                progress(files.len() as u64);
            }
        }
        Ok(uncopied)
    }

    async fn copy(&self, files: &[File], uncopied: &mut BTreeMap<String, Error>) -> Result<()> {
        let mut batch = Batch::default();
        for File { key, storage_class, .. } in files {
            let copy = Action::Copy { bucket: self.past.warehouse().to_owned(), storage_class: storage_class.clone() };
            batch.add(key.clone(), Expected::Any, copy);
        }
        match self.present.store.commit(&batch).await {
            // A commit refuses a file whose encryption differs from the bucket's default, so fall back to CopyObject.
            Err(Error::Invalid(_)) => {
                for file in files {
                    match self.present.store.copy_from(&self.past.store, file).await {
                        Err(error @ Error::Invalid(_)) => drop(uncopied.insert(file.key.clone(), error)),
                        copied => copied?,
                    }
                }
                Ok(())
            }
            committed => committed.map(drop),
        }
    }
}
