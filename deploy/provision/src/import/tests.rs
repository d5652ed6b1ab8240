use std::collections::BTreeMap;

use serde::de::DeserializeOwned;
use serde_json::{Value, json};
use shoal_api_types::{ServiceSpec, Task};

use super::*;

fn typed<T: DeserializeOwned>(value: Value) -> T {
    serde_json::from_value(value).unwrap()
}

/// Returns the machines `n0` to `n2`, which are the nodes `d0`… in Docker and `s0`… in Shoal.
fn machines() -> Survey {
    let mut survey = Survey {
        ..Survey::default()
    };
    for index in 0..3 {
        let node = |id: &str| {
            typed(json!({
                "ID": id,
                "Spec": {"Role": "worker", "Availability": "active"},
                "Description": {"Hostname": format!("n{index}")},
                "Status": {"State": "ready"},
            }))
        };
        let pair = NodePair {
            hostname: format!("n{index}"),
            docker_id: format!("d{index}"),
            shoal_id: format!("s{index}"),
        };
        survey.docker.nodes.push(node(&pair.docker_id));
        survey.shoal.nodes.push(node(&pair.shoal_id));
        survey.machines.push(Machine {
            node: pair,
            ..Machine::default()
        });
    }
    survey
}

/// Returns the spec of `STACK_NAME`.
fn spec(name: &str, replicas: u64, container: Value) -> Value {
    json!({
        "Name": name,
        "Labels": {"com.docker.stack.namespace": name.split('_').next()},
        "Mode": {"Replicated": {"Replicas": replicas}},
        "TaskTemplate": {"ContainerSpec": container},
    })
}

fn with_volume(name: &str, replicas: u64, source: &str) -> Value {
    let mount = json!({"Type": "volume", "Source": source, "Target": "/data"});
    spec(name, replicas, json!({"Image": "db:1", "Mounts": [mount]}))
}

fn task(service: &str, slot: u64, node: usize) -> Task {
    typed(json!({
        "ServiceID": service,
        "Slot": slot,
        "NodeID": format!("d{node}"),
        "DesiredState": "running",
        "Status": {"State": "running", "ContainerStatus": {"ContainerID": format!("{service}.{slot}")}},
    }))
}

impl Survey {
    /// Adds a Docker service, whose id is its name, with a running task on each of these nodes.
    fn deploy(&mut self, spec: Value, nodes: &[usize]) {
        let name = spec["Name"].as_str().unwrap().to_owned();
        let service = Document::new(json!({"ID": name, "Spec": spec}));
        self.docker.services.push(service.unwrap());
        let tasks = nodes.iter().zip(1..);
        let tasks = tasks.map(|(node, slot)| task(&name, slot, *node));
        self.docker.tasks.extend(tasks);
    }

    fn add_volume(&mut self, name: &str, nodes: &[usize]) {
        for node in nodes {
            let volume = typed(json!({"Name": name, "Driver": "local"}));
            self.machines[*node].docker_volumes.push(volume);
        }
    }

    fn group(&self) -> Group {
        self.group_with(&Options::default())
    }

    fn group_with(&self, options: &Options) -> Group {
        let mut groups = plan(self, &Journal::default(), options).unwrap().groups;
        assert_eq!(groups.len(), 1);
        groups.remove(0)
    }

    #[track_caller]
    fn assert_blocked(&self, words: &str) {
        let obstacles = self.group().obstacles;
        assert!(
            obstacles.len() == 1 && obstacles.iter().all(|text| text.contains(words)),
            "{obstacles:?}"
        );
    }
}

fn copies(group: &Group) -> Vec<String> {
    let volumes = group.cutover.volumes.iter();
    Vec::from_iter(volumes.map(|copy| format!("{}@{}", copy.name, copy.node.hostname)))
}

fn database() -> Survey {
    let mut survey = machines();
    survey.deploy(with_volume("shop_db", 1, "rows"), &[1]);
    survey.add_volume("rows", &[1]);
    survey
}

#[test]
fn of_namesakes_the_volume_of_the_running_task_is_copied() {
    let mut survey = database();
    survey.add_volume("rows", &[0]);
    let mut failed = task("shop_db", 1, 0);
    failed.status.state = "failed".into();
    failed.meta.created_at = "2030-01-01T00:00:00Z".into();
    survey.docker.tasks.push(failed);

    let plan = "shop:
  service  shop_db on n1
  image    db:1
  volume   rows on n1
  note     shop_db will wait for a lost node that has its data; to start elsewhere without the data, give a \
service --volume-affinity preferred or none, or the cluster --default-volume-affinity preferred
  note     the volume rows on n0 is not copied, because the tasks use that of another node";
    assert_eq!(survey.group().to_string(), plan);

    survey.docker.tasks[0].status.state = "shutdown".into();
    assert_eq!(copies(&survey.group()), ["rows@n0"]);
}

#[test]
fn volumes_without_a_task_are_all_copied() {
    let mut survey = machines();
    let source = "{{.Service.Name}}-{{ .Task.Slot }}";
    survey.deploy(with_volume("shop_db", 1, source), &[2]);
    survey.add_volume("shop_db-1", &[0, 2]);
    survey.add_volume("shop_db-12", &[0, 1]);
    survey.add_volume("shop_db-old", &[0]);
    let expected = ["shop_db-1@n2", "shop_db-12@n0", "shop_db-12@n1"];
    assert_eq!(copies(&survey.group()), expected);
}

#[test]
fn a_global_service_gets_the_volume_of_each_node() {
    let mut survey = machines();
    let mut global = with_volume("logs_agent", 0, "spool");
    global["Mode"] = json!({"Global": {}});
    survey.deploy(global, &[0]);
    survey.add_volume("spool", &[0, 1]);

    let group = survey.group();
    assert_eq!(copies(&group), ["spool@n0", "spool@n1"]);
    assert_eq!(group.cutover.services[0].homes, []);
}

#[test]
fn a_volume_with_options_is_created_and_not_copied() {
    let mut survey = database();
    let options = BTreeMap::from([("type".to_owned(), "nfs".to_owned())]);
    survey.machines[1].docker_volumes[0].options = Some(options);
    let group = survey.group();
    assert_eq!((copies(&group).len(), group.mounted_volumes.len()), (0, 1));

    survey.machines[1].shoal_volumes = survey.machines[1].docker_volumes.clone();
    assert!(survey.group().is_prepared_by(&group));
    survey.machines[1].shoal_volumes[0].options = None;
    survey.assert_blocked("other options");
}

#[test]
fn a_namesake_with_options_blocks_a_copy_only_on_its_own_machine() {
    let mut survey = database();
    let share = json!({"Name": "rows", "Options": {"type": "nfs"}});
    survey.machines[0].shoal_volumes = vec![typed(share.clone())];
    assert!(survey.group().obstacles.is_empty());
    survey.machines[1].shoal_volumes = vec![typed(share)];
    survey.assert_blocked("volume rows on n1");
}

#[test]
fn each_danger_to_data_blocks_the_stack() {
    let blocks = |words: &str, change: fn(&mut Survey)| {
        let mut survey = database();
        assert!(survey.group().obstacles.is_empty());
        change(&mut survey);
        survey.assert_blocked(words);
    };

    blocks("volume rows on n2, which may have newer data", |survey| {
        survey.machines[2].shoal_volumes = vec![typed(json!({"Name": "rows"}))];
    });
    blocks("volume rows on gone", |survey| {
        survey.cluster_volumes = vec![typed(json!({"Name": "rows", "Node": "gone"}))];
    });
    blocks("the container backup on n1 uses", |survey| {
        let mounts = json!([{"Name": "rows"}]);
        let backup = json!({"Names": ["/backup"], "State": "running", "Mounts": mounts});
        survey.machines[1].containers = vec![typed(backup)];
    });
    blocks("not a ready node of both", |survey| {
        survey.machines.remove(1);
    });
    blocks("not a ready node of both", |survey| {
        survey.docker.nodes[1].status.state = "down".into();
    });
    blocks("n1 takes no tasks", |survey| {
        survey.shoal.nodes[1].spec.availability = "drain".into();
    });
    blocks("--userns-remap", |survey| {
        survey.machines[1].remaps_differently = true;
    });
    blocks("needs the plugin shelf", |survey| {
        survey.machines[1].docker_volumes[0].driver = "shelf".into();
    });
    blocks("already has the service shop_db", |survey| {
        survey.shoal.services = survey.docker.services.clone();
    });
}

#[test]
fn names_of_volumes_that_would_change_block_the_stack() {
    let mut survey = machines();
    survey.deploy(with_volume("shop_db", 1, "rows-{{.Node.ID}}"), &[0]);
    survey.assert_blocked("may get another name");

    let mut survey = machines();
    survey.deploy(with_volume("shop_db", 2, "rows-{{.Task.Slot}}"), &[0, 1]);
    survey.docker.tasks[1].slot = 3;
    survey.assert_blocked("have gaps");
}

#[test]
fn an_anonymous_volume_is_given_up_only_on_request() {
    let mut survey = database();
    let mounts = json!([{"Name": "rows"}, {"Name": "a".repeat(64), "Destination": "/cache"}]);
    survey.machines[1].containers = vec![typed(
        json!({"Id": "shop_db.1", "Mounts": mounts, "State": "exited"}),
    )];
    survey.assert_blocked("anonymous volume at /cache");

    let group = survey.group_with(&Options {
        discards_anonymous_volumes: true,
        ..Options::default()
    });
    assert_eq!((group.obstacles.len(), group.notes.len()), (0, 2));
}

fn on_network(name: &str, id: &str) -> Value {
    let mut spec = spec(name, 1, json!({}));
    spec["TaskTemplate"]["Networks"] = json!([{"Target": id, "Aliases": ["db"]}]);
    spec
}

fn overlay(id: &str, name: &str) -> Network {
    typed(json!({
        "Id": id, "Name": name, "Scope": "swarm", "Driver": "overlay", "Labels": null,
        "IPAM": {"Config": [{"Subnet": "10.0.1.0/24", "Gateway": "10.0.1.1"}]},
        "Options": {"com.docker.network.driver.overlay.vxlanid_list": "4097", "encrypted": ""},
    }))
}

#[test]
fn networks_and_volumes_connect_stacks() {
    let mut survey = database();
    survey.docker.networks = vec![overlay("id1", "front"), overlay("id2", "host")];
    survey.deploy(on_network("proxy_web", "id1"), &[0]);
    survey.deploy(with_volume("backup_cron", 1, "rows"), &[1]);
    survey.deploy(on_network("logs_agent", "id2"), &[0]);
    survey.deploy(on_network("shop_web", "id1"), &[0]);
    survey.deploy(on_network("shop_probe", "id2"), &[0]);

    let titles = |stacks: &[&str]| {
        let options = Options {
            stacks: stacks.iter().map(ToString::to_string).collect(),
            ..Options::default()
        };
        let groups = plan(&survey, &Journal::default(), &options)?.groups;
        Ok::<_, Error>(Vec::from_iter(groups.iter().map(|one| one.cutover.title())))
    };
    assert_eq!(titles(&[]).unwrap(), ["backup, proxy, shop", "logs"]);
    assert_eq!(titles(&["proxy"]).unwrap(), ["backup, proxy, shop"]);
    assert!(matches!(titles(&["shpo"]), Err(Error::UnknownStack(_))));
}

#[test]
fn a_network_keeps_only_the_settings_that_the_user_chose() {
    let mut survey = machines();
    survey.docker.networks = vec![overlay("id1", "front")];
    survey.deploy(on_network("shop_web", "id1"), &[0]);
    let subnets = |survey: &Survey| {
        let network = survey.group().networks.remove(0);
        assert_eq!(json!(network.options), json!({"encrypted": ""}));
        json!(network.ipam.unwrap().config)
    };
    assert_eq!(subnets(&survey)[0]["Gateway"], "10.0.1.1");

    for chosen in [json!([]), json!([{"Subnet": "10.0.1.0/24"}])] {
        let network = json!({"ID": "id1", "Spec": {"IPAMOptions": {"Configs": chosen}}});
        survey.docker.tasks[0].networks_attachments = vec![typed(json!({"Network": network}))];
        assert_eq!(subnets(&survey), chosen);
    }

    survey.shoal.networks = survey.docker.networks.clone();
    survey.is_encryption_port_taken = true;
    survey.assert_blocked("--encryption-port");
    survey.is_encryption_port_taken = false;
    survey.shoal.networks[0].settings.options = None;
    survey.assert_blocked("other settings");
}

#[test]
fn a_cluster_that_encrypts_all_networks_needs_a_port_beside_docker() {
    let mut survey = machines();
    survey.docker.networks = vec![overlay("id1", "front")];
    survey.docker.networks[0].settings.options = None;
    survey.deploy(on_network("shop_web", "id1"), &[0]);
    survey.is_encryption_port_taken = true;
    assert_eq!(survey.group().networks.len(), 1);

    survey.shoal.networks = vec![overlay("id2", "ingress")];
    survey.shoal.networks[0].settings.ingress = true;
    survey.assert_blocked("--encryption-port 7947");
}

#[test]
fn a_spec_gets_shoals_names_and_keeps_unknown_members() {
    let mut survey = machines();
    survey.docker.networks = vec![overlay("id1", "front")];
    let mut given = on_network("shop_web", "id1");
    given["TaskTemplate"]["New"] = json!(1);
    given["TaskTemplate"]["Placement"] = json!({"Constraints": ["node.id != d2", "a.b==d2"]});
    given["EndpointSpec"] = json!({"Ports": [{"TargetPort": 80}]});
    let endpoint = json!({"Ports": [{"TargetPort": 80, "PublishedPort": 30_002}]});
    let service = Document::new(json!({"Spec": given, "Endpoint": endpoint}));
    survey.docker.services.push(service.unwrap());

    let mut expected = given.clone();
    expected["TaskTemplate"]["Networks"][0]["Target"] = json!("front");
    expected["TaskTemplate"]["Placement"]["Constraints"][0] = json!("node.id!=s2");
    expected["EndpointSpec"]["Ports"][0]["PublishedPort"] = json!(30_002);
    let mut cutover = survey.group().cutover;
    assert_eq!(Vec::from_iter(cutover.published_ports()), ["30002/tcp"]);
    let moved = cutover.services.remove(0);
    assert_eq!((moved.docker_spec, moved.shoal_spec), (given, expected));
}

#[test]
fn constraints_must_hold_on_the_node_with_the_data() {
    let mut survey = machines();
    let mut spec = with_volume("shop_db", 1, "rows");
    let constraints = ["node.labels.disk==ssd", "node.role != manager"];
    spec["TaskTemplate"]["Placement"] = json!({"Constraints": constraints});
    survey.deploy(spec, &[1]);
    survey.docker.nodes[1].spec.labels = typed(json!({"disk": "ssd"}));

    let plan = plan(&survey, &Journal::default(), &Options::default()).unwrap();
    assert_eq!(json!(plan.labels[0].1), json!({"disk": "ssd"}));
    assert!(plan.groups[0].obstacles.is_empty());

    survey.shoal.nodes[1].spec.role = "manager".into();
    survey.assert_blocked("n1 does not match `node.role != manager`");
    survey.shoal.nodes[1].spec.labels = typed(json!({"disk": "slow"}));
    survey.assert_blocked("n1 does not match `node.labels.disk==ssd`");
}

#[test]
fn secrets_are_read_only_on_request_and_only_if_they_are_plain() {
    let mut survey = machines();
    let container = json!({"Secrets": [{"SecretID": "a"}], "Configs": [{"ConfigID": "b"}]});
    survey.deploy(spec("shop_web", 1, container), &[0]);
    survey.docker.secrets = vec![typed(json!({"ID": "a", "Spec": {"Name": "key"}}))];
    survey.docker.configs = vec![typed(
        json!({"ID": "b", "Spec": {"Name": "ini", "Data": "eA=="}}),
    )];
    survey.assert_blocked("add --secrets");

    let reading = Options {
        reads_secrets: true,
        ..Options::default()
    };
    let group = survey.group_with(&reading);
    assert!(group.obstacles.is_empty());
    assert_eq!((group.secrets.len(), group.configs.len()), (1, 1));
    survey.docker.secrets[0].spec.templating = Some(typed(json!({"Name": "golang"})));
    assert_eq!(survey.group_with(&reading).obstacles.len(), 1);

    survey.shoal.secrets = survey.docker.secrets.clone();
    survey.shoal.configs = survey.docker.configs.clone();
    assert!(survey.group().is_prepared_by(&group));
    survey.shoal.configs[0].spec.data = None;
    survey.assert_blocked("config ini with other contents");
}

#[test]
fn a_job_moves_only_when_it_has_ended_and_gets_no_run() {
    let mut survey = machines();
    let mut job = spec("shop_migrate", 0, json!({}));
    job["Mode"] = json!({"ReplicatedJob": {}});
    survey.deploy(job, &[0]);
    survey.assert_blocked("is running");
    survey.docker.tasks[0].status.state = "complete".into();
    let group = survey.group();
    assert!(group.obstacles.is_empty() && group.cutover.services[0].stays_in_docker);
}

fn with_policy(mut spec: Value, condition: &str, attempts: u64) -> Value {
    let policy = json!({"Condition": condition, "MaxAttempts": attempts});
    spec["TaskTemplate"]["RestartPolicy"] = policy;
    spec
}

fn end(task: &mut Task, desired: &str, state: &str) {
    task.desired_state = desired.into();
    task.status.state = state.into();
}

/// Lists the ended tasks of the first service as `SLOT@NODE`, with `!` after a failed one.
fn ended(group: &Group) -> String {
    let tasks = group.cutover.services[0].ended.iter().map(|task| {
        let mark = if task.err.is_empty() { "" } else { "!" };
        format!("{}@{}{mark}", task.slot, task.node_id)
    });
    Vec::from_iter(tasks).join(" ")
}

#[test]
fn a_task_that_docker_would_not_start_again_arrives_ended() {
    for (condition, attempts, desired, state, expected) in [
        ("none", 0, "shutdown", "complete", "1@s1"),
        ("none", 0, "running", "complete", "1@s1"),
        ("none", 0, "shutdown", "failed", "1@s1!"),
        ("none", 0, "shutdown", "shutdown", "1@s1!"),
        ("none", 0, "running", "running", ""),
        ("none", 0, "running", "pending", ""),
        ("on-failure", 0, "shutdown", "complete", "1@s1"),
        ("on-failure", 0, "shutdown", "failed", ""),
        ("on-failure", 3, "shutdown", "failed", "1@s1!"),
        ("on-failure", 3, "running", "failed", ""),
        ("any", 3, "shutdown", "complete", "1@s1"),
        ("any", 3, "shutdown", "shutdown", ""),
        ("any", 0, "shutdown", "complete", ""),
    ] {
        let mut survey = machines();
        let seed = with_policy(spec("shop_seed", 1, json!({})), condition, attempts);
        survey.deploy(seed, &[1]);
        end(&mut survey.docker.tasks[0], desired, state);

        let group = survey.group();
        let has_ended = !expected.is_empty();
        assert_eq!(ended(&group), expected, "{condition} {desired} {state}");
        assert_eq!(group.cutover.services[0].stays_in_docker, has_ended);
        assert_eq!(group.to_string().contains("shop_seed has ended"), has_ended);

        let mut replacement = task("shop_seed", 1, 0);
        end(&mut replacement, "ready", "ready");
        survey.docker.tasks.insert(0, replacement);
        assert_eq!(ended(&survey.group()), "");
    }
}

#[test]
fn ended_slots_keep_their_places_among_the_running_ones() {
    let mut survey = machines();
    let parts = with_policy(with_volume("shop_parts", 4, "rows"), "none", 0);
    survey.deploy(parts, &[0, 1, 2, 0]);
    end(&mut survey.docker.tasks[1], "shutdown", "complete");
    end(&mut survey.docker.tasks[3], "shutdown", "rejected");
    survey.docker.tasks[3].status.container_status = None;

    let group = survey.group();
    let moved = &group.cutover.services[0];
    assert_eq!(ended(&group), "2@s1 4@s0!");
    assert!(group.to_string().contains("has ended in 2 of 4 slots"));
    assert!(!moved.stays_in_docker);

    let homes = moved.homes.iter().map(|home| home.shoal_id.as_str());
    let found = stages(homes, &moved.ended);
    let found = found.iter().map(|one| {
        let paused = Vec::from_iter(one.paused.iter().copied());
        (one.slot, one.replicas, one.allowed.len(), paused)
    });
    let expected = [(1, 3, 2, vec!["s1"]), (3, 4, 3, vec!["s1"])];
    assert_eq!(Vec::from_iter(found), expected);
}

#[test]
fn only_a_global_service_needs_the_nodes_of_its_ended_tasks() {
    let mut seed = with_policy(spec("shop_seed", 2, json!({})), "none", 0);
    let mut survey = machines();
    survey.deploy(seed.clone(), &[0, 2]);
    end(&mut survey.docker.tasks[1], "shutdown", "complete");
    survey.machines.pop();
    assert!(survey.group().obstacles.is_empty());
    assert_eq!(ended(&survey.group()), "2@");

    seed["Mode"] = json!({"Global": {}});
    let mut survey = machines();
    survey.deploy(seed, &[0, 2]);
    survey.docker.tasks.iter_mut().for_each(|one| one.slot = 0);
    end(&mut survey.docker.tasks[1], "shutdown", "complete");
    assert_eq!(ended(&survey.group()), "0@s2");
    survey.machines.pop();
    survey.assert_blocked("has ended on n2");
}

fn journal_of(survey: &Survey, phase: Phase) -> Journal {
    let mut journal = Journal::default();
    journal.put(Record {
        id: "now".into(),
        phase,
        cutover: survey.group().cutover,
    });
    journal
}

#[test]
fn a_record_counts_from_the_first_removed_service() {
    let mut survey = database();
    survey.deploy(spec("shop_web", 1, json!({})), &[0]);
    let journal = journal_of(&survey, Phase::Stopping);
    let after_drop = |survey: &Survey| {
        let mut journal = journal.clone();
        journal.drop_unbegun(&survey.docker);
        let groups = plan(survey, &journal, &Options::default()).unwrap().groups;
        (journal.records.len(), groups.len())
    };
    assert_eq!(after_drop(&survey), (0, 1));
    survey.docker.services.pop();
    assert_eq!(after_drop(&survey), (1, 0));

    let cutover = &journal.records[0].cutover;
    assert_eq!(cutover.changed_service(&survey.docker), None);
    survey.deploy(spec("shop_web", 2, json!({})), &[]);
    assert_eq!(cutover.changed_service(&survey.docker), Some("shop_web"));
}

#[test]
fn an_undo_needs_the_volumes_in_docker() {
    let mut survey = database();
    let cutover = survey.group().cutover;
    assert!(cutover.missing_in_docker(&survey).unwrap().is_empty());
    survey.machines[1].docker_volumes.clear();
    let missing = cutover.missing_in_docker(&survey).unwrap();
    assert_eq!(missing, ["the volume rows on n1"]);
}

#[test]
fn the_stored_journal_stays_readable() {
    let node = json!({"hostname": "n1", "docker_id": "d1", "shoal_id": "s1"});
    let spec = with_volume("shop_db", 1, "rows");
    let service = json!({
        "name": "shop_db", "docker_id": "shop_db", "docker_spec": spec, "shoal_spec": spec,
        "homes": [node], "running_tasks": 1, "is_job": false,
    });
    let volumes = json!([{"name": "rows", "node": node}]);
    let cutover = json!({"stacks": ["shop"], "services": [service], "volumes": volumes});
    let record = json!({"id": "now", "phase": "done", "cutover": cutover});
    let stored: Journal = typed(json!({"serial": 0, "records": [record]}));
    assert_eq!(stored, journal_of(&database(), Phase::Done));
}

/// Tries all ways to put five slots on three nodes.
#[test]
fn each_stage_leaves_exactly_the_home_of_its_slot() {
    let nodes = ["a", "b", "c"].map(str::to_owned);
    let mut original: ServiceSpec = typed(spec("shop_db", 7, json!({})));
    original.task_template.placement = Some(typed(json!({"Constraints": ["x.y==z"]})));

    for number in 0..3_usize.pow(5) {
        let homes = Vec::from_iter((0..5).map(|at| nodes[number / 3_usize.pow(at) % 3].as_str()));
        let mut spec = original.clone();
        for (placed, stage) in stages(homes.clone(), &[]).iter().enumerate() {
            stage.apply(&mut spec, &original, &nodes);
            let placement = spec.task_template.placement.clone().unwrap();
            let is_allowed = |id: &str| !placement.constraints.contains(&format!("node.id!={id}"));
            let has_room = |id: &&String| {
                let count = homes[..placed].iter().filter(|home| **home == *id).count();
                is_allowed(id)
                    && !stage.paused.contains(id.as_str())
                    && (count as u64) < placement.max_replicas
            };
            assert_eq!(
                Vec::from_iter(nodes.iter().filter(has_room)),
                [homes[placed]]
            );
            assert!(homes[..placed].iter().all(|home| is_allowed(home)));
            assert_eq!(spec.mode.replicas(), Some(placed as u64 + 1));
        }
        release(&mut spec, &original);
        assert_eq!(spec, original);
    }
    assert!(
        stages(["b", "a", "c"], &[])
            .iter()
            .all(|one| one.paused.is_empty())
    );
}

#[test]
fn only_an_image_with_a_digest_gets_a_new_tag() {
    let tag = |name: &str| {
        let image = format!("{name}@sha256:{}", "ab".repeat(32));
        imported_tag(&image).map(|(repository, tag)| format!("{repository}:{tag}"))
    };
    assert_eq!(tag("app:1").unwrap(), "app:imported-abababababab");
    assert_eq!(
        tag("hub:5000/app").unwrap(),
        "hub:5000/app:imported-abababababab"
    );
    assert_eq!(imported_tag("app:1"), None);
}
