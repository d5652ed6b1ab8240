//! When a pass may skip a file.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use shoal_engine_sys::process;

use super::Pair;
use crate::Pass::{Early, Last};

/// Runs a pass, and returns whether the receiver has asked for a file.
fn reads(pair: &Pair) -> bool {
    let (result, [_, request_bytes]) = pair.cut(Early, [u64::MAX; 2]);
    result.unwrap();
    pair.assert_equal();
    request_bytes > 200
}

#[test]
fn as_root_only_old_and_unchanged_files_are_skipped() {
    let mut pair = Pair::with_ext4("from", "noise 1M >file; ln file link");
    pair.age = Duration::ZERO;
    pair.copy(Early);
    assert!(reads(&pair));

    pair.age = Duration::from_secs(62);
    assert!(reads(&pair));
    assert!(!reads(&pair));

    for change in [
        "noise 9 | put file 0; touch -r ../disk/to/file file",
        "noise 9 | put ../disk/to/file 0; touch -r file ../disk/to/file",
        "noise 21 >../disk/state/known",
        // A reboot of the source.
        "echo 1 >../boot; mount --bind ../boot /proc/sys/kernel/random/boot_id",
    ] {
        pair.shell(change);
        assert!(reads(&pair), "{change}");
        assert!(!reads(&pair), "{change}");
    }

    pair.shell("rm -r ../disk/to");
    pair.copy(Early);
    assert!(!reads(&pair), "a new hard link has spoiled the stamp");
}

#[test]
fn as_root_swapped_folders_are_noticed() {
    let pair = Pair::with_ext4(
        "from",
        "mkdir a b; echo 1 >a/file; echo 2 >b/file; touch -d @1 ?/file",
    );
    let swap = "mv a c; mv b a; mv c b";
    pair.disturbed(Early, swap).unwrap();
    for _ in 0..2 {
        pair.shell(swap);
        pair.copy(Early);
    }
}

fn stores_into_a_mapping_arrive(pair: &Pair) {
    const WRITER: &str = "import mmap, os
page = mmap.mmap(os.open('mapped', os.O_RDWR), 0)
while byte := os.read(0, 1): page[:1] = byte; os.write(1, byte)";

    pair.shell("noise 4K >mapped");
    let mut writer = process::command(Path::new("python3"))
        .args(["-c", WRITER])
        .current_dir(pair.path("from"))
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    for (byte, pass) in [(1, Early), (2, Last), (3, Last)] {
        writer.stdin.as_mut().unwrap().write_all(&[byte]).unwrap();
        writer
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
        pair.copy(pass);
    }
    assert!(writer.wait().unwrap().success());
}

#[test]
fn mapped_stores_arrive_from_tmpfs() {
    stores_into_a_mapping_arrive(&Pair::new(""));
}

#[test]
fn as_root_mapped_stores_arrive_from_ext4() {
    stores_into_a_mapping_arrive(&Pair::with_ext4("from", ""));
    // After so many files, the sender flushes the whole file system.
    stores_into_a_mapping_arrive(&Pair::with_ext4("from", "touch {1..40}"));
}
