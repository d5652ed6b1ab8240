//! Cut cables, full disks, and folders that change during a pass.

use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};
use tokio::time::{Instant, advance};

use super::{BLOCK, Pair, assert_fails, block_on};
use crate::Pass::{Early, Last};
use crate::{Error, receive, send};

#[test]
fn a_cut_fails_the_pass_and_the_next_one_heals() {
    cut_after_every(13);
}

#[test]
fn in_long_runs_a_cut_at_any_byte_heals() {
    cut_after_every(1);
}

fn cut_after_every(bytes: usize) {
    let pair = Pair::new("echo new >file");
    let copy = pair.path("disk/to/file");
    let cut = |limits| {
        std::fs::write(&copy, "outdated").unwrap();
        pair.cut(Last, limits)
    };
    pair.copy(Early);

    for side in 0..2 {
        for limit in (0..).step_by(bytes) {
            let mut limits = [u64::MAX; 2];
            limits[side] = limit;
            let result = cut(limits).0;
            if let Err(error) = &result {
                assert!(error.is_transient(), "{limits:?}: {error}");
                pair.pass(Last).unwrap();
            }
            assert_eq!(std::fs::read(&copy).unwrap(), b"new\n");
            if result.is_ok() {
                assert!(limit > 60);
                break;
            }
        }
    }
}

#[test]
fn a_repeated_pass_sends_only_the_missing_blocks() {
    let pair = Pair::new("noise 1M >a; noise 7M >b");
    pair.cut(Early, [100 * BLOCK, u64::MAX]).0.unwrap_err();
    let arrived = 16 * BLOCK + pair.path("disk/to/b").metadata().unwrap().len();
    assert!(arrived > 50 * BLOCK);

    // A power loss can keep the metadata of a file without its data.
    pair.shell("fallocate -p -l 64K ../disk/to/a; touch -r a ../disk/to/a");
    assert_eq!(pair.copy(Last).sent_bytes, 129 * BLOCK - arrived);
}

#[test]
fn as_root_a_finished_pass_outlasts_a_power_loss() {
    let pair = Pair::with_ext4("disk", "mkdir a; noise 1M >a/file; ln -s a link");
    pair.pass(Last).unwrap();
    pair.shell("cd ..; cp image after-loss; mount -o loop after-loss disk");
    pair.assert_equal();
}

#[test]
fn files_may_change_under_an_early_pass() {
    let pair = Pair::new(
        "mkdir folder; for name in gone short long link pipe folder/secret; do noise 99K >$name; done",
    );
    let changes = "rm -r gone link pipe folder; truncate -s 5 short; noise 1M >>long
        ln -s ../outside/secret link; ln -s ../outside folder; mkfifo pipe";
    pair.disturbed(Early, changes).unwrap();
    assert_eq!(pair.shell("grep -rl secret ../disk/to || true"), "");
    pair.copy(Last);
}

#[test]
fn the_last_pass_notices_changes_on_both_sides() {
    let pair = Pair::new("echo 1 >table; mkfifo pipe");
    assert_fails(
        pair.disturbed(Last, "echo 2 >>table"),
        &["table", "changed"],
    );
    assert_fails(pair.disturbed(Last, "touch new"), &["source", "changed"]);
    assert_fails(
        pair.disturbed(Last, "chmod 0 ../disk/to/pipe"),
        &["differs"],
    );
    pair.copy(Last);
}

#[test]
fn a_missing_source_does_not_empty_the_copy() {
    let pair = Pair::new("touch file");
    pair.copy(Early);
    pair.shell("mv ../from ../away");
    assert_fails(pair.pass(Last), &["source", "No such file"]);
    assert!(pair.path("disk/to/file").exists());
}

#[test]
fn an_early_sender_serves_no_last_pass() {
    let pair = Pair::new("");
    let (one, other) = duplex(1000);
    let (_, received) = block_on(futures::future::join(
        send(one, pair.source(Early), &pair.sender),
        receive(other, pair.target(Last), &pair.receiver),
    ));
    assert_fails(received, &["another kind of pass"]);
}

#[test]
fn as_root_the_disk_never_fills() {
    let pair = Pair::with_mounts(
        "mount -t tmpfs -o size=10M,nr_inodes=100 none ../disk; noise 9900K >big",
    );
    assert_fails(pair.pass(Early), &["not enough space", "10 MiB"]);
    pair.shell("rm big; touch {1..100}");
    assert_fails(pair.pass(Early), &["not enough space", "100 inodes"]);
    assert_eq!(pair.shell("ls ../disk/to"), "");

    // The list promises a hole.
    pair.shell("rm ./*; truncate -s 11M big");
    assert_fails(
        pair.disturbed(Early, "noise 11M >big"),
        &["not enough space"],
    );
    pair.shell("noise 500K >../disk/log");

    // The space of removed files counts.
    pair.shell("rm big; noise 8M >another");
    pair.copy(Last);
}

/// Advances the paused clock, which stands still while threads work.
async fn with_fast_clock<T>(future: impl Future<Output = T>) -> T {
    let clock = async {
        loop {
            advance(Duration::from_millis(100)).await;
        }
    };
    tokio::select! { biased; result = future => result, never = clock => never }
}

#[tokio::test(start_paused = true)]
async fn silence_ends_both_sides() {
    let pair = Pair::new("");
    let (stream, _silent) = duplex(1000);
    let received = with_fast_clock(receive(stream, pair.target(Early), &pair.receiver)).await;
    assert_fails(received, &["no sign of life for 30 seconds"]);

    let (stream, _silent) = duplex(1000);
    let sent = with_fast_clock(send(stream, pair.source(Early), &pair.sender)).await;
    assert!(sent.unwrap_err().is_transient());
}

#[tokio::test(start_paused = true)]
async fn a_low_limit_slows_a_pass_without_ending_it() {
    let pair = Pair::new("noise 1M >file");
    pair.sender.limit(Some(1024));
    let start = Instant::now();
    let (one, other) = duplex(1 << 20);
    let both = futures::future::try_join(
        send(one, pair.source(Last), &pair.sender),
        receive(other, pair.target(Last), &pair.receiver),
    );
    with_fast_clock(both).await.unwrap();
    assert!(start.elapsed().as_secs() >= 1024);
}

#[test]
fn a_waiting_pass_can_be_cancelled() {
    let pair = Pair::new("");
    let (result, _open) = pair.through(Early, async |mut sender, mut receiver| {
        receiver.read_u32().await.unwrap();
        pair.receiver.cancel();
        sender.shutdown().await.unwrap();
        receiver
    });
    assert!(matches!(result, Err(Error::Cancelled)), "{result:?}");
}
