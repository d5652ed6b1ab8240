//! Tests of the keys that `docker stack deploy` lacks or treats otherwise. A live test compares the
//! other keys with that program.

use serde_json::{Value, json};
use shoal_api_types::ServiceSpec;

use super::*;
use crate::{Options, Skip};

fn converted(text: &str) -> Result<Conversion> {
    let files = [
        ("/shop/compose.yaml", text),
        ("/shop/.env", "TOKEN=b"),
        ("/shop/key", "a"),
        (
            "/shop/profile.json",
            "{\n\"defaultAction\": \"SCMP_ACT_LOG\"}",
        ),
    ];
    let options = Options {
        working_directory: "/shop".into(),
        skip: vec![Skip::Pruning],
        ..Options::default()
    };
    convert(
        &crate::load(&options, &files.as_slice())?,
        &files.as_slice(),
    )
}

fn with_keys(keys: &str) -> Result<Conversion> {
    converted(&format!("services:\n  web: {{image: app, {keys}}}"))
}

fn spec(keys: &str) -> ServiceSpec {
    let mut conversion = with_keys(keys).unwrap();
    assert_eq!(conversion.warnings, []);
    conversion.request.services.remove(0).spec
}

#[test]
fn the_listed_keys_exist() {
    assert_eq!(keys::STACK.unknown_paths(), [""; 0]);
}

#[test]
fn replicas_are_sent_only_if_the_file_names_them() {
    let replicas =
        ["tty: true", "scale: 2", "deploy: {replicas: 0}"].map(|keys| spec(keys).mode.replicas());
    assert_eq!(replicas, [None, Some(2), Some(0)]);
}

#[test]
fn restart_applies_unless_deploy_has_a_policy() {
    let policy = |keys| json!(spec(keys).task_template.restart_policy);
    assert_eq!(policy("tty: true"), Value::Null);
    assert_eq!(policy("restart: 'no'"), json!({"Condition": "none"}));
    assert_eq!(
        policy("restart: unless-stopped"),
        json!({"Condition": "any"})
    );
    assert_eq!(
        policy("restart: 'on-failure:3'"),
        json!({"Condition": "on-failure", "MaxAttempts": 3})
    );
    let both = "restart: always, deploy: {restart_policy: {condition: none}}";
    assert_eq!(policy(both), json!({"Condition": "none"}));
}

#[test]
fn dependencies_keep_their_settings() {
    let file = "
services:
  db: {image: db}
  migrate: {image: app}
  web:
    image: app
    links: [db]
    depends_on:
      migrate: {condition: service_completed_successfully, required: false, restart: true}";
    let expected = json!({
        "shop_db": {"Condition": "started", "IsOptional": false, "Restarts": false},
        "shop_migrate": {"Condition": "completed", "IsOptional": true, "Restarts": true},
    });
    let services = converted(file).unwrap().request.services;
    assert_eq!(json!(services[2].depends_on), expected);
}

#[test]
fn an_image_that_another_service_builds_counts_as_built() {
    let file = "services: {a: {build: .}, b: {image: 'shop-a:latest'}, c: {image: 'shop-a:1'}}";
    let services = converted(file).unwrap().request.services;
    assert_eq!(
        Vec::from_iter(services.iter().map(|one| one.is_built)),
        [true, true, false]
    );
}

#[test]
fn a_platform_selects_the_nodes() {
    for keys in ["platform: linux/arm64/v8", "platform: arm64"] {
        let placement = json!(spec(keys).task_template.placement);
        assert_eq!(
            placement["Platforms"],
            json!([{"Architecture": "arm64", "OS": "linux"}])
        );
    }
}

#[test]
fn options_of_the_host_become_labels() {
    let keys = "privileged: true, shm_size: 1k, gpus: all, devices: [/dev/fuse, amd.com/gpu=0], \
        security_opt: [seccomp=profile.json], deploy: {labels: {shoal.privileged: 'false'}}, \
        blkio_config: {device_read_bps: [{path: /dev/sda, rate: 2k}]}";
    let expected = json!({
        "shoal.device": "/dev/fuse:/dev/fuse:rwm,amd.com/gpu=0",
        "shoal.device-read-bps": "/dev/sda:2048",
        "shoal.gpus": "all",
        "shoal.privileged": "false",
        "shoal.security-opt": r#""seccomp={""defaultAction"":""SCMP_ACT_LOG""}""#,
        "shoal.shm-size": "1024",
    });
    assert_eq!(json!(spec(keys).labels), expected);
}

#[test]
fn addresses_of_ports_become_a_label() {
    let spec = spec(
        "ports: ['127.0.0.1:80:80', '[::1]:80:80', '10.0.0.1:53-54:53/udp', '10.0.0.1:81:81', '81:81'], \
         deploy: {labels: {shoal.publish-on: eth1}}",
    );
    assert_eq!(
        spec.labels["shoal.publish-on"],
        "eth1,53/udp=10.0.0.1,54/udp=10.0.0.1,80/tcp=127.0.0.1,80/tcp=::1"
    );
    assert_eq!(
        json!(spec)["EndpointSpec"]["Ports"]
            .as_array()
            .unwrap()
            .len(),
        4
    );
}

#[test]
fn limits_for_one_machine_apply() {
    let resources = spec("cpus: 0.29, mem_limit: 8m, pids_limit: 9")
        .task_template
        .resources;
    let expected = json!({"NanoCPUs": 290_000_000, "MemoryBytes": 8 << 20, "Pids": 9});
    assert_eq!(json!(resources)["Limits"], expected);
}

#[test]
fn only_the_long_form_of_a_bind_creates_its_source() {
    let long = "{type: bind, source: /b, target: /b, bind: {create_host_path: true}}";
    let mut spec = spec(&format!(
        "volumes: ['/a:/a', {long}], tmpfs: '/c:exec,uid=1'"
    ));
    let expected = json!([
        {"Type": "bind", "Source": "/a", "Target": "/a"},
        {"Type": "bind", "Source": "/b", "Target": "/b", "BindOptions": {"CreateMountpoint": true}},
        {"Type": "tmpfs", "Target": "/c", "TmpfsOptions": {"Options": [["exec"], ["uid", "1"]]}},
    ]);
    assert_eq!(json!(spec.container_mut().mounts), expected);
}

#[test]
fn a_service_on_the_network_of_the_host_needs_no_other() {
    let request = with_keys("network_mode: host").unwrap().request;
    assert!(request.networks.is_empty());
    assert_eq!(
        json!(request.services[0].spec.attachments()),
        json!([{"Target": "host"}])
    );
}

#[test]
fn secrets_of_builds_and_disabled_services_stay_out_of_the_cluster() {
    let file = "
services:
  web: {build: {context: ., secrets: [npm, key]}, secrets: [key, outer]}
  debug: {image: app, profiles: [debug], secrets: [admin]}
secrets:
  admin: {file: missing}
  key: {file: key}
  npm: {file: key}
  outer: {external: true}
  shared: {environment: TOKEN}";
    let mut request = converted(file).unwrap().request;
    let expected = json!([
        {"Name": "shop_key", "Labels": {}, "Data": "YQ=="},
        {"Name": "shop_shared", "Labels": {}, "Data": "Yg=="},
    ]);
    assert_eq!(json!(request.secrets), expected);

    let references = json!(request.services[0].spec.container_mut().secrets);
    assert_eq!(references[0]["SecretName"], "outer");
    assert_eq!(references[1]["File"]["Name"], "key");
}

#[test]
fn keys_without_an_effect_get_a_warning() {
    let file = "
services:
  db: {image: db, container_name: db}
  web: {image: app, links: [db, 'db:sql']}
networks: {default: {driver: bridge}}";
    let Conversion { request, warnings } = converted(file).unwrap();
    assert_eq!(warned_lines(&warnings), [3, 4, 5], "{warnings:?}");
    assert_eq!(request.networks[0].driver, "overlay");
}

fn warned_lines(warnings: &[Diagnostic]) -> Vec<usize> {
    let positions = warnings.iter().flat_map(|one| &one.position);
    positions.map(|one| one.line).collect()
}

#[test]
fn options_of_bridges_get_a_warning_and_ports_keep_their_address() {
    let file = "
services:
  web: {image: app, networks: [back, front], ports: ['80:80', '0.0.0.0:81:81']}
networks:
  back:
    driver: bridge
    driver_opts:
      com.docker.network.bridge.name: br0
      com.docker.network.driver.mtu: 1400
      com.docker.network.bridge.host_binding_ipv4: 127.0.0.1
  front:
    driver_opts:
      com.docker.network.bridge.enable_icc: 'true'
      encrpyted: ''";
    let Conversion { request, warnings } = converted(file).unwrap();
    assert_eq!(warned_lines(&warnings), [6, 8, 13], "{warnings:?}");
    let options = Vec::from_iter(request.networks.iter().map(|one| &one.options));
    assert_eq!(
        json!(options),
        json!([{"com.docker.network.driver.mtu": "1400"}, {"encrpyted": ""}])
    );
    let labels = &request.services[0].spec.labels;
    assert_eq!(labels["shoal.publish-on"], "80/tcp=127.0.0.1");
}

#[test]
fn a_name_with_dots_becomes_an_alias() {
    let file = "services: {db.local: {image: db}, web: {image: app, depends_on: [db.local]}}";
    let Conversion { request, warnings } = converted(file).unwrap();
    let db = &request.services[0].spec;
    assert_eq!(db.name, "shop_db-local");
    assert_eq!(db.task_template.networks[0].aliases, ["db.local"]);
    assert!(request.services[1].depends_on.contains_key(&db.name));
    assert!(warnings[0].message.contains(&db.name), "{warnings:?}");
}

#[test]
fn keys_that_give_one_name_are_refused() {
    for keys in ["", ", profiles: [debug]"] {
        let file = format!("services:\n  a-b: {{image: app}}\n  a.b: {{image: app{keys}}}");
        let error = converted(&file).unwrap_err().to_string();
        let wanted = "/shop/compose.yaml:3:3: services.a.b: a-b is also named shop_a-b";
        assert!(error.starts_with(wanted), "{error}");
    }
}

#[test]
fn a_bind_below_the_folder_of_the_project_gets_a_warning() {
    let file = "
services:
  web:
    image: app
    volumes:
      - ./nginx.conf:/a:ro
      - /shop/html:/b
      - bound:/c
      - /shopping:/d
      - data:/e
volumes:
  bound: {driver_opts: {type: none, o: bind, device: ./data}}
  data:";
    let warnings = converted(file).unwrap().warnings;
    assert_eq!(warned_lines(&warnings), [6, 7, 8], "{warnings:?}");
    let message = &warnings[0].message;
    assert!(
        message.contains("/shop/nginx.conf") && message.contains("a config"),
        "{message}"
    );
}

#[test]
fn impossible_values_are_refused_with_their_position() {
    for (keys, words) in [
        ("ports: ['127.0.0.1::80']", "needs a published number"),
        ("network_mode: none", "network_mode"),
        ("restart: sometimes", "sometimes"),
        ("runtime: runsc", "runtime"),
        ("deploy: {mode: global, replicas: 2}", "remove its replicas"),
        ("security_opt: [seccomp=missing]", "/shop/missing"),
        (
            "volumes: [{type: image, source: a, target: /a}]",
            "volumes.0.type",
        ),
    ] {
        let error = with_keys(keys).unwrap_err().to_string();
        assert!(
            error.starts_with("/shop/compose.yaml:2:") && error.contains(words),
            "{error}"
        );
    }
}

#[test]
fn a_service_notes_the_keys_that_its_lists_of_labels_repeat() {
    let noted = |keys| {
        spec(keys)
            .labels
            .remove(shoal_proto::object::stack::REPEATED_LABEL)
    };
    let twice = "labels: [a=1, a=2], deploy: {labels: [b=1, c=1, b=2, b=3]}";
    assert_eq!(noted(twice).as_deref(), Some("a,b"));
    assert_eq!(noted("labels: [a=1], deploy: {labels: [a=2]}"), None);
}
