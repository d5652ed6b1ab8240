use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::*;
use crate::Project;

/// Returns a project in which the service `web` has these keys.
fn project(keys: &str) -> Project {
    let text = format!(
        "services: {{db: {{image: db}}, web: {{image: web, {keys}}}}}
volumes: {{data: {{}}}}
networks: {{back: {{internal: true}}, front: {{}}}}
configs: {{one: {{content: a}}, two: {{content: b}}, disk: {{file: ./site}}}}
secrets: {{token: {{environment: TOKEN}}}}"
    );
    Project::from_text("shop", &text).unwrap()
}

fn resolved<'a>(
    project: &'a Project,
    service: &'a str,
    image_id: &str,
    containers: &[Container],
) -> Template<'a> {
    let network_ids = &BTreeMap::new();
    let surroundings = Surroundings {
        image_id,
        network_ids,
        containers,
    };
    Template::new(project, service)
        .unwrap()
        .resolve(surroundings)
        .unwrap()
}

fn web(project: &Project) -> Template<'_> {
    resolved(project, "web", "image", &[])
}

fn running(template: &Template<'_>, number: u32) -> Container {
    let request = template.replica(number);
    Container::new(json!({
        "Id": format!("{}{number}", template.name),
        "Names": ["/other/alias", format!("/{}", template.container_name(number))],
        "State": "running",
        "Labels": request["Labels"],
        "NetworkSettings": {"Networks": request["NetworkingConfig"]["EndpointsConfig"]},
    }))
}

#[test]
fn keys_without_an_effect_are_reported() {
    assert_eq!(TARGET.unknown_paths(), [""; 0]);
    let project = project("deploy: {replicas: 2, placement: {constraints: [a==b]}}");
    let warnings = TARGET.check(&project).unwrap();
    assert_eq!(warnings.len(), 1, "{warnings:?}");
    assert!(warnings[0].message.contains("deploy.placement"));
}

/// Any other request for the same file replaces the users' containers after an upgrade.
#[test]
fn a_service_becomes_a_request() {
    let project = project(
        "entrypoint: [], init: false, cpus: 0.5, stop_grace_period: 1500ms, environment: [A=1], \
         ports: ['127.0.0.1:8080:80'], extra_hosts: ['six=::1'], configs: [disk], \
         volumes: ['data:/data', './src:/src:ro', /cache], \
         networks: {back: {}, front: {priority: 1, aliases: [www]}}",
    );
    let expected = json!({
        "Image": "web",
        "AttachStdout": true,
        "AttachStderr": true,
        "Entrypoint": [],
        "Env": ["A=1"],
        "StopTimeout": 2,
        "ExposedPorts": {"80/tcp": {}},
        "HostConfig": {
            "Init": false,
            "NanoCpus": 500_000_000,
            "NetworkMode": "shop_front",
            "ExtraHosts": ["six:::1"],
            "PortBindings": {"80/tcp": [{"HostIp": "127.0.0.1", "HostPort": "8080"}]},
            "Binds": ["/shop/src:/src:ro"],
            "Mounts": [
                {"Type": "volume", "Source": "shop_data", "Target": "/data"},
                {"Type": "volume", "Target": "/cache"},
                {"Type": "bind", "Source": "/shop/site", "Target": "/disk", "ReadOnly": true},
            ],
        },
        "NetworkingConfig": {"EndpointsConfig": {
            "shop_back": {"Aliases": ["web"]},
            "shop_front": {"Aliases": ["web", "www"]},
        }},
    });
    assert_eq!(Template::new(&project, "web").unwrap().request, expected);
}

#[test]
fn impossible_services_are_refused_with_a_position() {
    for (keys, expected) in [
        ("secrets: [token]", "TOKEN is not set"),
        ("configs: [{source: one, uid: me}]", "must be numbers"),
        ("volumes: [{type: npipe, source: a, target: /a}]", "types"),
    ] {
        let error = Template::new(&project(keys), "web").unwrap_err();
        assert!(error.message.contains(expected), "{error}");
        assert!(error.position.is_some(), "{error}");
    }
}

#[test]
fn the_daemon_mounts_the_files_that_a_bind_or_a_copy_cannot_provide() {
    let files = |keys: &str| {
        let mut project = project(keys);
        project
            .environment
            .insert("TOKEN".to_owned(), "sesame".to_owned());
        Value::from(own_files(&project, "web").unwrap())
    };
    assert_eq!(files("configs: [disk, one]"), json!([]));
    assert_eq!(files("configs: [{source: disk, uid: me}]"), json!([]));
    assert_eq!(
        files("configs: [{source: disk, uid: '7'}]"),
        json!([{"Path": "/disk", "UID": 7, "GID": 0, "Mode": 0o444}])
    );
    assert_eq!(files("secrets: [token]")[0]["Content"], "sesame");
    assert_eq!(files("configs: [one], read_only: true")[0]["Content"], "a");

    let [before, after] =
        ["7", "8"].map(|id| project(&format!("configs: [{{source: disk, gid: '{id}'}}]")));
    assert!(!web(&after).matches(&running(&web(&before), 1)));
}

#[test]
fn the_restart_policy_of_deploy_wins() {
    for (policy, expected) in [
        ("condition: none", "no"),
        ("condition: any", "always"),
        ("max_attempts: 3", "on-failure:3"),
    ] {
        let keys = format!("restart: unless-stopped, deploy: {{restart_policy: {{{policy}}}}}");
        assert_eq!(web(&project(&keys)).restart_policy().unwrap(), expected);
    }
}

#[test]
fn only_changes_of_the_container_replace_it() {
    let keys = "configs: [{source: one, target: /a}]";
    let old = running(&web(&project(keys)), 1);
    assert_eq!(old.short_name(), "web-1");
    for (more, stays) in [
        ("scale: 3", true),
        ("depends_on: [db]", true),
        ("pull_policy: always", true),
        ("user: me", false),
        ("container_name: site", false),
    ] {
        let project = project(&format!("{keys}, {more}"));
        assert_eq!(web(&project).matches(&old), stays, "{more}");
    }
    assert!(!web(&project(&keys.replace("one", "two"))).matches(&old));
    assert!(!resolved(&project(keys), "web", "newer", &[]).matches(&old));

    let mut disconnected = old;
    disconnected.summary["NetworkSettings"] = Value::Null;
    assert!(!web(&project(keys)).matches(&disconnected));
}

#[test]
fn a_container_follows_the_one_that_it_joins() {
    let project = project("network_mode: 'service:db', volumes_from: ['db:ro']");
    let db = resolved(&project, "db", "image", &[]);
    let before = resolved(&project, "web", "image", &[running(&db, 1)]);
    assert_eq!(before.references(), ["db", "db"]);
    assert_eq!(before.request["HostConfig"]["NetworkMode"], "container:db1");
    assert_eq!(before.request["HostConfig"]["VolumesFrom"][0], "db1:ro");

    let after = resolved(&project, "web", "image", &[running(&db, 2)]);
    assert!(!after.matches(&running(&before, 1)));
}

#[test]
fn an_interrupted_replacement_is_finished_or_undone() {
    let before = project("user: old");
    let after = project("user: new");
    let mut new = running(&web(&after), 1);
    new.name.insert_str(0, "temporary_");
    new.state = "created".to_owned();
    let both = [new, running(&web(&before), 1)];
    let [new, old] = &both;

    for (project, recreate, surplus, step) in [
        (&after, Recreate::Changed, old, Step::Rename(new)),
        (&after, Recreate::Never, new, Step::Keep(old)),
        (&before, Recreate::Changed, new, Step::Keep(old)),
        (&before, Recreate::Always, new, Step::Replace(old)),
    ] {
        let plan = plan(&web(project), 1, recreate, &both);
        assert_eq!((plan.surplus, plan.steps), (vec![surplus], vec![step]));
    }
}

#[test]
fn every_set_of_containers_converges_in_one_plan() {
    let projects = [project("user: old"), project("user: new")];
    let wanted = web(&projects[1]);
    let candidates = projects
        .iter()
        .flat_map(|one| [1, 2, 4].map(|n| running(&web(one), n)));
    let candidates = Vec::from_iter(candidates);

    for (subset, replicas) in (0..64).flat_map(|subset| (0..5).map(move |count| (subset, count))) {
        let chosen = (0..6).filter(|bit| subset & (1 << bit) != 0);
        let before = Vec::from_iter(chosen.map(|bit: usize| candidates[bit].clone()));
        let first = plan(&wanted, replicas, Recreate::Changed, &before);
        let created = first
            .steps
            .iter()
            .filter(|step| matches!(step, Step::Create(_)));
        assert_eq!(
            before.len() + created.count() - first.surplus.len(),
            replicas
        );

        let after = Vec::from_iter(first.steps.iter().map(|step| match *step {
            Step::Keep(old) => old.clone(),
            Step::Rename(old) | Step::Replace(old) => running(&wanted, old.number),
            Step::Create(number) => running(&wanted, number),
        }));
        let second = plan(&wanted, replicas, Recreate::Changed, &after);
        assert_eq!(second.steps, Vec::from_iter(after.iter().map(Step::Keep)));
    }
}

#[test]
fn only_anonymous_mounts_inherit_volumes() {
    let project = project("volumes: [/file/, 'data:/named', './src:/bound']");
    let mut old = running(&web(&project), 1);
    let mount = |name| json!({"Type": "volume", "Name": name, "Destination": format!("/{name}")});
    old.summary["Mounts"] = json!(["file", "image", "named", "bound", "shared", "gone"].map(mount));
    let volumes = json!({"image/": {}, "/named": {}, "/bound": {}, "/shared": {}});
    let image = json!({"Config": {"Volumes": volumes}});
    let other = json!({"Mounts": [{"Destination": "/shared"}]});

    let mut request = web(&project).replica(1);
    inherit_volumes(&mut request, &old, &image, &[other]);
    let mounts = request["HostConfig"]["Mounts"].as_array().unwrap();
    let sources = Value::from_iter(mounts.iter().map(|mount| mount["Source"].clone()));
    assert_eq!(sources, json!(["file", "shop_data", "image"]));
    assert_eq!(request["Labels"][label::INHERITED_VOLUMES], "file,image");
}

#[test]
fn labels_keep_the_dependencies() {
    let project = project("depends_on: {db: {condition: service_healthy, restart: true}}");
    let container = running(&web(&project), 1);
    assert_eq!(
        container.label(label::DEPENDS_ON),
        "db:service_healthy:true"
    );
    assert_eq!(
        services_of(&[container])["web"].depends_on,
        project.services["web"].depends_on
    );
}

#[test]
fn changed_networks_and_volumes_are_noticed() {
    let project = project("networks: [back], volumes: ['data:/data']");
    let mut network = project.networks["back"].clone();
    let own = resource::network_request("shop", "back", &network);
    for existing in [own, json!({"Driver": "bridge", "Internal": true})] {
        for internal in [true, false] {
            network.internal = internal;
            assert_eq!(resource::network_matches(&network, &existing), internal);
        }
    }

    let volume = &project.volumes["data"];
    assert!(resource::volume_matches(
        volume,
        &json!({"Driver": "local"})
    ));
    let shared = json!({"Driver": "local", "Options": {"type": "nfs"}});
    assert!(!resource::volume_matches(volume, &shared));
}

#[test]
fn a_wait_ends_when_the_goal_is_reached_or_out_of_reach() {
    for (goal, status, code, health, expected) in [
        (Goal::Healthy, "running", 0, "starting", Ok(false)),
        (Goal::Healthy, "running", 0, "healthy", Ok(true)),
        (Goal::Healthy, "running", 0, "", Err("has no health check")),
        (
            Goal::Healthy,
            "exited",
            0,
            "healthy",
            Err("exited with code 0"),
        ),
        (Goal::Completed, "created", 0, "", Err("has not started")),
        (Goal::Completed, "restarting", 1, "", Ok(false)),
        (Goal::Completed, "exited", 0, "", Ok(true)),
        (Goal::Completed, "exited", 3, "", Err("exited with code 3")),
        (Goal::Ready, "running", 0, "", Ok(true)),
        (Goal::Ready, "running", 0, "unhealthy", Err("is unhealthy")),
        (Goal::Ready, "restarting", 1, "", Err("exited with code 1")),
    ] {
        let test = if health.is_empty() { "NONE" } else { "CMD" };
        let container = json!({
            "Config": {"Healthcheck": {"Test": [test]}},
            "State": {"Status": status, "ExitCode": code, "Health": {"Status": health}},
        });
        let expected = expected.map_err(str::to_owned);
        assert_eq!(
            goal.is_reached(&container),
            expected,
            "{goal:?} {container}"
        );
    }
}
