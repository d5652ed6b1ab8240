//! Tests of the life cycle of containers.

use std::os::unix::fs::PermissionsExt;
use std::time::Duration;

use shoal_engine::container::{ListOptions, OutputKind, RemoveOptions, StopOptions, WaitCondition};
use shoal_engine::model::{ContainerConfig, Filters, HostConfig, RestartPolicy};
use shoal_proto::error::ErrorKind;

use super::harness::{Host, host_config, request};

pub(crate) async fn runs_and_exits(host: Host) -> Host {
    let id = host
        .create(
            "first",
            &["sh", "-c", "echo out; echo err >&2; exit 3"],
            HostConfig::default(),
        )
        .await;
    assert_eq!(host.status(&id).await, "created");

    let containers = host.engine.containers();
    let ended = containers
        .begin_wait("first", WaitCondition::NextExit)
        .unwrap();
    containers.start("first").await.unwrap();
    assert_eq!(ended.await.status_code, 3);
    host.until_status(&id, "exited").await;

    let inspected = host.inspect(&id).await;
    assert_eq!(
        (
            inspected.state.exit_code,
            inspected.state.pid,
            inspected.state.running
        ),
        (3, 0, false)
    );
    assert_eq!(
        (inspected.name.as_str(), inspected.path.as_str()),
        ("/first", "sh")
    );
    assert_eq!(host.output_of(&id, Some(OutputKind::Stdout)).await, "out\n");
    assert_eq!(host.output_of(&id, Some(OutputKind::Stderr)).await, "err\n");

    let failure = containers.start("nobody").await.unwrap_err();
    assert_eq!(
        (failure.kind, failure.message.as_str()),
        (ErrorKind::NotFound, "No such container: nobody")
    );

    let (code, output) = host
        .run(
            &["sh", "-c", "hostname; echo $0 $HOME $PATH; id -u"],
            HostConfig::default(),
        )
        .await;
    assert_eq!(code, 0);
    assert!(
        output.contains("/root") && output.ends_with("0\n"),
        "{output}"
    );

    host
}

pub(crate) async fn a_missing_program_is_told_as_docker_does(host: Host) -> Host {
    for (program, code, text) in [
        (
            "nosuch",
            127,
            "exec: \"nosuch\": executable file not found in $PATH",
        ),
        ("/tmp", 126, "is a directory"),
    ] {
        let id = host.create("", &[program], HostConfig::default()).await;
        let failure = host.engine.containers().start(&id).await.unwrap_err();
        assert_eq!(failure.kind, ErrorKind::InvalidArgument, "{failure}");
        assert!(failure.message.contains(text), "{failure}");
        let waited = host
            .engine
            .containers()
            .wait(&id, WaitCondition::NotRunning)
            .await
            .unwrap();
        assert_eq!(waited.status_code, code);
        assert!(
            waited
                .error
                .is_some_and(|error| error.message == failure.message)
        );
        let state = host.inspect(&id).await.state;
        assert_eq!((state.status.as_str(), state.exit_code), ("created", code));
        assert!(state.error.contains(text));
    }
    host
}

pub(crate) async fn stop_asks_and_then_kills(host: Host) -> Host {
    let containers = host.engine.containers();
    let polite = host
        .start(
            "polite",
            &[
                "sh",
                "-c",
                "trap 'exit 7' TERM; echo ready; while :; do sleep 0.05; done",
            ],
        )
        .await;
    host.until_output(&polite, "ready").await;
    containers
        .stop("polite", StopOptions::default())
        .await
        .unwrap();
    assert_eq!(host.inspect(&polite).await.state.exit_code, 7);

    let failure = containers
        .stop("polite", StopOptions::default())
        .await
        .unwrap_err();
    assert_eq!(failure.kind, ErrorKind::NotModified);

    let deaf = host
        .start(
            "deaf",
            &[
                "sh",
                "-c",
                "trap '' TERM; echo ready; while :; do sleep 0.05; done",
            ],
        )
        .await;
    host.until_output(&deaf, "ready").await;
    let started = tokio::time::Instant::now();
    containers
        .stop(
            "deaf",
            StopOptions {
                signal: None,
                timeout_s: Some(1),
            },
        )
        .await
        .unwrap();
    assert!(started.elapsed() >= Duration::from_secs(1));
    assert_eq!(host.inspect(&deaf).await.state.exit_code, 137);

    let killed = host.start("killed", &["sleep", "100"]).await;
    containers.kill("killed", None).await.unwrap();
    assert_eq!(host.inspect(&killed).await.state.exit_code, 137);

    let failure = containers.kill("killed", None).await.unwrap_err();
    assert_eq!(
        failure.message,
        format!("cannot kill container: killed: container {killed} is not running"),
    );
    assert!(containers.kill("killed", Some("SIGNOPE")).await.is_err());

    host
}

pub(crate) async fn a_signal_during_the_exit_is_a_conflict(host: Host) -> Host {
    let containers = host.engine.containers();
    for round in 0..5 {
        let id = host
            .start(&format!("ends{round}"), &["sleep", "0.05"])
            .await;
        let failure = loop {
            if let Err(failure) = containers.kill(&id, Some("WINCH")).await {
                break failure;
            }
        };
        assert_eq!(failure.kind, ErrorKind::Conflict, "{failure}");
    }
    host
}

pub(crate) async fn a_restart_gives_a_new_process(host: Host) -> Host {
    let id = host.start("again", &["sleep", "100"]).await;
    let before = host.inspect(&id).await.state.pid;
    let failure = host.engine.containers().start("again").await.unwrap_err();
    assert_eq!(failure.kind, ErrorKind::NotModified);

    let options = StopOptions {
        signal: Some("KILL".to_owned()),
        timeout_s: Some(5),
    };
    host.engine
        .containers()
        .restart("again", options)
        .await
        .unwrap();
    let state = host.inspect(&id).await.state;
    assert!(
        state.running && state.pid != before && state.pid > 0,
        "{state:?}"
    );

    host
}

pub(crate) async fn pause_freezes(host: Host) -> Host {
    let containers = host.engine.containers();
    // The log would not do: the shim may still add a line to it after the pause.
    let script = "while :; do echo x >> /ticks; sleep 0.02; done";
    let id = host.start("p1", &["sh", "-c", script]).await;
    let ticks = host.path_in(&id, "/ticks").await;
    host.until("the container writes", async || ticks.exists())
        .await;
    let written = || std::fs::metadata(&ticks).unwrap().len();

    containers.pause("p1").await.unwrap();
    let state = host.inspect(&id).await.state;
    assert_eq!(
        (state.status.as_str(), state.running, state.paused),
        ("paused", true, true)
    );

    let before = written();
    tokio::time::sleep(Duration::from_millis(200)).await;
    assert_eq!(written(), before);
    assert_eq!(
        containers.pause("p1").await.unwrap_err().message,
        format!("container {id} is already paused")
    );
    assert!(
        containers
            .start("p1")
            .await
            .unwrap_err()
            .message
            .contains("cannot start a paused container")
    );

    containers.unpause("p1").await.unwrap();
    host.until("the container writes again", async || written() > before)
        .await;
    assert_eq!(
        containers.unpause("p1").await.unwrap_err().message,
        format!("container {id} is not paused")
    );

    // As in dockerd, a signal reaches a paused container and resumes it.
    containers.pause("p1").await.unwrap();
    containers.kill("p1", Some("CONT")).await.unwrap();
    assert_eq!(host.status(&id).await, "running");
    assert_eq!(
        containers.kill("p2", Some("nope")).await.unwrap_err().kind,
        ErrorKind::InvalidArgument
    );

    let missing = containers.kill("p2", None).await.unwrap_err();
    assert_eq!(
        (missing.kind, missing.message.as_str()),
        (
            ErrorKind::NotFound,
            "cannot kill container: p2: No such container: p2"
        )
    );

    containers.pause("p1").await.unwrap();
    containers
        .stop(
            "p1",
            StopOptions {
                signal: None,
                timeout_s: Some(1),
            },
        )
        .await
        .unwrap();
    host
}

pub(crate) async fn auto_remove_leaves_nothing(host: Host) -> Host {
    let options = host_config(|host| host.auto_remove = true);
    let id = host.create("gone", &["sh", "-c", "exit 5"], options).await;
    let removed = host
        .engine
        .containers()
        .begin_wait(&id, WaitCondition::Removed)
        .unwrap();
    host.engine.containers().start(&id).await.unwrap();
    assert_eq!(removed.await.status_code, 5);
    assert_eq!(
        host.engine
            .containers()
            .inspect(&id, false)
            .await
            .unwrap_err()
            .kind,
        ErrorKind::NotFound
    );
    let folder = host.options.data_root.join("containers").join(&id);
    host.settle().await;
    assert!(!folder.exists());

    // The name of the removed container is free again.
    host.create("gone", &["true"], HostConfig::default()).await;
    host
}

pub(crate) async fn names_are_unique_and_can_change(host: Host) -> Host {
    let containers = host.engine.containers();
    let one = host.create("one", &["true"], HostConfig::default()).await;
    let failure = containers
        .create(
            Some("one".to_owned()),
            request(&["true"], HostConfig::default()),
        )
        .await
        .unwrap_err();
    assert_eq!(failure.kind, ErrorKind::Conflict);
    assert!(
        failure
            .message
            .starts_with("Conflict. The container name \"/one\" is already in use by container")
    );

    containers.rename("one", "two").await.unwrap();
    assert_eq!(host.inspect("two").await.id, one);
    assert_eq!(host.inspect(&one[..12]).await.name, "/two");
    assert!(containers.inspect("one", false).await.is_err());

    let random = host.create("", &["true"], HostConfig::default()).await;
    assert!(host.inspect(&random).await.name.contains('_'));

    let mut missing = request(&["true"], HostConfig::default());
    missing.config.image = "nosuch".to_owned();
    let failure = containers.create(None, missing).await.unwrap_err();
    assert_eq!(
        (failure.kind, failure.message.as_str()),
        (ErrorKind::NotFound, "No such image: nosuch:latest")
    );

    let mut filters = ListOptions {
        all: true,
        ..ListOptions::default()
    };
    filters.filters = Filters::default().with("name", "^/two$");
    let listed = containers.list(filters).await.unwrap();
    assert_eq!(listed.len(), 1);
    assert_eq!(
        (listed[0].names[0].as_str(), listed[0].status.as_str()),
        ("/two", "Created")
    );

    host
}

pub(crate) async fn restart_policies_restart(host: Host) -> Host {
    let containers = host.engine.containers();
    let twice = host_config(|host| {
        host.restart_policy = RestartPolicy {
            name: "on-failure".to_owned(),
            maximum_retry_count: 2,
        };
    });
    let id = host
        .create("failing", &["sh", "-c", "echo try; exit 1"], twice)
        .await;
    containers.start(&id).await.unwrap();
    host.until("two restarts", async || {
        let inspected = host.inspect(&id).await;
        inspected.restart_count == 2 && inspected.state.status == "exited"
    })
    .await;
    assert_eq!(host.output(&id).await, "try\n".repeat(3));

    let always = host_config(|host| host.restart_policy.name = "always".to_owned());
    let id = host.create("always", &["sh", "-c", "exit 0"], always).await;
    containers.start(&id).await.unwrap();
    host.until("the container was restarted", async || {
        host.inspect(&id).await.restart_count >= 2
    })
    .await;

    match containers.stop(&id, StopOptions::default()).await {
        Ok(()) => {}
        Err(failure) => assert_eq!(failure.kind, ErrorKind::NotModified, "{failure}"),
    }
    host.until("the stopped container is not restarted", async || {
        let before = host.inspect(&id).await;
        tokio::time::sleep(Duration::from_millis(600)).await;
        let after = host.inspect(&id).await;
        before.state.status == "exited" && before.restart_count == after.restart_count
    })
    .await;

    host
}

pub(crate) async fn a_policy_restarts_a_script_that_was_broken_for_a_while(host: Host) -> Host {
    let folder = host.folder.path().join("scripts");
    std::fs::create_dir(&folder).unwrap();
    let save = |text: &str| {
        let new = folder.join("new");
        std::fs::write(&new, text).unwrap();
        std::fs::set_permissions(&new, PermissionsExt::from_mode(0o755)).unwrap();
        std::fs::rename(new, folder.join("run")).unwrap();
    };
    let options = host_config(|host| {
        host.restart_policy.name = "always".to_owned();
        host.binds = Some(vec![format!("{}:/scripts", folder.display())]);
    });
    save("#!/bin/sh\nexit 1\n");
    let id = host.create("", &["/scripts/run"], options).await;
    host.engine.containers().start(&id).await.unwrap();

    save("#!/bin/sh\r\nexit 1\r\n");
    host.until("the cause is shown", async || {
        let state = host.inspect(&id).await.state;
        state.restarting && state.error.contains("its interpreter does not")
    })
    .await;
    save("#!/bin/sh\nexec sleep 1000\n");
    host.until_status(&id, "running").await;
    assert_eq!(host.inspect(&id).await.state.error, "");
    host
}

pub(crate) async fn force_removes_the_running(host: Host) -> Host {
    let containers = host.engine.containers();
    let id = host.start("busy", &["sleep", "100"]).await;
    let failure = containers
        .remove("busy", RemoveOptions::default())
        .await
        .unwrap_err();
    assert_eq!(
        failure.message,
        "cannot remove container \"/busy\": container is running: \
         stop the container before removing or force remove"
    );

    containers
        .remove(
            "busy",
            RemoveOptions {
                force: true,
                ..RemoveOptions::default()
            },
        )
        .await
        .unwrap();
    assert_eq!(
        containers.inspect(&id, false).await.unwrap_err().kind,
        ErrorKind::NotFound
    );

    host
}

pub(crate) async fn parallel_starts(host: Host) -> Host {
    let ids = futures::future::join_all(
        (0..50).map(|_| host.create("", &["sleep", "100"], HostConfig::default())),
    )
    .await;
    let started = tokio::time::Instant::now();
    let containers = host.engine.containers();
    let results = futures::future::join_all(ids.iter().map(|id| containers.start(id))).await;
    println!(
        "    50 parallel starts took {} ms",
        started.elapsed().as_millis()
    );
    assert!(results.iter().all(Result::is_ok), "{results:?}");
    assert_eq!(
        containers.list(ListOptions::default()).await.unwrap().len(),
        50
    );

    let info = host.engine.info().await;
    assert_eq!((info.containers, info.containers_running), (50, 50));

    host
}

pub(crate) async fn users_are_resolved(host: Host) -> Host {
    let run = async |user: &str, groups: Option<Vec<String>>| {
        let mut wanted = request(
            &["sh", "-c", "id -u; id -g; id -G; echo $HOME"],
            HostConfig::default(),
        );
        wanted.config.user = user.to_owned();
        wanted.host_config.group_add = groups;
        let containers = host.engine.containers();
        let id = containers.create(None, wanted).await.unwrap().id;
        let ended = containers.begin_wait(&id, WaitCondition::NextExit).unwrap();
        containers.start(&id).await?;
        ended.await;
        Ok::<_, shoal_proto::error::Failure>(host.output(&id).await)
    };
    assert_eq!(
        run("ann", None).await.unwrap(),
        "1000\n1000\n1000 10\n/home/ann\n"
    );
    assert_eq!(
        run("ann:10", Some(vec!["7".to_owned()])).await.unwrap(),
        "1000\n10\n10 7\n/home/ann\n"
    );
    assert_eq!(run("77", None).await.unwrap(), "77\n0\n0\n/\n");

    let failure = run("bob", None).await.unwrap_err();
    assert_eq!(
        failure.message,
        "unable to find user bob: no matching entries in passwd file"
    );

    host
}

pub(crate) async fn a_failed_start_leaves_nothing(host: Host) -> Host {
    let options = host_config(|host| {
        host.network_mode = "bridge".to_owned();
        host.devices = Some(vec![shoal_engine::model::DeviceMapping {
            path_on_host: "/dev/does-not-exist".to_owned(),
            ..Default::default()
        }]);
        host.binds = Some(vec!["keep:/keep".to_owned()]);
    });
    let id = host.create("broken", &["true"], options).await;
    let failure = host.engine.containers().start(&id).await.unwrap_err();
    assert!(failure.message.contains("/dev/does-not-exist"), "{failure}");

    host.settle().await;
    for folder in ["shim", "netns"] {
        let left =
            std::fs::read_dir(host.options.exec_root.join(folder)).map_or(0, Iterator::count);
        assert_eq!(left, 0, "{folder} is not empty");
    }
    assert!(
        host.inspect(&id).await.network_settings.networks["bridge"]
            .ip_address
            .is_empty()
    );

    let auto = host_config(|host| host.auto_remove = true);
    let id = host.create("brokentoo", &["nosuch"], auto).await;
    assert!(host.engine.containers().start(&id).await.is_err());
    assert!(
        host.engine.containers().inspect(&id, false).await.is_err(),
        "dockerd also removes a container with AutoRemove after a failed start"
    );

    host
}

pub(crate) async fn init_is_the_first_process(host: Host) -> Host {
    let options = host_config(|host| host.init = Some(true));
    let (code, output) = host
        .run(&["sh", "-c", "echo $$ $PPID; exit 4"], options)
        .await;
    assert_eq!(code, 4);
    assert!(
        output.trim_end().ends_with(" 1") && !output.starts_with("1 "),
        "{output}"
    );
    host
}

pub(crate) async fn prune_takes_the_stopped(host: Host) -> Host {
    let running = host.start("running", &["sleep", "100"]).await;
    let labelled = {
        let mut wanted = request(&["true"], HostConfig::default());
        wanted.config = ContainerConfig {
            labels: [("keep".to_owned(), String::new())].into(),
            ..wanted.config
        };
        host.engine
            .containers()
            .create(None, wanted)
            .await
            .unwrap()
            .id
    };
    let plain = host.create("", &["true"], HostConfig::default()).await;
    let report = host
        .engine
        .containers()
        .prune(Filters::default().with("label!", "keep"))
        .await
        .unwrap();
    assert_eq!(report.containers_deleted, Some(vec![plain]));

    let report = host
        .engine
        .containers()
        .prune(Filters::default())
        .await
        .unwrap();
    assert_eq!(report.containers_deleted, Some(vec![labelled]));
    assert_eq!(host.status(&running).await, "running");

    host
}
