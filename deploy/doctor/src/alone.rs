//! The faults of a node that works without a manager. `info` and `problems` show them, too.

use shoal_proto::time::Timestamp;
use strum::IntoStaticStr;

use crate::certificate::Validity;
use crate::check::{ALONE, ALONE_KEYS, ALONE_TASK, CERTIFICATE_EXPIRED, Check};
use crate::finding::{Finding, Object};

const START_MANAGER: &str = "ssh MANAGER systemctl start shoal";
const STORE_KEYS: &str = "ssh MANAGER shoal swarm update --store-secrets all";
const ADVICE: &str = "start the managers or repair the way to them; if they have a new address, \
    run `shoal swarm reconnect ADDRESS` on this node; if they are lost for good, read \"Backup and recovery\" in the manual";
/// Largest number of tasks that one sentence names.
const NAMED_TASKS: usize = 20;

const NODE_CERTIFICATE: &str = "node-certificate";
/// The managers list an expired certificate of a route under this kind, too.
const ROUTE_CERTIFICATE: &str = "certificate";

#[derive(Debug, Clone, Default)]
pub struct Alone {
    pub node: String,
    pub is_manager: bool,
    pub now: Timestamp,
    pub since: Timestamp,
    pub assignments: Assignments,
    pub tasks: Vec<Task>,
    /// `None` if the node has just left its cluster.
    pub certificate: Option<Validity>,
    /// Whether the proxy needs keys that it does not have.
    pub lacks_keys: bool,
    /// The certificates that the proxy presents, by host.
    pub route_certificates: Vec<(String, Validity)>,
}

/// The source of the assignments by which the node works.
#[derive(Debug, Clone, Default, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Assignments {
    #[default]
    Session,
    Stored,
    /// The node has none, for this reason.
    #[strum(serialize = "none")]
    Missing(String),
}

#[derive(Debug, Clone)]
pub struct Task {
    pub name: String,
    pub state: TaskState,
    pub restarts: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum TaskState {
    Running,
    Starting,
    /// The task stays down, for this reason.
    Down(String),
}

/// A finding about the node, with the names that it has in the list of problems.
#[derive(Debug, Clone)]
pub struct Fault {
    pub kind: String,
    /// The node, a task or a host.
    pub subject: Object,
    pub since: Timestamp,
    pub finding: Finding,
}

impl Task {
    fn describe(&self) -> String {
        let restarts = match self.restarts {
            0 => String::new(),
            1 => " after 1 restart".to_owned(),
            count => format!(" after {count} restarts"),
        };
        format!("{} is {}{restarts}", self.name, self.state.into_str())
    }
}

impl Alone {
    /// Returns the faults of the whole node first, because a node can have many tasks and hosts.
    pub fn faults(&self) -> Vec<Fault> {
        let node = Object::node(&self.node);
        let mut faults = vec![self.fault(ALONE, &node, self.summary(), START_MANAGER)];
        if self.lacks_keys {
            let detail = "the node has booted without them, so it serves no HTTPS, and exchanges no \
                encrypted requests with other nodes; let it store them once a manager is back";
            faults.push(self.fault(ALONE_KEYS, &node, detail.to_owned(), STORE_KEYS));
        }
        if let Some(validity) = self.certificate {
            faults.extend(self.expiry(NODE_CERTIFICATE, &node, validity));
        }

        for task in &self.tasks {
            if let TaskState::Down(reason) = &task.state {
                let detail = format!("{}: {reason}", task.name);
                let subject = Object::new("task", &task.name);
                faults.push(self.fault(ALONE_TASK, &subject, detail, START_MANAGER));
            }
        }
        for (host, validity) in &self.route_certificates {
            faults.extend(self.expiry(ROUTE_CERTIFICATE, &Object::new("host", host), *validity));
        }
        faults
    }

    /// Leaves out the faults that other checks find: that of the host, and on a manager those of the store.
    pub(crate) fn findings(&self) -> impl Iterator<Item = Finding> {
        let is_new = |fault: &Fault| match fault.kind.as_str() {
            NODE_CERTIFICATE => false,
            ROUTE_CERTIFICATE => !self.is_manager,
            _ => true,
        };
        let faults = self.faults().into_iter().filter(is_new);
        faults.map(|fault| fault.finding)
    }

    fn fault(&self, check: Check, subject: &Object, detail: String, cure: &str) -> Fault {
        let finding = check.found(&Object::node(&self.node), detail, cure);
        Fault {
            kind: finding.check.clone(),
            subject: subject.clone(),
            since: self.since,
            finding,
        }
    }

    fn expiry(&self, kind: &str, subject: &Object, validity: Validity) -> Option<Fault> {
        let end = validity.not_after;
        (end <= self.now).then(|| {
            let Object { kind: owner, name } = subject;
            let detail = format!(
                "that of the {owner} {name} was valid until {end}, and a new one needs a manager"
            );
            Fault {
                kind: kind.to_owned(),
                since: end,
                ..self.fault(CERTIFICATE_EXPIRED, subject, detail, START_MANAGER)
            }
        })
    }

    fn summary(&self) -> String {
        let basis = match &self.assignments {
            Assignments::Session => "it keeps its last assignments".to_owned(),
            Assignments::Stored => "it has taken its assignments from its disk".to_owned(),
            Assignments::Missing(reason) => format!("it starts nothing: {reason}"),
        };

        // The tasks that need attention come first.
        let mut tasks = Vec::from_iter(&self.tasks);
        tasks.sort_by_key(|task| (task.state == TaskState::Running, task.restarts == 0));
        let mut named = Vec::from_iter(tasks.iter().take(NAMED_TASKS).map(|task| task.describe()));
        if tasks.len() > NAMED_TASKS {
            let more = tasks.len() - NAMED_TASKS;
            named.push(format!("and `shoal info` lists {more} more"));
        }

        let silence = format!(
            "no manager has answered since {}",
            self.since.whole_seconds()
        );
        let mut parts = vec![silence, basis, named.join(", "), ADVICE.to_owned()];
        parts.retain(|part| !part.is_empty());
        parts.join("; ")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn task(name: &str, state: TaskState, restarts: u32) -> Task {
        Task {
            name: name.to_owned(),
            state,
            restarts,
        }
    }

    fn alone() -> Alone {
        Alone {
            node: "w1".to_owned(),
            now: Validity::days(0, 10).not_after,
            certificate: Some(Validity::days(0, 11)),
            route_certificates: vec![("new.test".to_owned(), Validity::days(0, 11))],
            ..Alone::default()
        }
    }

    fn ids(alone: &Alone) -> Vec<String> {
        let id = |fault: Fault| format!("{}:{}", fault.kind, fault.subject.name);
        alone.faults().into_iter().map(id).collect()
    }

    #[test]
    fn the_tasks_are_named_with_their_restarts_and_reasons() {
        let mut alone = alone();
        alone.tasks = vec![task("calm", TaskState::Running, 0); 30];
        alone.tasks.extend([
            task("web.1", TaskState::Running, 3),
            task("db.1", TaskState::Down("it has a standby".to_owned()), 0),
        ]);

        assert_eq!(ids(&alone), ["alone:w1", "alone-task:db.1"]);
        let found = Vec::from_iter(alone.findings());
        let tasks = "; db.1 is down, web.1 is running after 3 restarts, calm is running, ";
        assert!(found[0].detail.contains(tasks), "{}", found[0].detail);
        assert!(found[0].detail.contains("12 more; start the managers"));
        assert_eq!(found[1].detail, "db.1: it has a standby");
    }

    #[test]
    fn a_node_without_assignments_says_why() {
        let mut alone = alone();
        alone.assignments = Assignments::Missing("it was off for a day".to_owned());
        let detail = &alone.faults()[0].finding.detail;
        assert!(detail.contains("; it starts nothing: it was off for a day; start"));
    }

    #[test]
    fn missing_keys_and_expired_certificates_are_named_once() {
        let mut alone = alone();
        let expired = Validity::days(0, 9);
        alone.lacks_keys = true;
        alone.certificate = Some(expired);
        alone
            .route_certificates
            .push(("old.test".to_owned(), expired));

        let expected = "alone:w1 alone-keys:w1 node-certificate:w1 certificate:old.test";
        assert_eq!(ids(&alone).join(" "), expected);
        assert!(
            alone.faults()[1]
                .finding
                .cure
                .ends_with("--store-secrets all")
        );
        assert_eq!(alone.findings().count(), 3);
        alone.is_manager = true;
        assert_eq!(alone.findings().count(), 2);
    }
}
