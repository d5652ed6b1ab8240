//! Tests of resource limits and devices of containers.

use shoal_engine::container::WaitCondition;
use shoal_engine::model::{DeviceRequest, HostConfig, RestartPolicy, UpdateRequest};

use super::harness::{Host, host_config};

pub(crate) async fn memory_limit_kills(host: Host) -> Host {
    let options = host_config(|host| {
        host.memory = 12 << 20;
        host.memory_swap = 12 << 20;
    });
    let id = host
        .create(
            "hungry",
            &["dd", "if=/dev/zero", "of=/dev/null", "bs=64M", "count=1"],
            options,
        )
        .await;
    let ended = host
        .engine
        .containers()
        .begin_wait(&id, WaitCondition::NextExit)
        .unwrap();
    host.engine.containers().start(&id).await.unwrap();
    assert_eq!(ended.await.status_code, 137);
    host.until_status(&id, "exited").await;
    assert!(host.inspect(&id).await.state.oom_killed);

    host
}

pub(crate) async fn limits_can_be_updated(host: Host) -> Host {
    let options = host_config(|host| host.memory = 32 << 20);
    let id = host.create("limited", &["sleep", "100"], options).await;
    host.engine.containers().start(&id).await.unwrap();
    let limit = || {
        let folder = format!(
            "/sys/fs/cgroup/memory{}/{id}/memory.limit_in_bytes",
            host.options.cgroup_parent
        );
        let folder = std::path::PathBuf::from(folder);
        let unified = format!(
            "/sys/fs/cgroup{}/{id}/memory.max",
            host.options.cgroup_parent
        );
        let text = std::fs::read_to_string(folder)
            .or_else(|_| std::fs::read_to_string(unified))
            .unwrap();
        text.trim().parse::<i64>().unwrap()
    };
    assert_eq!(limit(), 32 << 20);

    let update = UpdateRequest {
        memory: 48 << 20,
        restart_policy: RestartPolicy {
            name: "always".to_owned(),
            maximum_retry_count: 0,
        },
        ..UpdateRequest::default()
    };
    host.engine.containers().update(&id, update).await.unwrap();
    assert_eq!(limit(), 48 << 20);

    let inspected = host.inspect(&id).await;
    assert_eq!(inspected.host_config.memory, 48 << 20);
    assert_eq!(inspected.host_config.restart_policy.name, "always");

    let hierarchy = format!(
        "/sys/fs/cgroup/memory{}/{id}/memory.swappiness",
        host.options.cgroup_parent
    );
    if std::path::Path::new(&hierarchy).exists() {
        let update = UpdateRequest {
            memory_swappiness: Some(17),
            ..UpdateRequest::default()
        };
        host.engine.containers().update(&id, update).await.unwrap();
        assert_eq!(std::fs::read_to_string(&hierarchy).unwrap().trim(), "17");
    }
    let update = UpdateRequest {
        pids_limit: Some(50),
        ..UpdateRequest::default()
    };
    host.engine.containers().update(&id, update).await.unwrap();
    let pids = ["/sys/fs/cgroup/pids", "/sys/fs/cgroup"]
        .map(|root| format!("{root}{}/{id}/pids.max", host.options.cgroup_parent))
        .into_iter()
        .find(|file| std::path::Path::new(file).exists());
    let pids = || std::fs::read_to_string(pids.as_ref().unwrap()).unwrap();
    assert_eq!(pids().trim(), "50");

    // A client sends 0 or -1 to remove a limit.
    let update = UpdateRequest {
        pids_limit: Some(0),
        ..UpdateRequest::default()
    };
    host.engine.containers().update(&id, update).await.unwrap();
    assert_eq!(pids().trim(), "max");

    let fixed = UpdateRequest {
        ulimits: Some(vec![serde_json::json!({"Name": "core"})]),
        ..UpdateRequest::default()
    };
    let failure = host
        .engine
        .containers()
        .update(&id, fixed)
        .await
        .unwrap_err();
    assert_eq!(
        failure.message,
        "Ulimits of a container cannot be updated: create a new container"
    );

    let wrong = UpdateRequest {
        memory: 1 << 20,
        ..UpdateRequest::default()
    };
    assert!(host.engine.containers().update(&id, wrong).await.is_err());

    host
}

pub(crate) async fn devices_of_vendors_are_given(host: Host) -> Host {
    let folder = host.folder.path().join("cdi");
    std::fs::create_dir(&folder).unwrap();
    let mut host = host;
    host.options.containers.cdi_folders = vec![folder.clone()];
    let host = host.reopen().await;
    let seen = host.folder.path().join("seen");
    let document = format!(
        "cdiVersion: 0.6.0\nkind: example.com/toy\ndevices:\n\
         - name: one\n  containerEdits:\n    env: [TOY=1]\n    \
         deviceNodes: [{{path: /dev/toy, hostPath: /dev/null}}]\n    \
         mounts: [{{hostPath: {}, containerPath: /toy, options: [ro]}}]\n    \
         hooks: [{{hookName: createContainer, path: /bin/sh, args: [sh, -c, 'cat >{}']}}]\n\
         - name: bad\n  containerEdits:\n    \
         hooks: [{{hookName: createContainer, path: /bin/sh, \
         args: [sh, -c, 'echo no luck; exit 3']}}]\n",
        host.folder.path().display(),
        seen.display(),
    );
    std::fs::write(folder.join("toy.yaml"), document).unwrap();
    let toy = |name: &str| {
        let ids = Some(vec![format!("example.com/toy={name}")]);
        let request = DeviceRequest {
            driver: "cdi".to_owned(),
            device_ids: ids,
            ..DeviceRequest::default()
        };
        host_config(|host| host.device_requests = Some(vec![request]))
    };
    let script =
        "echo $TOY; echo x >/dev/toy && echo written; mount | grep ' /toy '; touch /toy/x 2>&1";
    let (_, output) = host.run(&["sh", "-c", script], toy("one")).await;
    assert!(
        output.starts_with("1\nwritten\n")
            && output.contains(" /toy ")
            && output.contains("Read-only"),
        "{output}"
    );

    let state = std::fs::read_to_string(&seen).unwrap();
    assert!(
        state.contains("\"status\":\"creating\"") && state.contains("\"bundle\":"),
        "{state}"
    );

    let containers = host.engine.containers();
    for (name, text) in [
        ("bad", "no luck"),
        ("two", "unresolvable CDI devices example.com/toy=two"),
    ] {
        let id = host.create("", &["true"], toy(name)).await;
        let failure = containers.start(&id).await.unwrap_err();
        assert!(failure.message.contains(text), "{failure}");
    }
    host
}

pub(crate) async fn descriptors_are_limited_as_the_daemon_began(host: Host) -> Host {
    let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile);
    assert_eq!(
        limit.current, limit.maximum,
        "the daemon's own limit is raised"
    );

    let first = super::harness::FIRST_LIMIT
        .get()
        .unwrap()
        .map_or("unlimited".to_owned(), |first| first.to_string());
    let (_, output) = host
        .run(&["sh", "-c", "ulimit -n"], HostConfig::default())
        .await;
    assert_eq!(output.trim(), first);

    host
}

pub(crate) async fn an_exec_enters_a_container_at_its_limit_of_processes(host: Host) -> Host {
    let options = host_config(|host| host.pids_limit = Some(1));
    let id = host.create("", &["sleep", "100"], options).await;
    host.engine.containers().start(&id).await.unwrap();
    let cgroups = host.exec(&id, "exec cat /proc/1/cgroup").await;
    assert!(cgroups.contains("0::/"), "{cgroups}");
    assert_eq!(host.exec(&id, "exec cat /proc/self/cgroup").await, cgroups);
    let forked = host.exec(&id, "exec sh -c 'sleep 0 | sleep 0'").await;
    assert!(
        forked.contains("can't fork"),
        "the limit still holds: {forked}"
    );
    host
}
