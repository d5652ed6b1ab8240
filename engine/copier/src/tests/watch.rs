//! Passes that visit only the names with a notice, and the files that are open.

use std::io::{Read, Write};
use std::path::Path;
use std::process::Stdio;

use shoal_engine_sys::process;

use super::Pair;
use crate::Pass::{Early, Last};
use crate::{Scope, Watch, mirror_part};

const ALBUMS: &str =
    "for album in $(seq 20); do mkdir $album; (cd $album; seq 50 | xargs touch); done";

fn watched(script: &str) -> (Pair, Watch) {
    let pair = Pair::new(script);
    let watch = Watch::begin();
    pair.follow(&watch, Early, None);
    (pair, watch)
}

#[test]
fn the_work_grows_with_the_changed_files() {
    let (pair, watch) = watched(ALBUMS);
    for change in [
        "true",
        "echo a >3/7; rm 4/1; chmod 700 5",
        "mkdir -p new/a; mv 6/2 new/a",
        "echo b >new/a/2",
    ] {
        pair.shell(change);
        assert!(pair.follow(&watch, Last, Some(&[])) < 100, "{change}");
        pair.assert_equal();
    }

    // The notices of a renamed folder have its new path.
    for change in ["mv 7 8/deep", "echo c >8/deep/1"] {
        pair.shell(change);
        assert!(pair.follow(&watch, Early, Some(&[])) < 1000, "{change}");
        pair.assert_equal();
    }
}

#[test]
fn a_mapped_file_is_compared_while_it_is_open_and_after_it_was_closed() {
    let (pair, watch) = watched("mkdir db; noise 8K >db/rows");
    let inode = pair.shell("stat -c %i db/rows").parse().unwrap();
    let script = "import mmap, sys
file = open('db/rows', 'r+b'); rows = mmap.mmap(file.fileno(), 0); file.close()
while byte := sys.stdin.buffer.read(1): rows[:1] = byte; print(end='.', flush=True)";
    let mut command = process::command(Path::new("python3"));
    command.args(["-c", script]).current_dir(pair.path("from"));
    let mut writer = command
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .spawn()
        .unwrap();
    let mut store = |byte: &[u8]| {
        writer.stdin.as_mut().unwrap().write_all(byte).unwrap();
        writer
            .stdout
            .as_mut()
            .unwrap()
            .read_exact(&mut [0])
            .unwrap();
    };

    for byte in [b"a", b"b"] {
        store(byte);
        pair.follow(&watch, Last, Some(&[inode]));
        pair.assert_equal();
    }
    store(b"c");
    writer.wait().unwrap();
    pair.follow(&watch, Last, Some(&[]));
    pair.assert_equal();
}

#[test]
fn after_lost_notices_everything_is_compared() {
    let (pair, watch) = watched(ALBUMS);
    let limit = pair.shell("cat /proc/sys/fs/inotify/max_queued_events");
    watch.stalled(|| {
        pair.shell(&format!(
            "for n in $(seq {limit}); do echo >1/1; done; echo late >2/2"
        ))
    });
    assert!(pair.follow(&watch, Last, Some(&[])) > 1000);
    pair.assert_equal();
    assert!(pair.follow(&watch, Last, Some(&[])) < 100);
}

#[test]
fn a_single_file_is_copied_without_its_neighbours() {
    let pair = Pair::new("echo rows >db; echo key >secret; ln db other");
    let source = pair.source(Last);
    let scope = (source.folder.as_path(), Scope::of_name(b"db"));
    let copy = mirror_part(
        scope,
        &Watch::default(),
        pair.target(Last),
        source.now,
        &pair.receiver,
    );
    copy.unwrap().finish(&pair.receiver).unwrap();
    assert_eq!(pair.shell("cd ../disk/to; ls; cat db"), "db\nrows");
}
