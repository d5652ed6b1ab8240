//! Tests of options that meet each other, where dockerd has a rule of its own.

use std::path::Path;

use futures::StreamExt;
use rustix::mount::{self, MountFlags, MountPropagationFlags, UnmountFlags};
use serde_json::{from_value, json};
use shoal_engine::container::StopOptions;
use shoal_engine::events::Delivery;
use shoal_engine::model::network::NetworkCreate;
use shoal_engine::model::{Filters, HostConfig};

use super::harness::{Host, patience, request};

fn options(value: serde_json::Value) -> HostConfig {
    from_value(value).unwrap()
}

async fn stop(host: &Host, id: &str) {
    let at_once = StopOptions {
        timeout_s: Some(0),
        ..StopOptions::default()
    };
    host.engine.containers().stop(id, at_once).await.unwrap();
}

pub(crate) async fn an_exec_has_the_ids_of_the_image_beside_a_mounted_passwd(host: Host) -> Host {
    let passwd = host.folder.path().join("passwd");
    std::fs::write(&passwd, "other:x:1000:77::/mounted:/bin/sh\n").unwrap();
    let bind = format!("{}:/etc/passwd:ro", passwd.display());
    let mut wanted = request(&["sleep", "1000"], options(json!({ "Binds": [bind] })));
    wanted.config.user = "ann".to_owned();
    let containers = host.engine.containers();
    let id = containers.create(None, wanted).await.unwrap().id;
    containers.start(&id).await.unwrap();

    let said = host.exec(&id, "id -u; id -g; echo $HOME").await;
    assert_eq!(said, "1000\n1000\n/mounted\n");

    let etc = host.folder.path().join("etc");
    std::fs::create_dir(&etc).unwrap();
    std::fs::write(etc.join("passwd"), "root:x:0:0::/folder:/bin/sh\n").unwrap();
    let folder = options(json!({ "Binds": [format!("{}:/etc", etc.display())] }));
    assert_eq!(
        host.run(&["sh", "-c", "echo $HOME"], folder).await.1,
        "/folder\n"
    );
    host
}

pub(crate) async fn an_exec_finds_its_user_outside_the_jail_of_the_first_process(
    host: Host,
) -> Host {
    let script = "mkdir /jail; cp /bin/busybox /jail/sleep; exec chroot /jail /sleep 1000";
    let id = host
        .create("", &["sh", "-c", script], options(json!({})))
        .await;
    host.engine.containers().start(&id).await.unwrap();
    host.exec(
        &id,
        "until [ ! -e /proc/1/root/jail ]; do usleep 10000; done",
    )
    .await;

    assert_eq!(host.exec(&id, "echo $HOME").await, "/root\n");
    host
}

pub(crate) async fn a_sidecar_gets_the_network_settings_of_its_owner(host: Host) -> Host {
    let resolver = host.folder.path().join("resolver");
    std::fs::write(&resolver, "search mounted\n").unwrap();
    let owner = json!({
        "NetworkMode": "bridge",
        "Binds": [format!("{}:/etc/resolv.conf:ro", resolver.display())],
        "Sysctls": {"net.ipv4.ip_unprivileged_port_start": "1024", "net.ipv4.conf.default.arp_ignore": "2"},
    });
    let id = host.create("", &["sleep", "1000"], options(owner)).await;
    host.engine.containers().start(&id).await.unwrap();

    let sidecar = json!({"NetworkMode": format!("container:{id}"), "CapAdd": ["NET_ADMIN"]});
    let script = "(echo more >> /etc/resolv.conf) 2>/dev/null; cd /proc/sys/net; cat /etc/resolv.conf \
        ipv4/ip_unprivileged_port_start ipv4/conf/eth0/arp_ignore ipv6/conf/default/disable_ipv6";
    let (_, said) = host.run(&["sh", "-c", script], options(sidecar)).await;
    assert_eq!(said, "search mounted\n1024\n2\n0\n");
    host
}

pub(crate) async fn a_link_on_a_network_may_come_before_its_target(host: Host) -> Host {
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        ..NetworkCreate::default()
    };
    host.engine.networks().create(lan).await.unwrap();
    let linked = options(json!({"NetworkMode": "lan", "Links": ["later:peer"]}));
    let first = host.create("", &["sleep", "1000"], linked).await;
    host.engine.containers().start(&first).await.unwrap();
    let plain = options(json!({"NetworkMode": "lan"}));
    let later = host.create("later", &["sleep", "1000"], plain).await;
    host.engine.containers().start(&later).await.unwrap();

    let address =
        json!(host.inspect(&later).await.network_settings.networks)["lan"]["IPAddress"].clone();
    let said = host.exec(&first, "busybox nslookup -type=a peer.").await;
    assert!(said.contains(address.as_str().unwrap()), "{said}");
    host
}

pub(crate) async fn a_route_of_the_container_outlasts_a_disconnect(host: Host) -> Host {
    let networks = host.engine.networks();
    let pools = json!({"Config": [{"Subnet": "fd00:9::/64"}]});
    let inner = json!({"Name": "inner", "Internal": true, "IPAM": pools});
    networks.create(from_value(inner).unwrap()).await.unwrap();
    let admin = options(json!({"NetworkMode": "bridge", "CapAdd": ["NET_ADMIN"]}));
    let id = host.create("", &["sleep", "1000"], admin).await;
    host.engine.containers().start(&id).await.unwrap();
    networks.connect("inner", &id, None).await.unwrap();

    host.exec(&id, "ip route replace default dev lo").await;
    networks.disconnect("inner", &id, false).await.unwrap();
    let routes = host.exec(&id, "ip route").await;
    assert!(routes.starts_with("default dev lo"), "{routes}");
    host
}

pub(crate) async fn a_new_daemon_removes_what_was_to_run_once(host: Host) -> Host {
    let once = options(json!({"AutoRemove": true}));
    let id = host.create("job", &["true"], once).await;
    let host = host.reopen().await;
    host.settle().await;
    assert!(host.engine.containers().inspect(&id, false).await.is_err());
    host
}

pub(crate) async fn a_negative_quota_lifts_the_limit_of_cpus(host: Host) -> Host {
    let containers = host.engine.containers();
    let limited = options(json!({ "NanoCpus": 500_000_000 }));
    let id = host.create("", &["sleep", "1000"], limited).await;
    containers.start(&id).await.unwrap();
    let script = "cd /sys/fs/cgroup; cat cpu.max cpu/cpu.cfs_quota_us 2>/dev/null";
    for (update, quotas) in [
        (json!({ "CpuQuota": -1 }), ["-1", "max"]),
        (json!({ "NanoCpus": 250_000_000 }), ["25000"; 2]),
    ] {
        let update = from_value(update).unwrap();
        containers.update(&id, update).await.unwrap();
        let said = host.exec(&id, script).await;
        assert!(quotas.iter().any(|quota| said.starts_with(quota)), "{said}");
    }
    host
}

pub(crate) async fn a_network_is_listed_once_and_keeps_its_settings(host: Host) -> Host {
    let (containers, networks) = (host.engine.containers(), host.engine.networks());
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        ..NetworkCreate::default()
    };
    let lan = networks.create(lan).await.unwrap().id;
    let mut wanted = request(&["sleep", "1000"], options(json!({ "NetworkMode": lan })));
    let endpoints = json!({"EndpointsConfig": { &lan: {"Aliases": ["one"]} }});
    wanted.networking_config = from_value(endpoints).unwrap();
    let id = containers.create(None, wanted).await.unwrap().id;
    let listed = async || json!(host.inspect(&id).await.network_settings.networks);

    networks.connect(&lan, &id, None).await.unwrap();
    containers.start(&id).await.unwrap();
    let found = listed().await;
    assert_eq!(found.as_object().map(|all| all.len()), Some(1), "{found}");
    assert_eq!(found["lan"]["Aliases"], json!(["one"]), "{found}");
    assert_ne!(found["lan"]["IPAddress"], "", "{found}");

    stop(&host, &id).await;
    containers.start(&id).await.unwrap();
    networks.disconnect(&lan, &id, false).await.unwrap();
    stop(&host, &id).await;
    containers.start(&id).await.unwrap();
    assert!(listed().await["lan"].is_null());

    let filters = Filters::default().with("event", "destroy");
    let mut events = host.engine.events().subscribe(None, None, filters).unwrap();
    networks.prune(&Filters::default()).await.unwrap();
    let told = tokio::time::timeout(patience(10), events.next()).await;
    assert!(matches!(told, Ok(Some(Delivery::Event(event))) if event.actor.id == lan));
    host
}

pub(crate) async fn the_log_of_health_checks_outlasts_a_restart(host: Host) -> Host {
    let mut wanted = request(&["sleep", "1000"], HostConfig::default());
    let test = "[ -e /checked ] && exec sleep 1000; touch /checked; echo first";
    let check = json!({"Test": ["CMD", "sh", "-c", test], "Interval": 10_000_000});
    wanted.config.healthcheck = from_value(check).unwrap();
    let containers = host.engine.containers();
    let id = containers.create(None, wanted).await.unwrap().id;
    let is_logged =
        async || json!(host.inspect(&id).await.state.health)["Log"][0]["Output"] == "first\n";
    containers.start(&id).await.unwrap();
    host.until("a check has run", is_logged).await;

    stop(&host, &id).await;
    containers.start(&id).await.unwrap();
    assert!(is_logged().await);
    host
}

pub(crate) async fn a_volume_shows_what_the_host_mounts_in_it_later(host: Host) -> Host {
    let disks = host.folder.path().join("disks");
    let mount = |folder: &Path| {
        std::fs::create_dir(folder).unwrap();
        mount::mount("tmpfs", folder, "tmpfs", MountFlags::empty(), None).unwrap();
    };
    mount(&disks);
    mount::mount_change(&disks, MountPropagationFlags::SHARED).unwrap();
    let driver = json!({"Options": {"type": "none", "o": "bind", "device": disks}});
    let volume =
        json!({"Type": "volume", "Target": "/volume", "VolumeOptions": {"DriverConfig": driver}});
    let wanted = json!({"Mounts": [volume], "Binds": [format!("{}:/bind", disks.display())]});
    let id = host.create("", &["sleep", "1000"], options(wanted)).await;
    host.engine.containers().start(&id).await.unwrap();

    mount(&disks.join("late"));
    std::fs::write(disks.join("late/file"), "").unwrap();
    let said = host.exec(&id, "find /volume /bind -type f").await;
    assert_eq!(said, "/volume/late/file\n");
    stop(&host, &id).await;
    assert!(disks.join("late/file").exists());
    mount::unmount(&disks, UnmountFlags::DETACH).unwrap();
    host
}

pub(crate) async fn a_slice_as_parent_has_the_limits_of_its_unit(host: Host) -> Host {
    let units = Path::new("/run/systemd/system");
    let systemctl = |words: &[&str]| {
        let mut command = shoal_engine_sys::process::command(Path::new("/bin/systemctl"));
        assert!(command.args(words).status().unwrap().success());
    };
    let slice = "shoaltest-limit.slice";
    std::fs::write(units.join(slice), "[Slice]\nTasksMax=77\n").unwrap();
    let wanted = json!({"CgroupParent": slice, "CpuQuota": 50_000});
    let id = host.create("", &["sleep", "1000"], options(wanted)).await;
    host.engine.containers().start(&id).await.unwrap();
    systemctl(&["daemon-reload"]);

    let folder = Path::new("/sys/fs/cgroup/shoaltest.slice").join(slice);
    let read = |file: &str| std::fs::read_to_string(folder.join(file)).unwrap();
    assert_eq!(read("pids.max"), "77\n");
    assert_eq!(read(&format!("shoal/{id}/cpu.max")), "50000 100000\n");
    stop(&host, &id).await;
    systemctl(&["stop", "shoaltest.slice"]);
    std::fs::remove_file(units.join(slice)).unwrap();
    host
}

pub(crate) async fn a_tmpfs_covers_a_volume_but_no_file(host: Host) -> Host {
    let file = host.folder.path().join("file");
    std::fs::write(&file, "bound\n").unwrap();
    let wanted = json!({
        "Tmpfs": {"/data": ""},
        "Mounts": [{"Type": "volume", "Target": "/data"}, {"Type": "tmpfs", "Target": "/tmp/run"}],
        "Binds": [format!("{}:/run/file", file.display())],
    });
    let script = "cat /run/file; stat -f -c %T /data";
    let id = host
        .create("", &["sh", "-c", script], options(wanted))
        .await;
    // A link like `/var/run` of most images.
    let upper = host.inspect(&id).await.graph_driver.data.unwrap()["UpperDir"].clone();
    std::fs::create_dir_all(format!("{upper}/tmp")).unwrap();
    std::os::unix::fs::symlink("/run", format!("{upper}/tmp/run")).unwrap();
    host.engine.containers().start(&id).await.unwrap();
    host.until_status(&id, "exited").await;

    assert_eq!(host.output(&id).await, "bound\ntmpfs\n");
    let mounts = host.inspect(&id).await.mounts;
    assert!(mounts.iter().any(|mount| mount.destination == "/data"));
    host
}
