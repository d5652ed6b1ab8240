//! An existing container of a project.

use std::collections::BTreeMap;

use serde_json::Value;

use super::json::{items, text};
use super::label;
use crate::model::{Condition, Dependency, Service};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Container {
    pub id: String,
    pub name: String,
    pub service: String,
    /// The number of the replica; 0 if the container has none.
    pub number: u32,
    /// `compose run` has created the container.
    pub is_one_off: bool,
    /// The API's word, such as `created`, `running` or `exited`.
    pub state: String,
    /// The entry in the API's list of containers.
    pub summary: Value,
}

impl Container {
    pub fn new(summary: Value) -> Self {
        let labels = &summary["Labels"];
        // Each link to the container adds a name of the form `/OTHER/ALIAS`.
        let name = items(&summary["Names"])
            .iter()
            .map(|name| text(name).trim_start_matches('/'))
            .find(|name| !name.contains('/'));

        Self {
            id: text(&summary["Id"]).to_owned(),
            name: name.unwrap_or_default().to_owned(),
            service: text(&labels[label::SERVICE]).to_owned(),
            number: text(&labels[label::NUMBER]).parse().unwrap_or_default(),
            is_one_off: labels[label::ONE_OFF] == "True",
            state: text(&summary["State"]).to_owned(),
            summary,
        }
    }

    /// Returns the value of a label, or an empty text.
    pub fn label(&self, name: &str) -> &str {
        text(&self.summary["Labels"][name])
    }

    /// Returns whether the container runs, is paused, or waits for its restart.
    pub fn is_running(&self) -> bool {
        matches!(self.state.as_str(), "running" | "paused" | "restarting")
    }

    pub fn is_replica_of(&self, service: &str) -> bool {
        !self.is_one_off && self.service == service
    }

    /// Returns the name without the project, such as `web-1`. A `container_name` stays whole.
    pub fn short_name(&self) -> String {
        let project = format!("{}-", self.label(label::PROJECT));
        let service = format!("{}-", self.service);
        let rest = self.name.strip_prefix(&project);
        let rest = rest.filter(|rest| rest.starts_with(&service));
        rest.unwrap_or(&self.name).to_owned()
    }

    pub fn is_on_network(&self, name: &str) -> bool {
        self.summary["NetworkSettings"]["Networks"]
            .get(name)
            .is_some()
    }
}

/// Returns the services of containers, for commands without a file. Only `depends_on` is set. The
/// labels may come from different versions of the file, so the dependencies may form a circle.
pub fn services_of(containers: &[Container]) -> BTreeMap<String, Service> {
    let mut services = BTreeMap::<String, Service>::new();
    for container in containers {
        let service = services.entry(container.service.clone()).or_default();
        let entries = container.label(label::DEPENDS_ON).split_terminator(',');
        service.depends_on.extend(entries.map(parse_dependency));
    }
    services
}

/// Returns the value of [`label::DEPENDS_ON`].
pub(super) fn dependency_label(service: &Service) -> String {
    let mut entries = Vec::new();
    for (name, dependency) in &service.depends_on {
        let condition = dependency.condition.as_str();
        entries.push(format!("{name}:{condition}:{}", dependency.restart));
    }
    entries.join(",")
}

fn parse_dependency(entry: &str) -> (String, Dependency) {
    let mut parts = entry.split(':');
    let name = parts.next().unwrap_or_default();
    let word = parts.next().unwrap_or_default();
    let mut stricter = [Condition::Healthy, Condition::CompletedSuccessfully].into_iter();
    let condition = stricter.find(|condition| condition.as_str() == word);
    let dependency = Dependency {
        condition: condition.unwrap_or(Condition::Started),
        restart: parts.next() == Some("true"),
        required: true,
    };
    (name.to_owned(), dependency)
}
