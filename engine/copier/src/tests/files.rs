//! The kinds and shapes of files that arrive.

use std::io::Write;
use std::os::unix::fs::MetadataExt;

use rustix::fs::{XattrFlags, lsetxattr};
use shoal_engine_sys::fs::Directory;

use super::{BLOCK, Pair, assert_fails};
use crate::Pass::{Early, Last};

/// `user::rwx user:7:r-- group::r-x mask::r-x other::---`
const ACL: &[u8] = b"\x02\0\0\0\x01\0\x07\0\0\0\0\0\x02\0\x04\0\x07\0\0\0\x04\0\x05\0\0\0\0\0\
    \x10\0\x05\0\0\0\0\0\x20\0\0\0\0\0\0\0";
/// `cap_net_raw=ep`
const CAPABILITY: &[u8] = b"\x01\0\0\x02\0\x20\0\0\0\0\0\0\0\0\0\0\0\0\0\0";

fn set(pair: &Pair, path: &str, name: &str, value: &[u8]) {
    lsetxattr(
        pair.path("from").join(path),
        name,
        value,
        XattrFlags::empty(),
    )
    .unwrap();
}

#[test]
fn as_root_all_kinds_arrive_with_their_metadata() {
    let pair = Pair::with_ext4(
        "disk",
        "mkdir shared closed; echo one >program; echo two >closed/$'\\xff\\n'; touch plain
        mkfifo pipe; mknod null c 1 3; ln -s ../outside link; ln program shared/again; ln -P link link2
        chown -hR 70:71 .; chmod 6755 program; chmod 0 closed; chmod 3770 .
        touch -hd '1960-01-01 00:00:00.123456789' link pipe plain closed; touch -ad @77 program",
    );
    std::os::unix::net::UnixListener::bind(pair.path("from/socket")).unwrap();
    set(&pair, "program", "security.capability", CAPABILITY);
    set(&pair, "shared", "system.posix_acl_default", ACL);
    set(&pair, "pipe", "system.posix_acl_access", ACL);
    set(&pair, "link", "trusted.note", &[7; 1000]);
    set(&pair, "", "trusted.empty", b"");
    pair.pass(Early).unwrap();
    assert_eq!(
        pair.shell("stat -c %X program ../disk/to/program"),
        "77\n77"
    );
    pair.assert_equal();

    // The moved file must not inherit an ACL, and the patched one must keep its privileges.
    pair.shell("mv plain shared; echo new >program; chown 5 program; chmod 6755 program");
    set(&pair, "program", "security.capability", CAPABILITY);
    rustix::fs::removexattr(pair.path("from"), "trusted.empty").unwrap();
    pair.copy(Last);
    assert_eq!(pair.copy(Last).changed_entries, 0);
}

#[test]
fn as_root_a_refused_attribute_fails_the_first_pass() {
    let pair = Pair::with_ext4("disk", "touch photo");
    set(&pair, "photo", "trusted.preview", &[1; 8192]);
    assert_fails(
        pair.pass(Early),
        &["photo", "trusted.preview", "8192 bytes"],
    );

    pair.shell("rm photo; touch -d 2600-01-01 future");
    assert_fails(pair.pass(Early), &["future", "modification time"]);
}

#[test]
fn only_changed_pieces_travel() {
    let pair = Pair::new("noise 1M >table; noise 64K >other");
    assert_eq!(pair.copy(Early).sent_bytes, 17 * BLOCK);

    pair.shell("noise 9 | put table 200000; echo end >>table");
    let summary = pair.copy(Last);
    assert_eq!((summary.changed_entries, summary.sent_bytes), (1, 8192 + 4));
    let progress = pair.receiver.progress();
    assert!(summary.total_bytes > 17 * BLOCK);
    assert_eq!(
        [progress.done_bytes, progress.total_bytes],
        [summary.total_bytes; 2]
    );
}

#[test]
fn holes_and_zeros_take_no_space() {
    let pair =
        Pair::new("truncate -s 8T huge; head -c 1M /dev/zero | put huge 0; echo one | put huge 1T");
    let pages = || {
        let status = pair.path("disk/to/huge").metadata().unwrap();
        assert_eq!(status.len(), 8 << 40);
        status.blocks() * 512 / status.blksize()
    };
    assert_eq!(pair.pass(Early).unwrap().sent_bytes, BLOCK);
    assert_eq!(pages(), 1);

    pair.shell("fallocate -p -o 1T -l 1M huge; echo two | put huge 5T");
    pair.pass(Last).unwrap();
    assert_eq!(pages(), 1);
    pair.shell("for at in 1T 5T; do cmp -i $at -n 1M huge ../disk/to/huge; done");
}

#[test]
fn deep_trees_with_long_paths_arrive_and_leave() {
    let pair = Pair::new("");
    let name = "a-folder-with-a-rather-long-name".as_ref();
    let mut folder = Directory::open(&pair.path("from")).unwrap();
    for _ in 0..300 {
        folder.make_dir(name, 0o755).unwrap();
        folder = folder.enter(name).unwrap();
    }
    folder
        .create_file(name, 0o644)
        .unwrap()
        .write_all(b"deep")
        .unwrap();

    pair.pass(Last).unwrap();
    let found = pair.shell("PATH=/usr/bin:/bin find ../disk/to -mindepth 301 -execdir cat {} +");
    assert_eq!(found, "deep");

    pair.shell("rm -r a-*");
    pair.copy(Last);
}

#[test]
fn lists_longer_than_all_buffers_arrive() {
    let pair = Pair::new("for name in $(seq -f %0200g 3000); do echo 1 >$name; done");
    assert_eq!(pair.copy(Early).sent_bytes, 6000);
}

#[test]
fn hard_links_follow_a_replaced_first_name() {
    let pair = Pair::new("ln -s old a; ln -P a b; echo 1 >c; ln c d; cp -p c e");
    pair.copy(Early);
    pair.shell("ln -sf new a; ln -Pf a b; ln -f e d");
    pair.copy(Last);
}

#[test]
fn a_mirror_writes_only_the_pages_that_differ() {
    let pair = Pair::new("noise 1000000 >table");
    pair.mirror(Early).unwrap();
    pair.shell("noise 10 | put table 500000; fallocate -p -o 131072 -l 200000 table; truncate -s 900000 table");
    assert_eq!(pair.mirror(Last).unwrap().sent_bytes, 2 * 4096);
    pair.assert_equal();
}

#[test]
fn as_root_a_mirror_clones_where_it_can() {
    let pair = Pair::with_mounts(
        "cd ..; truncate -s 400M image; mkfs.xfs -q -m reflink=1 image; mkdir xfs; mount -o loop image xfs
        mkdir xfs/from xfs/disk; rmdir from disk; ln -s xfs/from xfs/disk .; noise 20000000 >from/table",
    );
    let free = || {
        pair.shell("sync -f .; stat -f -c %f .")
            .parse::<i64>()
            .unwrap()
    };
    let before = free();
    pair.mirror(Early).unwrap();
    assert!(before - free() < 100);

    for change in [
        "truncate -s 999999 table",
        "fallocate -p -l 70000 table",
        "noise 5 | put table 3000000",
        ": >table",
    ] {
        pair.shell(change);
        pair.mirror(Last).unwrap();
        pair.assert_equal();
    }
}
