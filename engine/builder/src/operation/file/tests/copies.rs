//! Copies. Unless a comment says otherwise, dockerd 28.5 makes the same of the same Dockerfile.

use super::*;

const STAGE: [Entry<'static>; 12] = [
    (
        "etc/passwd",
        "root:x:0:0::/:/bin/sh\napp:x:1234:2345::/:/bin/sh\n",
    ),
    ("etc/group", "app:x:2345:\nstaff:x:50:\n"),
    ("old/o", "o"),
    ("srv/data/", ""),
    ("to", "-> /srv/data"),
    ("t2/lnk", "-> /srv/data"),
    ("t2/dangling", "-> /srv/data/nothing"),
    ("t2/flink", "-> /t2/file"),
    ("t2/up", "-> ../../../../srv"),
    ("loop", "-> loop"),
    ("exists", "exists"),
    ("folder/x.txt/", ""),
];

const CONTEXT: [Entry<'static>; 12] = [
    ("x.txt", "x"),
    ("y.txt", "y"),
    ("src/lnk/b", "b"),
    ("src/sub/deep/s", "s"),
    ("src/dirlink", "-> sub/deep"),
    ("src/filelink", "-> sub/deep/s"),
    ("par/x/src/x.go", "x"),
    ("par/x/src/n.log", "n"),
    ("par/y/src/y.go", "y"),
    ("two/x.txt", "other"),
    ("same/x.txt", "x"),
    ("[id]/page", "page"),
];

fn fixture() -> Fixture {
    Fixture::new(&CONTEXT, &STAGE)
}

fn one(source: &str, target: &str) -> Vec<Action> {
    vec![Action::Copy(copy(source, target))]
}

#[test]
fn sources_and_targets_of_every_form() {
    let fixture = fixture();
    for (source, target, expected) in [
        ("/x.txt", "/new", &[("new", "644 0:0 x")][..]),
        (
            "/x.txt",
            "/dir/",
            &[("dir", "755 0:0 /"), ("dir/x.txt", "644 0:0 x")],
        ),
        ("/x.txt", "/old", &[("old/x.txt", "644 0:0 x")]),
        ("/x.txt", "/exists", &[("exists", "644 0:0 x")]),
        (
            "/x.txt",
            "/a/b/c",
            &[
                ("a", "755 0:0 /"),
                ("a/b", "755 0:0 /"),
                ("a/b/c", "644 0:0 x"),
            ],
        ),
        ("/x.txt", "/to", &[("srv/data/x.txt", "644 0:0 x")]),
        ("/x.txt", "/to/y", &[("srv/data/y", "644 0:0 x")]),
        ("/x.txt", "/t2/up/y", &[("srv/y", "644 0:0 x")]),
        ("/x.txt", "/t2/flink", &[("t2/file", "644 0:0 x")]),
        (
            "/x.txt",
            "/t2/dangling",
            &[("srv/data/nothing", "644 0:0 x")],
        ),
        ("/../../x.txt", "/../../new", &[("new", "644 0:0 x")]),
        (
            "/src/filelink",
            "/f/",
            &[("f", "755 0:0 /"), ("f/filelink", "644 0:0 s")],
        ),
        (
            "/src/dirlink",
            "/f",
            &[("f", "755 0:0 /"), ("f/s", "644 0:0 s")],
        ),
        (
            "/src/sub",
            "/old",
            &[("old/deep", "755 0:0 /"), ("old/deep/s", "644 0:0 s")],
        ),
        (
            "/src/sub",
            "/t2/dangling",
            &[
                ("srv/data/nothing", "755 0:0 /"),
                ("srv/data/nothing/deep", "755 0:0 /"),
                ("srv/data/nothing/deep/s", "644 0:0 s"),
            ],
        ),
        (
            "/[[]id]/page",
            "/b/",
            &[("b", "755 0:0 /"), ("b/page", "644 0:0 page")],
        ),
        ("/nomatch*", "/none/", &[]),
        (
            "/par/*/src/*.go",
            "/flat/",
            &[
                ("flat", "755 0:0 /"),
                ("flat/x.go", "644 0:0 x"),
                ("flat/y.go", "644 0:0 y"),
            ],
        ),
    ] {
        fixture.assert_changes(one(source, target), expected);
    }
}

/// dockerd fails here.
#[test]
fn folders_are_copied_through_links() {
    fixture().assert_changes(
        one("/src", "/t2"),
        &[
            ("srv/data/b", "644 0:0 b"),
            ("t2/dirlink", "0 0:0 -> sub/deep"),
            ("t2/filelink", "0 0:0 -> sub/deep/s"),
            ("t2/sub", "755 0:0 /"),
            ("t2/sub/deep", "755 0:0 /"),
            ("t2/sub/deep/s", "644 0:0 s"),
        ],
    );
}

#[test]
fn nothing_is_replaced_by_something_else() {
    let fixture = fixture();
    let copy = |source: &str, target: &str| Action::Copy(copy(source, target));
    fixture.assert_refused(copy("/missing", "/x"), &["\"/missing\": not found"]);
    fixture.assert_refused(
        copy("/missing/deep", "/x"),
        &["\"/missing/deep\": not found"],
    );
    fixture.assert_refused(copy("/src", "/exists"), &["/exists", "no folder"]);
    fixture.assert_refused(copy("/x.txt", "/exists/"), &["/exists", "no folder"]);
    fixture.assert_refused(copy("/x.txt", "/exists/sub/"), &["/exists", "no folder"]);
    fixture.assert_refused(copy("/x.txt", "/folder"), &["/folder/x.txt", "a folder"]);
    fixture.assert_refused(copy("/x.txt", "/loop/"), &["symbolic links"]);
    // dockerd keeps one of the files.
    fixture.assert_refused(copy("/*.txt", "/one"), &["/x.txt", "/y.txt", "/one"]);
}

#[test]
fn wildcards_do_not_lead_through_links() {
    let context = [
        ("p/a/one", "1"),
        ("p/link", "-> ../other"),
        ("other/two", "2"),
    ];
    let fixture = Fixture::new(&context, &[]);
    for (source, expected) in [
        ("/p/*/*", &["one"][..]),
        ("/p/*/two", &[]),
        ("/p/link/*", &["two"]),
    ] {
        let changes = fixture.changes(vec![Action::Copy(copy(source, "/"))]);
        assert_eq!(
            Vec::from_iter(changes.unwrap().into_keys()),
            expected,
            "{source}"
        );
    }
}

#[test]
fn a_later_source_replaces_a_file_in_a_folder_with_a_warning() {
    let fixture = fixture();
    let both = |first: &str, second: &str| {
        [first, second]
            .map(|source| Action::Copy(copy(source, "/both/")))
            .to_vec()
    };
    for sources in [("/x.txt", "/two/x.txt"), ("/same", "/two")] {
        let step = FileOperation::new(chain(0, both(sources.0, sources.1)), 2).unwrap();
        let inputs = vec![fixture.stage.clone(), fixture.context.clone()];
        let mut said = String::new();
        let cancel = CancellationToken::new();
        let result = step.perform(&fixture.images, inputs, &cancel, &mut |text| said += &text);
        assert_eq!(
            list(&fixture.images, &result.unwrap()[0])["both/x.txt"],
            "644 0:0 other"
        );
        for word in [sources.0, sources.1, "\"/both/x.txt\""] {
            assert!(said.contains(word), "{said}");
        }
    }
    let expected = [("both", "755 0:0 /"), ("both/x.txt", "644 0:0 x")];
    fixture.assert_changes(both("/x.txt", "/same/x.txt"), &expected);
    let later = ["/x.txt", "/two/x.txt"].map(|source| Action::Copy(copy(source, "/t/x.txt")));
    assert!(fixture.changes(later.to_vec()).is_err());
    let other_target = vec![
        Action::Copy(copy("/x.txt", "/t/")),
        Action::Copy(copy("/two/x.txt", "/t/x.txt")),
    ];
    let expected = [("t", "755 0:0 /"), ("t/x.txt", "644 0:0 other")];
    fixture.assert_changes(other_target, &expected);
}

#[test]
fn owners_and_modes() {
    let fixture = fixture();
    let with = |source: &str, target: &str, owner, mode: &str| {
        vec![Action::Copy(pb::FileActionCopy {
            owner,
            mode: if mode.is_empty() { -1 } else { 0 },
            mode_str: mode.to_owned(),
            ..copy(source, target)
        })]
    };
    fixture.assert_changes(
        with("/x.txt", "/a/b/", by_name("app", Some("staff")), "755"),
        &[
            ("a", "755 1234:50 /"),
            ("a/b", "755 1234:50 /"),
            ("a/b/x.txt", "755 1234:50 x"),
        ],
    );
    // dockerd gives the group 0.
    let expected = [("n", "644 1234:2345 x")];
    fixture.assert_changes(
        with("/x.txt", "/n", by_name("app", Some("")), ""),
        &expected,
    );
    fixture.assert_changes(
        with("/src/sub", "/n", by_id(77), "u=rwX,go="),
        &[
            ("n", "700 77:77 /"),
            ("n/deep", "700 77:77 /"),
            ("n/deep/s", "600 77:77 s"),
        ],
    );
    let numeric = pb::FileActionCopy {
        mode: 0o640,
        ..copy("/src/sub", "/n")
    };
    fixture.assert_changes(
        vec![Action::Copy(numeric)],
        &[
            ("n", "640 0:0 /"),
            ("n/deep", "640 0:0 /"),
            ("n/deep/s", "640 0:0 s"),
        ],
    );
    // dockerd makes them files of root.
    let unknown = with("/x.txt", "/n", by_name("nosuch", None), "").remove(0);
    fixture.assert_refused(unknown, &["nosuch", "/etc/passwd"]);
}

#[test]
fn owners_of_another_stage_stay() {
    let mut fixture = fixture();
    let mut workspace = Workspace::new(&fixture.images, &[]).unwrap();
    let root = handle_path(workspace.root().unwrap().as_fd());
    std::fs::create_dir(root.join("own")).unwrap();
    std::fs::write(root.join("own/program"), "elf").unwrap();
    for path in ["own", "own/program"] {
        chown(root.join(path), Some(5), Some(6)).unwrap();
    }
    let mode = std::fs::Permissions::from_mode(0o4755);
    std::fs::set_permissions(root.join("own/program"), mode).unwrap();
    std::fs::hard_link(root.join("own/program"), root.join("own/same")).unwrap();
    fixture.context = Tree::empty().with(workspace.adopt().unwrap());
    fixture.assert_changes(
        one("/own", "/copy"),
        &[
            ("copy", "755 0:0 /"),
            ("copy/program", "4755 5:6 elf"),
            ("copy/same", "4755 5:6 elf"),
        ],
    );
    let result = fixture.run(chain(0, one("/own", "/copy"))).unwrap();
    let view = result[0].open(&fixture.images).unwrap();
    let root = handle_path(view.directory().as_fd());
    assert_eq!(
        std::fs::metadata(root.join("copy/same")).unwrap().nlink(),
        2
    );
}

#[test]
fn patterns_select_files() {
    let fixture = fixture();
    let with = |source: &str, include: &[&str], exclude: &[&str]| {
        let texts = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect();
        vec![Action::Copy(pb::FileActionCopy {
            include_patterns: texts(include),
            exclude_patterns: texts(exclude),
            ..copy(source, "/p/")
        })]
    };
    let top = ("p", "755 0:0 /");
    let y = [
        ("p/y", "755 0:0 /"),
        ("p/y/src", "755 0:0 /"),
        ("p/y/src/y.go", "644 0:0 y"),
    ];
    let x = [
        ("p/x", "755 0:0 /"),
        ("p/x/src", "755 0:0 /"),
        ("p/x/src/x.go", "644 0:0 x"),
    ];
    let expected = [&[top][..], &y].concat();
    fixture.assert_changes(with("/par", &[], &["*.log", "x"]), &expected);
    let expected = [&[top][..], &x, &y[..1]].concat();
    fixture.assert_changes(with("/par", &[], &["**/*.log", "y/src"]), &expected);
    let expected = [&[top][..], &x, &[("p/x/src/n.log", "644 0:0 n")]].concat();
    fixture.assert_changes(with("/par", &[], &["*", "!x"]), &expected);
    // As --parents does it.
    let expected = [&[top][..], &x, &y].concat();
    fixture.assert_changes(with("/par", &["*/src/*.go"], &[]), &expected);
    let expected = [&[top][..], &[("p/x.txt", "644 0:0 x")]].concat();
    fixture.assert_changes(with("/", &["x.txt"], &[]), &expected);
    let required = pb::FileActionCopy {
        include_patterns: vec!["none.txt".to_owned()],
        required_paths: vec!["/none.txt".to_owned()],
        ..copy("/", "/p/")
    };
    fixture.assert_refused(Action::Copy(required), &["\"/none.txt\": not found"]);
}

#[test]
fn times_are_those_of_the_source_or_of_the_step() {
    let fixture = fixture();
    for (timestamp, seconds, fraction) in [
        (-1, 1_000_000_000, 5),
        (1_600_000_000_000_000_001, 1_600_000_000, 0),
    ] {
        let mut workspace = Workspace::new(&fixture.images, &[]).unwrap();
        let root = workspace.root().unwrap();
        let mut file = root.create_file(OsStr::new("f"), 0o644).unwrap();
        std::io::Write::write_all(&mut file, b"f").unwrap();
        shoal_engine_sys::fs::set_times(&file, (1_000_000_000, 5)).unwrap();
        let source = Tree::empty().with(workspace.adopt().unwrap());
        let action = Action::Copy(pb::FileActionCopy {
            timestamp,
            ..copy("/f", "/new/")
        });
        let step = FileOperation::new(chain(-1, vec![action]), 2).unwrap();
        let cancel = CancellationToken::new();
        let inputs = vec![Tree::empty(), source];
        let result = step
            .perform(&fixture.images, inputs, &cancel, &mut drop)
            .unwrap();
        let view = result[0].open(&fixture.images).unwrap();
        let root = handle_path(view.directory().as_fd());
        for (path, fraction) in [("new", 0), ("new/f", fraction)] {
            let found = std::fs::metadata(root.join(path)).unwrap();
            assert_eq!(
                (found.mtime(), found.mtime_nsec()),
                (seconds, fraction),
                "{path}"
            );
        }
    }
}

/// `ADD` copies a repository in this way.
#[test]
fn a_root_directory_is_copied_into_existing_and_new_folders() {
    let fixture = Fixture::new(&[("x", "x")], &STAGE);
    for (target, file) in [
        ("/", "x"),
        ("/old", "old/x"),
        ("/new/", "new/x"),
        ("/new", "new/x"),
    ] {
        let action = pb::FileActionCopy {
            dir_copy_contents: false,
            ..copy("/", target)
        };
        let changes = fixture.changes(vec![Action::Copy(action)]).unwrap();
        assert_eq!(changes[file], "644 0:0 x", "{target}");
    }
}

#[test]
fn new_folders_inherit_the_group_of_a_shared_folder() {
    let fixture = Fixture::new(&CONTEXT, &STAGE);
    let shared = pb::FileActionMkDir {
        path: "/shared".to_owned(),
        mode: 0o2775,
        owner: by_id(55),
        timestamp: -1,
        ..pb::FileActionMkDir::default()
    };
    let owned = pb::FileActionCopy {
        owner: by_id(7),
        ..copy("/x.txt", "/shared/owned/")
    };
    let plain = copy("/x.txt", "/shared/a/b/");
    fixture.assert_changes(
        vec![
            Action::Mkdir(shared),
            Action::Copy(plain),
            Action::Copy(owned),
        ],
        &[
            ("shared", "2775 55:55 /"),
            ("shared/a", "2755 0:55 /"),
            ("shared/a/b", "2755 0:55 /"),
            ("shared/a/b/x.txt", "644 0:0 x"),
            ("shared/owned", "2755 7:7 /"),
            ("shared/owned/x.txt", "644 7:7 x"),
        ],
    );
}
