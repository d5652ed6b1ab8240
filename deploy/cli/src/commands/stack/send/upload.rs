//! Converts the archive of `docker save` into the one that a manager takes: the configuration, and the missing layers.
//!
//! The saved archive lists its layers last, so both archives are files instead of streams.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use flate2::Compression;
use flate2::write::GzEncoder;
use serde::Deserialize;

/// The first bytes of gzip and of zstd.
const COMPRESSED: [&[u8]; 2] = [b"\x1f\x8b", b"\x28\xb5\x2f\xfd"];

/// The contents of a written archive.
#[derive(Debug)]
pub(super) struct Upload {
    /// Empty if the image names none.
    pub(super) architecture: String,
    pub(super) new_layers: usize,
    pub(super) all_layers: usize,
    pub(super) bytes: u64,
}

/// An image in `manifest.json`, with the paths of its parts.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Item {
    config: PathBuf,
    layers: Option<Vec<PathBuf>>,
}

#[derive(Deserialize)]
struct Config {
    #[serde(default)]
    architecture: String,
    rootfs: RootFs,
}

#[derive(Deserialize)]
struct RootFs {
    diff_ids: Option<Vec<String>>,
}

struct Saved {
    file: File,
    /// The position and the size in bytes of each regular file.
    entries: BTreeMap<PathBuf, (u64, u64)>,
}

impl Saved {
    fn open(path: &Path) -> io::Result<Self> {
        let file = File::open(path)?;
        let mut entries = BTreeMap::new();
        for entry in tar::Archive::new(&file).entries_with_seek()? {
            let entry = entry?;
            if entry.header().entry_type().is_file() {
                let place = (entry.raw_file_position(), entry.size());
                entries.insert(entry.path()?.into_owned(), place);
            }
        }
        Ok(Self { file, entries })
    }

    fn reader(&self, path: &Path) -> anyhow::Result<impl BufRead> {
        let missing = || format!("the saved image lacks {}", path.display());
        let (position, size) = self.entries.get(path).with_context(missing)?;
        (&self.file).seek(SeekFrom::Start(*position))?;
        Ok(BufReader::with_capacity(1 << 16, (&self.file).take(*size)))
    }
}

/// Writes the first image of `saved` to `target`, without the layers whose digests are `known`.
pub(super) fn write(
    saved: &Path,
    known: &BTreeSet<String>,
    target: &Path,
) -> anyhow::Result<Upload> {
    let saved = Saved::open(saved).context("cannot read the saved image")?;
    let items: Vec<Item> = serde_json::from_reader(saved.reader("manifest.json".as_ref())?)?;
    let item = items.first().context("the daemon has saved no image")?;
    let config: Config = serde_json::from_reader(saved.reader(&item.config)?)?;

    let mut archive = tar::Builder::new(File::create(target)?);
    let mut head = header();
    let mut entry = archive.append_writer(&mut head, "config.json")?;
    io::copy(&mut saved.reader(&item.config)?, &mut entry)?;
    entry.finish()?;

    // An older dockerd saves a repeated layer as a link to its first file.
    let mut seen = BTreeSet::new();
    let mut new_layers = 0;
    let digests = config.rootfs.diff_ids.iter().flatten();
    for (digest, path) in digests.zip(item.layers.iter().flatten()) {
        if !seen.insert(digest) || known.contains(digest) {
            continue;
        }

        let name = format!("layers/{}", digest.trim_start_matches("sha256:"));
        let mut head = header();
        let mut entry = archive.append_writer(&mut head, name)?;
        compress(saved.reader(path)?, &mut entry).context("cannot pack a layer")?;
        entry.finish()?;
        new_layers += 1;
    }

    Ok(Upload {
        architecture: config.architecture,
        new_layers,
        all_layers: seen.len(),
        bytes: archive.into_inner()?.metadata()?.len(),
    })
}

fn header() -> tar::Header {
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_mode(0o644);
    header.set_uid(0);
    header.set_gid(0);
    header
}

fn compress(mut layer: impl BufRead, mut output: impl Write) -> io::Result<()> {
    let start = layer.fill_buf()?;
    if COMPRESSED.iter().any(|magic| start.starts_with(magic)) {
        return io::copy(&mut layer, &mut output).map(drop);
    }

    let mut encoder = GzEncoder::new(output, Compression::fast());
    io::copy(&mut layer, &mut encoder)?;
    encoder.finish().map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONFIG: &str = r#"{"architecture": "arm64",
        "rootfs": {"diff_ids": ["sha256:a", "sha256:b", "sha256:c", "sha256:b"]}}"#;
    const MANIFEST: &str = r#"[{"Config": "id.json", "Layers": ["1", "2", "3", "link"]}]"#;

    #[test]
    fn each_missing_layer_is_packed_once() {
        let folder = tempfile::tempdir().unwrap();
        let saved = folder.path().join("saved");
        let mut archive = tar::Builder::new(File::create(&saved).unwrap());
        for (path, content) in [
            ("1", b"known".as_slice()),
            ("2", b"plain"),
            ("3", b"\x28\xb5\x2f\xfd zstd"),
            ("id.json", CONFIG.as_bytes()),
            ("manifest.json", MANIFEST.as_bytes()),
        ] {
            let mut head = header();
            head.set_size(content.len() as u64);
            archive.append_data(&mut head, path, content).unwrap();
        }
        archive.finish().unwrap();

        let target = folder.path().join("upload");
        let upload = write(&saved, &["sha256:a".to_owned()].into(), &target).unwrap();
        assert_eq!((upload.new_layers, upload.all_layers), (2, 3));
        assert_eq!(upload.architecture, "arm64");

        let written = Saved::open(&target).unwrap();
        let reader = |path: &'static str| written.reader(path.as_ref()).unwrap();
        assert_eq!(written.entries.len(), 3);
        assert_eq!(io::read_to_string(reader("config.json")).unwrap(), CONFIG);
        let unpacked = io::read_to_string(flate2::read::GzDecoder::new(reader("layers/b")));
        assert_eq!(unpacked.unwrap(), "plain");
        assert!(reader("layers/c").fill_buf().unwrap().ends_with(b" zstd"));
    }
}
