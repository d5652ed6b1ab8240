//! Build graphs that run processes, and their results in the cache.

use std::sync::Arc;

use prost::Message;
use shoal_build::cache::collect::{prune, usage};
use shoal_build::cache::prune::PruneRequest;
use shoal_build::progress::Progress;
use shoal_build::solver::policy::Policies;
use shoal_build::{Job, Tree};
use shoal_buildkit::pb;
use shoal_engine::Engine;
use shoal_image::Digest;
use tokio_util::sync::CancellationToken;

use super::harness::Host;

/// Returns a graph with one process on the test's image. Each run of it leaves other files.
fn definition() -> pb::Definition {
    let image = pb::Op {
        op: Some(pb::op::Op::Source(pb::SourceOp {
            identifier: "docker-image://docker.io/library/bb:latest".to_owned(),
            ..pb::SourceOp::default()
        })),
        ..pb::Op::default()
    };
    let args = ["sh", "-c", "cat /proc/sys/kernel/random/uuid > /id"];
    let process = pb::Op {
        inputs: vec![output_of(&image)],
        op: Some(pb::op::Op::Exec(pb::ExecOp {
            meta: Some(pb::Meta {
                args: args.map(str::to_owned).to_vec(),
                cwd: "/".to_owned(),
                ..pb::Meta::default()
            }),
            mounts: vec![pb::Mount {
                dest: "/".to_owned(),
                ..pb::Mount::default()
            }],
            ..pb::ExecOp::default()
        })),
        ..pb::Op::default()
    };
    let output = pb::Op {
        inputs: vec![output_of(&process)],
        ..pb::Op::default()
    };
    pb::Definition {
        def: [image, process, output]
            .map(|op| op.encode_to_vec().into())
            .to_vec(),
        ..pb::Definition::default()
    }
}

fn output_of(op: &pb::Op) -> pb::Input {
    pb::Input {
        digest: Digest::of(&op.encode_to_vec()).to_string(),
        index: 0,
    }
}

async fn build(engine: &Engine) -> Tree {
    let services = engine.builder().services();
    let job = Arc::new(Job {
        id: "test".to_owned(),
        sessions: Vec::new(),
        progress: Arc::new(Progress::new(Arc::clone(&services.options.clock))),
        cancel: CancellationToken::new(),
        entitlements: Vec::new(),
        policies: Policies::default(),
        caches: Arc::default(),
        versions: Arc::default(),
        network: None,
    });
    let solution = services.solver.load(services, &job, definition()).unwrap();
    solution.tree(services, &job).await.unwrap()
}

pub(crate) async fn results_stay_until_they_are_deleted(host: Host) -> Host {
    let first = build(&host.engine).await.layers();
    assert_eq!(build(&host.engine).await.layers(), first);
    let host = host.reopen().await;
    assert_eq!(build(&host.engine).await.layers(), first);

    let services = host.engine.builder().services();
    let entries = usage(services).await.unwrap();
    assert_eq!(entries.len(), 1, "{entries:?}");
    // The build lets its result go in the background.
    host.until("the result is unused", async || {
        let entries = usage(services).await.unwrap();
        entries.iter().all(|entry| !entry.is_in_use)
    })
    .await;
    let deleted = prune(services, PruneRequest::default()).await.unwrap();
    assert_eq!(deleted.len(), 1);
    let last = first.as_ref().unwrap().last().unwrap();
    assert!(host.engine.images().layers().record(last).is_none());
    assert_ne!(build(&host.engine).await.layers(), first);
    host
}
