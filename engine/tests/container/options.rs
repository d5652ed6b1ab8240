//! Tests of options in create requests that `fields` cannot test with one short-lived container, and
//! of names that are not UTF-8.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use serde_json::json;
use shoal_engine::container::{ExtractOptions, StopOptions};
use shoal_engine::model::network::{Ipam, IpamPool, NetworkCreate};
use shoal_engine::model::{
    EndpointIpamConfig, EndpointSettings, ExecCreate, ExecStart, HostConfig,
};
use shoal_proto::error::ErrorKind;

use super::checks::read_all;
use super::harness::{Host, host_config, request};

pub(crate) async fn terminals_have_their_size_from_the_start(host: Host) -> Host {
    let containers = host.engine.containers();
    let mut wanted = request(
        &["stty", "size"],
        host_config(|host| host.console_size = [33, 111]),
    );
    wanted.config.tty = true;
    let id = containers.create(None, wanted).await.unwrap().id;
    assert_eq!(host.inspect(&id).await.host_config.console_size, [33, 111]);
    containers.start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.output(&id).await, "33 111\r\n");

    // The program of an exec runs as soon as the exec is started.
    let id = host.start("", &["sleep", "100"]).await;
    for columns in 40..50 {
        let wanted = ExecCreate {
            cmd: Some(["stty", "size"].map(str::to_owned).into()),
            tty: true,
            console_size: Some([20, columns]),
            ..ExecCreate::default()
        };
        let exec = containers.exec_create(&id, wanted).await.unwrap();
        let start = ExecStart {
            tty: true,
            ..ExecStart::default()
        };
        let streams = containers.exec_start(&exec, start).await.unwrap();
        let output = read_all(streams.expect("attached").output).await;
        assert_eq!(output, format!("20 {columns}\r\n"));
    }
    host
}

/// A working directory that the image lacks is created also if the root is read-only.
pub(crate) async fn working_directories_are_made_in_read_only_roots(host: Host) -> Host {
    let containers = host.engine.containers();
    let options = host_config(|host| host.readonly_rootfs = true);
    let mut wanted = request(&["sh", "-c", "pwd; touch a"], options);
    wanted.config.working_dir = "/srv/new/place".to_owned();
    let id = containers.create(None, wanted).await.unwrap().id;
    containers.start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    let output = host.output(&id).await;
    assert!(output.starts_with("/srv/new/place\n"), "{output}");
    assert!(output.contains("Read-only file system"), "{output}");
    host
}

/// The kernel's own errors for these common mistakes mislead.
pub(crate) async fn failed_starts_name_their_cause(host: Host) -> Host {
    let folder = host.folder.path().join("scripts");
    let script = folder.join("run");
    std::fs::create_dir(&folder).unwrap();
    std::fs::write(&script, "#!/bin/sh\r\ntrue\r\n").unwrap();
    std::fs::set_permissions(&script, PermissionsExt::from_mode(0o755)).unwrap();

    for (source, target, cause) in [
        (&script, "/srv", r#"scripts/run" at "/srv": a file cannot"#),
        (&folder, "/srv/content", "cannot be mounted onto a file"),
        (&folder, "/scripts", "its interpreter does not"),
    ] {
        let bind = format!("{}:{target}", source.display());
        let options = host_config(|host| host.binds = Some(vec![bind]));
        let id = host.create("", &["/scripts/run"], options).await;
        let failure = host.engine.containers().start(&id).await.unwrap_err();
        assert!(failure.message.contains(cause), "{failure}");
    }
    host
}

/// Returns the request for an internal network with the subnet `10.NUMBER.0.0/24`.
fn internal_network(name: &str, number: u8) -> NetworkCreate {
    let pool = IpamPool {
        subnet: format!("10.{number}.0.0/24"),
        ..IpamPool::default()
    };
    NetworkCreate {
        name: name.to_owned(),
        internal: true,
        ipam: Some(Ipam {
            config: Some(vec![pool]),
            ..Ipam::default()
        }),
        ..NetworkCreate::default()
    }
}

async fn start_on(host: &Host, network: &str) -> String {
    let options = host_config(|host| network.clone_into(&mut host.network_mode));
    let id = host.create("", &["sleep", "1000"], options).await;
    host.engine.containers().start(&id).await.unwrap();
    id
}

pub(crate) async fn edited_network_files_survive_a_change_of_networks(host: Host) -> Host {
    let networks = host.engine.networks();
    networks.create(internal_network("old", 81)).await.unwrap();
    networks.create(internal_network("new", 82)).await.unwrap();
    let id = start_on(&host, "old").await;
    let edit = "echo 192.0.2.7 mine >>/etc/hosts; echo nameserver 127.0.0.9 >/etc/resolv.conf";
    host.exec(&id, edit).await;

    networks.connect("new", &id, None).await.unwrap();
    networks.disconnect("old", &id, false).await.unwrap();

    let hosts = host.exec(&id, "cat /etc/hosts").await;
    for part in ["127.0.0.1", "192.0.2.7 mine", "10.82.0.2"] {
        assert_eq!(hosts.matches(part).count(), 1, "{part} in {hosts}");
    }
    assert!(!hosts.contains("10.81.0.2"), "{hosts}");
    let resolver = host.exec(&id, "cat /etc/resolv.conf").await;
    assert_eq!(resolver.trim(), "nameserver 127.0.0.9");
    host
}

pub(crate) async fn a_few_digits_of_its_id_name_a_network(host: Host) -> Host {
    let networks = host.engine.networks();
    let created = networks
        .create(internal_network("brief", 85))
        .await
        .unwrap();
    let id = start_on(&host, &created.id[..6]).await;
    let at_once = shoal_engine::container::StopOptions {
        timeout_s: Some(0),
        ..Default::default()
    };
    host.engine
        .containers()
        .restart(&id, at_once)
        .await
        .unwrap();
    let listed = host.inspect(&id).await.network_settings.networks;
    let listed = serde_json::json!(listed);
    let names = Vec::from_iter(listed.as_object().unwrap().keys());
    assert_eq!(names, ["brief"]);
    host
}

pub(crate) async fn namesakes_replace_no_link_and_no_network_by_id(host: Host) -> Host {
    let containers = host.engine.containers();
    let networks = host.engine.networks();
    let old = networks.create(internal_network("lan", 86)).await.unwrap();
    let by_id = host_config(|host| host.network_mode = old.id);
    let user = host.create("", &["true"], by_id).await;
    networks.remove("lan").await.unwrap();
    networks.create(internal_network("lan", 86)).await.unwrap();
    let refused = containers.start(&user).await.unwrap_err();
    assert!(refused.message.contains("network connect lan"), "{refused}");
    networks.connect("lan", &user, None).await.unwrap();
    containers.start(&user).await.unwrap();

    let mut on_bridge = host_config(|host| "bridge".clone_into(&mut host.network_mode));
    host.create("db", &["true"], on_bridge.clone()).await;
    on_bridge.links = Some(vec!["db".to_owned()]);
    host.create("web", &["true"], on_bridge).await;
    containers.remove("db", Default::default()).await.unwrap();
    let stranger = start_on(&host, "bridge").await;
    containers.rename(&stranger, "db").await.unwrap();
    let refused = containers.start("web").await.unwrap_err();
    assert!(refused.message.contains("rm --link web/db"), "{refused}");
    host
}

pub(crate) async fn two_containers_share_a_network_of_two_addresses(host: Host) -> Host {
    let pair = json!({"Name": "pair", "Internal": true, "IPAM": {"Config": [{"Subnet": "10.87.0.0/31"}]},
        "Options": {"com.docker.network.bridge.gateway_mode_ipv4": "isolated"}});
    let pair = serde_json::from_value(pair).unwrap();
    host.engine.networks().create(pair).await.unwrap();
    start_on(&host, "pair").await;
    let second = start_on(&host, "pair").await;
    let said = host.exec(&second, "ping -c 1 -I 10.87.0.1 10.87.0.0").await;
    assert!(said.contains("1 packets received"), "{said}");
    host
}

pub(crate) async fn isolated_networks_do_not_reach_the_host(host: Host) -> Host {
    let mode = "com.docker.network.bridge.gateway_mode_ipv4";
    let isolated = |internal| NetworkCreate {
        internal,
        options: Some([(mode.to_owned(), "isolated".to_owned())].into()),
        ..internal_network("isolated", 83)
    };
    let networks = host.engine.networks();
    networks
        .create(internal_network("plain", 84))
        .await
        .unwrap();
    networks.create(isolated(false)).await.unwrap_err();
    networks.create(isolated(true)).await.unwrap();

    start_on(&host, "isolated").await;
    let id = start_on(&host, "isolated").await;
    networks.connect("plain", &id, None).await.unwrap();
    let reaches = async |address: &str| {
        let output = host.exec(&id, &format!("ping -c 1 -W 1 {address}")).await;
        output.contains("1 packets received")
    };
    for address in ["10.83.0.2", "10.84.0.1"] {
        host.until(address, async || reaches(address).await).await;
    }
    assert!(!reaches("10.83.0.1").await);
    host
}

/// A `passwd` file that is copied into a new container counts for this container, and for no other one.
pub(crate) async fn copied_users_belong_to_one_container(host: Host) -> Host {
    let containers = host.engine.containers();
    let source = host.start("", &["sleep", "1000"]).await;
    host.exec(&source, "echo ann:x:0:0::/: >/tmp/passwd").await;

    for (copies, uid) in [(true, "0\n"), (false, "1000\n"), (true, "0\n")] {
        let mut wanted = request(&["id", "-u"], HostConfig::default());
        wanted.config.user = "ann".to_owned();
        let id = containers.create(None, wanted).await.unwrap().id;
        if copies {
            let (_, packed) = containers.archive(&source, "/tmp/passwd").await.unwrap();
            let copy = containers.extract(&id, "/etc", ExtractOptions::default(), packed);
            copy.await.unwrap();
        }

        containers.start(&id).await.unwrap();
        host.until_status(&id, "exited").await;
        assert_eq!(host.output(&id).await, uid);
    }
    host
}

pub(crate) async fn a_mounted_passwd_file_names_the_home(host: Host) -> Host {
    let passwd = host.folder.path().join("passwd");
    std::fs::write(&passwd, "root:x:0:0::/mounted:/bin/sh\n").unwrap();
    let bind = format!("{}:/etc/passwd:ro", passwd.display());
    let options = host_config(|host| host.binds = Some(vec![bind]));

    let (_, output) = host.run(&["sh", "-c", "echo $HOME"], options).await;
    assert_eq!(output, "/mounted\n");
    host
}

/// CI runners create a container with a new working directory and the daemon's socket, and copy the
/// sources into it.
pub(crate) async fn files_are_copied_before_the_first_start(host: Host) -> Host {
    let containers = host.engine.containers();
    let socket = host.folder.path().join("api.sock");
    let _listener = std::os::unix::net::UnixListener::bind(&socket).unwrap();
    let bind = format!("{}:/run/api.sock", socket.display());
    let options = host_config(|host| host.binds = Some(vec![bind]));
    let mut wanted = request(&["cat", "content"], options);
    wanted.config.working_dir = "/job/sources".to_owned();
    let id = containers.create(None, wanted).await.unwrap().id;

    let (_, packed) = containers.archive(&id, "/srv/content").await.unwrap();
    let copy = containers.extract(&id, "/job/sources", ExtractOptions::default(), packed);
    copy.await.unwrap();

    containers.start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.output(&id).await, "from the image\n");
    host
}

fn ipc(mode: &str) -> HostConfig {
    host_config(|host| mode.clone_into(&mut host.ipc_mode))
}

pub(crate) async fn shareable_memory_is_shared(host: Host) -> Host {
    let containers = host.engine.containers();
    let sleep = ["sleep", "100"];
    for mode in ["shareable", "private", "none", "host"] {
        host.create(mode, &sleep, ipc(mode)).await;
        containers.start(mode).await.unwrap();
    }
    host.exec("shareable", "echo here >/dev/shm/note").await;
    host.create("second", &sleep, ipc("container:shareable"))
        .await;
    containers.start("second").await.unwrap();

    // A container that has joined shares the memory with further ones.
    for donor in ["shareable", "second"] {
        let joined = ipc(&format!("container:{donor}"));
        let (code, text) = host.run(&["cat", "/dev/shm/note"], joined).await;
        assert_eq!((code, text.as_str()), (0, "here\n"), "{donor}");
    }

    let own = host.exec("private", "ls /dev/shm").await;
    assert_eq!(own, "", "private memory holds files of others");
    let of_host = std::fs::read_link("/proc/self/ns/ipc").unwrap();
    let script = ["stat", "-c", "%N", "/proc/self/ns/ipc"];
    let (_, text) = host.run(&script, ipc("container:host")).await;
    assert!(text.contains(of_host.to_str().unwrap()), "{text}");

    for donor in ["private", "none"] {
        let id = host
            .create("", &sleep, ipc(&format!("container:{donor}")))
            .await;
        let refused = containers.start(&id).await.expect_err("joined");
        assert_eq!(refused.kind, ErrorKind::InvalidArgument);
        assert!(refused.message.contains("non-shareable IPC"), "{refused}");
    }

    let late = host.create("", &sleep, ipc("container:shareable")).await;
    let options = StopOptions {
        timeout_s: Some(0),
        ..StopOptions::default()
    };
    containers.stop("shareable", options).await.unwrap();
    let refused = containers.start(&late).await.expect_err("joined");
    assert!(refused.message.contains("is not running"), "{refused}");
    host
}

pub(crate) async fn binds_of_the_engines_folder_follow_its_mounts(host: Host) -> Host {
    let containers = host.engine.containers();
    let data = host.options.data_root.display().to_string();
    let bound =
        |mode: &str| host_config(|host| host.binds = Some(vec![format!("{data}:/data{mode}")]));

    let id = host.create("", &["ls", "/data"], bound("")).await;
    let mounts = host.inspect(&id).await.mounts;
    assert_eq!(mounts[0].propagation, "rslave");
    let (code, text) = host.run(&["ls", "/data"], bound(":ro")).await;
    assert!(code == 0 && text.contains("containers"), "{text}");

    let wanted = request(&["true"], bound(":rprivate"));
    let refused = containers.create(None, wanted).await.expect_err("created");
    assert_eq!(refused.kind, ErrorKind::InvalidArgument);
    assert!(refused.message.contains("must use either propagation mode"));
    host
}

pub(crate) async fn cgroups_are_writable_on_request(host: Host) -> Host {
    let chosen = |privileged: bool, option: &str| {
        host_config(|host| {
            host.privileged = privileged;
            host.security_opt = Some(vec![option.to_owned()]);
        })
    };
    let script = [
        "sh",
        "-c",
        "grep ' /sys/fs/cgroup' /proc/mounts | tail -n 1",
    ];
    for (privileged, option, expected) in [
        (false, "no-new-privileges", " ro,"),
        (false, "writable-cgroups", " rw,"),
        (true, "no-new-privileges", " rw,"),
        (true, "writable-cgroups=false", " ro,"),
    ] {
        let (_, text) = host.run(&script, chosen(privileged, option)).await;
        assert!(text.contains(expected), "{privileged} {option}: {text}");
    }
    host
}

pub(crate) async fn tens_of_thousands_of_variables_are_set(host: Host) -> Host {
    let containers = host.engine.containers();
    let mut wanted = request(&["sh", "-c", "env | grep -c VAR_"], HostConfig::default());
    let variables = (0..20_000).map(|number| format!("VAR_{number}=x"));
    wanted.config.env = Some(variables.collect());
    let id = containers.create(None, wanted).await.unwrap().id;
    containers.start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.output(&id).await, "20000\n");
    host
}

pub(crate) async fn names_of_any_bytes_are_copied(host: Host) -> Host {
    let containers = host.engine.containers();
    let id = host.start("", &["sleep", "100"]).await;
    let name = |bytes: &'static [u8]| Path::new(OsStr::from_bytes(bytes));
    host.exec(&id, "mkdir /srv/$(printf 'K\\374che')").await;
    host.exec(&id, "echo warm >/srv/$(printf 'K\\374che/Gl\\374hwein')")
        .await;

    let (stat, packed) = containers
        .archive(&id, name(b"/srv/K\xfcche"))
        .await
        .unwrap();
    assert_eq!(stat.name, "K\u{fffd}che");
    containers
        .extract(&id, "/tmp", ExtractOptions::default(), packed)
        .await
        .unwrap();
    let read = "cat /tmp/$(printf 'K\\374che/Gl\\374hwein')";
    assert_eq!(host.exec(&id, read).await, "warm\n");

    let (_, packed) = containers.archive(&id, "/srv/content").await.unwrap();
    containers
        .extract(
            &id,
            name(b"/tmp/K\xfcche"),
            ExtractOptions::default(),
            packed,
        )
        .await
        .unwrap();
    let list = host.exec(&id, "ls /tmp/K*").await;
    assert!(list.contains("content"), "{list}");
    let missing = containers.path_stat(&id, name(b"/tmp/K\xf6che")).await;
    assert_eq!(missing.unwrap_err().kind, ErrorKind::NotFound);
    host
}

pub(crate) async fn fixed_addresses_of_stopped_containers_are_taken_last(host: Host) -> Host {
    let network = json!({ "Name": "tight", "IPAM": { "Config": [{ "Subnet": "10.79.0.0/24", "IPRange": "10.79.0.0/30" }] } });
    let network = serde_json::from_value(network).unwrap();
    host.engine.networks().create(network).await.unwrap();
    let on_it = || host_config(|host| host.network_mode = "tight".to_owned());
    let mut fixed = request(&["true"], on_it());
    let endpoints = json!({ "tight": { "IPAMConfig": { "IPv4Address": "10.79.0.2" } } });
    fixed.networking_config.endpoints_config = serde_json::from_value(endpoints).unwrap();
    host.engine.containers().create(None, fixed).await.unwrap();

    for (name, expected) in [("first", "10.79.0.3"), ("second", "10.79.0.2")] {
        let id = host.create(name, &["sleep", "100"], on_it()).await;
        host.engine.containers().start(&id).await.unwrap();
        let networks = host.inspect(&id).await.network_settings.networks;
        assert_eq!(json!(networks)["tight"]["IPAddress"], expected);
    }
    host
}

pub(crate) async fn addresses_outside_of_the_subnet_are_refused(host: Host) -> Host {
    let pool = IpamPool {
        subnet: "10.77.0.0/24".to_owned(),
        ..IpamPool::default()
    };
    let ipam = Ipam {
        config: Some(vec![pool]),
        ..Ipam::default()
    };
    for (name, ipam) in [("chosen", Some(ipam)), ("automatic", None)] {
        let network = NetworkCreate {
            name: name.to_owned(),
            ipam,
            ..NetworkCreate::default()
        };
        host.engine.networks().create(network).await.unwrap();
    }

    for (network, address, expected) in [
        ("chosen", "10.77.0.9", None),
        ("chosen", "10.78.0.9", Some("no configured subnet")),
        ("automatic", "10.77.0.9", Some("user configured subnets")),
    ] {
        let settings = EndpointSettings {
            ipam_config: Some(EndpointIpamConfig {
                ipv4_address: address.to_owned(),
                ..EndpointIpamConfig::default()
            }),
            ..EndpointSettings::default()
        };
        let mut wanted = request(
            &["true"],
            host_config(|host| host.network_mode = network.to_owned()),
        );
        wanted.networking_config.endpoints_config =
            Some([(network.to_owned(), Some(settings))].into());
        let made = host.engine.containers().create(None, wanted).await;
        match (made, expected) {
            (Ok(_), None) => {}
            (Err(failure), Some(text)) => assert!(failure.message.contains(text), "{failure}"),
            (made, _) => panic!("{network} {address}: {made:?}"),
        }
    }
    host
}

pub(crate) async fn only_old_kernels_refuse_to_map_users(mut host: Host) -> Host {
    host.options.remap = Some(super::remap::map());
    if kernel() >= (6, 15) {
        return host.reopen().await;
    }

    host.engine.shutdown().await;
    let refusal = shoal_engine::Engine::open(host.options.clone())
        .await
        .err()
        .unwrap();
    assert!(refusal.message.contains("use Linux 6.15"), "{refusal:?}");
    host.options.remap = None;
    host.engine = shoal_engine::Engine::open(host.options.clone())
        .await
        .unwrap();
    host
}

/// Returns the first two numbers of the kernel's version.
fn kernel() -> (u32, u32) {
    let name = rustix::system::uname();
    let release = name.release().to_str().unwrap();
    let mut numbers = release.split('.').map(|number| number.parse().unwrap());
    (numbers.next().unwrap(), numbers.next().unwrap())
}
