//! Archives that `ADD` unpacks.

use std::fs::File;
use std::io::{self, BufReader, Read};
use std::path::Path;

use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_image::layer::LayerError;
use shoal_image::layer::apply::{Existing, Target, apply};
use shoal_image::layer::stream::{Limits, decoded, uncompressed};
use shoal_image::tar::{NoTap, looks_like_tar};
use shoal_proto::error::Failure;

use crate::BuildError;
use crate::tree::select::ResolvedPath;

/// Size of a block of a tar archive in bytes.
const BLOCK: u64 = 512;

fn open(found: &ResolvedPath) -> io::Result<File> {
    found.parent.open_regular(found.name())
}

/// Returns whether a file is a tar archive with entries, compressed or not.
pub(super) fn is_archive(found: &ResolvedPath) -> io::Result<bool> {
    if found.metadata.kind != FileKind::File || found.metadata.size == 0 {
        return Ok(false);
    }
    let source = BufReader::new(open(found)?);
    let mut start = Vec::new();
    // A file that only begins like a compressed one is no archive.
    let read = uncompressed(source).and_then(|text| text.take(BLOCK).read_to_end(&mut start));
    // Disk images begin with zeros, as an empty archive does.
    let has_entry = start.iter().any(|byte| *byte != 0);
    Ok(read.is_ok() && has_entry && looks_like_tar(&start))
}

/// Unpacks an archive into a folder. Files in it get the owner, if there is one.
pub(super) fn unpack(
    found: &ResolvedPath,
    (root, folder): (&Directory, &Path),
    owner: Option<(u32, u32)>,
    limits: &Limits,
) -> Result<(), BuildError> {
    let target = Target {
        root,
        replaced: None,
        whiteouts: false,
        owner,
        existing: Existing::Merge,
        folder,
    };
    let source = BufReader::with_capacity(256 << 10, open(found)?);
    let unpacked = decoded(source, limits, |chunks| {
        apply(chunks, NoTap, &target, limits)
    });
    unpacked.map_err(|error| {
        let failure = Failure::from(LayerError::Apply(error));
        let text = format!("cannot unpack \"/{}\"", found.path.display());
        BuildError::from(failure).context(&text)
    })?;
    Ok(())
}
