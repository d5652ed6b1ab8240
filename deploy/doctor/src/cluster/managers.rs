//! The checks of the managers, and of the keys and backups that they keep.

use std::time::Duration;

use shoal_proto::object::User;

use super::{Cluster, Node};
use crate::certificate::Validity;
use crate::check::{
    AUTOLOCK, BACKUP, FEW_NODES, LEVEL_HELD, MANAGER_COUNT, MANAGER_DIVERGED, MANAGER_UNREACHABLE,
    NO_LEADER,
};
use crate::finding::{Finding, Object};
use crate::shell::{RESTART, quote};

const MOST_MANAGERS: usize = 7;
const DAY: Duration = Duration::from_hours(24);
const BACKUP_DAYS: u32 = 7;

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let object = Object::cluster();
    let mut findings = Vec::from_iter(cluster.nodes.values().filter_map(check_state));

    if cluster.has_leader {
        let lost = cluster.nodes.values().filter(|node| is_lost_manager(node));
        let detail = "the leader does not hear it";
        findings
            .extend(lost.map(|node| MANAGER_UNREACHABLE.found(&node.object(), detail, RESTART)));
        findings.extend(check_count(cluster));
        findings.extend(check_backups(cluster));
    } else if findings.is_empty() {
        // A manager that has diverged knows no leader, although the others have one.
        findings.push(NO_LEADER.found(&object, "", "shoal swarm init --force-new-cluster"));
    }

    if !cluster.spec.auto_lock_managers {
        findings.push(AUTOLOCK.found(&object, "", "shoal swarm update --autolock"));
    }
    if cluster.spec.holds_level() {
        findings.push(LEVEL_HELD.found(&object, "", "shoal swarm upgrade --finish"));
    }
    if let Some(root) = cluster.root {
        findings.extend(root.check(cluster.now, &object, "the root", "shoal swarm ca --rotate"));
    }
    findings.extend(
        cluster
            .users
            .iter()
            .filter_map(|user| check_user(cluster, user)),
    );
    findings
}

fn check_state(node: &Node) -> Option<Finding> {
    node.manager.filter(|manager| manager.has_diverged)?;
    let cure = format!("shoal node demote {}", quote(&node.name));
    Some(MANAGER_DIVERGED.found(&node.object(), "", cure))
}

fn is_lost_manager(node: &Node) -> bool {
    node.manager
        .is_some_and(|manager| !manager.is_reachable && !manager.has_diverged)
}

fn check_count(cluster: &Cluster) -> Option<Finding> {
    let (mut managers, mut workers): (Vec<_>, Vec<_>) = cluster
        .nodes
        .values()
        .partition(|node| node.manager.is_some());
    // Lost managers are demoted first, and the leader last.
    managers.sort_by_key(|node| node.manager.map(|one| (one.is_reachable, one.is_leader)));
    workers.retain(|node| node.answer().is_some());
    workers.sort_by_key(|node| &node.name);

    let object = Object::cluster();
    let (verb, nodes) = match managers.len() {
        0 | 3 | 5 | MOST_MANAGERS => return None,
        1 if workers.len() < 2 => {
            return Some(FEW_NODES.found(&object, "", "shoal swarm join-token manager"));
        }
        1 => ("promote", &workers[..2]),
        count if count > MOST_MANAGERS => ("demote", &managers[..count - MOST_MANAGERS]),
        _ if workers.is_empty() => ("demote", &managers[..1]),
        _ => ("promote", &workers[..1]),
    };

    let names = Vec::from_iter(nodes.iter().map(|node| quote(&node.name))).join(" ");
    let cure = format!("shoal node {verb} {names}");
    Some(MANAGER_COUNT.found(&object, format!("it has {}", managers.len()), cure))
}

/// Workers count, too, because a demotion does not spoil a node's backups.
fn check_backups(cluster: &Cluster) -> Option<Finding> {
    if cluster.has_state_target {
        return None;
    }
    let detail = match cluster
        .answers()
        .filter_map(|(_, answer)| answer.backup_age)
        .min()
    {
        Some(age) if age <= DAY * BACKUP_DAYS => return None,
        Some(age) => format!(
            "the newest one of a checked node is {} days old",
            age.as_secs() / DAY.as_secs()
        ),
        None => "no checked node has made one".to_owned(),
    };
    let key = if cluster.spec.auto_lock_managers {
        ""
    } else {
        " --passphrase-file KEY_FILE"
    };
    let cure = format!("shoal swarm backup{key} \"swarm-$(date +%F).backup\"");
    Some(BACKUP.found(&Object::cluster(), detail, cure))
}

fn check_user(cluster: &Cluster, user: &User) -> Option<Finding> {
    let name = quote(&user.spec.name);
    let role = user.spec.role.into_str();
    let stacks = user
        .spec
        .stacks
        .iter()
        .map(|stack| format!(" --stack {}", quote(stack)));
    let stacks = String::from_iter(stacks);
    let cure = format!("shoal user rm {name} && shoal user create --role {role}{stacks} {name}");

    // The expiry of a user is often meant to end the access, so a user that has expired is no fault.
    let validity = Validity {
        not_before: user.created_at,
        not_after: user.expires_at,
    };
    let object = Object::new("user", &user.spec.name);
    let finding = validity.check(cluster.now, &object, "the certificate", &cure);
    finding.filter(|_| user.expires_at > cluster.now)
}
