//! Tests of restarts of the daemon while containers run.

use std::path::PathBuf;
use std::time::Duration;

use shoal_engine::Engine;
use shoal_engine::container::{
    CommitRequest, LogOptions, OutputKind, RemoveOptions, StopOptions, WaitCondition,
};
use shoal_engine::model::{ExecCreate, ExecStart, HealthConfig, HostConfig, RestartPolicy};
use shoal_engine::shim::config::ExitRecord;
use shoal_proto::error::ErrorKind;

use futures::StreamExt;

use super::checks::read_all;
use super::harness::{Host, patience, request};
use super::neighbour::ip;

fn record_file(host: &Host, id: &str) -> PathBuf {
    let containers = host.options.data_root.join("containers");
    containers.join(id).join("config.json")
}

pub(crate) async fn running_containers_survive(host: Host) -> Host {
    let script = "i=0; while :; do echo $i; i=$((i+1)); sleep 0.02; done";
    let bridge = HostConfig {
        network_mode: "bridge".to_owned(),
        ..HostConfig::default()
    };
    let id = host.create("survivor", &["sh", "-c", script], bridge).await;
    host.engine.containers().start(&id).await.unwrap();
    let paused = host.start("frozen", &["sleep", "100"]).await;
    host.engine.containers().pause(&paused).await.unwrap();
    let before = host.inspect(&id).await;
    let host = host.reopen().await;
    let after = host.inspect(&id).await;
    assert_eq!(
        (after.state.pid, after.state.status.as_str()),
        (before.state.pid, "running")
    );
    assert_eq!(after.state.started_at, before.state.started_at);
    assert_eq!(
        after.network_settings.ip_address,
        before.network_settings.ip_address
    );
    assert_eq!(host.status(&paused).await, "paused");

    let command = ExecCreate {
        cmd: Some(vec!["hostname".to_owned()]),
        attach_stdout: true,
        ..ExecCreate::default()
    };
    let containers = host.engine.containers();
    let exec = containers.exec_create(&id, command).await.unwrap();
    let streams = containers
        .exec_start(&exec, ExecStart::default())
        .await
        .unwrap()
        .unwrap();
    assert_eq!(read_all(streams.output).await, format!("{}\n", &id[..12]));

    host.until_output(&id, "\n2\n").await;
    let waiting = containers
        .begin_wait(&id, WaitCondition::NotRunning)
        .unwrap();
    containers
        .stop(
            &id,
            StopOptions {
                signal: Some("KILL".to_owned()),
                timeout_s: None,
            },
        )
        .await
        .unwrap();
    assert_eq!(waiting.await.status_code, 137);

    let lines: Vec<_> = containers
        .logs(&id, LogOptions::default())
        .await
        .unwrap()
        .collect()
        .await;
    for (number, line) in lines.iter().enumerate() {
        assert_eq!(line.as_ref().unwrap().data, format!("{number}\n"));
    }
    containers.unpause(&paused).await.unwrap();
    host
}

/// A restart of the daemon does not change the health status: proxies send no requests to a container
/// that is `starting`.
pub(crate) async fn healthy_containers_stay_healthy(host: Host) -> Host {
    let hour = 3_600_000_000_000;
    let mut wanted = request(&["sleep", "1000"], HostConfig::default());
    wanted.config.healthcheck = Some(HealthConfig {
        test: Some(vec!["CMD".to_owned(), "true".to_owned()]),
        interval: hour,
        start_period: hour,
        start_interval: 1_000_000,
        ..HealthConfig::default()
    });
    let containers = host.engine.containers();
    let id = containers.create(None, wanted).await.unwrap().id;
    containers.start(&id).await.unwrap();
    let health = async |host: &Host| host.inspect(&id).await.state.health.unwrap().status;
    host.until("healthy", async || health(&host).await == "healthy")
        .await;

    let host = host.reopen().await;
    assert_eq!(health(&host).await, "healthy");
    host
}

pub(crate) async fn ends_while_away_are_known(mut host: Host) -> Host {
    let gate = host.folder.path().join("gate");
    std::fs::create_dir(&gate).unwrap();
    let ends = [
        "sh",
        "-c",
        "until [ -e /gate/open ]; do sleep 0.1; done; exit 6",
    ];
    let options = |auto_remove| HostConfig {
        auto_remove,
        binds: Some(vec![format!("{}:/gate", gate.display())]),
        ..HostConfig::default()
    };
    let id = host.create("brief", &ends, options(false)).await;
    let auto = host.create("auto", &ends, options(true)).await;
    for id in [&id, &auto] {
        host.engine.containers().start(id).await.unwrap();
    }
    host.engine.shutdown().await;
    std::fs::write(gate.join("open"), "").unwrap();
    let exit = host
        .options
        .exec_root
        .join("shim")
        .join(&id)
        .join("exit.json");
    host.until("the shim has written the exit record", async || {
        exit.exists()
    })
    .await;

    host.engine = Engine::open(host.options.clone()).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.inspect(&id).await.state.exit_code, 6);
    host.until("the container with AutoRemove is removed", async || {
        host.engine
            .containers()
            .inspect(&auto, false)
            .await
            .is_err()
    })
    .await;

    host
}

/// The exit status must not be lost if the daemon cannot write the container's `config.json`, for
/// example because the disk is full.
pub(crate) async fn an_end_that_cannot_be_recorded_is_not_lost(mut host: Host) -> Host {
    let script = "until [ -e /go ]; do sleep 0.02; done; exit 6";
    let id = host.start("brief", &["sh", "-c", script]).await;
    let record = record_file(&host, &id);
    let aside = record.with_extension("aside");
    std::fs::rename(&record, &aside).unwrap();
    std::fs::create_dir(&record).unwrap();
    std::fs::write(host.path_in(&id, "/go").await, "").unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.inspect(&id).await.state.exit_code, 6);

    host.engine.shutdown().await;
    std::fs::remove_dir(&record).unwrap();
    std::fs::rename(&aside, &record).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.inspect(&id).await.state.exit_code, 6);

    // The exit record that the shim kept must not prevent the next start.
    host.engine.containers().start(&id).await.unwrap();
    host.until_status(&id, "exited").await;

    host
}

pub(crate) async fn half_made_containers_are_removed(mut host: Host) -> Host {
    let kept = host.create("kept", &["true"], HostConfig::default()).await;
    let id = host.create("half", &["true"], HostConfig::default()).await;
    host.engine.shutdown().await;
    let folder = host.options.data_root.join("containers").join(&id);
    std::fs::rename(folder.join("config.json"), folder.join("config.json.new")).unwrap();
    let stray = host.options.exec_root.join("shim").join("5".repeat(64));
    std::fs::create_dir(&stray).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    assert!(!folder.exists() && !stray.exists());
    assert!(host.engine.containers().inspect(&id, false).await.is_err());
    host.engine.containers().start(&kept).await.unwrap();
    host
}

pub(crate) async fn containers_that_were_away_keep_their_files(mut host: Host) -> Host {
    let script = "cat /mark || echo kept > /mark";
    let id = host
        .create("away", &["sh", "-c", script], HostConfig::default())
        .await;
    let run = async |host: &Host| {
        host.engine.containers().start(&id).await.unwrap();
        host.until_status(&id, "exited").await;
    };
    run(&host).await;
    let folder = host.options.data_root.join("containers").join(&id);
    let elsewhere = host.options.data_root.join("elsewhere");
    for path in [folder.join("config.json"), folder.clone()] {
        host = host.reopen().await;
        std::fs::rename(&path, &elsewhere).unwrap();
        host = host.reopen().await;
        assert!(host.engine.containers().inspect(&id, false).await.is_err());
        std::fs::rename(&elsewhere, &path).unwrap();
    }
    host = host.reopen().await;
    run(&host).await;
    assert_eq!(
        host.output_of(&id, Some(OutputKind::Stdout)).await,
        "kept\n"
    );

    std::fs::rename(folder.join("config.json"), folder.join("removed")).unwrap();
    host = host.reopen().await;
    assert!(!folder.exists(), "an interrupted removal is completed");
    host
}

pub(crate) async fn policies_survive(host: Host) -> Host {
    let policy = |name: &str| HostConfig {
        restart_policy: RestartPolicy {
            name: name.to_owned(),
            maximum_retry_count: 0,
        },
        ..HostConfig::default()
    };
    let always = host
        .create("always", &["sleep", "100"], policy("always"))
        .await;
    let unless = host
        .create("unless", &["sleep", "100"], policy("unless-stopped"))
        .await;
    let failing = host
        .create("failing", &["sh", "-c", "exit 1"], policy("on-failure"))
        .await;
    let containers = host.engine.containers();
    for id in [&always, &unless, &failing] {
        containers.start(id).await.unwrap();
    }
    for id in [&always, &unless] {
        containers.kill(id, None).await.unwrap();
    }
    host.until("the container was restarted twice", async || {
        host.inspect(&failing).await.restart_count >= 2
    })
    .await;

    let count = host.inspect(&failing).await.restart_count;
    let host = host.reopen().await;
    host.until_status(&always, "running").await;
    assert_eq!(host.status(&unless).await, "exited");
    host.until("the container is restarted again", async || {
        host.inspect(&failing).await.restart_count > count
    })
    .await;

    host
}

pub(crate) async fn a_policy_waits_for_an_address_that_comes_late(host: Host) -> Host {
    ip("address add 192.0.2.78/32 dev lo");
    let mut ids = Vec::new();
    for (policy, port) in [("always", "8078"), ("unless-stopped", "8079")] {
        let wanted = serde_json::json!({
            "NetworkMode": "bridge",
            "RestartPolicy": {"Name": policy},
            "PortBindings": {"80/tcp": [{"HostIp": "192.0.2.78", "HostPort": port}]},
        });
        let wanted = serde_json::from_value(wanted).unwrap();
        let id = host.create("", &["sleep", "100"], wanted).await;
        host.engine.containers().start(&id).await.unwrap();
        ids.push(id);
    }
    host.engine.stop_containers(Some(Duration::ZERO)).await;
    host.settle().await;
    ip("address del 192.0.2.78/32 dev lo");

    let host = host.reopen().await;
    let containers = host.engine.containers();
    for id in &ids {
        host.until_status(id, "restarting").await;
        let refused = containers.start(id).await.unwrap_err();
        assert!(refused.message.contains("192.0.2.78"), "{refused}");
        assert_eq!(host.status(id).await, "restarting");
    }
    let stopped = containers.stop(&ids[1], StopOptions::default());
    stopped.await.unwrap();

    ip("address add 192.0.2.78/32 dev lo");
    host.until_status(&ids[0], "running").await;
    assert_eq!(host.status(&ids[1]).await, "exited");
    ip("address del 192.0.2.78/32 dev lo");
    host
}

pub(crate) async fn a_second_engine_is_refused(host: Host) -> Host {
    let failure = Engine::open(host.options.clone()).await.unwrap_err();
    assert_eq!(failure.kind, ErrorKind::Conflict);
    assert!(failure.message.contains("another engine uses"), "{failure}");

    let mut other = host.options.clone();
    other.data_root = host.folder.path().join("other");
    std::fs::create_dir(&other.data_root).unwrap();
    std::os::unix::fs::symlink("/no/disk", other.data_root.join("volumes")).unwrap();
    let failure = Engine::open(other).await.unwrap_err();
    assert!(
        failure
            .message
            .ends_with("volumes is a link to /no/disk, which is missing"),
        "{failure}"
    );
    host
}

pub(crate) async fn a_lost_shim_is_noticed(host: Host) -> Host {
    let id = host.start("orphaned", &["sleep", "100"]).await;
    let init = host.inspect(&id).await.state.pid;
    let shim = shim_of(&host, &id);
    rustix::process::kill_process(shim, rustix::process::Signal::KILL).unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.inspect(&id).await.state.exit_code, 255);
    host.until("the container's process has exited", async || {
        !std::path::Path::new(&format!("/proc/{init}")).exists()
    })
    .await;
    host
}

fn shim_of(host: &Host, id: &str) -> rustix::process::Pid {
    let file = host
        .options
        .exec_root
        .join("shim")
        .join(id)
        .join("state.json");
    let state: serde_json::Value = serde_json::from_slice(&std::fs::read(file).unwrap()).unwrap();
    let shim = state["shim_pid"]
        .as_i64()
        .and_then(|pid| i32::try_from(pid).ok())
        .unwrap();
    rustix::process::Pid::from_raw(shim).unwrap()
}

pub(crate) async fn a_shim_that_does_not_answer_is_waited_for(host: Host) -> Host {
    use rustix::process::{Signal, kill_process};
    let id = host.start("hung", &["sleep", "100"]).await;
    let before = host.inspect(&id).await.state.pid;
    let shim = shim_of(&host, &id);
    kill_process(shim, Signal::STOP).unwrap();
    let host = tokio::time::timeout(patience(20), host.reopen())
        .await
        .unwrap();
    assert_eq!(
        (
            host.status(&id).await.as_str(),
            host.inspect(&id).await.state.pid
        ),
        ("running", before)
    );

    kill_process(shim, Signal::CONT).unwrap();
    let containers = host.engine.containers();
    host.until(
        "the engine is connected to the shim again and can kill the container",
        async || {
            let _not_yet = containers.kill(&id, None).await;
            host.status(&id).await == "exited"
        },
    )
    .await;
    assert_eq!(host.inspect(&id).await.state.exit_code, 137);

    host
}

pub(crate) async fn the_pause_of_a_commit_ends_with_its_daemon(mut host: Host) -> Host {
    let id = host.start("committed", &["sleep", "100"]).await;
    let record = record_file(&host, &id);
    let request = CommitRequest {
        pause: true,
        ..CommitRequest::default()
    };
    host.engine.containers().commit(&id, request).await.unwrap();
    host.engine.containers().pause(&id).await.unwrap();
    host = host.reopen().await;
    assert_eq!(host.status(&id).await, "paused", "a user's pause lasts");

    host.engine.shutdown().await;
    let mut stored: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&record).unwrap()).unwrap();
    stored["paused_for_commit"] = true.into();
    std::fs::write(&record, stored.to_string()).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    assert_eq!(host.status(&id).await, "running");
    let host = host.reopen().await;
    assert_eq!(host.status(&id).await, "running", "the shim agrees");
    host
}

pub(crate) async fn an_unrecorded_start_keeps_its_addresses(mut host: Host) -> Host {
    let bindings =
        serde_json::json!({ "NetworkMode": "bridge", "PortBindings": { "80/tcp": [{}] } });
    let wanted = serde_json::from_value(bindings).unwrap();
    let id = host.create("unrecorded", &["sleep", "100"], wanted).await;
    let record = record_file(&host, &id);
    let created = std::fs::read(&record).unwrap();
    host.engine.containers().start(&id).await.unwrap();
    let before = host.inspect(&id).await.network_settings;
    assert!(!before.ip_address.is_empty());
    host.engine.shutdown().await;
    std::fs::write(&record, created).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    assert_eq!(host.status(&id).await, "running");
    assert_eq!(host.inspect(&id).await.network_settings, before);

    host
}

/// Recreates the state that a daemon leaves behind if it dies between storing a container's exit
/// and removing the shim's folder.
pub(crate) async fn a_stopped_container_stays_stopped(mut host: Host) -> Host {
    let policy = RestartPolicy {
        name: "unless-stopped".to_owned(),
        maximum_retry_count: 0,
    };
    let wanted = HostConfig {
        restart_policy: policy,
        ..HostConfig::default()
    };
    let id = host.create("stopped", &["sleep", "100"], wanted).await;
    host.engine.containers().start(&id).await.unwrap();
    host.engine.containers().kill(&id, None).await.unwrap();
    host.engine.shutdown().await;
    let record = std::fs::read(record_file(&host, &id)).unwrap();
    let record: serde_json::Value = serde_json::from_slice(&record).unwrap();
    let finished_at = serde_json::from_value(record["state"]["finished_at"].clone()).unwrap();
    let exit = ExitRecord {
        code: 137,
        signal: Some(9),
        oom_killed: false,
        oom_kills: 0,
        is_shortage: false,
        finished_at,
        error: None,
    };
    let folder = host.options.exec_root.join("shim").join(&id);
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(folder.join("exit.json"), serde_json::to_vec(&exit).unwrap()).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    assert_eq!(host.status(&id).await, "exited");
    assert!(!folder.exists());

    host
}

pub(crate) async fn a_removal_that_was_begun_is_finished(mut host: Host) -> Host {
    let id = host
        .create("leaving", &["true"], HostConfig::default())
        .await;
    host.engine.shutdown().await;
    let file = record_file(&host, &id);
    let mut record: serde_json::Value =
        serde_json::from_slice(&std::fs::read(&file).unwrap()).unwrap();
    record["state"]["phase"] = "removing".into();
    std::fs::write(&file, serde_json::to_vec(&record).unwrap()).unwrap();
    host.engine = Engine::open(host.options.clone()).await.unwrap();
    host.settle().await;
    assert!(host.engine.containers().inspect(&id, false).await.is_err());

    host
}

pub(crate) async fn an_interrupted_removal_still_includes_the_volumes(mut host: Host) -> Host {
    let mut leaving = request(&["true"], HostConfig::default());
    leaving.config.volumes = Some([("/srv".to_owned(), Default::default())].into());
    let containers = host.engine.containers();
    let id = containers.create(None, leaving).await.unwrap().id;
    let volume = host.inspect(&id).await.mounts[0].name.clone();
    let large = "x".repeat(8 << 20);
    host.cp_in(&id, "/tmp", &[("a", &large)]).await.unwrap();

    // The removal waits for this copy, which nobody reads.
    let copy = containers.archive(&id, "/tmp").await.unwrap();
    let options = RemoveOptions {
        volumes: true,
        ..RemoveOptions::default()
    };
    let removal = containers.remove(&id, options);
    let early = tokio::time::timeout(Duration::from_millis(100), removal).await;
    assert!(early.is_err());
    let file = record_file(&host, &id);
    let is_saved = async || {
        std::fs::read_to_string(&file)
            .unwrap()
            .contains("\"removing\"")
    };
    host.until("the removal is recorded", is_saved).await;
    drop((copy, containers));
    host = host.reopen().await;
    host.settle().await;
    assert!(host.engine.containers().inspect(&id, false).await.is_err());
    assert!(host.engine.volumes().inspect(&volume).await.is_err());
    host
}
