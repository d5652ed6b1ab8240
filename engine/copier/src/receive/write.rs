//! Carries out a plan with the sender's answers.

use std::ffi::OsStr;
use std::io;
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt;

use rustix::fs::{FileType, Mode};

use super::disk::Disk;
use super::known::Known;
use super::local::Original;
use super::patch::Patch;
use super::plan::{Plan, Step};
use super::spool::Spool;
use super::{Summary, Target};
use crate::blocks::{BLOCK_BYTES, ZEROS};
use crate::connection::Inbox;
use crate::control::{Control, Pass};
use crate::error::{Context, Error, UNEXPECTED, shown};
use crate::inode::Inode;
use crate::message::{Block, Body, Entry, Stamp};
use crate::tree::Tree;
use crate::walk::{Purpose, describe};

/// The origin of the files' contents.
pub(super) enum Contents<'a> {
    Remote(&'a mut Inbox),
    Local(Original),
}

pub(super) struct Writer<'a> {
    tree: Tree,
    pass: Pass,
    contents: Contents<'a>,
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
        contents: Contents<'a>,
        known: &'a mut Known,
        disk: &'a mut Disk,
        control: &'a Control,
    ) -> Result<Self, Error> {
        Ok(Self {
            tree: Tree::open(&target.folder)?,
            pass: target.pass,
            contents,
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
        self.summary.is_quiet = plan.is_quiet;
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
            let own = describe(&mut self.tree, &entry.path, Purpose::Stamps)
                .cannot("examine", &entry.path)?;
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
            .charge_inode(prost::Message::encoded_len(&entry.metadata))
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
        if describe(&mut self.tree, path, Purpose::List)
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
        let is_current = self.fill(step, &mut copy)? == Some(entry.stamp);
        self.summary.is_quiet &= is_current;
        if !is_current && self.pass.is_verified() {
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
    fn fill(&mut self, step: &Step, copy: &mut Patch) -> Result<Option<Stamp>, Error> {
        let inbox = match &mut self.contents {
            Contents::Remote(inbox) => inbox,
            Contents::Local(original) => {
                let written = &mut self.summary.sent_bytes;
                return original.fill(step, copy, self.disk, self.control, written);
            }
        };

        let entry = &step.entry;
        let size = entry.metadata.size;
        let room = |offset| size.saturating_sub(offset).min(BLOCK_BYTES as u64) as usize;
        let mut remaining_bytes = entry.allocated_bytes;
        let stamp = loop {
            let done_bytes = match inbox.take()? {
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
