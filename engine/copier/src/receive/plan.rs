//! Checks the sender's list, and compares it with the copy. Nothing in the copy changes yet.

use std::collections::HashSet;

use prost::Message;
use rustix::fs::FileType;

use super::Target;
use super::disk::Disk;
use super::known::Known;
use super::spool::Spool;
use crate::blocks::PAGE_BYTES;
use crate::connection::Inbox;
use crate::control::{Control, Pass, Progress};
use crate::error::{Error, UNEXPECTED};
use crate::inode::is_local;
use crate::message::{Body, Entry};
use crate::scope::Scope;
use crate::tree::{is_below, is_plain, precedes, split};
use crate::walk::{Purpose, Walk};

pub(super) struct Plan {
    /// Paths to remove with all their contents, before the steps.
    pub(super) removals: Spool<Vec<u8>>,
    pub(super) steps: Spool<Step>,
    /// All folders. They get their metadata after the steps, which change their times.
    pub(super) folders: Spool<Entry>,
    pub(super) progress: Progress,
    /// Whether all stamps of the list are settled.
    pub(super) is_quiet: bool,
    /// Whether a file on either side has several names.
    pub(super) has_hard_links: bool,
}

/// A name to create, or a regular file to compare.
#[derive(Clone, PartialEq, Message)]
pub(super) struct Step {
    #[prost(message, required, tag = "1")]
    pub(super) entry: Entry,
    #[prost(bool, tag = "2")]
    pub(super) is_present: bool,
    #[prost(bool, tag = "3")]
    pub(super) has_equal_metadata: bool,
    /// Whether later passes may skip the file while its stamp stays.
    #[prost(bool, tag = "4")]
    pub(super) will_be_known: bool,
}

impl Plan {
    /// Fails if the result would not fit on the disk.
    pub(super) fn make(
        mut next_entry: impl FnMut(Option<&Entry>) -> Result<Option<Entry>, Error>,
        (target, scope): (&Target, Option<&Scope>),
        known: &mut Known,
        disk: &mut Disk,
        control: &Control,
    ) -> Result<Self, Error> {
        let mut planner = Planner {
            plan: Self {
                removals: Spool::new(&target.state_folder)?,
                steps: Spool::new(&target.state_folder)?,
                folders: Spool::new(&target.state_folder)?,
                progress: Progress::default(),
                is_quiet: true,
                has_hard_links: false,
            },
            pass: target.pass,
            known,
            disk,
            last_removal: None,
            removed_first_paths: HashSet::new(),
            needed: Usage::default(),
            released: Usage::default(),
        };

        let mut walk = Walk::new(&target.folder, control, Purpose::List)?.within(scope);
        let mut next_own = walk.next()?;
        let mut previous = None;
        while let Some(entry) = next_entry(previous.as_ref())? {
            let mut namesake = None;
            while let Some(own) = next_own.take_if(|own| !precedes(&entry.path, &own.path)) {
                next_own = walk.next()?;
                if own.path == entry.path && planner.can_stay(&own, &entry) {
                    namesake = Some(own);
                } else {
                    planner.remove(own)?;
                }
            }
            planner.add(&entry, namesake.as_ref())?;
            previous = Some(entry);
        }
        while let Some(own) = next_own {
            planner.remove(own)?;
            next_own = walk.next()?;
        }

        planner.disk.require(
            planner.needed.bytes.saturating_sub(planner.released.bytes),
            planner
                .needed
                .inodes
                .saturating_sub(planner.released.inodes),
        )?;
        Ok(planner.plan)
    }
}

#[derive(Default)]
struct Usage {
    bytes: u64,
    inodes: u64,
}

impl Usage {
    fn add(&mut self, entry: &Entry) {
        let bytes = if entry.is_folder() {
            PAGE_BYTES as u64
        } else {
            entry.allocated_bytes
        };
        self.bytes = self.bytes.saturating_add(bytes);
        self.inodes += u64::from(entry.metadata.first_path.is_none());
    }
}

struct Planner<'a> {
    plan: Plan,
    pass: Pass,
    known: &'a mut Known,
    disk: &'a mut Disk,
    last_removal: Option<Vec<u8>>,
    /// The other hard links of these files must be made anew.
    removed_first_paths: HashSet<Vec<u8>>,
    needed: Usage,
    released: Usage,
}

impl Planner<'_> {
    fn can_stay(&self, own: &Entry, entry: &Entry) -> bool {
        if own.kind() != entry.kind() || own.metadata.first_path != entry.metadata.first_path {
            return false;
        }
        match &own.metadata.first_path {
            Some(first) => !self.removed_first_paths.contains(first),
            None => own.is_folder() || own.has_content() || own.metadata == entry.metadata,
        }
    }

    fn remove(&mut self, own: Entry) -> Result<(), Error> {
        self.released.add(&own);
        self.plan.has_hard_links |= own.has_hard_links;
        if own.has_hard_links && own.metadata.first_path.is_none() {
            self.removed_first_paths.insert(own.path.clone());
        }

        if !matches!(&self.last_removal, Some(folder) if is_below(&own.path, folder)) {
            self.plan.removals.push(&own.path, self.disk)?;
            self.last_removal = Some(own.path);
        }
        Ok(())
    }

    fn add(&mut self, entry: &Entry, own: Option<&Entry>) -> Result<(), Error> {
        self.plan.is_quiet &= self.known.is_settled(entry);
        self.plan.has_hard_links |=
            entry.has_hard_links || own.is_some_and(|own| own.has_hard_links);
        let progress = &mut self.plan.progress;
        progress.total_bytes = progress.total_bytes.saturating_add(entry.allocated_bytes);
        if entry.is_folder() {
            self.plan.folders.push(entry, self.disk)?;
        }

        let has_equal_metadata = own.is_some_and(|own| own.metadata == entry.metadata);
        if let Some(own) = own {
            if !own.has_content() || has_equal_metadata && self.known.confirm(entry, own.stamp) {
                progress.done_bytes = progress.done_bytes.saturating_add(entry.allocated_bytes);
                return Ok(());
            }
            self.released.add(own);
        }

        self.needed.add(entry);
        let step = Step {
            entry: entry.clone(),
            is_present: own.is_some(),
            has_equal_metadata,
            // Knowing a file takes a flush at the source, for which stopped tasks should not wait.
            will_be_known: self.pass != Pass::Last && self.known.is_settled(entry),
        };
        self.plan.steps.push(&step, self.disk)
    }
}

pub(super) fn take_entry(
    inbox: &mut Inbox,
    previous: Option<&Entry>,
) -> Result<Option<Entry>, Error> {
    match inbox.take()? {
        Body::Entry(entry) if may_follow(&entry, previous) && is_valid(&entry) => Ok(Some(*entry)),
        Body::Entry(_) => Err(Error::Protocol("an invalid list of files")),
        Body::End(()) if previous.is_some() => Ok(None),
        _ => Err(UNEXPECTED),
    }
}

/// Returns whether the entry keeps the order of a list, and lies in a listed folder.
fn may_follow(entry: &Entry, previous: Option<&Entry>) -> bool {
    let Some(previous) = previous else {
        return entry.path.is_empty() && entry.is_folder();
    };

    let (parent, _) = split(&entry.path);
    let has_folder =
        is_below(&previous.path, parent) || previous.path == parent && previous.is_folder();
    has_folder && is_plain(&entry.path) && precedes(&previous.path, &entry.path)
}

fn is_valid(entry: &Entry) -> bool {
    let metadata = &entry.metadata;
    let can_link = |first| !entry.is_folder() && is_plain(first) && precedes(first, &entry.path);

    entry.kind() != FileType::Unknown
        && u16::try_from(metadata.mode).is_ok()
        && i64::try_from(metadata.size).is_ok()
        && metadata.uid.max(metadata.gid) < u32::MAX
        && metadata.modified.nanos.max(entry.accessed.nanos) < 1_000_000_000
        && metadata.first_path.as_deref().is_none_or(can_link)
        && !metadata
            .attributes
            .iter()
            .any(|attribute| is_local(&attribute.name))
}
