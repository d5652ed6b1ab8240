//! `COPY --link` gives the same files as a plain `COPY`.

use super::*;
use crate::operation::merge::MergeOperation;

fn step(base: i64, copies: impl IntoIterator<Item = pb::FileActionCopy>) -> pb::Op {
    let actions = copies.into_iter().map(Action::Copy).collect();
    pb::Op {
        inputs: vec![pb::Input::default(); 2],
        op: Some(pb::op::Op::File(chain(base, actions))),
        ..pb::Op::default()
    }
}

fn linked(fixture: &Fixture, copy: &pb::FileActionCopy) -> (Tree, bool) {
    let alone = fixture.run(chain(-1, vec![Action::Copy(copy.clone())]));
    let alone = alone.unwrap().remove(0);
    let copy = LinkedCopy::of(&step(-1, [copy.clone()]));
    let (images, cancel) = (&fixture.images, CancellationToken::new());
    let merged = stack(images, &fixture.stage, &alone, copy.as_ref(), &cancel).unwrap();
    let is_stack = merged.layers().unwrap().ends_with(&alone.layers().unwrap());
    (merged, is_stack)
}

#[test]
fn linked_copies_are_equal_to_plain_ones() {
    let context = [("x", "x"), ("dir/to/deep", "deep"), ("dir/etc/new", "new")];
    let stage = [
        ("to", "-> /srv/data"),
        ("srv/data/", ""),
        ("flink", "-> /file"),
        ("etc/old", "old"),
        ("closed/", ""),
        ("team/", ""),
        ("noted/", ""),
    ];
    let mut fixture = Fixture::new(&context, &stage);
    let mut workspace = Workspace::new(&fixture.images, &fixture.stage.layers().unwrap()).unwrap();
    let root = handle_path(workspace.root().unwrap().as_fd());
    std::fs::set_permissions(root.join("closed"), std::fs::Permissions::from_mode(0o700)).unwrap();
    chown(root.join("closed"), Some(3), Some(4)).unwrap();
    chown(root.join("team"), None, Some(50)).unwrap();
    std::fs::set_permissions(root.join("team"), std::fs::Permissions::from_mode(0o2775)).unwrap();
    let noted = Directory::open(&root.join("noted")).unwrap();
    let is_noted = shoal_engine_sys::fs::set_attribute(noted, "user.note".as_ref(), b"x").unwrap();
    fixture.stage = fixture.stage.clone().with(workspace.adopt().unwrap());

    for (source, target, can_stack) in [
        ("/x", "/new", true),
        ("/x", "/new/deep/", true),
        ("/x", "/etc/old", true),
        ("/x", "/to/y", false),
        ("/x", "/flink", false),
        ("/x", "/closed/x", false),
        ("/dir/etc", "/closed", false),
        ("/x", "/team/new/", false),
        ("/dir", "/team/new/deep/", false),
        ("/x", "/noted/", !is_noted),
        ("/dir", "/", false),
        ("/dir/etc", "/etc", true),
    ] {
        for owner in [None, by_id(0), by_id(8)] {
            let copy = pb::FileActionCopy {
                owner: owner.clone(),
                ..copy(source, target)
            };
            let plain = fixture
                .run(chain(0, vec![Action::Copy(copy.clone())]))
                .unwrap();
            let (merged, is_stack) = linked(&fixture, &copy);
            assert_eq!(
                list(&fixture.images, &merged),
                list(&fixture.images, &plain[0]),
                "{source} {target}"
            );
            if owner.is_none() {
                assert_eq!(is_stack, can_stack, "{source} {target}");
            }
        }
    }
}

#[test]
fn copies_with_equal_layers_keep_their_own_targets() {
    let fixture = Fixture::new(&[("dir/to", "x")], &[("to", "-> /file")]);
    // The first copy replaces the link, and the second one follows it.
    let (first, _) = linked(&fixture, &copy("/dir", "/"));
    let (second, _) = linked(&fixture, &copy("/dir/to", "/to"));
    assert!(!list(&fixture.images, &first).contains_key("file"));
    assert!(list(&fixture.images, &second).contains_key("file"));
}

#[test]
fn the_key_of_a_merge_covers_the_target() {
    let [first, second] = [copy("/dir", "/"), copy("/dir/to", "/to")].map(|copy| {
        let merge = MergeOperation::new(pb::MergeOp::default(), &[&step(-1, [copy])]);
        merge.unwrap().key()
    });
    assert_ne!(first, second);
}

#[test]
fn a_linked_copy_has_one_target_and_no_base() {
    for (base, second, is_linked) in [(-1, "/a/", true), (-1, "/b/", false), (0, "/a/", false)] {
        let step = step(base, [copy("/x", "/a/"), copy("/y", second)]);
        assert_eq!(
            LinkedCopy::of(&step).is_some(),
            is_linked,
            "{base} {second}"
        );
    }
}
