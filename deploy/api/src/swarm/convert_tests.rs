//! Round trips of requests as the docker CLI sends them.

use std::time::Duration;

use serde::Deserialize as _;
use serde_json::Value;
use shoal_proto::codec;
use shoal_proto::id::{ConfigId, NetworkId, SecretId};
use shoal_proto::spec::{
    ClusterSpec, EndpointMode, FailureAction, MountKind, PublishMode, RestartCondition,
    ServiceMode, ServiceSpec, UpdateOrder,
};

use super::convert::{self, Resolve};
use super::model;
use crate::error::ApiError;
use shoal_engine::model::go_json::{Folded, Tree};

struct Known;

impl Resolve for Known {
    fn network(&self, target: &str) -> Result<NetworkId, ApiError> {
        target
            .parse()
            .map_err(|_| ApiError::not_found(format!("network {target} not found")))
    }
    fn secret(&self, id: &str, _: &str) -> Result<SecretId, ApiError> {
        id.parse()
            .map_err(|_| ApiError::invalid(format!("secret {id} not found")))
    }
    fn config(&self, id: &str, _: &str) -> Result<ConfigId, ApiError> {
        id.parse()
            .map_err(|_| ApiError::invalid(format!("config {id} not found")))
    }
}

fn parse(text: &str) -> model::ServiceSpec {
    let mut value: Tree = serde_json::from_str(text).expect("fixture");
    value.strip_nulls();
    model::ServiceSpec::deserialize(Folded::new(value)).expect("service spec")
}

fn convert(text: &str) -> Result<ServiceSpec, ApiError> {
    convert::service_spec(parse(text), &Known)
}

const EVERYTHING: &str = include_str!("fixtures/service_everything.json");
const PLAIN: &str = include_str!("fixtures/service_plain.json");
const GLOBAL: &str = include_str!("fixtures/service_global.json");

#[test]
fn everything_the_cli_can_ask_for_arrives() {
    let spec = convert(EVERYTHING).expect("spec");
    assert_eq!(spec.mode, ServiceMode::Replicated { replicas: 3 });
    let update = spec.update.as_ref().expect("update config");
    assert_eq!(
        (update.parallelism, update.order),
        (2, UpdateOrder::StartFirst)
    );
    assert_eq!(
        (update.failure_action, update.monitor),
        (FailureAction::Rollback, Duration::from_secs(2))
    );
    assert_eq!(spec.endpoint.ports[1].mode, PublishMode::Host);
    let task = &spec.task;
    assert_eq!(task.resources.reservations.generic.get("gpu"), Some(&2));
    assert_eq!(task.placement.spread, ["node.labels.zone"]);
    assert_eq!(task.placement.max_replicas, 2);
    let restart = task.restart.as_ref().expect("restart policy");
    assert_eq!(
        (restart.condition, restart.max_attempts),
        (RestartCondition::OnFailure, 3)
    );
    let container = &task.container;
    assert_eq!(
        container.mounts.iter().map(|m| m.kind).collect::<Vec<_>>(),
        [MountKind::Volume, MountKind::Bind, MountKind::Tmpfs]
    );
    assert_eq!(container.mounts[2].tmpfs_mode, 0o700);
    assert_eq!(container.secrets[0].target.mode, 0o400);
    assert_eq!(container.ulimits[0].hard, 20);
    assert_eq!(container.init, Some(true));
}

/// Checks that `shown` contains everything in `sent`. It may contain more.
fn assert_contains(sent: &Value, shown: &Value, path: &str) {
    match (sent, shown) {
        (Value::Object(sent), Value::Object(shown)) => {
            for (name, value) in sent {
                let trivial = value.is_null() || *value == serde_json::json!({});
                match shown.get(name) {
                    Some(there) => assert_contains(value, there, &format!("{path}.{name}")),
                    None => assert!(trivial, "{path}.{name} was lost"),
                }
            }
        }
        (Value::Array(sent), Value::Array(shown)) => {
            assert_eq!(sent.len(), shown.len(), "{path} has another length");
            sent.iter()
                .zip(shown)
                .for_each(|(sent, shown)| assert_contains(sent, shown, &format!("{path}[]")));
        }
        (Value::Number(sent), Value::Number(shown)) => {
            assert_eq!(sent.as_f64(), shown.as_f64(), "{path} changed")
        }
        _ => assert_eq!(sent, shown, "{path} changed"),
    }
}

#[test]
fn inspect_shows_the_options_of_create() {
    for text in [EVERYTHING, PLAIN, GLOBAL] {
        let spec = convert(text).expect("spec");
        let shown = serde_json::to_value(convert::service_spec_json(&spec)).expect("json");
        assert_contains(
            &serde_json::from_str(text).expect("fixture"),
            &shown,
            "spec",
        );
    }
}

#[test]
fn a_shown_spec_converts_back_to_the_same_spec() {
    for text in [EVERYTHING, PLAIN, GLOBAL] {
        let spec = convert(text).expect("spec");
        let shown = serde_json::to_string(&convert::service_spec_json(&spec)).expect("json");
        let again = convert(&shown).expect("spec");
        // `service scale` sends back the spec that it was shown. Any difference would replace every
        // task.
        assert_eq!(again, spec);
    }
}

/// A test of the command line checks that its flags produce the golden file.
#[test]
fn every_field_survives_from_flags_to_the_store_and_back() {
    let mut sent = parse(include_str!(
        "../../../cli/src/commands/service/golden/every_part.json"
    ));

    // No flag of `service create` sets these fields.
    let task = &mut sent.task_template;
    task.force_update = 2;
    task.runtime = "container".to_owned();
    task.placement.as_mut().unwrap().platforms = vec![model::Platform {
        architecture: "arm64".to_owned(),
        os: "linux".to_owned(),
    }];
    sent.endpoint_spec.as_mut().unwrap().ports[0].name = "http".to_owned();
    let privileges = serde_json::json!({
        "SELinuxContext": {"Disable": true},
        "Seccomp": {"Mode": "custom", "Profile": "e30="},
        "AppArmor": {"Mode": "disabled"},
        "NoNewPrivileges": true,
    });
    let container = sent.container_mut();
    container.privileges = serde_json::from_value(privileges).unwrap();
    container.open_stdin = true;
    container.isolation = "default".to_owned();

    let spec = convert::service_spec(sent.clone(), &Known).expect("spec");
    let stored: ServiceSpec = codec::decode(&codec::encode(&spec)).expect("stored spec");
    assert_eq!(stored, spec);
    assert_eq!(convert::service_spec_json(&stored), sent);
}

#[test]
fn limits_and_reservations_are_both_shown() {
    for (given, other) in [("Limits", "Reservations"), ("Reservations", "Limits")] {
        let mut sent: Value = serde_json::from_str(PLAIN).expect("fixture");
        sent["TaskTemplate"]["Resources"] =
            serde_json::json!({ given: { "MemoryBytes": 1 << 30 } });
        let mut spec = convert(&sent.to_string()).expect("spec");
        // Release 57f86ad has stored this mark.
        spec.lone_amount = true;
        let shown = serde_json::to_value(convert::service_spec_json(&spec)).expect("json");
        assert_eq!(
            shown["TaskTemplate"]["Resources"][other],
            serde_json::json!({})
        );
    }
}

#[test]
fn nothing_is_filled_in_unless_asked() {
    let spec = convert(PLAIN).expect("spec");
    assert_eq!(
        (
            spec.update.clone(),
            spec.rollback.clone(),
            spec.task.restart.clone()
        ),
        (None, None, None)
    );
    let mut shown = convert::service_spec_json(&spec);
    assert!(shown.update_config.is_none() && shown.task_template.restart_policy.is_none());
    convert::insert_defaults(&mut shown);
    let update = shown.update_config.expect("update config");
    assert_eq!(
        (update.parallelism, update.order.as_str()),
        (1, "stop-first")
    );
    let restart = shown.task_template.restart_policy.expect("restart policy");
    assert_eq!(
        (restart.condition.as_str(), restart.delay),
        ("any", Some(5_000_000_000))
    );
    let container = shown.task_template.container_spec.expect("container");
    assert_eq!(container.stop_grace_period, Some(10_000_000_000));
}

/// Specs that are refused, with the status and a part of the message.
const REFUSED: &[(&str, u16, &str)] = &[
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"LogDriver":{"Name":"gelf"}}}"#,
        400,
        "gelf-address is a required",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"LogDriver":{"Name":"splunk"}}}"#,
        400,
        "the drivers are json-file",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[
            {"Target":"/a","BindOptions":{"ReadOnlyNonRecursive":true,"ReadOnlyForceRecursive":true}}]}}}"#,
        400,
        "mount options conflict",
    ),
    (
        r#"{"Mode":{"ReplicatedJob":{},"GlobalJob":{}},"TaskTemplate":{"ContainerSpec":{}}}"#,
        400,
        "only one service mode",
    ),
    (
        r#"{"Mode":{"Global":{},"Replicated":{}},"TaskTemplate":{"ContainerSpec":{}}}"#,
        400,
        "only one service mode",
    ),
    (r#"{"TaskTemplate":{}}"#, 400, "ContainerSpec"),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Isolation":"hyperv"}}}"#,
        501,
        "Isolation",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Privileges":{"CredentialSpec":{"File":"x"}}}}}"#,
        501,
        "CredentialSpec",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"cluster","Source":"v","Target":"/v"}]}}}"#,
        501,
        "cluster",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Mounts":[{"Type":"floppy","Target":"/v"}]}}}"#,
        400,
        "MountType",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"StopGracePeriod":-1}}}"#,
        400,
        "StopGracePeriod",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{}},"UpdateConfig":{"MaxFailureRatio":2}}"#,
        400,
        "MaxFailureRatio",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{}},"UpdateConfig":{"Order":"sideways"}}"#,
        400,
        "sideways",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{}},"EndpointSpec":{"Ports":[{"TargetPort":70000}]}}"#,
        400,
        "70000",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{}},"EndpointSpec":{"Ports":[{"PublishedPort":80}]}}"#,
        400,
        "TargetPort",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"Networks":[{"Target":"nowhere"}]}}"#,
        404,
        "network nowhere not found",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"RestartPolicy":{"Condition":"maybe"}}}"#,
        400,
        "maybe",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"Networks":[{"Target":"net","DriverOpts":{"com.docker.network.endpoint.colour":"b"}}]}}"#,
        501,
        "DriverOpts \"com.docker",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{"Privileges":{"SELinuxContext":{"Disable":true,"User":"u"}}}}}"#,
        501,
        "SELinuxContext",
    ),
    (
        r#"{"TaskTemplate":{"ContainerSpec":{},"Resources":{"Reservations":{"GenericResources":[
                {"DiscreteResourceSpec":{"Kind":"a=b","Value":1}}]}}}}"#,
        400,
        "without '='",
    ),
];

#[test]
fn log_options_may_rely_on_the_defaults_of_the_nodes() {
    let driver = r#"{"Name":"json-file","Options":{"compress":"true"}}"#;
    convert(&format!(
        r#"{{"TaskTemplate":{{"ContainerSpec":{{}},"LogDriver":{driver}}}}}"#
    ))
    .expect("accepted");
}

#[test]
fn unsupported_options_are_refused_by_name() {
    for (text, status, part) in REFUSED {
        let error = convert(text).expect_err(text);
        assert_eq!(error.status(), *status, "{text}: {}", error.message());
        assert!(
            error.message().contains(part),
            "{text}: {}",
            error.message()
        );
    }
}

/// These are the requests and checks of docker-py's own tests.
#[test]
fn options_are_shown_where_the_client_put_them() {
    let (a, b) = (
        NetworkId::from_bits(1).to_string(),
        NetworkId::from_bits(2).to_string(),
    );
    let text = format!(
        r#"{{"Networks":[{{"Target":"{a}","DriverOpts":{{"foo":"bar","com.docker.network.endpoint.ifname":"b"}}}},{{"Target":"{b}"}}],
            "TaskTemplate":{{"RestartPolicy":{{"Condition":"on-failure","Window":0}},
                "ContainerSpec":{{"Privileges":{{"SELinuxContext":{{"Disable":true}}}}}},
                "Resources":{{"Reservations":{{"GenericResources":[
                    {{"DiscreteResourceSpec":{{"Kind":"gpu","Value":2}}}},
                    {{"NamedResourceSpec":{{"Kind":"mpi","Value":"latest"}}}}]}}}}}}}}"#
    );
    let spec = convert(&text).expect("spec");
    assert_eq!(
        spec.task.networks.len(),
        2,
        "tasks are also attached to networks that are listed outside of the template"
    );
    let shown = serde_json::to_value(convert::service_spec_json(&spec)).expect("json");
    assert_eq!(shown["Networks"][0]["DriverOpts"]["foo"], "bar");
    let task = &shown["TaskTemplate"];
    assert!(task.get("Networks").is_none());
    assert_eq!(task["RestartPolicy"]["Window"], 0);
    assert_eq!(
        task["ContainerSpec"]["Privileges"]["SELinuxContext"]["Disable"],
        true
    );
    let resources = &task["Resources"]["Reservations"]["GenericResources"];
    assert_eq!(resources[0]["DiscreteResourceSpec"]["Value"], 2);
    assert_eq!(
        (
            &resources[1]["NamedResourceSpec"]["Kind"],
            &resources[1]["NamedResourceSpec"]["Value"]
        ),
        (&"mpi".into(), &"latest".into())
    );

    let inside = format!(
        r#"{{"TaskTemplate":{{"ContainerSpec":{{}},"RestartPolicy":{{}},"Networks":[{{"Target":"{a}"}}]}}}}"#
    );
    let shown = serde_json::to_value(convert::service_spec_json(&convert(&inside).expect("spec")))
        .expect("json");
    assert_eq!(shown["TaskTemplate"]["Networks"][0]["Target"], *a);
    assert!(
        shown.get("Networks").is_none()
            && shown["TaskTemplate"]["RestartPolicy"]
                .get("Window")
                .is_none()
    );
}

#[test]
fn secrets_and_configs_may_be_templates() {
    let body = |templating: &str| -> model::PayloadSpec {
        serde_json::from_str(&format!(
            r#"{{"Name":"c","Data":"","Templating":{templating}}}"#
        ))
        .expect("body")
    };
    let config_spec = |body| convert::payload_spec("ConfigSpec", body);
    let secret_spec = |body| convert::payload_spec("SecretSpec", body);
    let spec = config_spec(body(r#"{"Name":"golang"}"#)).expect("config");
    assert!(spec.is_template);
    let config = shoal_proto::object::Config {
        spec,
        ..Default::default()
    };
    assert_eq!(
        convert::config(&config)
            .spec
            .templating
            .expect("shown")
            .name,
        "golang"
    );
    assert!(!secret_spec(body("null")).expect("secret").is_template);
    let secret = shoal_proto::object::Secret::default();
    assert_eq!(convert::secret(&secret).spec.templating, None);
    let refused = secret_spec(body(r#"{"Name":"jinja"}"#)).expect_err("accepted");
    assert!(refused.message().contains("jinja"), "{}", refused.message());
    let optional = |options: &str| body(&format!(r#"{{"Name":"golang","Options":{options}}}"#));
    let refused = config_spec(optional(r#"{"a":"b"}"#)).expect_err("accepted");
    assert!(
        refused.message().contains("ConfigSpec.Templating.Options"),
        "{}",
        refused.message()
    );
    assert!(config_spec(optional("{}")).is_ok());
}

#[test]
fn only_another_value_of_the_counter_asks_for_a_new_root() {
    let base = ClusterSpec {
        force_rotate: 6,
        ..ClusterSpec::default()
    };
    for (given, stored, rotates) in [(6, 6, false), (0, 6, false), (7, 7, true)] {
        let mut spec = model::ClusterSpec::default();
        spec.ca_config.force_rotate = given;
        assert_eq!(
            convert::ca_config(&spec.ca_config, &base).unwrap().rotates,
            rotates
        );
        assert_eq!(
            convert::cluster_spec(spec, &base).unwrap().force_rotate,
            stored
        );
    }
}

#[test]
fn both_clis_begin_a_cluster_with_the_defaults() {
    for text in [
        include_str!("fixtures/swarm_init_28.json"),
        include_str!("fixtures/swarm_init_20.json"),
    ] {
        let mut value: Tree = serde_json::from_str(text).expect("fixture");
        value.strip_nulls();
        let request =
            convert::init_request(model::InitBody::deserialize(Folded::new(value)).expect("body"))
                .expect("request");
        assert_eq!(request.spec, ClusterSpec::default());
        assert_eq!(request.pools, shoal_proto::spec::AddressPools::default());
        assert_eq!(request.listen_addr, "0.0.0.0:2377");
    }
}

#[test]
fn raft_ticks_can_be_changed() {
    let given = serde_json::from_str(r#"{"Raft":{"ElectionTick":30}}"#).expect("body");
    let spec = convert::cluster_spec(given, &ClusterSpec::default()).expect("a valid spec");
    assert_eq!((spec.raft.heartbeat_tick, spec.raft.election_tick), (1, 30));
}

#[test]
fn settings_that_would_have_no_effect_are_refused() {
    let base = ClusterSpec::default();
    let update =
        |text: &str| convert::cluster_spec(serde_json::from_str(text).expect("body"), &base);
    let shown = r#"{"Raft":{"ElectionTick":10,"HeartbeatTick":1},"EncryptionConfig":{"AutoLockManagers":false}}"#;
    assert_eq!(
        update(shown),
        Ok(base.clone()),
        "clients send back the settings that inspect shows"
    );
    let cases = [
        (
            r#"{"Raft":{"ElectionTick":4294967296}}"#,
            400,
            "ElectionTick",
        ),
        (r#"{"Raft":{"HeartbeatTick":-1}}"#, 400, "HeartbeatTick"),
    ];
    for (text, status, part) in cases {
        let refused = update(text).expect_err(text);
        assert_eq!(refused.status(), status, "{text}");
        assert!(
            refused.message().contains(part),
            "{text}: {}",
            refused.message()
        );
    }
}

#[test]
fn only_an_explicit_setting_turns_autolock_off() {
    let body = serde_json::from_str(r#"{"AutoLockManagers":true}"#).unwrap();
    let base = convert::init_request(body).unwrap().spec;
    for (text, is_on) in [
        ("{}", true),
        (r#"{"EncryptionConfig":{"AutoLockManagers":false}}"#, false),
    ] {
        let spec = convert::cluster_spec(serde_json::from_str(text).unwrap(), &base);
        assert_eq!(spec.unwrap().auto_lock_managers, is_on, "{text}");
    }
}

#[test]
fn options_of_networks_that_would_have_no_effect_are_refused() {
    let create = |text: &str| convert::network_spec(serde_json::from_str(text).expect("body"));
    // The docker CLI sends this request, so it must be accepted.
    let plain = r#"{"Name":"n","Driver":"overlay","IPAM":{"Driver":"default","Options":{},"Config":[]},"Options":{}}"#;
    assert!(create(plain).is_ok());
    let refused = create(r#"{"Name":"n","Driver":"overlay","IPAM":{"Options":{"a":"b"}}}"#)
        .expect_err("accepted");
    assert_eq!(
        (
            refused.status().as_u16(),
            refused.message().contains("\"a\"")
        ),
        (501, true)
    );
}

#[test]
fn an_update_keeps_settings_that_it_leaves_out() {
    let base = ClusterSpec {
        task_history_limit: 9,
        heartbeat_period: Duration::from_secs(2),
        ..ClusterSpec::default()
    };
    let spec = model::ClusterSpec {
        orchestration: model::Orchestration {
            task_history_retention_limit: Some(0),
        },
        ..model::ClusterSpec::default()
    };
    let updated = convert::cluster_spec(spec, &base).expect("spec");
    assert_eq!(
        updated,
        ClusterSpec {
            task_history_limit: 0,
            ..base
        }
    );
}

#[test]
fn a_default_endpoint_is_a_virtual_address() {
    assert_eq!(
        convert(PLAIN).expect("spec").endpoint.mode,
        EndpointMode::Vip
    );
}

#[test]
fn specs_that_people_write_by_hand_mean_what_they_mean_to_dockerd() {
    let spec = convert(
        r#"{"Name": "a", "RollbackConfig": {"FailureAction": "rollback"}, "TaskTemplate": {
            "Resources": {"Limits": {"Pids": -1}},
            "ContainerSpec": {"Image": "a", "Mounts": [
                {"source": "/a", "target": "/a", "Readonly": true},
                {"Type": "Volume", "Target": "/b"}]}}}"#,
    )
    .expect("converted");
    let mounts = &spec.task.container.mounts;
    assert!(mounts[0].read_only && mounts[0].kind == MountKind::Bind);
    assert_eq!(mounts[1].kind, MountKind::Volume);
    let shown = serde_json::to_value(convert::service_spec_json(&spec)).expect("JSON");
    assert_eq!(
        shown["TaskTemplate"]["Resources"],
        serde_json::json!({"Limits": {"Pids": -1}, "Reservations": {}})
    );
}

#[test]
fn all_options_of_mounts_are_shown_again() {
    let mounts = serde_json::json!([
        {"Type": "tmpfs", "Target": "/a", "TmpfsOptions": {"Options": [["exec"], ["uid", "7"]]}},
        {"Type": "bind", "Target": "/b", "BindOptions": {"ReadOnlyNonRecursive": true}},
        {"Type": "bind", "Target": "/c", "BindOptions": {"ReadOnlyForceRecursive": true}},
        {"Type": "bind", "Target": "/d", "BindOptions": {"CreateMountpoint": true}},
        {"Type": "volume", "Target": "/e", "VolumeOptions": {"DriverConfig": {"Name": "shelf"}}},
    ]);
    let given = serde_json::json!({"TaskTemplate": {"ContainerSpec": {"Mounts": mounts}}});
    let spec = convert(&given.to_string()).expect("spec");
    let shown = serde_json::to_value(convert::service_spec_json(&spec)).expect("json");
    assert_eq!(shown["TaskTemplate"]["ContainerSpec"]["Mounts"], mounts);
}
