//! Tests of containers on several networks, and of links between containers.

use shoal_engine::container::{RemoveOptions, StopOptions, WaitCondition};
use shoal_engine::model::network::NetworkCreate;
use shoal_engine::model::{EndpointSettings, NetworkingConfig};
use shoal_proto::error::ErrorKind;

use super::harness::{Host, host_config, request};

pub(crate) async fn networks_connect(host: Host) -> Host {
    let networks = host.engine.networks();
    let lan = NetworkCreate {
        name: "lan".to_owned(),
        ..NetworkCreate::default()
    };
    networks.create(lan).await.unwrap();
    let on = |name: &str| host_config(|host| host.network_mode = name.to_owned());
    let server = host
        .create(
            "server",
            &[
                "sh",
                "-c",
                "echo hello >/tmp/index.html; httpd -f -p 80 -h /tmp",
            ],
            on("lan"),
        )
        .await;
    host.engine.containers().start(&server).await.unwrap();
    let inspected = host.inspect(&server).await;
    let endpoint = &inspected.network_settings.networks["lan"];
    assert!(
        !endpoint.ip_address.is_empty() && endpoint.ip_prefix_len > 0,
        "{endpoint:?}"
    );

    let fetch = "for i in 1 2 3 4 5 6 7 8 9 10; do wget -q -O - http://server/ && exit 0; \
                 sleep 0.1; done; exit 1";
    let (code, output) = host.run(&["sh", "-c", fetch], on("lan")).await;
    assert_eq!((code, output.as_str()), (0, "hello\n"));

    let (_, output) = host
        .run(&["sh", "-c", "cat /etc/resolv.conf /etc/hosts"], on("lan"))
        .await;
    assert!(
        output.contains("nameserver 127.0.0.11") && output.contains("127.0.0.1\tlocalhost"),
        "{output}"
    );

    let failure = networks.remove("lan").await.unwrap_err();
    assert!(
        failure.message.contains("has active endpoints"),
        "{failure}"
    );

    let second = host.create("second", &["sleep", "100"], on("bridge")).await;
    host.engine.containers().start(&second).await.unwrap();
    assert!(
        !host
            .inspect(&second)
            .await
            .network_settings
            .ip_address
            .is_empty()
    );

    let settings = EndpointSettings {
        aliases: Some(vec!["deuxieme".to_owned()]),
        ..EndpointSettings::default()
    };
    networks
        .connect("lan", "second", Some(settings))
        .await
        .unwrap();
    assert!(
        !host.inspect(&second).await.network_settings.networks["lan"]
            .ip_address
            .is_empty()
    );

    let (code, _) = host
        .run(&["ping", "-c", "1", "-W", "2", "deuxieme"], on("lan"))
        .await;
    assert_eq!(code, 0);

    networks.disconnect("lan", "second", false).await.unwrap();
    assert!(
        !host
            .inspect(&second)
            .await
            .network_settings
            .networks
            .contains_key("lan")
    );

    let missing = host.create("", &["true"], on("nosuch")).await;
    let failure = host.engine.containers().start(&missing).await.unwrap_err();
    assert!(
        failure.message.contains("network nosuch not found"),
        "{failure}"
    );

    let shared = host
        .create(
            "",
            &["wget", "-q", "-O", "-", "http://127.0.0.1/"],
            on("container:server"),
        )
        .await;
    let ended = host
        .engine
        .containers()
        .begin_wait(&shared, WaitCondition::NextExit)
        .unwrap();
    host.engine.containers().start(&shared).await.unwrap();
    assert_eq!(ended.await.status_code, 0);

    let mut both = request(&["ip", "-o", "addr"], on("lan"));
    let endpoints = |names: &[&str], settings: Option<EndpointSettings>| NetworkingConfig {
        endpoints_config: Some(
            names
                .iter()
                .map(|name| ((*name).to_owned(), settings.clone()))
                .collect(),
        ),
    };
    both.networking_config = endpoints(&["bridge", "lan"], Some(EndpointSettings::default()));
    let both = host
        .engine
        .containers()
        .create(None, both)
        .await
        .unwrap()
        .id;
    let ended = host
        .engine
        .containers()
        .begin_wait(&both, WaitCondition::NextExit)
        .unwrap();
    host.engine.containers().start(&both).await.unwrap();
    ended.await;
    assert!(
        host.output(&both).await.contains("eth1"),
        "{}",
        host.output(&both).await
    );

    // As in dockerd, the network mode applies only if the request names no network, and each named
    // network must have settings.
    let mut other = request(&["true"], on("bridge"));
    let options = [("key1".to_owned(), "a".to_owned())].into();
    let settings = EndpointSettings {
        driver_opts: Some(options),
        ..EndpointSettings::default()
    };
    other.networking_config = endpoints(&["lan"], Some(settings));
    let other = host
        .engine
        .containers()
        .create(None, other)
        .await
        .unwrap()
        .id;
    let networks = host.inspect(&other).await.network_settings.networks;
    assert_eq!(networks.keys().collect::<Vec<_>>(), ["lan"]);
    assert_eq!(networks["lan"].driver_opts.as_ref().unwrap()["key1"], "a");

    let mut bare = request(&["true"], on("bridge"));
    bare.networking_config = endpoints(&["lan"], None);
    let failure = host
        .engine
        .containers()
        .create(None, bare)
        .await
        .unwrap_err();
    assert_eq!(failure.message, "no EndpointSettings for lan");

    host
}

pub(crate) async fn links_lead_to_other_containers(host: Host) -> Host {
    let containers = host.engine.containers();
    let on = |network: &str, links: &[&str]| {
        host_config(|host| {
            host.network_mode = network.to_owned();
            host.links = Some(links.iter().map(|link| (*link).to_owned()).collect());
        })
    };
    // The failure must not be "not found", which clients take to mean that the image is missing.
    for host in [
        on("bridge", &["nosuch:x"]),
        host_config(|host| host.volumes_from = Some(vec!["nosuch".to_owned()])),
        host_config(|host| host.ipc_mode = "container:nosuch".to_owned()),
    ] {
        let refused = containers
            .create(None, request(&["true"], host))
            .await
            .unwrap_err();
        assert_eq!(refused.kind, ErrorKind::InvalidArgument, "{refused}");
        assert!(
            refused.message.ends_with("No such container: nosuch"),
            "{refused}"
        );
    }
    let mut wanted = request(&["sleep", "100"], on("bridge", &[]));
    wanted.config.exposed_ports = Some([("80/tcp".to_owned(), Default::default())].into());
    containers
        .create(Some("server".to_owned()), wanted)
        .await
        .unwrap();
    let script = "while true; do cat /etc/hosts; env; sleep 0.1; done";
    let user = host
        .create(
            "user",
            &["sh", "-c", script],
            on("bridge", &["server:store"]),
        )
        .await;
    let failure = containers.start(&user).await.unwrap_err();
    assert_eq!(
        failure.message,
        "Cannot link to a non running container: /server AS /user/store"
    );

    containers.start("server").await.unwrap();
    containers.start(&user).await.unwrap();
    let address = async || host.inspect("server").await.network_settings.ip_address;
    let first = address().await;
    let says = async |text: String| {
        host.until(&text, async || host.output(&user).await.contains(&text))
            .await
    };
    says(format!("{first}\tstore ")).await;
    says(format!("STORE_PORT_80_TCP=tcp://{first}:80")).await;
    // Another container takes the server's address, so that the server gets a new one.
    containers
        .stop(
            "server",
            StopOptions {
                timeout_s: Some(0),
                ..StopOptions::default()
            },
        )
        .await
        .unwrap();
    let networks = host.engine.networks();
    networks
        .disconnect("bridge", "server", false)
        .await
        .unwrap();
    networks.connect("bridge", "server", None).await.unwrap();
    let other = host.create("", &["sleep", "100"], on("bridge", &[])).await;
    host.settle().await;
    containers.start(&other).await.unwrap();
    assert_eq!(
        host.inspect(&other).await.network_settings.ip_address,
        first
    );
    containers.start("server").await.unwrap();
    let second = address().await;
    assert_ne!(first, second);

    says(format!("{second}\tstore ")).await;
    let unlink = RemoveOptions {
        link: true,
        ..RemoveOptions::default()
    };
    let refused = containers.remove("user/shop", unlink).await.unwrap_err();
    assert_eq!(refused.message, "No such container: user/shop");

    let refused = containers.remove("server", unlink).await.unwrap_err();
    assert_eq!(
        refused.message,
        "Conflict, cannot remove the default link name of the container"
    );

    containers.remove("/user/store", unlink).await.unwrap();
    assert_eq!(
        (
            host.inspect(&user).await.host_config.links,
            host.status("server").await.as_str()
        ),
        (None, "running")
    );
    assert!(!host.exec(&user, "cat /etc/hosts").await.contains("store"));

    let lan = NetworkCreate {
        name: "lan".to_owned(),
        ..NetworkCreate::default()
    };
    host.engine.networks().create(lan).await.unwrap();
    let third = host
        .create("third", &["sleep", "100"], on("lan", &[]))
        .await;
    containers.start(&third).await.unwrap();
    let (code, output) = host
        .run(
            &["ping", "-c", "1", "-W", "2", "shop"],
            on("lan", &["third:shop"]),
        )
        .await;
    assert_eq!(code, 0, "{output}");

    host
}

pub(crate) async fn containers_keep_their_addresses(host: Host) -> Host {
    let create = async |host: &Host, name: &str, service: &str, one_off: &str| {
        let on_bridge = host_config(|host| host.network_mode = "bridge".to_owned());
        let mut wanted = request(&["sleep", "100"], on_bridge);
        for (key, value) in [
            ("project", "shop"),
            ("service", service),
            ("container-number", "1"),
            ("oneoff", one_off),
        ] {
            let label = format!("com.docker.compose.{key}");
            wanted.config.labels.insert(label, value.to_owned());
        }
        let containers = host.engine.containers();
        containers
            .create(Some(name.to_owned()), wanted)
            .await
            .unwrap();
    };
    let start = async |host: &Host, name: &str| {
        host.engine.containers().start(name).await.unwrap();
        host.inspect(name).await.network_settings.ip_address
    };
    let force = RemoveOptions {
        force: true,
        ..RemoveOptions::default()
    };
    create(&host, "site", "site", "False").await;
    create(&host, "api", "api", "False").await;
    let site = start(&host, "site").await;
    let api = start(&host, "api").await;

    // As Compose does, create the successor first.
    create(&host, "new-api", "api", "False").await;
    host.engine.containers().kill("site", None).await.unwrap();
    host.engine.containers().remove("api", force).await.unwrap();
    assert_eq!(start(&host, "new-api").await, api);

    host.engine
        .containers()
        .kill("new-api", None)
        .await
        .unwrap();
    host.settle().await;
    let host = host.reopen().await;
    create(&host, "job", "site", "True").await;
    let job = start(&host, "job").await;
    assert!(job != site && job != api, "{job}");
    assert_eq!(start(&host, "new-api").await, api);
    assert_eq!(start(&host, "site").await, site);

    host.engine
        .containers()
        .remove("site", force)
        .await
        .unwrap();
    host.settle().await;
    create(&host, "other", "other", "False").await;
    assert_eq!(start(&host, "other").await, site);
    host
}
