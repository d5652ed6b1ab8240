use shoal_image::layer::LayerPin;
use tar::EntryType;
use tempfile::TempDir;

use super::*;

fn scanner() -> (TempDir, Scanner) {
    let folder = tempfile::tempdir().unwrap();
    let layers = LayerStore::open(folder.path(), Default::default()).unwrap();
    (folder, Scanner::new(layers))
}

/// Adds a layer. The content `|` makes a pipe, and `-> TARGET` a link.
fn layer(scanner: &Scanner, files: &[(&str, &str)]) -> Arc<LayerPin> {
    let mut archive = tar::Builder::new(Vec::new());
    for (path, content) in files {
        let mut header = tar::Header::new_gnu();
        header.set_mode(0o755);
        let mut data = "";
        match content.strip_prefix("-> ") {
            Some(target) => {
                header.set_entry_type(EntryType::Symlink);
                header.set_link_name(target).unwrap();
            }
            None if *content == "|" => header.set_entry_type(EntryType::Fifo),
            None => data = content,
        }
        header.set_size(data.len() as u64);
        archive
            .append_data(&mut header, path, data.as_bytes())
            .unwrap();
    }
    let archive = archive.into_inner().unwrap();
    Arc::new(scanner.layers.add(&archive[..], None).unwrap())
}

/// Returns the names of the packages, and then the unreadable files.
fn listed(scanner: &Scanner, layers: &[&Arc<LayerPin>]) -> Vec<String> {
    let tree = layers.iter().copied().cloned().collect();
    let software = scanner.inventory(&tree).unwrap().software();
    let names = software.packages.into_iter().map(|package| package.name);
    names.chain(software.unreadable).collect()
}

#[test]
fn upper_layers_delete_and_replace_files() {
    let (_folder, scanner) = scanner();
    let file = "app/lib/requirements.txt";
    let base = layer(
        &scanner,
        &[(file, "old==1"), ("requirements.txt", "kept==1")],
    );

    for (change, expected) in [
        (("app/lib/other", "text"), "kept old"),
        ((file, "new==1"), "kept new"),
        ((file, "# no package"), "kept"),
        ((file, "|"), "kept"),
        (("app/lib/requirements.txt/file", ""), "kept"),
        (("app/lib/.wh.requirements.txt", ""), "kept"),
        ((".wh.app", ""), "kept"),
        (("app/.wh..wh..opq", ""), "kept"),
        (("app/lib", "-> /"), "kept"),
    ] {
        let upper = layer(&scanner, &[change]);
        assert_eq!(
            listed(&scanner, &[&base, &upper]).join(" "),
            expected,
            "{change:?}"
        );
        assert_eq!(
            listed(&scanner, &[&base, &upper, &base]),
            ["kept", "old"],
            "{change:?}"
        );
    }
}

#[test]
fn links_are_not_followed_and_unread_files_are_reported() {
    let (folder, scanner) = scanner();
    let outside = folder.path().join("requirements.txt");
    std::fs::write(&outside, "outside==1").unwrap();
    let files = [
        ("requirements.txt", &*format!("-> {}", outside.display())),
        ("host", &format!("-> {}", folder.path().display())),
        ("Cargo.lock", "[[package]"),
        (&format!("{}file", "d/".repeat(101)), ""),
    ];

    let lines = listed(&scanner, &[&layer(&scanner, &files)]);
    assert_eq!(lines.len(), 2, "{lines:?}");
    assert!(lines[0].starts_with("Cargo.lock: "));
    assert!(lines[1].ends_with("more than 100 levels deep"));
}

#[test]
fn a_layer_is_read_again_only_without_valid_findings() {
    let (_folder, scanner) = scanner();
    let store = &scanner.layers;
    let files = [("requirements.txt", "first==1")];
    let base = layer(&scanner, &files);
    let digest = base.record().digest;
    assert_eq!(listed(&scanner, &[&base]), ["first"]);

    std::fs::write(store.files_path(&digest).join(files[0].0), "changed==1").unwrap();
    assert_eq!(listed(&scanner, &[&base]), ["first"]);

    let stored = String::from_utf8(store.read_software(&digest).unwrap()).unwrap();
    for invalid in [
        &stored[..20],
        &stored.replacen("\"version\":", "\"version\":9", 1),
    ] {
        store.write_software(&digest, invalid.as_bytes()).unwrap();
        assert_eq!(listed(&scanner, &[&base]), ["changed"]);
    }

    store.mark_damaged(&digest);
    assert!(scanner.merge(&[digest]).is_err());
    assert_eq!(listed(&scanner, &[&layer(&scanner, &files)]), ["first"]);

    drop(base);
    assert!(store.read_software(&digest).is_err());
}
