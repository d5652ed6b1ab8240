//! The numbered files (generations) of a log. The design notes of the parent module explain how the
//! reader gets from one generation to the next.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use shoal_engine_sys::fs::if_present;
use shoal_proto::time::Timestamp;
use shoal_runtime::logs::file::{lock_for_reading, numbered, sequence};
use shoal_runtime::logs::packed_identity;

/// Upper limit of the generation numbers to search.
pub(super) const GENERATIONS: u32 = 1_000;
/// Number of consecutive missing generations after which the search for the oldest one ends. A
/// rotation in progress leaves one number unused, and crashes can leave others.
pub(super) const GAPS: u32 = 8;

#[derive(Debug)]
pub(super) struct Generation {
    pub(super) file: File,
    pub(super) inode: u64,
    pub(super) packed: bool,
    /// Decompressed content of a compressed file; `None` until it is read.
    pub(super) unpacked: Option<File>,
    pub(super) offset: u64,
    /// Whether the rest of the file cannot be split into records.
    pub(super) is_damaged: bool,
    /// Number of the file when it was last seen. The current number is the same or higher.
    pub(super) number: u32,
}

impl Generation {
    pub(super) fn open(path: &Path, number: u32) -> io::Result<Option<Self>> {
        // Look for the uncompressed file first. The writer deletes it only after the compressed
        // file exists, so this order cannot miss both.
        for packed in [false, true] {
            match File::open(numbered(path, number, packed)) {
                Ok(file) => {
                    // The writer keeps this file and all newer ones while the file is open here. A file
                    // system without locks is no reason to fail.
                    let _ = lock_for_reading(&file);
                    let metadata = file.metadata()?;
                    if metadata.nlink() == 0 {
                        // The writer was faster. Its compressed file may be there.
                        continue;
                    }
                    let inode = metadata.ino();
                    return Ok(Some(Self {
                        file,
                        inode,
                        packed,
                        unpacked: None,
                        offset: 0,
                        is_damaged: false,
                        number,
                    }));
                }
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                Err(error) => return Err(error),
            }
        }

        Ok(None)
    }

    /// Returns whether this file, or its compressed copy, has the given number now.
    fn is_at(&self, path: &Path, number: u32) -> io::Result<bool> {
        if inode_of(&numbered(path, number, self.packed))? == Some(self.inode) {
            return Ok(true);
        }
        if self.packed {
            return Ok(false);
        }
        match File::open(numbered(path, number, true)) {
            Ok(packed) => packed_identity(&packed, &self.file.metadata()?),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Returns whether the file still has the number that it had when last seen.
    pub(super) fn in_place(&self, path: &Path) -> io::Result<bool> {
        self.is_at(path, self.number)
    }

    /// Updates the file's number. Returns false if the file has no number any more because it was
    /// deleted or moved.
    pub(super) fn locate(&mut self, path: &Path) -> io::Result<bool> {
        for number in self.number..GENERATIONS {
            if self.is_at(path, number)? {
                self.number = number;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns whether the file was last written well before `time`, so that it has no record since then.
    pub(super) fn ends_before(&self, time: Timestamp) -> bool {
        let written = self.file.metadata().map(|metadata| metadata.mtime());
        // The times of files are coarse.
        written.is_ok_and(|seconds| seconds.saturating_add(2) < time.0 / 1_000_000_000)
    }

    /// Returns whether other files were written between this one and `next`.
    pub(super) fn misses_files_before(&self, next: &Self) -> bool {
        match (sequence(&self.file), sequence(&next.file)) {
            (Some(own), Some(next)) => next > own + 1,
            _ => false,
        }
    }

    /// Frees the memory of the uncompressed records until they are needed.
    pub(super) fn release_records(&mut self) {
        self.unpacked = None;
    }

    /// Returns the file with the uncompressed records. Decompresses a compressed file at the first
    /// call.
    pub(super) fn records(&mut self) -> io::Result<&File> {
        if !self.packed {
            return Ok(&self.file);
        }
        let unpacked = match self.unpacked.take() {
            Some(unpacked) => unpacked,
            None => unpack(&self.file)?,
        };
        Ok(self.unpacked.insert(unpacked))
    }
}

/// Decompresses a file into an anonymous memory file. The kernel can swap that memory out, and
/// frees it when the file is closed.
fn unpack(packed: &File) -> io::Result<File> {
    let memory = rustix::fs::memfd_create("log", rustix::fs::MemfdFlags::CLOEXEC)?;
    let mut unpacked = File::from(memory);
    io::copy(&mut flate2::read::GzDecoder::new(packed), &mut unpacked)?;
    Ok(unpacked)
}

fn inode_of(path: &Path) -> io::Result<Option<u64>> {
    Ok(if_present(std::fs::metadata(path))?.map(|metadata| metadata.ino()))
}

/// Returns whether a file with this number exists.
fn is_taken(path: &Path, number: u32) -> io::Result<bool> {
    Ok(inode_of(&numbered(path, number, false))?.is_some()
        || inode_of(&numbered(path, number, true))?.is_some())
}

/// Opens all generations, the oldest first.
pub(super) fn generations(path: &Path) -> io::Result<VecDeque<Generation>> {
    let mut files = VecDeque::new();
    let mut found = oldest(path)?;
    while let Some(mut generation) = found {
        found = successor(path, &mut generation)?;
        files.push_back(generation);
    }
    Ok(files)
}

/// Opens the oldest generation; `None` if the log has no files.
pub(super) fn oldest(path: &Path) -> io::Result<Option<Generation>> {
    let mut candidate: Option<Generation> = None;
    loop {
        let from = candidate
            .as_ref()
            .map_or(0, |generation| generation.number + 1);
        let mut older = None;
        for number in from..from + GAPS {
            older = Generation::open(path, number)?;
            if older.is_some() {
                break;
            }
        }
        match (older, &mut candidate) {
            (Some(older), _) => candidate = Some(older),
            (None, None) => return Ok(None),
            // The search found no file that is older than the candidate. The candidate kept its
            // number during the search, so no rotation can have hidden an older file.
            (None, Some(generation)) if generation.in_place(path)? => return Ok(candidate),
            (None, Some(generation)) => {
                if !generation.locate(path)? {
                    candidate = None;
                }
            }
        }
    }
}

/// Opens the generation that was written after `generation`; `None` if `generation` is the newest.
pub(super) fn successor(
    path: &Path,
    generation: &mut Generation,
) -> io::Result<Option<Generation>> {
    loop {
        if !generation.locate(path)? {
            // If the file of `generation` was deleted, all remaining files are newer, so continue
            // with the oldest. If another program has moved the file away, continue with the
            // current file, which has the number 0.
            let deleted = generation.file.metadata()?.nlink() == 0;
            return if deleted {
                oldest(path)
            } else {
                Generation::open(path, 0)
            };
        }
        let mut next = None;
        for number in (0..generation.number).rev() {
            next = Generation::open(path, number)?;
            if next.is_some() {
                break;
            }
        }
        let first_between = next.as_ref().map_or(0, |next| next.number + 1);
        let mut undisturbed = true;
        for number in first_between..generation.number {
            undisturbed &= !is_taken(path, number)?;
        }
        if undisturbed && generation.in_place(path)? {
            return Ok(next);
        }
    }
}
