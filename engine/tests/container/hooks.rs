//! Tests of requests that arrive while a hook delays a container.

use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_engine::container::{RemoveOptions, StopOptions, WaitCondition};
use shoal_engine::model::{DeviceRequest, HostConfig};

use super::harness::{Host, host_config};

const UNTIL_RELEASED: &str = "while test -e $f; do sleep 0.02; done";

/// Sends a request while the hook runs, and then lets the hook end.
async fn during_hook<T>(host: &Host, begun: &Path, request: impl Future<Output = T>) -> T {
    host.until("the hook runs", async || begun.exists()).await;
    let release = async {
        tokio::time::sleep(Duration::from_millis(50)).await;
        std::fs::remove_file(begun).unwrap();
    };
    tokio::join!(request, release).0
}

/// Adds a device for each kind of hook. The hooks create the returned file, and then run `wait`
/// with that file as `$f`.
async fn add_hooks(mut host: Host, wait: &str) -> (Host, PathBuf) {
    let folder = host.folder.path().join("cdi");
    std::fs::create_dir(&folder).unwrap();
    host.options.containers.cdi_folders = vec![folder.clone()];
    let host = host.reopen().await;
    let begun = host.folder.path().join("begun");
    let device = |kind: &str| {
        let script = format!("f={}; touch $f; {wait}", begun.display());
        format!(
            "- name: {kind}\n  containerEdits:\n    \
             hooks: [{{hookName: {kind}, path: /bin/sh, args: [sh, -c, '{script}']}}]\n"
        )
    };
    let devices: String = ["createRuntime", "poststart", "poststop"]
        .map(device)
        .concat();
    std::fs::write(
        folder.join("toy.yaml"),
        format!("cdiVersion: 0.6.0\nkind: example.com/toy\ndevices:\n{devices}"),
    )
    .unwrap();
    (host, begun)
}

fn with(kind: &str) -> HostConfig {
    let ids = Some(vec![format!("example.com/toy={kind}")]);
    let request = DeviceRequest {
        driver: "cdi".to_owned(),
        device_ids: ids,
        ..DeviceRequest::default()
    };
    host_config(|host| host.device_requests = Some(vec![request]))
}

pub(crate) async fn an_ordinary_start_finishes_before_a_kill(host: Host) -> Host {
    let (host, begun) = add_hooks(host, UNTIL_RELEASED).await;
    let containers = host.engine.containers();
    let force = RemoveOptions {
        force: true,
        ..RemoveOptions::default()
    };
    let at_once = StopOptions {
        timeout_s: Some(0),
        ..StopOptions::default()
    };
    for verb in ["KILL", "HUP", "stop", "remove"] {
        let id = host.create("", &["sleep", "100"], with("poststart")).await;
        let unwanted = async {
            match verb {
                "stop" => containers.stop(&id, at_once.clone()).await,
                "remove" => containers.remove(&id, force).await,
                signal => containers.kill(&id, Some(signal)).await,
            }
        };
        let results = tokio::join!(containers.start(&id), during_hook(&host, &begun, unwanted));
        assert_eq!(results, (Ok(()), Ok(())), "{verb}");
    }
    host
}

pub(crate) async fn requests_during_a_start_see_its_result(host: Host) -> Host {
    let (host, begun) = add_hooks(host, UNTIL_RELEASED).await;
    let containers = host.engine.containers();
    let id = host.create("", &["sleep", "100"], with("poststart")).await;
    let early = async {
        let look = async {
            let (status, top) = tokio::join!(host.status(&id), containers.top(&id, ""));
            assert_eq!(status, "running");
            top.unwrap();
            containers.kill(&id, None).await.unwrap();
        };
        tokio::join!(containers.wait(&id, WaitCondition::NotRunning), look).0
    };
    let (started, ended) = tokio::join!(containers.start(&id), during_hook(&host, &begun, early));
    started.unwrap();
    assert_eq!(ended.unwrap().status_code, 137);
    host
}

pub(crate) async fn a_hook_that_never_ends_holds_up_nobody(host: Host) -> Host {
    let (host, begun) = add_hooks(host, "sleep 100000 & wait").await;
    let containers = host.engine.containers();
    let force = RemoveOptions {
        force: true,
        ..RemoveOptions::default()
    };
    let patience = StopOptions {
        timeout_s: Some(1),
        ..StopOptions::default()
    };
    for kind in ["createRuntime", "poststart"] {
        for verb in ["kill", "stop", "remove"] {
            let id = host.create("", &["sleep", "100"], with(kind)).await;
            let unwanted = async {
                host.until("the hook runs", async || begun.exists()).await;
                match verb {
                    "kill" => containers.kill(&id, None).await,
                    "stop" => containers.stop(&id, patience.clone()).await,
                    _ => containers.remove(&id, force).await,
                }
            };
            let (started, ended) = tokio::join!(containers.start(&id), unwanted);
            assert_eq!(ended, Ok(()), "{kind} {verb}");
            let failure = started.unwrap_err();
            assert!(
                failure.message.contains("given up"),
                "{kind} {verb}: {failure}"
            );
            std::fs::remove_file(&begun).unwrap();
            if verb != "remove" {
                assert_eq!(host.status(&id).await, "created", "{kind} {verb}");
                containers
                    .remove(&id, RemoveOptions::default())
                    .await
                    .unwrap();
            }
        }
    }
    for verb in ["kill", "stop", "remove"] {
        let id = host.create("", &["sleep", "100"], with("poststop")).await;
        containers.start(&id).await.unwrap();
        let ended = match verb {
            "kill" => containers.kill(&id, None).await,
            "stop" => containers.stop(&id, patience.clone()).await,
            _ => containers.remove(&id, force).await,
        };
        assert_eq!(ended, Ok(()), "{verb}");
        std::fs::remove_file(&begun).unwrap();
        if verb != "remove" {
            containers
                .remove(&id, RemoveOptions::default())
                .await
                .unwrap();
        }
    }
    assert_eq!(host.cgroup_left(), Vec::<PathBuf>::new());

    host
}
