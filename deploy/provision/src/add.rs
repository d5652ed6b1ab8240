//! Plans `machine add`: which machine founds the cluster, and which role each of the others gets.

use shoal_api_types::{Labels, Node};
use strum::IntoStaticStr;

use crate::{LOGIN_LABEL, is_manager, name_of};

/// The number of managers that survives the loss of one.
const MANAGERS: usize = 3;

#[derive(Debug, Clone, Copy, PartialEq, Eq, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Role {
    Manager,
    Worker,
}

/// A machine that the user has named.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Machine {
    pub login: String,
    /// The host name and the id of the boot, which are equal for two logins of one machine.
    pub identity: (String, String),
    /// `None` outside a cluster.
    pub node_id: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    Found,
    Join(Role),
    /// The machine is a node of the cluster already, and keeps its role. It learns the managers' present addresses.
    Keep,
}

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    #[error("{0} and {1} are the same machine: name it once")]
    Twice(String, String),
    #[error(
        "{0} and {1} are clones of one node: run 'shoal swarm leave --force' on the copy, and make templates of \
         machines before they join"
    )]
    Clones(String, String),
    #[error(
        "{0} is a member of another cluster, or was removed from this one while it was down: remove it there \
         with 'shoal machine rm', or run 'shoal swarm leave' on it"
    )]
    Foreign(String),
}

/// Returns an action for each machine. `nodes` is empty if there is no cluster yet.
///
/// Without a wish, new machines become managers only while the command names the whole cluster. That holds for
/// the command that founds it, also when it is repeated, but not for one that adds to a cluster with one manager.
pub fn plan(
    machines: &[Machine],
    nodes: &[Node],
    wish: Option<Role>,
) -> Result<Vec<Action>, Refusal> {
    // A machine that still is a lost node works for the former site, which may be running.
    let nodes = Vec::from_iter(nodes.iter().filter(|node| !is_lost(node)));
    check(machines, &nodes)?;

    let is_named = |node: &&Node| {
        machines
            .iter()
            .any(|one| one.node_id.as_ref() == Some(&node.id))
    };
    let mut managers = nodes.iter().filter(|node| is_manager(node)).count();
    let newcomers = machines.iter().filter(|one| one.node_id.is_none()).count();
    let fills_up = nodes.iter().all(is_named) && managers + newcomers >= MANAGERS;

    let mut actions = Vec::new();
    for machine in machines {
        let action = match wish {
            _ if machine.node_id.is_some() => Action::Keep,
            _ if managers == 0 => Action::Found,
            Some(role) => Action::Join(role),
            None if fills_up && managers < MANAGERS => Action::Join(Role::Manager),
            None => Action::Join(Role::Worker),
        };
        managers += usize::from(matches!(
            action,
            Action::Found | Action::Join(Role::Manager)
        ));
        actions.push(action);
    }
    Ok(actions)
}

fn check(machines: &[Machine], nodes: &[&Node]) -> Result<(), Refusal> {
    for (index, machine) in machines.iter().enumerate() {
        let login = machine.login.clone();
        for earlier in &machines[..index] {
            if earlier.identity == machine.identity {
                return Err(Refusal::Twice(earlier.login.clone(), login));
            }
            if machine.node_id.is_some() && earlier.node_id == machine.node_id {
                return Err(Refusal::Clones(earlier.login.clone(), login));
            }
        }
        let is_unknown = |id: &String| nodes.iter().all(|node| node.id != *id);
        if machine.node_id.as_ref().is_some_and(is_unknown) {
            return Err(Refusal::Foreign(login));
        }
    }
    Ok(())
}

/// Returns whether a node is the remainder of an interrupted join: the cluster has stored it for a machine that is
/// no member, and it has never connected.
pub fn is_remainder(node: &Node, machines: &[Machine]) -> bool {
    let login = node.spec.labels.get(LOGIN_LABEL);
    let is_outside = |one: &Machine| one.node_id.is_none() && Some(&one.login) == login;
    node.status.state == "unknown"
        && node.description.hostname.is_empty()
        && machines.iter().any(is_outside)
}

/// Returns whether a node was restored with a site's state, and has not connected since.
pub fn is_lost(node: &Node) -> bool {
    node.status.state == "down"
        && node.status.addr.is_empty()
        && !node.description.hostname.is_empty()
}

/// Adds the labels of the lost node with this name, so that the constraints of services hold again. The manager does
/// that only for a node without labels, and each added machine has its login.
pub fn inherit_labels(labels: &mut Labels, name: &str, action: Action, nodes: &[Node]) {
    let is_namesake = |node: &&Node| is_lost(node) && name_of(node) == name;
    let Some(lost) = nodes.iter().find(is_namesake) else {
        return;
    };

    // The founder starts with the labels of the manager that has saved the state, which may be another one.
    if action == Action::Found {
        labels.clear();
    }
    for (key, value) in &lost.spec.labels {
        if key != LOGIN_LABEL {
            labels.entry(key.clone()).or_insert_with(|| value.clone());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Action::{Found, Join, Keep};
    use super::Role::{Manager, Worker};
    use super::*;

    /// A capital letter is a member.
    fn machines(names: &str) -> Vec<Machine> {
        let machine = |letter: char| Machine {
            login: letter.to_string(),
            identity: (letter.to_string(), String::new()),
            node_id: letter.is_uppercase().then(|| letter.to_string()),
        };
        names.chars().map(machine).collect()
    }

    fn nodes(managers: &str, workers: &str) -> Vec<Node> {
        let node = |letter: char| {
            let mut node = Node {
                id: letter.to_string(),
                ..Node::default()
            };
            let role = if managers.contains(letter) {
                Manager
            } else {
                Worker
            };
            node.spec.role = role.into_str().to_owned();
            node
        };
        managers.chars().chain(workers.chars()).map(node).collect()
    }

    #[test]
    fn a_new_cluster_has_one_manager_or_three() {
        let new = |names| plan(&machines(names), &[], None).unwrap();
        assert_eq!(new("a"), [Found]);
        assert_eq!(new("ab"), [Found, Join(Worker)]);
        assert_eq!(
            new("abcd"),
            [Found, Join(Manager), Join(Manager), Join(Worker)]
        );
    }

    #[test]
    fn a_second_run_gives_the_roles_of_the_first() {
        let again = plan(&machines("AbcD"), &nodes("A", "D"), None).unwrap();
        assert_eq!(again, [Keep, Join(Manager), Join(Manager), Keep]);
        let again = plan(&machines("AbCd"), &nodes("AC", ""), None).unwrap();
        assert_eq!(again, [Keep, Join(Manager), Keep, Join(Worker)]);
    }

    #[test]
    fn later_machines_are_workers_unless_the_user_says_otherwise() {
        let later = |wish| plan(&machines("bc"), &nodes("A", ""), wish).unwrap();
        assert_eq!(later(None), [Join(Worker); 2]);
        assert_eq!(later(Some(Manager)), [Join(Manager); 2]);

        let one_manager = plan(&machines("abc"), &[], Some(Worker)).unwrap();
        assert_eq!(one_manager, [Found, Join(Worker), Join(Worker)]);
        let never_two = plan(&machines("ABc"), &nodes("A", "B"), None).unwrap();
        assert_eq!(never_two, [Keep, Keep, Join(Worker)]);
    }

    #[test]
    fn doubles_and_strangers_are_refused() {
        let cluster = nodes("A", "");
        assert!(matches!(
            plan(&machines("bb"), &cluster, None),
            Err(Refusal::Twice(..))
        ));
        assert_eq!(
            plan(&machines("bX"), &cluster, None),
            Err(Refusal::Foreign("X".to_owned()))
        );

        let mut clones = machines("AB");
        clones[1].node_id = Some("A".to_owned());
        assert!(matches!(
            plan(&clones, &cluster, None),
            Err(Refusal::Clones(..))
        ));
    }

    fn lost(name: &str) -> Node {
        let mut node = nodes("", name).remove(0);
        node.status.state = "down".to_owned();
        node.description.hostname = name.to_owned();
        node
    }

    #[test]
    fn lost_nodes_change_no_role_and_their_machines_are_refused() {
        let restored = [nodes("A", "").remove(0), lost("X")];
        assert_eq!(
            plan(&machines("Abc"), &restored, None).unwrap(),
            [Keep, Join(Manager), Join(Manager)]
        );
        assert_eq!(
            plan(&machines("AX"), &restored, None),
            Err(Refusal::Foreign("X".to_owned()))
        );
    }

    #[test]
    fn a_machine_gets_the_labels_of_its_lost_namesake_without_the_login() {
        let labels = |text: &str| -> Labels {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .map(|(key, value)| (key.to_owned(), value.to_owned()))
                .collect()
        };
        let after = |name, action, former: &Node| {
            let mut own = labels("zone=b edge=1");
            inherit_labels(&mut own, name, action, std::slice::from_ref(former));
            own
        };
        let mut former = lost("X");
        former.spec.labels = labels("zone=a disk=ssd shoal.login=old");

        let joined = after("X", Join(Worker), &former);
        assert_eq!(joined, labels("zone=b edge=1 disk=ssd"));
        assert_eq!(after("X", Found, &former), labels("zone=a disk=ssd"));
        assert_eq!(after("Y", Found, &former), labels("zone=b edge=1"));

        // A node that is merely down may come back.
        former.status.addr = "192.0.2.1".to_owned();
        assert_eq!(after("X", Keep, &former), labels("zone=b edge=1"));
    }

    #[test]
    fn a_node_that_has_connected_once_is_no_remainder() {
        let mut node = nodes("", "X").remove(0);
        node.status.state = "unknown".to_owned();
        node.spec
            .labels
            .insert(LOGIN_LABEL.to_owned(), "b".to_owned());
        assert!(is_remainder(&node, &machines("b")));
        assert!(!is_remainder(&node, &machines("c")));

        node.description.hostname = "b".to_owned();
        assert!(!is_remainder(&node, &machines("b")));
    }
}
