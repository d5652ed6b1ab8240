//! Archives of layers: nothing is written outside of the layer, a refused archive leaves nothing, and an
//! accepted one can be written again byte for byte.

#![no_main]

use std::path::{Path, PathBuf};
use std::sync::{Arc, LazyLock};

use arbitrary::Arbitrary;
use libfuzzer_sys::fuzz_target;
use shoal_image::layer::LayerStore;
use shoal_image::layer::stream::Limits;
use shoal_image::tar::write::{END, blank, header, padding};
use shoal_image::tar::{EntryKind, TarEntry};

/// An entry that is valid except for its names. Random bytes alone rarely have the right checksum.
#[derive(Debug, Arbitrary)]
struct Entry {
    kind: u8,
    /// Parts of the path. Few different ones, so that entries meet.
    path: Vec<u8>,
    link: Vec<u8>,
    mode: u16,
    content: Vec<u8>,
}

#[derive(Debug, Arbitrary)]
enum Input {
    Raw(Vec<u8>),
    Entries(Vec<Entry>),
}

/// A store in memory. The file beside it must never change.
struct Fixture {
    folder: PathBuf,
    store: Arc<LayerStore>,
}

static FIXTURE: LazyLock<Fixture> = LazyLock::new(|| {
    let folder = tempfile::Builder::new()
        .tempdir_in("/dev/shm")
        .expect("folder")
        .keep();
    std::fs::write(folder.join("a"), "outside").expect("file");
    let limits = Limits {
        layer_bytes: 1 << 20,
        ..Limits::default()
    };
    let store = LayerStore::open(&folder.join("image"), limits).expect("store");
    Fixture { folder, store }
});

fn name(parts: &[u8]) -> Vec<u8> {
    const NAMES: [&str; 12] = [
        "a",
        "b",
        "..",
        ".",
        "",
        "/",
        ".wh.a",
        ".wh..wh..opq",
        ".wh.",
        "c",
        "ab",
        "\u{0}",
    ];
    let parts: Vec<_> = parts
        .iter()
        .map(|part| NAMES[usize::from(part % 12)])
        .collect();
    parts.join("/").into_bytes()
}

fn archive(entries: &[Entry]) -> Vec<u8> {
    let mut bytes = Vec::new();
    for entry in entries {
        let kind = match entry.kind % 6 {
            0 | 1 => EntryKind::File,
            2 => EntryKind::Directory,
            3 => EntryKind::Link,
            4 => EntryKind::HardLink,
            _ => EntryKind::Fifo,
        };
        let content = if kind == EntryKind::File {
            &entry.content[..]
        } else {
            &[]
        };
        let described = TarEntry {
            path: name(&entry.path),
            link: name(&entry.link),
            size: content.len() as u64,
            ..blank(kind, "", u32::from(entry.mode & 0o7777))
        };
        bytes.extend(header(&described));
        bytes.extend_from_slice(content);
        bytes.extend_from_slice(padding(content.len() as u64));
    }
    bytes.extend_from_slice(&END);
    bytes
}

fuzz_target!(|input: Input| {
    let bytes = match &input {
        Input::Raw(bytes) => bytes.clone(),
        Input::Entries(entries) => archive(entries),
    };
    let Fixture { folder, store } = &*FIXTURE;
    if let Ok(layer) = store.add(&bytes[..], None) {
        let mut again = Vec::new();
        store
            .write_tar(&layer.record().digest, &mut again)
            .expect("the same archive");
        assert!(matches!(input, Input::Raw(_)) || again == bytes);
    }
    let count = |path: &Path| std::fs::read_dir(path).expect("folder").count();
    assert_eq!(std::fs::read(folder.join("a")).expect("file"), b"outside");
    assert_eq!(count(folder), 2, "a file outside of the store");
    for part in ["layers", "staging", "l"] {
        assert_eq!(
            count(&folder.join("image").join(part)),
            0,
            "remains in {part}"
        );
    }
});
