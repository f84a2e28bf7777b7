//! The identity of simulated directories, and what another program can do to them: move, copy and delete.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use super::{Disk, FileId, Inode, NameChange};

impl Disk {
    /// The inode number of a file or directory. A directory receives its number when that is first requested.
    pub fn inode_at(&mut self, path: &Path) -> io::Result<FileId> {
        self.check_power()?;
        if !self.is_dir(path) {
            return self.open(path);
        }
        Ok(*self.dir_ids.entry(path.to_owned()).or_insert_with(|| {
            self.next_id += 1;
            self.next_id - 1
        }))
    }

    /// The current path of a directory, which may have been moved since it was opened.
    pub fn path_of(&self, dir: FileId) -> io::Result<&Path> {
        let found = self.dir_ids.iter().find(|(_, id)| **id == dir);
        found.map(|(path, _)| path.as_path()).ok_or_else(|| io::ErrorKind::NotFound.into())
    }

    pub fn move_tree(&mut self, from: &Path, to: &Path) {
        assert!(!self.is_dir(to) && !self.visible.contains_key(to), "{} exists", to.display());
        let moved = |path: &Path| rebased(path, from, to).unwrap_or_else(|| path.to_owned());
        for names in [&mut self.visible, &mut self.durable, &mut self.dir_ids] {
            *names = names.iter().map(|(path, id)| (moved(path), *id)).collect();
        }
        self.dirs = self.dirs.iter().map(|path| moved(path)).collect();
        for change in &mut self.pending {
            match change {
                NameChange::Link(path, _) | NameChange::Unlink(path) => *path = moved(path),
                NameChange::Rename(old, new) => (*old, *new) = (moved(old), moved(new)),
            }
        }
    }

    pub fn delete_tree(&mut self, root: &Path) {
        for names in [&mut self.visible, &mut self.durable, &mut self.dir_ids] {
            names.retain(|path, _| !path.starts_with(root));
        }
        self.dirs.retain(|path| !path.starts_with(root));
        self.pending.retain(|(NameChange::Link(path, _) | NameChange::Unlink(path) | NameChange::Rename(_, path))| {
            !path.starts_with(root)
        });
    }

    pub fn copy_tree(&mut self, from: &Path, to: &Path) {
        let dirs: Vec<PathBuf> = self.dirs.iter().filter_map(|path| rebased(path, from, to)).collect();
        self.dirs.extend(dirs);
        let files: BTreeMap<PathBuf, FileId> =
            self.visible.iter().filter_map(|(path, id)| Some((rebased(path, from, to)?, *id))).collect();
        for (path, original) in files {
            let content = self.inode(original).visible.clone();
            self.files.insert(self.next_id, Inode { visible: content.clone(), durable: content, ..Inode::default() });
            self.visible.insert(path.clone(), self.next_id);
            self.durable.insert(path, self.next_id);
            self.next_id += 1;
        }
    }
}

fn rebased(path: &Path, from: &Path, to: &Path) -> Option<PathBuf> {
    Some(to.iter().chain(path.strip_prefix(from).ok()?).collect())
}
