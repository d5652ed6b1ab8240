use parking_lot::Mutex;
use serde::de::DeserializeOwned;
use serde_json::json;
use shoal_api_types::Vulnerability;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Change;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::object::{Node, NodeState, Service, Task, TaskState};
use shoal_proto::spec::vulnerability::Severity;
use shoal_proto::time::Timestamp;

use super::summary::{Announced, summarize};
use super::survey::{Nodes, Survey};
use super::*;

const NODES: [&str; 6] = ["one", "two", "arm", "mute", "old", "down"];

fn node_id(name: &str) -> NodeId {
    NodeId::from_bits(NODES.iter().position(|node| *node == name).unwrap() as u128)
}

fn node(name: &str) -> Node {
    let mut node = Node {
        id: node_id(name),
        ..Node::default()
    };
    node.status.state = if name == "down" {
        NodeState::Down
    } else {
        NodeState::Ready
    };

    let description = node.description.insert(Default::default());
    description.hostname = name.to_owned();
    description.platform.architecture = if name == "arm" { "arm64" } else { "amd64" }.to_owned();
    node
}

/// A cluster with the service `web`.
struct FakeCluster {
    /// The node of each task, the image in its spec, and the id of the image that it runs.
    tasks: Vec<[&'static str; 3]>,
    questions: Mutex<usize>,
}

impl Nodes for FakeCluster {
    async fn ask<T: DeserializeOwned + Send>(&self, node: NodeId, path: &str) -> Result<T, String> {
        *self.questions.lock() += 1;
        if node == node_id("mute") || path.ends_with("damaged") {
            return Err("no answer".to_owned());
        }

        let own = (1..)
            .zip(&self.tasks)
            .filter(|(_, task)| node_id(task[0]) == node);
        let answer = match path {
            "/tasks/images" => own
                .map(|(id, task)| json!([TaskId::from_bits(id), task[2]]))
                .collect(),
            _ => json!({}),
        };
        Ok(serde_json::from_str(&answer.to_string()).unwrap())
    }
}

impl FakeCluster {
    fn new(tasks: &[[&'static str; 3]]) -> Self {
        Self {
            tasks: tasks.to_vec(),
            questions: Mutex::default(),
        }
    }

    fn store(&self) -> Store {
        let service_id = ServiceId::from_bits(1);
        let mut changes = Vec::from(NODES.map(|name| Change::create(Arc::new(node(name)))));
        changes.push(Change::create(Arc::new(Service {
            id: service_id,
            ..Service::default()
        })));
        for (slot, [node, image, _]) in (1_u64..).zip(&self.tasks) {
            let mut task = Task {
                id: TaskId::from_bits(slot.into()),
                service_id,
                service_name: "web".into(),
                slot,
                node_id: Some(node_id(node)),
                ..Task::default()
            };
            task.status.state = TaskState::Running;
            Arc::make_mut(&mut task.spec).container.image = (*image).to_owned();
            changes.push(Change::create(Arc::new(task)));
        }

        let mut store = Store::new();
        store.apply(1, Timestamp::ZERO, &changes).unwrap();
        store
    }

    /// Returns a line for each image or gap, with its nodes.
    async fn scan(&self, survey: &mut Survey) -> Vec<String> {
        let running = Running::observe(self.store(), BTreeSet::new())
            .await
            .unwrap();
        *survey = survey.renew(&running, self).await;

        let line = |image: ScannedImage| {
            let result = image
                .report
                .gaps
                .first()
                .map_or(&image.id, |gap| &gap.message);
            format!(
                "{}: {result}",
                Vec::from_iter(image.services["web"].clone()).join(" ")
            )
        };
        survey.images(&running).into_iter().map(line).collect()
    }
}

#[tokio::test]
async fn a_digest_needs_its_questions_once_for_each_architecture() {
    let mut cluster = FakeCluster::new(&[
        ["one", "web@1", "a"],
        ["two", "web@1", "a"],
        ["arm", "web@1", "b"],
    ]);
    let mut survey = Survey::default();
    for _ in 0..2 {
        assert_eq!(cluster.scan(&mut survey).await, ["arm: b", "one two: a"]);
        assert_eq!(*cluster.questions.lock(), 4);
        cluster.tasks.push(["two", "web@1", "a"]);
    }

    FakeCluster::new(&[]).scan(&mut survey).await;
    assert!(survey.software("a").is_none());
}

#[tokio::test]
async fn the_tasks_of_one_service_and_of_one_tag_can_differ() {
    let cluster = FakeCluster::new(&[
        ["one", "web", "a"],
        ["one", "web", "b"],
        ["two", "web", "a"],
        ["two", "web@1", "c"],
    ]);
    assert_eq!(
        cluster.scan(&mut Survey::default()).await,
        ["one: b", "one two: a", "two: c"]
    );
    assert_eq!(*cluster.questions.lock(), 2 + 3);
}

#[tokio::test]
async fn nodes_without_an_answer_are_gaps_and_others_answer_for_their_digest() {
    let cluster = FakeCluster::new(&[
        ["mute", "web@1", "a"],
        ["one", "web@1", "a"],
        ["two", "web", "damaged"],
        ["down", "web", "b"],
    ]);
    assert_eq!(
        cluster.scan(&mut Survey::default()).await,
        [
            "down: not checked: node down is down",
            "mute one: a",
            "mute two: not checked: no answer",
        ]
    );
}

fn image(vulnerabilities: &[(&str, Severity)]) -> ScannedImage {
    let mut image = ScannedImage::default();
    image.services.insert("web".to_owned(), BTreeSet::new());
    for (id, severity) in vulnerabilities {
        image.report.vulnerabilities.push(Vulnerability {
            id: (*id).to_owned(),
            package: format!("lib{id}"),
            severity: *severity,
            ..Vulnerability::default()
        });
    }
    image
}

const A: (&str, Severity) = ("a", Severity::Low);
const B: (&str, Severity) = ("b", Severity::High);

#[test]
fn a_service_counts_each_vulnerability_without_an_exception_once() {
    let mut old = image(&[A, B]);
    old.report.vulnerabilities[0].excepted_until = Some("2031".to_owned());
    let exposure = summarize(&[old, image(&[B])]);

    let counts = &exposure.services[0].counts;
    assert_eq!((counts[&Severity::Low], counts[&Severity::High]), (0, 1));
    assert_eq!(exposure.vulnerabilities.len(), 1);
}

#[test]
fn a_service_has_each_note_of_its_images_once() {
    let mut noted = image(&[]);
    noted.report.notes.push("a note".to_owned());
    let exposure = summarize(&[noted.clone(), noted]);
    assert_eq!(exposure.services[0].notes, ["a note"]);
}

#[test]
fn events_name_only_new_and_raised_vulnerabilities() {
    let unchecked = ScannedImage {
        report: not_checked("down"),
        ..image(&[])
    };
    let mut announced = Announced::default();
    for (image, expected) in [
        (Some(image(&[A, B])), Some("b,a")),
        (Some(unchecked), None),
        (None, None),
        (Some(image(&[A])), None),
        (Some(image(&[A, B])), Some("b")),
        (Some(image(&[("a", Severity::High), B])), Some("a")),
    ] {
        let idle = Vec::from_iter(image.is_none().then(|| "web".to_owned()));
        let events = announced.update(image.as_slice(), &idle);
        assert_eq!(events.first().map(|event| &*event["ids"]), expected);
    }
}

#[test]
fn a_search_finds_packages_by_their_source() {
    let software = serde_json::from_value(json!({"Packages": [
        {"Kind": "debian", "Name": "liba", "Version": "1", "Path": ""},
        {"Kind": "debian", "Name": "libb", "Version": "1", "Path": "",
         "Source": {"Name": "open-kelp", "Version": "1"}},
    ]}));
    let mut found = image(&[A, B]);
    Selection::new(Vec::new(), &["N_Kelp".to_owned()]).apply(&software.unwrap(), &mut found);

    assert_eq!(found.packages.len(), 1);
    assert_eq!(found.report, image(&[B]).report);
}
