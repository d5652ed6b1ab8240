//! A file that occupies some disk space. The store gives this space free when the disk is full, so that
//! the daemon can start and delete images.

use std::ffi::OsStr;
use std::io::{self, Write};

use shoal_engine_sys::fs::Directory;

const NAME: &str = "reserve";

/// Smallest size of the file in bytes.
const SIZE: usize = 1 << 20;

/// Deletes the file. Returns whether it existed.
pub(crate) fn release(root: &Directory) -> bool {
    let name = OsStr::new(NAME);
    let existed = matches!(root.stat(name), Ok(Some(_)));
    existed && root.remove_tree(name).is_ok()
}

/// Creates the file if it is missing and the disk has space. It grows with the catalog, which has `catalog_bytes` and
/// is written anew when an image is deleted.
pub(crate) fn fill(root: &Directory, catalog_bytes: usize) {
    // The smallest size comes first, in case the disk has no space for more.
    grow(root, SIZE);
    if 2 * catalog_bytes > SIZE {
        grow(root, (2 * catalog_bytes).next_power_of_two());
    }
}

fn grow(root: &Directory, size: usize) {
    let name = OsStr::new(NAME);
    if matches!(root.stat(name), Ok(Some(file)) if file.size >= size as u64) {
        return;
    }
    // Bytes that differ, because some file systems store no zeros and compress repetitions.
    let mut state = 1_u64;
    let words: Vec<_> = std::iter::repeat_with(|| {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        state.to_le_bytes()
    })
    .take(size.div_ceil(8))
    .collect();
    // A smaller file stays if the disk has no space for this one.
    let new = OsStr::new("reserve.new");
    let write = || {
        root.remove_tree(new)?;
        root.create_file(new, 0o600)?
            .write_all(words.as_flattened())?;
        root.rename(new, root, name)
    };
    if let Err(error) = write() {
        tracing::warn!(%error, "cannot reserve disk space for the deletion of images");
        drop(root.remove_tree(new));
    }
}

/// Runs an operation that writes small files. Repeats it with the reserved space if the disk is full.
pub(crate) fn with_space<T>(
    root: &Directory,
    mut operation: impl FnMut() -> io::Result<T>,
) -> io::Result<T> {
    match operation() {
        Err(error) if error.kind() == io::ErrorKind::StorageFull && release(root) => operation(),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_space_is_given_free_once() {
        let folder = tempfile::tempdir().expect("folder");
        let root = Directory::open(folder.path()).expect("open");
        fill(&root, 0);
        let path = folder.path().join(NAME);
        assert_eq!(std::fs::metadata(&path).expect("file").len(), SIZE as u64);
        fill(&root, SIZE);
        assert_eq!(
            std::fs::metadata(&path).expect("file").len(),
            2 * SIZE as u64
        );

        let full = || io::Error::from(io::ErrorKind::StorageFull);
        let mut calls = 0;
        let mut write = |succeeds_at: usize| {
            calls = 0;
            with_space(&root, || {
                calls += 1;
                (calls >= succeeds_at).then_some(calls).ok_or_else(full)
            })
        };
        assert_eq!(write(2).expect("second attempt"), 2);
        assert!(!path.exists());
        assert!(write(2).is_err(), "there is no reserve any more");
    }
}
