//! The conditions under which an unchanged stamp proves an unchanged file.

use std::fs::File;
use std::io;
use std::time::{SystemTime, UNIX_EPOCH};

use shoal_engine_sys::fs::sync_filesystem;

use crate::error::{Context, Error};
use crate::message::Origin;
use crate::tree::Tree;

/// ext4, XFS and Btrfs stamp a file at the first store into a clean mapped page. Others, such as tmpfs, may not.
const STAMPING_FILE_SYSTEMS: [u32; 3] = [0xef53, 0x5846_5342, 0x9123_683e];
/// A long `write` stamps first and changes bytes later, and older kernels have coarse stamps.
const SETTLING_SECONDS: i64 = 60;
/// Each flush of a file waits for the disk. After so many, one flush of the file system serves all other files.
const SINGLE_FLUSHES: u64 = 32;

/// A store into a dirty mapped page changes no stamp. So a flush must come between the taking of a stamp and
/// the reading. The list has taken all stamps before the first file is read.
#[derive(Default)]
pub(crate) struct Flusher {
    flushes: u64,
}

impl Flusher {
    pub(crate) fn flush(&mut self, file: &File) -> io::Result<()> {
        self.flushes += 1;
        match self.flushes {
            ..SINGLE_FLUSHES => file.sync_data(),
            SINGLE_FLUSHES => sync_filesystem(file),
            _ => Ok(()),
        }
    }
}

pub(crate) fn origin(tree: &Tree, now: SystemTime) -> Result<Origin, Error> {
    const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

    let kind = rustix::fs::fstatfs(&tree.root)
        .cannot("examine", b"")?
        .f_type;
    let now = now.duration_since(UNIX_EPOCH).ok();
    Ok(Origin {
        boot_id: std::fs::read(BOOT_ID).cannot("read", BOOT_ID.as_bytes())?,
        settled_before: now
            .filter(|_| STAMPING_FILE_SYSTEMS.contains(&(kind as u32)))
            .map(|now| now.as_secs() as i64 - SETTLING_SECONDS),
    })
}
