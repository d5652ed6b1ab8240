//! A pass between two folders of one machine. It compares bytes instead of hashes, and clones where it can.

use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::path::Path;
use std::time::SystemTime;

use rustix::fs::{OFlags, SeekFrom};
use rustix::io::Errno;
use shoal_engine_sys::fs::drop_cached;

use super::disk::{Disk, Reserve};
use super::known::Known;
use super::patch::Patch;
use super::plan::{Plan, Step};
use super::write::{Contents, Writer};
use super::{Summary, Target, make_folder};
use crate::blocks::{BLOCK_BYTES, PAGE_BYTES, ZEROS, fill, is_zero, read_blocks};
use crate::control::Control;
use crate::error::{Context, Error};
use crate::inode::Inode;
use crate::message::{Request, Stamp};
use crate::scope::Scope;
use crate::stamps::{Flusher, origin};
use crate::tree::{Tree, unless_gone};
use crate::walk::{Purpose, Walk};
use crate::watch::Watch;

/// A copy that needs its source no more, but is not flushed yet.
#[must_use]
pub struct Mirrored {
    target: Target,
    known: Known,
    disk: Disk,
    scope: Option<Scope>,
    /// `None` after an early pass.
    digest: Option<Vec<u8>>,
    summary: Summary,
}

/// Makes the target equal to `source`. Blocks. Writers may go on as soon as this returns, which spares them the flush.
pub fn mirror(
    source: &Path,
    target: Target,
    now: SystemTime,
    control: &Control,
) -> Result<Mirrored, Error> {
    mirror_part(
        (source, Scope::default()),
        &Watch::default(),
        target,
        now,
        control,
    )
}

/// As [`mirror`], for a scope of the source. The summary covers only that scope.
pub fn mirror_part(
    (source, scope): (&Path, Scope),
    watch: &Watch,
    target: Target,
    now: SystemTime,
    control: &Control,
) -> Result<Mirrored, Error> {
    let scope = (!scope.is_whole()).then_some(scope);
    let tree = Tree::open(source)?;
    make_folder(&target.folder)?;
    make_folder(&target.state_folder)?;
    let mut known = Known::open(&target.state_folder, origin(&tree, now)?).map_err(Error::State)?;
    let mut disk = Disk::open(&target.folder, Reserve::Large)?;

    let walk = Walk::new(source, control, target.pass.into())?;
    let mut walk = walk.within(scope.as_ref()).watched(watch.clone());
    let copy = (&target, scope.as_ref());
    let plan = Plan::make(|_| walk.next(), copy, &mut known, &mut disk, control)?;
    known.is_partial = scope.is_some() && watch.is_active();
    if known.is_partial && plan.has_hard_links {
        drop(known);
        return mirror_part((source, Scope::default()), watch, target, now, control);
    }
    control.begin(plan.progress);
    let original = Original {
        tree,
        flusher: Flusher::default(),
        is_resumed: known.begin_writing().map_err(Error::State)?,
        may_clone: true,
        present: vec![0; BLOCK_BYTES],
    };
    let contents = Contents::Local(original);
    let mut writer = Writer::new(&target, contents, &mut known, &mut disk, control)?;
    writer.remove(&plan)?;
    let summary = writer.write(&plan)?;

    let verified = target.pass.is_verified();
    let digest = verified
        .then(|| walk.confirmed_digest(source))
        .transpose()?;
    if verified && known.is_partial && watch.has_notices() {
        return Err(Error::Changed(source.display().to_string()));
    }
    Ok(Mirrored {
        target,
        known,
        disk,
        scope,
        digest,
        summary,
    })
}

impl Mirrored {
    /// Flushes and verifies the copy.
    pub fn finish(mut self, control: &Control) -> Result<Summary, Error> {
        self.disk.flush()?;
        if let Some(digest) = self.digest
            && Walk::new(&self.target.folder, control, Purpose::ListAndDigest)?
                .within(self.scope.as_ref())
                .digest()?
                != digest
        {
            return Err(Error::Differs);
        }
        self.known.finish().map_err(Error::State)?;
        Ok(self.summary)
    }
}

pub(super) struct Original {
    tree: Tree,
    flusher: Flusher,
    is_resumed: bool,
    may_clone: bool,
    /// A block of the copy.
    present: Vec<u8>,
}

impl Original {
    /// Gives the copy the contents of the step's file. Returns the stamp after the reading; `None` if the file is gone.
    pub(super) fn fill(
        &mut self,
        step: &Step,
        copy: &mut Patch,
        disk: &mut Disk,
        control: &Control,
        written: &mut u64,
    ) -> Result<Option<Stamp>, Error> {
        let entry = &step.entry;
        let path = &entry.path;
        let opened = unless_gone(self.tree.file(path, OFlags::RDONLY));
        let Some(file) = opened.cannot("open", path)? else {
            return Ok(None);
        };
        if step.will_be_known {
            self.flusher.flush(&file).cannot("flush", path)?;
        }

        if self.clone_file(&file, copy).cannot("clone", path)? {
            control.advance(entry.allocated_bytes);
            *written += entry.allocated_bytes;
        } else {
            *written += self.patch(&file, step, copy, disk, control)?;
        }
        let stamp = Inode::Open(file.as_fd()).stamp();
        stamp.map(Some).cannot("read", path)
    }

    /// Returns whether the file system could share the blocks.
    fn clone_file(&mut self, file: &File, copy: &mut Patch) -> io::Result<bool> {
        if !self.may_clone {
            return Ok(false);
        }

        // The last block of a clone must not end inside the copy.
        let size = file.metadata()?.len();
        if copy.size > size {
            copy.file.set_len(size)?;
            copy.size = size;
            copy.is_written = true;
        }
        let cloned = rustix::fs::ioctl_ficlone(&copy.file, file);
        // A clone that has failed halfway may have changed the copy.
        let size = copy.file.metadata()?.len();
        copy.is_written |= cloned.is_ok() || size != copy.size;
        copy.size = size;
        // Other errors concern one file: Btrfs refuses those without copy-on-write, and ZFS those with new writes.
        self.may_clone = !matches!(
            cloned,
            Err(Errno::NOTSUP | Errno::XDEV | Errno::NOTTY | Errno::NOSYS)
        );
        Ok(cloned.is_ok())
    }

    /// Writes the pages that differ, and returns their size.
    fn patch(
        &mut self,
        file: &File,
        step: &Step,
        copy: &mut Patch,
        disk: &mut Disk,
        control: &Control,
    ) -> Result<u64, Error> {
        let request = Request {
            path: step.entry.path.clone(),
            size: step.entry.metadata.size,
            needs_flush: false,
        };
        let path = &request.path;
        let former_size = copy.size;
        if self.is_resumed && step.is_present {
            // After a failed flush, the cache can hold clean pages that the disk lacks.
            drop_cached(&copy.file, 0, 0);
        }

        let mut written = 0;
        let mut end = 0;
        read_blocks(file, &request, control, |offset, block| {
            self.clear(copy, end, offset.min(former_size))
                .cannot("write", path)?;
            end = offset + block.len() as u64;
            control.advance(block.len() as u64);

            let mut present = &ZEROS[..block.len()];
            if offset < former_size {
                let buffer = &mut self.present[..block.len()];
                fill(&copy.file, buffer, offset).cannot("read", path)?;
                present = buffer;
            }
            for run in differences(block, present) {
                disk.charge(run.len())?;
                written += run.len() as u64;
                copy.write(offset + run.start as u64, &block[run])
                    .cannot("write", path)?;
            }
            Ok(())
        })?;
        self.clear(copy, end, request.size.min(former_size))
            .cannot("write", path)?;
        Ok(written)
    }

    /// Makes a range of the copy read as zeros.
    fn clear(&mut self, copy: &mut Patch, mut offset: u64, end: u64) -> io::Result<()> {
        while offset < end {
            offset = match rustix::fs::seek(&copy.file, SeekFrom::Data(offset)) {
                Err(Errno::NXIO) => break,
                data => data?,
            };
            let length = end.saturating_sub(offset).min(BLOCK_BYTES as u64) as usize;
            let block = &mut self.present[..length];
            fill(&copy.file, block, offset)?;
            if !is_zero(block) {
                copy.write(offset, &ZEROS[..length])?;
            }
            offset += length as u64;
        }
        Ok(())
    }
}

/// Returns the runs of pages in which two blocks of one length differ.
fn differences(block: &[u8], other: &[u8]) -> Vec<std::ops::Range<usize>> {
    let mut runs: Vec<std::ops::Range<usize>> = Vec::new();
    for start in (0..block.len()).step_by(PAGE_BYTES) {
        let page = start..block.len().min(start + PAGE_BYTES);
        if block[page.clone()] != other[page.clone()] {
            match runs.last_mut() {
                Some(run) if run.end == start => run.end = page.end,
                _ => runs.push(page),
            }
        }
    }
    runs
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_refused_clone_leaves_the_file_to_a_copy() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("rows");
        std::fs::write(&path, "orders").unwrap();
        let mut original = Original {
            tree: Tree::open(folder.path()).unwrap(),
            flusher: Flusher::default(),
            is_resumed: false,
            may_clone: true,
            present: Vec::new(),
        };
        // Every file system refuses a clone into a file that is open for appending, with EBADF.
        let mut options = File::options();
        options.create(true).append(true);
        let mut copy = Patch {
            file: options.open(folder.path().join("copy")).unwrap(),
            size: 0,
            is_written: false,
        };

        let file = File::open(path).unwrap();
        assert!(!original.clone_file(&file, &mut copy).unwrap());
        assert!(original.may_clone);
    }
}
