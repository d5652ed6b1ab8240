use std::sync::Arc;

use futures::{FutureExt, StreamExt};
use shoal_buildkit::control::{StatusResponse, Vertex, VertexStatus};
use shoal_kit::clock::ManualClock;
use shoal_proto::time::Timestamp;

use super::{Counts, Progress, journal};

fn progress() -> Arc<Progress> {
    let clock = ManualClock::at(Timestamp(1_500_000_000));
    Arc::new(Progress::new(Arc::new(clock)))
}

fn step(progress: &Progress, digest: &str, is_completed: bool) -> Vertex {
    Vertex {
        digest: digest.to_owned(),
        started: Some(progress.now()),
        completed: is_completed.then(|| progress.now()),
        ..Vertex::default()
    }
}

#[tokio::test]
async fn late_subscribers_get_everything() {
    let progress = progress();
    progress.log("a", 1, "one");
    let early = progress.subscribe();
    progress.log("a", 2, "two");
    progress.finish();

    let early: Vec<_> = early.collect().await;
    let late: Vec<_> = progress.subscribe().collect().await;
    assert_eq!(early, late);
    let texts: Vec<_> = late
        .iter()
        .map(|message| &message.logs[0].msg[..])
        .collect();
    assert_eq!(texts, [b"one", b"two"]);
}

#[tokio::test(start_paused = true)]
async fn the_end_waits_for_clients_that_read() {
    let progress = progress();
    progress.until_read().await;
    progress.log("a", 1, "one");
    let mut messages = Box::pin(progress.subscribe());
    progress.finish();
    {
        let mut end = Box::pin(progress.until_read());
        assert!(end.as_mut().now_or_never().is_none());
        assert!(messages.next().await.is_some());
        assert!(end.as_mut().now_or_never().is_none());
        assert!(messages.next().await.is_none());
        end.await;
    }

    // A client that reads nothing does not hold the build up for ever.
    let _idle = progress.subscribe();
    progress.until_read().await;
}

#[tokio::test]
async fn much_output_moves_to_a_file_and_stays_complete() {
    let folder = tempfile::tempdir().unwrap();
    let clock = ManualClock::at(Timestamp(0));
    let progress = Arc::new(Progress::in_folder(Arc::new(clock), folder.path().into()));
    // The longest line is longer than what is read at once.
    let lines: Vec<_> = (0..40).map(|number| vec![b'x'; number * 10_000]).collect();
    for line in &lines {
        progress.log("a", 1, line.clone());
    }
    progress.finish();

    let received: Vec<_> = progress.subscribe().collect().await;
    let received: Vec<_> = received
        .iter()
        .map(|message| message.logs[0].msg.to_vec())
        .collect();
    assert!(received == lines);
    let left = std::fs::read_dir(folder.path()).unwrap().count();
    assert_eq!(left, 0, "the file has no name");

    let mut copy = Vec::new();
    let mut write = |bytes: &[u8]| {
        copy.extend_from_slice(bytes);
        Ok(())
    };
    progress.copy_to(&mut write).unwrap();
    assert_eq!(journal::decode(&copy).len(), lines.len());
}

#[tokio::test]
async fn steps_that_still_work_end_with_the_build() {
    let progress = progress();
    progress.vertex(step(&progress, "done", true));
    progress.vertex(step(&progress, "working", false));
    progress.vertex(Vertex {
        digest: "waiting".to_owned(),
        ..Vertex::default()
    });
    progress.finish();

    let messages: Vec<StatusResponse> = progress.subscribe().collect().await;
    let last = &messages.last().unwrap().vertexes;
    assert_eq!(last.len(), 1);
    assert_eq!(last[0].digest, "working");
    assert_eq!(last[0].error, "context canceled");
    let counts = Counts {
        total: 3,
        completed: 2,
        cached: 0,
        warnings: 0,
    };
    assert_eq!(progress.counts(), counts);
}

#[tokio::test]
async fn the_end_of_a_step_ends_its_transfers() {
    let progress = progress();
    for (vertex, id, is_done) in [
        ("a", "open", false),
        ("a", "done", false),
        ("a", "done", true),
        ("b", "other", false),
    ] {
        progress.status(VertexStatus {
            vertex: vertex.to_owned(),
            id: id.to_owned(),
            completed: is_done.then(|| progress.now()),
            ..VertexStatus::default()
        });
    }
    progress.vertex(step(&progress, "a", true));
    progress.finish();

    let messages: Vec<_> = progress.subscribe().collect().await;
    let ended = messages.last().unwrap().statuses.iter();
    let ended = Vec::from_iter(ended.map(|status| (&*status.id, status.completed.is_some())));
    assert_eq!(ended, [("open", true)]);
}
