//! Keeps a server from starting on the drives of an interrupted restore, where it would create an empty store with the production
//! cluster's id.
//!
//! The drives are marked before they are formatted. The restore is committed as soon as one of the markers is removed.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use cairn_journal::FileSystem;
use cairn_storage_node::{DirState, DriveDir, Formation, RESTORE_MARKER, require_capacity};

use crate::drives::markers::drill::create_marker;
use crate::drives::remembered;

pub fn mark(dir: &DriveDir) -> anyhow::Result<()> {
    create_marker(&**dir.files(), dir.path(), RESTORE_MARKER)
}

/// Marks the directories that are about to be formatted. An existing drive must be locked first.
pub fn mark_blank(files: &dyn FileSystem, dirs: &[PathBuf]) -> anyhow::Result<()> {
    let mut blank = dirs.to_vec();
    blank.retain(|dir| matches!(DriveDir::inspect(files, dir), Ok(DirState::Missing | DirState::Empty)));
    blank.iter().try_for_each(|dir| require_capacity(files, dir))?;
    for dir in &blank {
        DriveDir::create_empty(files, dir)?;
        create_marker(files, dir, RESTORE_MARKER)?;
    }
    Ok(())
}

pub fn unmark(files: &dyn FileSystem, dir: &Path) -> anyhow::Result<()> {
    let path = dir.join(RESTORE_MARKER);
    let removed = files.remove(&path).and_then(|()| files.sync_dir(dir));
    removed.with_context(|| format!("cannot remove {}", path.display()))
}

fn is_marked(files: &dyn FileSystem, dir: &Path) -> bool {
    super::is_present(files, dir, RESTORE_MARKER)
}

/// Whether `dirs` is not empty, and no server has ever run on any of them.
pub fn are_unused(files: &dyn FileSystem, dirs: &[PathBuf]) -> bool {
    let is_unused = |dir: &PathBuf| match DriveDir::inspect(files, dir) {
        Ok(DirState::Missing | DirState::Empty) => true,
        Ok(DirState::Drive { identity, .. }) => identity.state == Formation::Forming || is_marked(files, dir),
        _ => false,
    };
    !dirs.is_empty() && dirs.iter().all(is_unused)
}

/// Refuses the drives of an interrupted restore. After a committed restore, removes any leftover markers, or the marked drives
/// would count as unused whenever the other drives are absent.
pub fn refuse_or_complete(files: &dyn FileSystem, dirs: &[PathBuf]) -> anyhow::Result<()> {
    let owner = |dir: &Path| remembered::identity(files, dir).map(|drive| (drive.cluster, drive.node));
    // The restore is committed if a drive of the same node is in use. A drive that has survived from the old server belongs to
    // another node, and so does not count.
    let is_committed = |marked: &PathBuf| {
        let is_sibling = |dir: &PathBuf| owner(dir).is_some_and(|own| owner(marked).is_none_or(|marked| marked == own));
        dirs.iter().any(|dir| is_sibling(dir) && !are_unused(files, std::slice::from_ref(dir)))
    };
    let is_unfinished = dirs.iter().any(|dir| is_marked(files, dir) && !is_committed(dir));
    anyhow::ensure!(
        !is_unfinished,
        "a restore onto these drives was interrupted: repeat that command, or empty the directories"
    );
    dirs.iter().filter(|dir| is_marked(files, dir)).try_for_each(|dir| unmark(files, dir))
}
