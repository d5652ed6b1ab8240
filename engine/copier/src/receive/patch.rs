//! Changes the contents of one file in place.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, OFlags};
use rustix::io::Errno;

use super::plan::Step;
use crate::blocks::{PAGE_BYTES, is_zero};
use crate::tree::Tree;

/// A regular file of the copy while it gets its blocks.
pub(super) struct Patch {
    pub(super) file: File,
    pub(super) size: u64,
    pub(super) is_written: bool,
}

impl Patch {
    pub(super) fn open(tree: &mut Tree, step: &Step) -> io::Result<Self> {
        let mut size = 0;
        let file = if step.is_present {
            let file = tree.file(&step.entry.path, OFlags::RDWR)?;
            size = file.metadata()?.len();
            file
        } else {
            let (folder, name) = tree.locate(&step.entry.path)?;
            folder.create_file(name, step.entry.metadata.mode & 0o777)?
        };
        Ok(Self {
            file,
            size,
            is_written: false,
        })
    }

    /// Writes some bytes. Their pages of zeros become holes.
    pub(super) fn write(&mut self, mut offset: u64, mut rest: &[u8]) -> io::Result<()> {
        self.is_written = true;
        while let Some(is_hole) = rest.chunks(PAGE_BYTES).next().map(is_zero) {
            let pages = rest
                .chunks(PAGE_BYTES)
                .take_while(|page| is_zero(page) == is_hole);
            let (run, later) = rest.split_at(pages.map(<[u8]>::len).sum());
            let end = offset + run.len() as u64;

            if !is_hole {
                self.file.write_all_at(run, offset)?;
                self.size = self.size.max(end);
            } else if offset < self.size {
                let flags = FallocateFlags::PUNCH_HOLE | FallocateFlags::KEEP_SIZE;
                match rustix::fs::fallocate(&self.file, flags, offset, run.len() as u64) {
                    Err(Errno::NOTSUP) => self.file.write_all_at(run, offset)?,
                    other => other?,
                }
            }

            offset = end;
            rest = later;
        }
        Ok(())
    }
}
