//! New files, folders and links, deletions, archives, and steps with several results.

use std::io::Write;

use shoal_image::tar::write::{END, blank, header, padding};
use shoal_image::tar::{EntryKind, TarEntry};

use super::*;

#[test]
fn files_folders_and_links_are_made() {
    let stage = [
        ("etc/passwd", "app:x:12:34::/:\n"),
        ("link", "-> /etc"),
        ("file", "old"),
    ];
    let fixture = Fixture::new(&[], &stage);
    let folder = |path: &str, make_parents| {
        Action::Mkdir(pb::FileActionMkDir {
            path: path.to_owned(),
            mode: 0o750,
            make_parents,
            owner: by_name("app", None),
            timestamp: -1,
        })
    };
    let file = |path: &str, data: &'static str| {
        Action::Mkfile(pb::FileActionMkFile {
            path: path.to_owned(),
            mode: 0o600,
            data: data.into(),
            owner: None,
            timestamp: -1,
        })
    };
    let link = |path: &str| {
        Action::Symlink(pb::FileActionSymlink {
            oldpath: "/nowhere".to_owned(),
            newpath: path.to_owned(),
            owner: by_id(7),
            timestamp: 0,
        })
    };
    fixture.assert_changes(
        vec![
            folder("/a/b", true),
            folder("/link", false),
            file("/a/f", "new"),
            file("/file", "new"),
            file("/link/x", "x"),
            link("/a/l"),
        ],
        &[
            ("a", "755 12:34 /"),
            ("a/b", "750 12:34 /"),
            ("a/f", "600 0:0 new"),
            ("a/l", "0 7:7 -> /nowhere"),
            ("etc/x", "600 0:0 x"),
            ("file", "644 0:0 new"),
        ],
    );
    fixture.assert_refused(folder("/a/b", false), &["\"/a\": not found"]);
    fixture.assert_refused(folder("/file", true), &["/file", "no folder"]);
    fixture.assert_refused(file("/etc", ""), &["/etc", "folder"]);
    fixture.assert_refused(file("/none/x", ""), &["\"/none\": not found"]);
    fixture.assert_refused(link("/file"), &["/file", "taken"]);
}

#[test]
fn files_are_removed() {
    let stage = [
        ("a/1.txt", "1"),
        ("a/2.txt", "2"),
        ("a/kept", "kept"),
        ("b/deep/x", "x"),
        ("link", "-> /a"),
    ];
    let fixture = Fixture::new(&[], &stage);
    let remove = |path: &str, allow_not_found, allow_wildcard| {
        Action::Rm(pb::FileActionRm {
            path: path.to_owned(),
            allow_not_found,
            allow_wildcard,
        })
    };
    fixture.assert_changes(
        vec![
            remove("/a/*.txt", false, true),
            remove("/b", false, false),
            remove("/link", false, false),
            remove("/none", true, false),
            remove("/none/*", true, true),
        ],
        &[
            ("a/1.txt", "deleted"),
            ("a/2.txt", "deleted"),
            ("b", "deleted"),
            ("b/deep", "deleted"),
            ("b/deep/x", "deleted"),
            ("link", "deleted"),
        ],
    );
    fixture.assert_refused(remove("/none", false, false), &["\"/none\": not found"]);
    fixture.assert_refused(remove("/*.none", false, true), &["\"/*.none\": not found"]);
    fixture.assert_refused(remove("/", false, false), &["root directory"]);
}

fn archive() -> Vec<u8> {
    let mut bytes = Vec::new();
    let entries = [
        (EntryKind::Directory, "lnk/", "", 0o755),
        (EntryKind::File, "lnk/file", "content", 0o640),
        (EntryKind::Link, "l", "lnk/file", 0o777),
    ];
    for (kind, path, text, mode) in entries {
        let is_file = kind == EntryKind::File;
        bytes.extend(header(&TarEntry {
            uid: 5,
            gid: 6,
            size: if is_file { text.len() as u64 } else { 0 },
            link: if is_file { Vec::new() } else { text.into() },
            ..blank(kind, path, mode)
        }));
        if is_file {
            bytes.extend_from_slice(text.as_bytes());
            bytes.extend_from_slice(padding(text.len() as u64));
        }
    }
    bytes.extend_from_slice(&END);
    bytes
}

#[test]
fn archives_are_unpacked() {
    let mut fixture = Fixture::new(
        &[],
        &[("un/lnk", "-> /else"), ("else/", ""), ("taken/l/", "")],
    );
    let mut gzip = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    gzip.write_all(&archive()).unwrap();
    let mut workspace = Workspace::new(&fixture.images, &[]).unwrap();
    let root = workspace.root().unwrap();
    for (name, content) in [
        ("a.tar", archive()),
        ("a.tar.gz", gzip.finish().unwrap()),
        ("plain.gz", b"\x1f\x8b is no archive".to_vec()),
        ("disk.img", [&[0; 1024][..], b"file system"].concat()),
    ] {
        let mut file = root.create_file(OsStr::new(name), 0o644).unwrap();
        file.write_all(&content).unwrap();
    }
    fixture.context = Tree::empty().with(workspace.adopt().unwrap());

    let add = |name: &str, target: &str, owner| {
        Action::Copy(pb::FileActionCopy {
            attempt_unpack_docker_compatibility: true,
            owner,
            ..copy(name, target)
        })
    };
    for name in ["/a.tar", "/a.tar.gz"] {
        fixture.assert_changes(
            vec![add(name, "/new", None)],
            &[
                ("new", "755 0:0 /"),
                ("new/l", "0 5:6 -> lnk/file"),
                ("new/lnk", "755 5:6 /"),
                ("new/lnk/file", "640 5:6 content"),
            ],
        );
    }
    // dockerd replaces the link.
    fixture.assert_changes(
        vec![add("/a.tar", "/un", by_id(9))],
        &[
            ("else/file", "640 9:9 content"),
            ("un/l", "0 9:9 -> lnk/file"),
        ],
    );
    fixture.assert_refused(add("/a.tar", "/taken", None), &["/a.tar", "\"l\""]);
    for name in ["/plain.gz", "/disk.img"] {
        let result = fixture.run(chain(0, vec![add(name, "/new", None)]));
        let view = result.unwrap()[0].open(&fixture.images).unwrap();
        let copied = view.directory().open_file(Path::new("new")).unwrap();
        assert!(copied.metadata().unwrap().is_file(), "{name}");
    }
}

#[test]
fn a_step_can_have_several_results() {
    let fixture = Fixture::new(&[("x", "x")], &[("base", "base")]);
    let action = |input, secondary_input, output, action| pb::FileAction {
        input,
        secondary_input,
        output,
        action: Some(action),
    };
    // Two results from one input, and a copy from the result of another action.
    let step = pb::FileOp {
        actions: vec![
            action(0, 1, 1, Action::Copy(copy("/x", "/one"))),
            action(0, 1, -1, Action::Copy(copy("/x", "/two"))),
            action(3, 2, 0, Action::Copy(copy("/one", "/three"))),
        ],
    };
    let results = fixture.run(step.clone()).unwrap();
    let names = |tree| list(&fixture.images, tree).into_keys().collect::<Vec<_>>();
    assert_eq!(names(&results[0]), ["base", "three", "two"]);
    assert_eq!(names(&results[1]), ["base", "one"]);

    let broken = |change: fn(&mut pb::FileAction)| {
        let mut step = step.clone();
        change(&mut step.actions[0]);
        FileOperation::new(step, 2).unwrap_err().failure.message
    };
    assert!(broken(|action| action.input = 2).contains("invalid input 2"));
    assert!(broken(|action| action.secondary_input = 9).contains("invalid input 9"));
    assert!(broken(|action| action.output = 0).contains("output 0"));
    assert!(broken(|action| action.output = 7).contains("lacks an output"));
    broken(|action| action.action = None);
}

#[test]
fn only_copied_files_count_for_the_cache() {
    let actions = vec![Action::Copy(pb::FileActionCopy {
        owner: by_name("app", None),
        ..copy("/x", "/y")
    })];
    let step = FileOperation::new(chain(0, actions), 3).unwrap();
    assert_eq!(step.reads(0), Reads::All);
    let Reads::Paths(paths) = step.reads(1) else {
        panic!("everything counts");
    };
    assert_eq!(paths.len(), 1);
    assert_eq!(paths[0].path, "/x");
    assert_eq!(step.reads(2), Reads::Paths(Vec::new()));
}
