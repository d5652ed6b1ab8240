//! Tests of things that programs written for Docker rely on.

use std::net::{Ipv4Addr, UdpSocket};
use std::os::unix::fs::MetadataExt;
use std::time::Duration;

use futures::StreamExt;
use shoal_engine::container::{LogOptions, StopOptions};
use shoal_engine::events::Delivery;
use shoal_engine::model::network::NetworkCreate;
use shoal_engine::model::{Filters, HealthConfig, HostConfig, InternalFile};
use shoal_engine_sys::netns::Namespace;
use shoal_proto::time::Timestamp;

use super::harness::{Host, patience, request};

fn with(change: impl FnOnce(&mut HostConfig)) -> HostConfig {
    let mut host = HostConfig::default();
    change(&mut host);
    host
}

pub(crate) async fn others_are_known_by_id(host: Host) -> Host {
    let containers = host.engine.containers();
    let bridged = || with(|host| host.network_mode = "bridge".to_owned());
    let db = host.create("db", &["sleep", "100"], bridged()).await;
    containers.start(&db).await.unwrap();
    let mut links = bridged();
    links.links = Some(vec!["db:store".to_owned()]);
    let app = host.create("app", &["sleep", "100"], links).await;
    let joined = with(|host| host.network_mode = "container:db".to_owned());
    let beside = host.create("beside", &["sleep", "100"], joined).await;
    containers.rename("db", "old").await.unwrap();
    let other = host.create("db", &["sleep", "100"], bridged()).await;
    containers.start(&other).await.unwrap();

    containers.start(&app).await.unwrap();
    containers.start(&beside).await.unwrap();
    let links = host.inspect(&app).await.host_config.links;
    assert_eq!(links, Some(vec!["/old:/app/store".to_owned()]));
    let address = host.inspect(&db).await.network_settings.ip_address;
    let hosts = host.exec(&app, "grep store /etc/hosts").await;
    assert!(hosts.starts_with(&address), "{address}: {hosts}");
    assert!(host.exec(&beside, "ip addr").await.contains(&address));
    let mode = host.inspect(&beside).await.host_config.network_mode;
    assert_eq!(mode, format!("container:{db}"));
    host
}

pub(crate) async fn mounts_of_the_user_cover_the_defaults(host: Host) -> Host {
    let folder = host.folder.path().join("sys");
    std::fs::create_dir_all(folder.join("fs/cgroup")).unwrap();
    std::fs::write(folder.join("fs/cgroup/mark"), "").unwrap();
    let bind = format!("{}:/sys:ro", folder.display());
    let options = with(|host| host.binds = Some(vec![bind]));
    let (code, seen) = host.run(&["ls", "/sys/fs/cgroup"], options).await;
    assert_eq!((code, seen.as_str()), (0, "mark\n"));
    host
}

pub(crate) async fn localhost_has_no_ipv6_address_if_ipv6_is_off(host: Host) -> Host {
    let off = [("net.ipv6.conf.all.disable_ipv6".to_owned(), "1".to_owned())];
    let options = with(|host| {
        host.network_mode = "bridge".to_owned();
        host.sysctls = Some(off.into());
    });
    let (code, seen) = host.run(&["grep", "local", "/etc/hosts"], options).await;
    assert_eq!((code, seen.as_str()), (0, "127.0.0.1\tlocalhost\n"));
    host
}

pub(crate) async fn killed_helpers_are_told_at_once(host: Host) -> Host {
    let options = with(|host| {
        host.memory = 20 << 20;
        host.memory_swap = 20 << 20;
    });
    let id = host.create("small", &["sleep", "100"], options).await;
    host.engine.containers().start(&id).await.unwrap();
    let filters = Filters::default().with("event", "oom");
    let events = host.engine.events();
    let mut events = events.subscribe(Some(Timestamp(1)), None, filters).unwrap();
    host.exec(&id, "x=a; while :; do x=$x$x; done").await;
    let told = tokio::time::timeout(patience(10), events.next()).await;
    let Ok(Some(Delivery::Event(event))) = told else {
        panic!("no event");
    };
    assert_eq!(event.id, id);
    assert_eq!(host.status(&id).await, "running");
    assert!(host.inspect(&id).await.state.oom_killed);
    let containers = host.engine.containers();
    let at_once = shoal_engine::container::StopOptions {
        timeout_s: Some(0),
        ..Default::default()
    };
    containers.restart(&id, at_once).await.unwrap();
    assert!(!host.inspect(&id).await.state.oom_killed);
    host
}

pub(crate) async fn a_killed_health_check_keeps_its_output(host: Host) -> Host {
    let mut request = request(&["sleep", "1000"], HostConfig::default());
    let test = ["CMD", "sh", "-c", "echo waiting; sleep 1000"];
    request.config.healthcheck = Some(HealthConfig {
        test: Some(test.map(str::to_owned).to_vec()),
        interval: 10_000_000,
        timeout: 1_000_000_000,
        ..HealthConfig::default()
    });
    let containers = host.engine.containers();
    let id = containers.create(None, request).await.unwrap().id;
    containers.start(&id).await.unwrap();
    host.until("a check has timed out", async || {
        let health = serde_json::json!(host.inspect(&id).await.state.health);
        let mut log = health["Log"].as_array().into_iter().flatten();
        log.any(|check| {
            check["Output"] == "Health check exceeded timeout (1s): waiting\n"
                && check["ExitCode"] == -1
        })
    })
    .await;
    host
}

pub(crate) async fn a_killed_health_check_leaves_no_process(host: Host) -> Host {
    // The first process never waits for orphans.
    let mut request = request(&["sleep", "1000"], HostConfig::default());
    let script = "[ -e /once ] && exit; : >/once; sh -c '/bin/sleep 999; :' | /bin/cat; :";
    request.config.healthcheck = Some(HealthConfig {
        test: Some(["CMD-SHELL", script].map(str::to_owned).to_vec()),
        interval: 100_000_000,
        timeout: 2_000_000_000,
        ..HealthConfig::default()
    });
    let containers = host.engine.containers();
    let id = containers.create(None, request).await.unwrap().id;
    containers.start(&id).await.unwrap();

    let pid = host.inspect(&id).await.state.pid;
    let processes = || {
        let all = std::fs::read_dir(format!("/proc/{pid}/root/proc")).unwrap();
        let names = all.map(|entry| entry.unwrap().file_name());
        names
            .filter(|name| name.as_encoded_bytes()[0].is_ascii_digit())
            .count()
    };
    host.until("the check has children", async || processes() > 3)
        .await;
    host.until("only the first process is left", async || processes() == 1)
        .await;
    host
}

pub(crate) async fn an_empty_subpath_gets_the_files_of_the_image(host: Host) -> Host {
    let whole = with(|host| host.binds = Some(vec!["parts:/v".to_owned()]));
    assert_eq!(host.run(&["mkdir", "/v/site"], whole).await.0, 0);
    let mount = serde_json::json!([
        { "Type": "volume", "Source": "parts", "Target": "/srv", "VolumeOptions": { "Subpath": "site" } }
    ]);
    let part = with(|host| host.mounts = serde_json::from_value(mount).unwrap());
    let (_, output) = host.run(&["cat", "/srv/content"], part).await;
    assert_eq!(output, "from the image\n");
    host
}

pub(crate) async fn a_share_that_is_away_fails_only_the_start(host: Host) -> Host {
    let driver =
        serde_json::json!({ "Options": { "type": "none", "o": "bind", "device": "/away" } });
    let mount = serde_json::json!([
        { "Type": "volume", "Source": "far", "Target": "/new", "VolumeOptions": { "DriverConfig": driver } }
    ]);
    let options = with(|host| host.mounts = serde_json::from_value(mount).unwrap());
    let id = host.create("", &["true"], options).await;
    let failure = host.engine.containers().start(&id).await.unwrap_err();
    assert!(failure.message.contains("/away"), "{failure}");
    host
}

/// Answers each DNS query with the address 10.1.2.3.
pub(crate) fn serve_names(socket: &UdpSocket) {
    let mut query = [0; 512];
    while let Ok((length, client)) = socket.recv_from(&mut query) {
        let name = query[12..length]
            .iter()
            .position(|byte| *byte == 0)
            .unwrap();
        let end = 12 + name + 5;
        let is_ipv4 = query[end - 3] == 1;
        let mut answer = query[..2].to_vec();
        answer.extend([0x81, 0x80, 0, 1, 0, u8::from(is_ipv4), 0, 0, 0, 0]);
        answer.extend(&query[12..end]);
        if is_ipv4 {
            answer.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, 10, 1, 2, 3]);
        }
        socket.send_to(&answer, client).unwrap();
    }
}

pub(crate) async fn a_container_can_serve_its_own_names(host: Host) -> Host {
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        internal: true,
        ..NetworkCreate::default()
    };
    host.engine.networks().create(lan).await.unwrap();
    let options = with(|host| {
        host.network_mode = "lan".to_owned();
        host.dns = Some(vec!["127.0.0.1".to_owned()]);
    });
    let id = host.create("names", &["sleep", "100"], options).await;
    host.engine.containers().start(&id).await.unwrap();
    let pid = host.inspect(&id).await.state.pid;
    let namespace = Namespace::open(format!("/proc/{pid}/ns/net").as_ref()).unwrap();
    let socket = namespace.enter(|| UdpSocket::bind((Ipv4Addr::LOCALHOST, 53)));
    let socket = socket.unwrap().unwrap();
    socket.set_read_timeout(Some(patience(10))).unwrap();
    let server = std::thread::spawn(move || serve_names(&socket));
    let answer = host.exec(&id, "nslookup db.corp.test. 2>&1").await;
    assert!(answer.contains("10.1.2.3"), "{answer}");
    drop(server);
    host
}

pub(crate) async fn prompts_are_in_the_log(host: Host) -> Host {
    let id = host
        .start("asking", &["sh", "-c", "printf 'name: '; sleep 100"])
        .await;
    host.until("the prompt is in the log", async || {
        host.output(&id).await == "name: "
    })
    .await;
    host
}

pub(crate) async fn scripts_in_configs_can_be_run(host: Host) -> Host {
    let mut wanted = request(&["/entry.sh"], HostConfig::default());
    wanted.config.working_dir = "/etc/../tmp/".to_owned();
    wanted.internal.files = vec![InternalFile {
        path: "/entry.sh".to_owned(),
        uid: 0,
        gid: 0,
        mode: 0o555,
        data: b"#!/bin/sh\npwd".to_vec(),
    }];
    let containers = host.engine.containers();
    let id = containers.create(None, wanted).await.unwrap().id;
    containers.start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.output(&id).await, "/tmp\n");
    assert_eq!(host.inspect(&id).await.config.working_dir, "/tmp");
    host
}

pub(crate) async fn exporters_see_the_devices_of_the_host(host: Host) -> Host {
    let options = with(|host| host.binds = Some(vec!["/dev:/dev:ro".to_owned()]));
    let command = ["stat", "-c", "%d", "/dev", "/dev/pts"];
    let device = |path| std::fs::metadata(path).unwrap().dev();
    let expected = format!("{}\n{}\n", device("/dev"), device("/dev/pts"));
    assert_eq!(host.run(&command, options).await, (0, expected));
    host
}

/// As systemd and dockerd do in a container, the first process moves to a cgroup of its own, and enables
/// a controller. The kernel then refuses processes in the container's cgroup.
pub(crate) async fn execs_enter_containers_with_cgroups_of_their_own(host: Host) -> Host {
    let script = "cd /sys/fs/cgroup && mkdir init && echo 0 > init/cgroup.procs && \
        until echo +memory > cgroup.subtree_control; do sleep 0.1; done 2>/dev/null && \
        echo nested && exec sleep 1000";
    let writable = vec!["writable-cgroups=true".to_owned()];
    let options = with(|host| host.security_opt = Some(writable));
    let mut nested = request(&["sh", "-c", script], options);
    nested.config.healthcheck = Some(HealthConfig {
        test: Some(
            ["CMD", "grep", "/init", "/proc/self/cgroup"]
                .map(str::to_owned)
                .into(),
        ),
        interval: 1_000_000_000,
        ..HealthConfig::default()
    });
    let id = host
        .engine
        .containers()
        .create(None, nested)
        .await
        .unwrap()
        .id;
    host.engine.containers().start(&id).await.unwrap();
    host.until("the container has nested its cgroups", async || {
        host.output(&id).await == "nested\n"
    })
    .await;
    assert_eq!(host.exec(&id, "cat /proc/self/cgroup").await, "0::/init\n");
    host.until("a check has run in the nested cgroup", async || {
        let health = host.inspect(&id).await.state.health;
        health.is_some_and(|health| health.status == "healthy")
    })
    .await;
    host
}

pub(crate) async fn a_power_failure_loses_no_files_of_a_container(host: Host) -> Host {
    let script = "cat /mark; echo kept > /mark";
    let id = host.start("cut", &["sh", "-c", script]).await;
    host.until_status(&id, "exited").await;
    let snapshot = host.options.data_root.join("image/snapshots").join(&id);
    std::fs::write(snapshot.join("snapshot.json"), "").unwrap();

    let host = host.reopen().await;
    host.engine.containers().start(&id).await.unwrap();
    host.until("the container reads its file", async || {
        host.output(&id).await.contains("kept")
    })
    .await;
    host
}

pub(crate) async fn a_background_child_may_write_after_its_exec_has_ended(host: Host) -> Host {
    let id = host.start("parent", &["sleep", "1000"]).await;
    let child =
        "until [ -e /go ]; do sleep 0.05; done; seq 100000 && echo late >&2 && touch /alive";
    host.exec(&id, &format!("({child}) &")).await;
    host.exec(&id, "touch /go").await;
    host.until("the child has survived its output", async || {
        host.exec(&id, "ls /alive").await == "/alive\n"
    })
    .await;
    host
}

/// Compose opens another stream at each start, and would print the lines twice.
pub(crate) async fn a_followed_log_ends_with_the_run(host: Host) -> Host {
    let containers = host.engine.containers();
    let always = with(|host| host.restart_policy.name = "always".to_owned());
    let script = "echo run; until rm /go 2>/dev/null; do sleep 0.02; done";
    let id = host.create("", &["sh", "-c", script], always).await;
    containers.start(&id).await.unwrap();
    let follow = LogOptions {
        follow: true,
        ..LogOptions::default()
    };
    let lines = containers.logs(&id, follow).await.unwrap();

    host.exec(&id, "touch /go").await;
    let ended = tokio::time::timeout(patience(10), lines.count()).await;
    assert!(ended.expect("the stream ends") > 0);
    host
}

/// Compose would end an attached `up`.
pub(crate) async fn a_restarted_container_is_never_seen_stopped(host: Host) -> Host {
    let containers = host.engine.containers();
    let id = host.start("", &["sleep", "1000"]).await;
    let at_once = StopOptions {
        signal: Some("KILL".to_owned()),
        ..StopOptions::default()
    };
    let watching = async {
        while containers.inspect(&id, false).await.unwrap().state.running {
            tokio::task::yield_now().await;
        }
    };
    tokio::select! {
        restarted = containers.restart(&id, at_once) => restarted.unwrap(),
        () = watching => panic!("the container was seen stopped"),
    }
    host
}

pub(crate) async fn overlapping_restarts_all_succeed(host: Host) -> Host {
    let containers = host.engine.containers();
    let temporary = with(|host| host.auto_remove = true);
    // As the first process, `sleep` ignores the stop signal.
    let id = host.create("", &["sleep", "1000"], temporary).await;
    containers.start(&id).await.unwrap();
    let restart = async |after_ms, timeout_s| {
        tokio::time::sleep(Duration::from_millis(after_ms)).await;
        let options = StopOptions {
            timeout_s: Some(timeout_s),
            ..StopOptions::default()
        };
        containers.restart(&id, options).await.unwrap();
    };
    for gap_ms in [0, 2, 5, 10] {
        let before = host.inspect(&id).await.state.pid;
        futures::future::join_all((0..5).map(|number| restart(number * gap_ms, 0))).await;
        let after = host.inspect(&id).await.state;
        assert!(after.running && after.pid != before, "{after:?}");
    }

    let both = async { tokio::join!(restart(0, -1), restart(50, 0)) };
    let ended = tokio::time::timeout(patience(30), both).await;
    ended.expect("a short grace period ends a long one");
    assert_eq!(host.status(&id).await, "running");
    host
}

pub(crate) async fn containers_that_share_a_new_volume_fill_it_once(host: Host) -> Host {
    let count = |volume: String| {
        let shared = with(|host| host.binds = Some(vec![format!("{volume}:/bin")]));
        host.run(&["sh", "-c", "ls /bin | wc -l"], shared)
    };
    let whole = count("alone".to_owned()).await;
    assert_eq!(whole.0, 0, "{whole:?}");
    for round in 0..3 {
        let counts = (0..4).map(|_| count(format!("shared{round}")));
        for found in futures::future::join_all(counts).await {
            assert_eq!(found, whole);
        }
    }
    host
}

pub(crate) async fn a_prune_leaves_the_volumes_of_a_new_container(host: Host) -> Host {
    let volumes = host.engine.volumes();
    let pruning = async {
        loop {
            let report = volumes.prune(&Default::default()).await.unwrap();
            assert_eq!(report.volumes_deleted, Some(Vec::new()));
        }
    };
    let creating = async {
        for _ in 0..20 {
            let anonymous = with(|host| host.binds = Some(vec!["/data".to_owned()]));
            host.create("", &["true"], anonymous).await;
        }
    };
    tokio::select! {
        () = pruning => {}
        () = creating => {}
    }
    host
}

pub(crate) async fn the_log_since_the_start_has_the_first_line(host: Host) -> Host {
    let containers = host.engine.containers();
    for _ in 0..10 {
        let id = host.start("", &["echo", "first"]).await;
        host.until_status(&id, "exited").await;
        let state = containers.inspect(&id, false).await.unwrap().state;
        let since = LogOptions {
            since: Some(Timestamp::parse(&state.started_at).unwrap()),
            ..LogOptions::default()
        };
        assert_eq!(containers.logs(&id, since).await.unwrap().count().await, 1);
    }
    host
}

pub(crate) async fn sidecars_lose_and_regain_the_network_with_its_owner(host: Host) -> Host {
    let containers = host.engine.containers();
    let mut mode = "bridge".to_owned();
    for name in ["owner", "near", "far"] {
        let mut wanted = request(&["sleep", "1000"], with(|host| host.network_mode = mode));
        wanted.config.stop_timeout = Some(0);
        containers
            .create(Some(name.to_owned()), wanted)
            .await
            .unwrap();
        containers.start(name).await.unwrap();
        mode = format!("container:{name}");
    }
    let gateway = host.inspect("owner").await.network_settings.gateway;
    let ping = format!("ping -c 1 -W 1 {gateway}");
    let reaches = async |name: &str| host.exec(name, &ping).await.contains("1 packets received");
    host.until("the sidecar has a network", async || reaches("near").await)
        .await;
    let pid = async |name: &str| host.inspect(name).await.state.pid;
    let before = [("near", pid("near").await), ("far", pid("far").await)];

    // The sidecar would get the traffic of the next container with the same address.
    containers.kill("owner", None).await.unwrap();
    host.settle().await;
    assert!(!reaches("near").await);

    containers.start("owner").await.unwrap();
    for (name, old) in before {
        host.until("the sidecar has restarted", async || {
            ![0, old].contains(&pid(name).await)
        })
        .await;
        host.until("the sidecar has a network again", async || {
            reaches(name).await
        })
        .await;
    }

    // A sidecar has no network of its own, so its restart concerns no other container.
    let far = pid("far").await;
    containers
        .restart("near", StopOptions::default())
        .await
        .unwrap();
    assert!(reaches("far").await);
    assert_eq!(pid("far").await, far);
    host
}

pub(crate) async fn a_sidecar_of_a_sidecar_shares_the_same_network(host: Host) -> Host {
    let look = "readlink /proc/self/ns/net; cat /etc/hosts /etc/hostname";
    for first in ["bridge", "host"] {
        let (mut mode, mut views) = (first.to_owned(), Vec::new());
        for _ in 0..3 {
            let on = with(|host| host.network_mode = mode);
            let id = host.create("", &["sleep", "1000"], on).await;
            host.engine.containers().start(&id).await.unwrap();
            views.push(host.exec(&id, look).await);
            mode = format!("container:{id}");
        }
        assert!(views[0].contains("localhost"), "{views:?}");
        assert!(views.iter().all(|view| *view == views[0]), "{views:?}");
    }
    host
}
