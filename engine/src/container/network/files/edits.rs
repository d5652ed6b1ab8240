//! Keeps the changes that a running container makes to its hosts file and resolver configuration, as
//! dockerd does. Entry point scripts and VPN clients make such changes.
//!
//! A copy of the generated text lies beside each file. The difference is the container's change.

use std::collections::HashSet;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use shoal_proto::error::Failure;
use shoal_proto::syntax::text::decode_unchecked;

use super::{failed, write};

/// The container decides the size of its files. A larger file is not updated.
const LIMIT_BYTES: u64 = 4 << 20;

/// Treatment of a file that the container has changed.
#[derive(Debug, Clone, Copy)]
pub(super) enum Edited {
    /// Only generated lines are added and removed.
    Merge,
    /// The file stays as it is.
    Keep,
}

/// Writes a file anew, without the container's changes.
pub(super) fn reset(path: &Path, generated: &str) -> Result<(), Failure> {
    write(path, generated)?;
    write(&copy_of(path), generated)
}

/// Updates a file of a running container.
pub(super) fn update(path: &Path, generated: &str, edited: Edited) -> Result<(), Failure> {
    // Linked containers update each other's files. A half-written file would look like a change.
    static UPDATING: Mutex<()> = Mutex::new(());
    let _one_at_a_time = UPDATING.lock();

    let copy = copy_of(path);
    let previous = match read(&copy) {
        // An older daemon has started the container.
        Err(error) if error.kind() == io::ErrorKind::NotFound => return reset(path, generated),
        other => other.map_err(|error| failed("read", &copy, &error))?,
    };
    let current = read(path).map_err(|error| failed("read", path, &error))?;

    match edited {
        _ if current == previous => reset(path, generated),
        Edited::Keep => Ok(()),
        Edited::Merge => {
            write(path, &merge(&current, &previous, generated))?;
            write(&copy, generated)
        }
    }
}

/// Returns whether `generated` is the text that a file was last given.
pub(super) fn is_generated_as(path: &Path, generated: &str) -> bool {
    read(&copy_of(path)).is_ok_and(|previous| previous == generated)
}

fn copy_of(path: &Path) -> PathBuf {
    path.with_extension("generated")
}

fn read(path: &Path) -> io::Result<String> {
    let mut bytes = Vec::new();
    let mut file = File::open(path)?.take(LIMIT_BYTES);
    file.read_to_end(&mut bytes)?;
    if file.limit() == 0 {
        return Err(io::ErrorKind::FileTooLarge.into());
    }
    Ok(decode_unchecked(&bytes))
}

/// Applies the difference between `previous` and `generated` to the lines of `current`.
fn merge(current: &str, previous: &str, generated: &str) -> String {
    let old: HashSet<_> = previous.lines().collect();
    let new: HashSet<_> = generated.lines().collect();

    let kept = current
        .lines()
        .filter(|line| new.contains(line) || !old.contains(line));
    let added = generated.lines().filter(|line| !old.contains(line));
    kept.chain(added).flat_map(|line| [line, "\n"]).collect()
}
