//! [`FileList`], the digests of the files in a folder. With it, files are compared without reading them again.

use std::cmp::Ordering;

use bytes::Bytes;
use shoal_image::Digest;
use shoal_image::digest::Hasher;

use super::pattern::{Selected, Selection};

/// A file or folder in a [`FileList`].
#[derive(Debug, Clone)]
pub struct ListedFile {
    /// Path relative to the root of the list.
    pub path: Bytes,
    pub is_folder: bool,
    /// Digest of everything but the path and the times: kind, mode, owner, attributes, content.
    pub digest: Digest,
}

/// All files of a folder, in the order of [`compare_paths`].
#[derive(Debug)]
pub struct FileList(Vec<ListedFile>);

/// Compares paths so that each folder is followed by its entries.
pub fn compare_paths(left: &[u8], right: &[u8]) -> Ordering {
    let rank = |byte: &u8| if *byte == b'/' { 0 } else { *byte };
    left.iter().map(rank).cmp(right.iter().map(rank))
}

/// A folder above the present file.
struct Above<'a> {
    path: &'a [u8],
    selected: Selected,
    /// The folder, if it counts only together with a selected file in it.
    pending: Option<&'a ListedFile>,
}

/// Returns the path below `folder`, or `None` if it lies elsewhere.
fn below<'a>(path: &'a [u8], folder: &[u8]) -> Option<&'a [u8]> {
    if folder.is_empty() {
        return Some(path);
    }
    path.strip_prefix(folder)?.strip_prefix(b"/")
}

impl FileList {
    /// The files must be in the order of [`compare_paths`].
    pub fn new(files: Vec<ListedFile>) -> Self {
        Self(files)
    }

    /// Adds the digests of the selected files to `hasher`. `top` is the path of a file, of a folder, or empty for
    /// the root. A copied root directory does not count itself.
    pub(super) fn add_to(&self, hasher: &mut Hasher, top: &[u8], selection: &Selection) {
        let mut start = self
            .0
            .partition_point(|file| compare_paths(&file.path, top) == Ordering::Less);
        if let Some(file) = self.0.get(start).filter(|file| file.path == top) {
            add(hasher, b"", file);
            start += 1;
        }
        let mut above: Vec<Above<'_>> = Vec::new();
        for file in &self.0[start..] {
            let Some(path) = below(&file.path, top) else {
                return;
            };
            while above
                .last()
                .is_some_and(|last| below(path, last.path).is_none())
            {
                above.pop();
            }
            let outside = Selected::default();
            let folder = above.last();
            if folder.is_some_and(|folder| !folder.selected.has_more) {
                continue;
            }
            let selected = selection.select(path, folder.map_or(&outside, |last| &last.selected));
            if selected.is_copied {
                for folder in &mut above {
                    if let Some(pending) = folder.pending.take() {
                        add(hasher, folder.path, pending);
                    }
                }
                add(hasher, path, file);
            }
            if file.is_folder {
                above.push(Above {
                    path,
                    pending: (!selected.is_copied).then_some(file),
                    selected,
                });
            }
        }
    }
}

fn add(hasher: &mut Hasher, path: &[u8], file: &ListedFile) {
    hasher.update(&(path.len() as u64).to_le_bytes());
    hasher.update(path);
    hasher.update(file.digest.hex().as_bytes());
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(files: &[(&str, &str)], top: &str, exclude: &[&str]) -> Digest {
        let listed = files.iter().map(|(path, content)| ListedFile {
            path: Bytes::copy_from_slice(path.as_bytes()),
            is_folder: content.is_empty(),
            digest: Digest::of(content.as_bytes()),
        });
        let exclude: Vec<_> = exclude
            .iter()
            .map(|pattern| (*pattern).to_owned())
            .collect();
        let selection = Selection::new(&[], &exclude).expect("patterns");
        let mut hasher = Hasher::new();
        FileList::new(listed.collect()).add_to(&mut hasher, top.as_bytes(), &selection);
        hasher.finish()
    }

    const FILES: &[(&str, &str)] = &[
        ("a", ""),
        ("a/b", ""),
        ("a/b/c", "1"),
        ("a/d", "2"),
        ("a.txt", "3"),
        ("b", "4"),
    ];

    fn with(path: &str, content: &'static str) -> Vec<(&'static str, &'static str)> {
        let changed = FILES.iter().map(|file| {
            if file.0 == path {
                (file.0, content)
            } else {
                *file
            }
        });
        changed.collect()
    }

    #[test]
    fn only_selected_files_count() {
        for (top, exclude, counts) in [
            ("", &[][..], &["a/b/c", "a/d", "a.txt", "b"][..]),
            ("a", &[], &["a/b/c", "a/d"]),
            ("a/b", &[], &["a/b/c"]),
            ("b", &[], &["b"]),
            ("a", &["b"], &["a/d"]),
            ("", &["**/c", "*.txt"], &["a/d", "b"]),
        ] {
            let before = digest(FILES, top, exclude);
            for (path, content) in FILES.iter().filter(|file| !file.1.is_empty()) {
                let after = digest(&with(path, "new"), top, exclude);
                let is_changed = after != before;
                assert_eq!(
                    is_changed,
                    counts.contains(path),
                    "{path}={content} in {top:?}, {exclude:?}"
                );
            }
        }
    }

    #[test]
    fn the_place_of_a_copied_folder_does_not_count() {
        let moved: Vec<_> = FILES
            .iter()
            .map(|file| (file.0.replacen('a', "z", 1), file.1))
            .collect();
        let mut moved: Vec<_> = moved.iter().map(|file| (file.0.as_str(), file.1)).collect();
        moved.sort_by(|left, right| compare_paths(left.0.as_bytes(), right.0.as_bytes()));
        assert_eq!(digest(&moved, "z", &[]), digest(FILES, "a", &[]));
    }
}
