//! Carries out a plan with the sender's answers.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;

use rustix::fs::{FallocateFlags, FileType, Mode, OFlags};
use rustix::io::Errno;

use super::disk::Disk;
use super::known::Known;
use super::plan::{Plan, Step};
use super::spool::Spool;
use super::{Summary, Target};
use crate::blocks::{BLOCK_BYTES, PAGE_BYTES, ZEROS, is_zero};
use crate::connection::Inbox;
use crate::control::{Control, Pass};
use crate::error::{Context, Error, UNEXPECTED, shown};
use crate::inode::Inode;
use crate::message::{Block, Body, Entry, Stamp};
use crate::tree::Tree;
use crate::walk::describe;

pub(super) struct Writer<'a> {
    tree: Tree,
    pass: Pass,
    inbox: &'a mut Inbox,
    known: &'a mut Known,
    disk: &'a mut Disk,
    control: &'a Control,
    /// Files that become known only at the end, because each further hard link changes their stamps.
    linked: Spool<Entry>,
    summary: Summary,
}

impl<'a> Writer<'a> {
    pub(super) fn new(
        target: &Target,
        inbox: &'a mut Inbox,
        known: &'a mut Known,
        disk: &'a mut Disk,
        control: &'a Control,
    ) -> Result<Self, Error> {
        Ok(Self {
            tree: Tree::open(&target.folder)?,
            pass: target.pass,
            inbox,
            known,
            disk,
            control,
            linked: Spool::new(&target.state_folder)?,
            summary: Summary::default(),
        })
    }

    pub(super) fn remove(&mut self, plan: &Plan) -> Result<(), Error> {
        for path in plan.removals.read() {
            self.control.check()?;
            let path = path?;
            let (folder, name) = self.tree.locate(&path).cannot("remove", &path)?;
            folder.remove_tree(name).cannot("remove", &path)?;
            self.summary.changed_entries += 1;
        }
        Ok(())
    }

    pub(super) fn write(mut self, plan: &Plan) -> Result<Summary, Error> {
        for step in plan.steps.read() {
            self.control.check()?;
            let step = step?;
            if !step.is_present {
                self.charge(&step.entry)?;
            }
            if step.entry.has_content() {
                self.write_file(&step)?;
            } else {
                self.create(&step.entry)
                    .cannot("create", &step.entry.path)?;
                self.summary.changed_entries += u64::from(!step.entry.is_folder());
            }
        }

        for entry in self.linked.read() {
            let entry = entry?;
            let own = describe(&mut self.tree, &entry.path).cannot("examine", &entry.path)?;
            self.known.add(&entry, own.stamp);
        }
        for entry in plan.folders.read() {
            self.control.check()?;
            self.finish_folder(&entry?)?;
        }

        self.summary.total_bytes = plan.progress.total_bytes;
        Ok(self.summary)
    }

    /// Accounts for an inode, a name and attributes.
    fn charge(&mut self, entry: &Entry) -> Result<(), Error> {
        self.disk
            .charge(prost::Message::encoded_len(&entry.metadata))
    }

    /// Creates a name that needs no content.
    fn create(&mut self, entry: &Entry) -> io::Result<()> {
        let metadata = &entry.metadata;
        if let Some(first) = &metadata.first_path {
            let (from, from_name) = self.tree.locate(first)?;
            let from = from.try_clone()?;
            let (folder, name) = self.tree.locate(&entry.path)?;
            return folder.make_hard_link(name, &from, from_name);
        }

        let (folder, name) = self.tree.locate(&entry.path)?;
        match entry.kind() {
            FileType::Directory => return folder.make_dir(name, 0o700),
            FileType::Symlink => folder.make_link(name, OsStr::from_bytes(&metadata.link_text))?,
            kind => rustix::fs::mknodat(folder, name, kind, Mode::empty(), metadata.device_number)?,
        }
        Inode::Named(folder, name).apply(entry).map(drop)
    }

    fn finish_folder(&mut self, entry: &Entry) -> Result<(), Error> {
        let path = &entry.path;
        if describe(&mut self.tree, path)
            .cannot("examine", path)?
            .metadata
            != entry.metadata
        {
            self.charge(entry)?;
            let folder = self.tree.folder(path).cannot("open", path)?;
            Inode::Open(folder.as_fd())
                .apply(entry)
                .cannot("copy", path)?;
            self.summary.changed_entries += 1;
        }
        Ok(())
    }

    fn write_file(&mut self, step: &Step) -> Result<(), Error> {
        let entry = &step.entry;
        let path = &entry.path;
        let mut copy = Patch::open(&mut self.tree, step).cannot("write", path)?;
        let is_current = self.take_blocks(entry, &mut copy)? == Some(entry.stamp);
        if !is_current && self.pass == Pass::Last {
            return Err(Error::Changed(shown(path)));
        }

        if copy.size != entry.metadata.size {
            copy.file
                .set_len(entry.metadata.size)
                .cannot("write", path)?;
        }
        let inode = Inode::Open(copy.file.as_fd());
        let own = if step.has_equal_metadata && !copy.is_written {
            inode.stamp().cannot("examine", path)?
        } else {
            if step.is_present {
                self.charge(entry)?;
            }
            self.summary.changed_entries += 1;
            inode.apply(entry).cannot("copy", path)?
        };

        if is_current && step.will_be_known {
            if entry.has_hard_links {
                return self.linked.push(entry, self.disk);
            }
            self.known.add(entry, own);
        }
        Ok(())
    }

    /// Returns the stamp of the file that the sender has read. `None` if it is gone; the next pass removes its copy.
    fn take_blocks(&mut self, entry: &Entry, copy: &mut Patch) -> Result<Option<Stamp>, Error> {
        let size = entry.metadata.size;
        let room = |offset| size.saturating_sub(offset).min(BLOCK_BYTES as u64) as usize;
        let mut remaining_bytes = entry.allocated_bytes;
        let stamp = loop {
            let done_bytes = match self.inbox.take()? {
                Body::Data(Block { offset, bytes }) if bytes.len() <= room(offset) => {
                    self.disk.charge(bytes.len())?;
                    copy.write(offset, &bytes).cannot("write", &entry.path)?;
                    self.summary.sent_bytes += bytes.len() as u64;
                    bytes.len() as u64
                }
                Body::Clear(offset) => {
                    self.disk.charge(room(offset))?;
                    copy.write(offset, &ZEROS[..room(offset)])
                        .cannot("write", &entry.path)?;
                    0
                }
                Body::Equal(bytes) => bytes.into(),
                Body::Read(stamp) => break Some(stamp),
                Body::Gone(()) => break None,
                _ => return Err(UNEXPECTED),
            };
            self.control.advance(done_bytes.min(remaining_bytes));
            remaining_bytes = remaining_bytes.saturating_sub(done_bytes);
        };

        self.control.advance(remaining_bytes);
        Ok(stamp)
    }
}

/// A regular file of the copy while it gets its blocks.
struct Patch {
    file: File,
    size: u64,
    is_written: bool,
}

impl Patch {
    fn open(tree: &mut Tree, step: &Step) -> io::Result<Self> {
        let mut size = 0;
        let file = if step.is_present {
            let file = tree.file(&step.entry.path, OFlags::WRONLY)?;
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
    fn write(&mut self, mut offset: u64, mut rest: &[u8]) -> io::Result<()> {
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
