//! Compares the specs that flags produce with golden JSON.

use clap::Parser;
use serde_json::{Value, json};
use shoal_api_types::{Document, ServiceSpec};

use super::create::{CreateArgs, Resolved};
use super::references::{FileReference, network};
use super::update::UpdateArgs;
use crate::testing::typed;

#[derive(Parser)]
struct Create {
    #[command(flatten)]
    args: CreateArgs,
}

#[derive(Parser)]
struct Update {
    #[command(flatten)]
    args: UpdateArgs,
}

fn parse<T: clap::CommandFactory + clap::FromArgMatches>(words: &[String]) -> T {
    let command = crate::parse::flags::adapt(T::command().name("test"));
    let matches = command
        .try_get_matches_from(std::iter::once("test").chain(words.iter().map(String::as_str)))
        .unwrap_or_else(|error| panic!("{error}"));
    T::from_arg_matches(&matches).unwrap()
}

fn words(text: &str) -> Vec<String> {
    crate::parse::words::words(text).unwrap()
}

fn created(words: &[String]) -> anyhow::Result<Value> {
    let spec = parse::<Create>(words).args.body(&Resolved::default())?;
    Ok(json!(spec))
}

fn try_update(before: &Value, flags: &str, resolved: &Resolved) -> anyhow::Result<Value> {
    let document = Document::<ServiceSpec>::new(before.clone())?;
    let mut spec = ServiceSpec::clone(&document);
    let update = parse::<Update>(&words(&format!("{flags} web")));
    update.args.apply(&mut spec, resolved)?;
    Ok(document.json_of(&spec)?)
}

fn updated(before: &Value, flags: &str) -> Value {
    try_update(before, flags, &Resolved::default()).unwrap()
}

#[test]
fn the_least_service() {
    let want = json!({
        "Labels": {}, "Mode": {"Replicated": {}},
        "TaskTemplate": {"ContainerSpec": {"Image": "web:latest"}, "ForceUpdate": 0}, "EndpointSpec": {"Mode": "vip"}
    });
    assert_eq!(created(&words("web")).unwrap(), want);
}

#[test]
fn images_have_a_tag() {
    let id = "0".repeat(64);
    let cases = [
        ("web", "web:latest"),
        ("web:1", "web:1"),
        ("host:5000/web", "host:5000/web:latest"),
        ("web@sha256:00", "web@sha256:00"),
        (&id, &id),
    ];
    for (written, sent) in cases {
        assert_eq!(super::create::with_tag(written), sent);
    }
}

#[test]
fn all_capabilities_stand_for_each() {
    let (add, drop) = shoal_api_types::capability::effective(
        &["net_admin".to_owned(), "cap_net_admin".to_owned()],
        &["all".to_owned(), "chown".to_owned()],
    );
    assert_eq!(
        (add, drop),
        (vec!["CAP_NET_ADMIN".to_owned()], vec!["ALL".to_owned()])
    );
}

#[test]
fn arguments_after_the_image_are_the_containers() {
    let body = created(&words("--replicas 2 web sh -c echo --name x -- y")).unwrap();
    assert_eq!(
        body["TaskTemplate"]["ContainerSpec"]["Args"],
        json!(["sh", "-c", "echo", "--name", "x", "--", "y"])
    );
    assert_eq!(body["Mode"], json!({"Replicated": {"Replicas": 2}}));
    assert_eq!(body.get("Name"), None);
}

/// A test of the API takes the golden file on to the store and back.
#[test]
fn every_part_of_a_spec() {
    let flags = r#"
        --name web -l team=blue --container-label a=b --replicas=3 --replicas-max-per-node 2
        -p 8080:80 --publish published=9000,target=90,protocol=udp,mode=host
        -e A=1 -e B=x=y -w /srv -u 1000:1000 --group video --hostname web-{{.Task.Slot}} --entrypoint "sh -c 'sleep 1'"
        --mount type=volume,source=data,target=/data --mount type=tmpfs,target=/tmp
        --constraint node.role==worker --placement-pref spread=node.labels.zone
        --limit-cpu 0.5 --limit-memory 64m --limit-pids 100 --reserve-cpu .25 --reserve-memory 32m --generic-resource gpu=1
        --restart-condition on-failure --restart-max-attempts 3
        --update-parallelism 2 --update-order start-first --rollback-monitor 10s
        --stop-grace-period 3s --stop-signal SIGINT --init --read-only -t
        --health-cmd true --health-interval 5s --health-retries 2
        --cap-add net_admin --cap-drop ALL --ulimit nofile=1024:2048 --sysctl net.core.somaxconn=10
        --dns 10.0.0.1 --dns-search lan --host db:10.0.0.2 --log-driver json-file --log-opt max-size=1m
        --dns-option ndots:2 --memory-swap 128m --volume-affinity required --restart-delay 2s --restart-window 9s
        --health-timeout 1s --health-start-period 7s --health-start-interval 2s
        --update-delay 3s --update-monitor 4s --update-failure-action rollback --update-max-failure-ratio 0.25
        --rollback-parallelism 3 --rollback-delay 6s --rollback-failure-action continue
        --rollback-max-failure-ratio 0.5 --rollback-order start-first
        --mount type=bind,src=/a,dst=/b,ro,bind-propagation=rslave,bind-recursive=disabled
        --mount src=v,dst=/v,volume-nocopy,volume-subpath=s,volume-label=k=v,volume-driver=local,volume-opt=type=nfs
        --mount type=tmpfs,dst=/t,tmpfs-size=1k,tmpfs-mode=700
        --oom-score-adj -500 web:1 serve"#;
    let want: Value = serde_json::from_str(include_str!("golden/every_part.json")).unwrap();
    let id = "0000000000000000000000001";
    let file = |text: &str| FileReference::parse(text).unwrap();
    let resolved = Resolved {
        networks: vec![network(&format!("name={id},alias=www,driver-opt=a=b")).unwrap()],
        secrets: vec![file("src=key,target=tls,uid=1,gid=2,mode=0400").secret(id)],
        configs: vec![file("site").config(id)],
        ..Resolved::default()
    };
    let spec = parse::<Create>(&words(flags)).args.body(&resolved).unwrap();
    assert_eq!(json!(spec), want);
    assert_eq!(updated(&want, "--detach"), want);
}

#[test]
fn an_update_keeps_the_fields_of_a_newer_daemon() {
    let spec = |pids: u8, mounts: Value| {
        json!({"New": 1, "TaskTemplate": {
            "ContainerSpec": {"Mounts": mounts},
            "Resources": {"Limits": {"Pids": pids, "New": 2}},
        }})
    };
    let kept = json!({"Target": "/b", "New": 3});
    let before = spec(5, json!([{"Target": "/a", "New": 4}, kept]));
    assert_eq!(
        updated(&before, "--limit-pids 6 --mount-rm /a"),
        spec(6, json!([kept]))
    );
}

#[test]
fn modes() {
    assert_eq!(
        created(&words("--mode global web")).unwrap()["Mode"],
        json!({"Global": {}})
    );
    assert_eq!(
        created(&words(
            "--mode replicated-job --replicas 5 --max-concurrent 2 web"
        ))
        .unwrap()["Mode"],
        json!({"ReplicatedJob": {"TotalCompletions": 5, "MaxConcurrent": 2}})
    );
    assert!(created(&words("--mode global --replicas 2 web")).is_err());
    assert!(created(&words("--max-concurrent 2 web")).is_err());
    assert!(created(&words("--endpoint-mode dnsrr -p 80:80 web")).is_err());
    assert!(created(&words("--no-healthcheck --health-cmd x web")).is_err());
}

#[test]
fn an_update_changes_what_its_flags_say_and_nothing_else() {
    let before = created(&words(
        "--name web -e A=1 -e B=2 -l x=1 --replicas 3 -p 8080:80 --mount target=/a,source=a
         --constraint node.role==worker --cap-add NET_ADMIN --host db:10.0.0.1 web:1",
    ))
    .unwrap();
    assert_eq!(updated(&before, "--detach"), before);
    let flags = r#"
        --image web:2 --args "serve -v" --env-add A=9 --env-add C=3 --env-rm B --label-rm x --label-add y=2
        --publish-rm 80 --publish-add 8081:81 --mount-add target=/a,source=b --mount-add target=/c --replicas 0
        --constraint-rm node.role==worker --constraint-add node.role==manager --cap-drop NET_ADMIN --host-rm db:10.0.0.1
        --force --tty=false --update-delay 1s --no-healthcheck"#;
    let want: Value = serde_json::from_str(include_str!("golden/updated.json")).unwrap();
    assert_eq!(updated(&before, flags), want);
}

#[test]
fn a_host_is_removed_by_its_name() {
    let hosts = "--host db:10.0.0.1 --host db:10.0.0.2 --host web:10.0.0.1 web:1";
    let after = updated(&created(&words(hosts)).unwrap(), "--host-rm db");
    assert_eq!(
        after["TaskTemplate"]["ContainerSpec"]["Hosts"],
        json!(["10.0.0.1 web"])
    );
}

#[test]
fn an_update_says_what_is_wrong_with_a_variable() {
    let body = created(&words("-e A=1 web")).unwrap();
    let refused = try_update(&body, "--env-add =x", &Resolved::default()).unwrap_err();
    assert_eq!(refused.to_string(), "invalid environment variable: =x");
}

#[test]
fn networks_and_files_come_and_go() {
    let before = json!({"TaskTemplate": {"Networks": [{"Target": "n1"}, {"Target": "n2"}], "ContainerSpec": {"Secrets": [
        {"SecretID": "s1", "SecretName": "old", "File": {"Name": "key"}}, {"SecretID": "s2", "SecretName": "other", "File": {"Name": "other"}}]}}});
    let resolved = Resolved {
        networks: vec![typed(json!({"Target": "n3"}))],
        removed_networks: vec!["n1".to_owned()],
        secrets: vec![typed(
            json!({"SecretID": "s3", "SecretName": "new", "File": {"Name": "key"}}),
        )],
        ..Resolved::default()
    };
    let body = try_update(&before, "--secret-rm other", &resolved).unwrap();
    assert_eq!(
        body["TaskTemplate"]["Networks"],
        json!([{"Target": "n2"}, {"Target": "n3"}])
    );
    assert_eq!(
        body["TaskTemplate"]["ContainerSpec"]["Secrets"],
        json!(resolved.secrets)
    );
}

#[test]
fn networks_beside_the_template_come_and_go_too() {
    let before = json!({"Name": "web", "Networks": [{"Target": "n1", "Aliases": ["a"]}, {"Target": "n2"}],
        "TaskTemplate": {"ContainerSpec": {}}});
    let change = |before: &Value, added: &[&str], removed: &[&str]| {
        let resolved = Resolved {
            networks: added
                .iter()
                .map(|target| network(target).unwrap())
                .collect(),
            removed_networks: removed.iter().map(|&target| target.to_owned()).collect(),
            ..Resolved::default()
        };
        try_update(before, "", &resolved).unwrap()
    };
    let with = |networks: Value| json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {}, "Networks": networks}});
    let n1 = json!({"Target": "n1", "Aliases": ["a"]});
    let n2 = json!({"Target": "n2"});
    let n3 = json!({"Target": "n3"});
    assert_eq!(change(&before, &["n3"], &[]), with(json!([n1, n2, n3])));
    assert_eq!(change(&before, &[], &["n1"]), with(json!([n2])));
    assert_eq!(
        change(&before, &[], &["n1", "n2"]),
        json!({"Name": "web", "TaskTemplate": {"ContainerSpec": {}}})
    );
    assert_eq!(
        change(&before, &[], &[]),
        before,
        "an update without network flags keeps the networks outside of the template"
    );
    let mut both = before.clone();
    both["TaskTemplate"]["Networks"] = json!([{"Target": "n2"}]);
    assert_eq!(
        change(&both, &["n3"], &[]),
        with(json!([n2, n3])),
        "the networks of the template replace the others"
    );
}

#[test]
fn an_update_removes_no_more_than_it_should() {
    let flags = "--cap-add NET_ADMIN -p 8100:70 -p mode=host,published=9000,target=70 web";
    let mut before = created(&words(flags)).unwrap();
    let after = updated(&before, "--cap-add reset --cap-add KILL --publish-rm 70");
    assert_eq!(
        after["TaskTemplate"]["ContainerSpec"]["CapabilityAdd"],
        json!(["CAP_KILL"])
    );
    assert_eq!(
        after["EndpointSpec"]["Ports"],
        json!([before["EndpointSpec"]["Ports"][1]])
    );
    assert_eq!(
        updated(&after, "--publish-rm 70")["EndpointSpec"]["Ports"],
        Value::Null
    );

    let networks = json!([{"Target": "n", "Aliases": ["api"]}]);
    before["TaskTemplate"]["Networks"] = networks.clone();
    let resolved = Resolved {
        networks: vec![typed(json!({"Target": "n"}))],
        ..Resolved::default()
    };
    let after = try_update(&before, "--network-add n", &resolved).unwrap();
    assert_eq!(after["TaskTemplate"]["Networks"], networks);
}

#[test]
fn flags_work_on_specs_of_other_clients() {
    let container = json!({
        "Env": ["A=1", "B=2", "A=3"], "CapabilityDrop": ["NET_RAW"], "Hosts": ["10.0.0.1 db db2"]
    });
    let before =
        json!({"TaskTemplate": {"ContainerSpec": container, "LogDriver": {"Name": "local"}}});
    let after = updated(
        &before,
        "--env-add A=9 --cap-add NET_RAW --host-rm db --log-driver ''",
    );
    let container = json!({
        "Env": ["A=9", "B=2"], "Hosts": ["10.0.0.1 db2"]
    });
    assert_eq!(
        after["TaskTemplate"],
        json!({"ContainerSpec": container, "LogDriver": {"Name": "local"}})
    );
    assert_eq!(updated(&before, "--rollback -dq"), before);
}

#[test]
fn ports_and_ulimits_have_the_forms_of_docker() {
    let flags = "-p :81:80/ -p 9000-9002:90 --ulimit nofile=1 --ulimit nofile=2 web";
    let body = created(&words(flags)).unwrap();
    let ports = body["EndpointSpec"]["Ports"].as_array().unwrap().iter();
    let published: Value = ports.map(|port| port["PublishedPort"].clone()).collect();
    assert_eq!(published, json!([81, 9000, 9001, 9002]));
    let limits = json!([{"Name": "nofile", "Soft": 2, "Hard": 2}]);
    assert_eq!(body["TaskTemplate"]["ContainerSpec"]["Ulimits"], limits);
}

#[test]
fn the_platforms_of_a_new_image_replace_those_of_the_old_one() {
    let placed = |platforms: Value| -> ServiceSpec {
        typed(json!({"TaskTemplate": {"Placement": {"Platforms": platforms}}}))
    };
    let mut body = placed(json!([{"Architecture": "arm64", "OS": "linux"}]));
    let found = ["amd64", "arm"].map(|name| json!({"architecture": name, "os": "linux"}));
    super::set_platforms(&mut body, &typed(json!({ "Platforms": found })));
    let wanted = ["amd64", ""].map(|name| json!({"Architecture": name, "OS": "linux"}));
    assert_eq!(body, placed(json!(wanted)));
    super::set_platforms(&mut body, &typed(json!({})));
    assert_eq!(body, placed(json!([])));
}

#[test]
fn options_of_run_are_labels_that_an_update_replaces_or_removes() {
    let before = created(&words(
        "--privileged --device /dev/a --device /dev/b:r --shm-size 1g busybox",
    ))
    .unwrap();
    assert_eq!(before["Labels"]["shoal.privileged"], "true");
    assert_eq!(before["Labels"]["shoal.device"], "/dev/a,/dev/b:r");
    let after = try_update(
        &before,
        "--privileged=false --device ''",
        &Resolved::default(),
    )
    .unwrap();
    assert_eq!(
        after["Labels"],
        json!({"shoal.privileged": "false", "shoal.shm-size": "1g"})
    );
}
