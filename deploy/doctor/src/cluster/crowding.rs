//! The check of services whose replicas all share one node.

use crate::check::SERVICE_ONE_NODE;
use crate::finding::{Finding, Object};
use crate::shell::quote;

/// A service without data whose replicas share one node, although the scheduler would accept another.
#[derive(Debug, Clone, Default)]
pub struct Crowded {
    pub service: String,
    pub node: String,
    pub vacant_node: String,
    /// Whether a rebalancing may move a task. Otherwise only an update does.
    pub can_rebalance: bool,
    /// Reason why the last rebalancing has failed; empty if it has not.
    pub last_error: String,
}

pub(super) fn check(crowded: &Crowded) -> Finding {
    let mut detail = format!(
        "all run on {}, and {} fits",
        crowded.node, crowded.vacant_node
    );
    if !crowded.last_error.is_empty() {
        detail = format!("{detail}; the last move failed: {}", crowded.last_error);
    }

    let command = match crowded.can_rebalance {
        true => "rebalance",
        false => "update --force",
    };
    let cure = format!("shoal service {command} {}", quote(&crowded.service));
    Finding {
        restarts_tasks: true,
        ..SERVICE_ONE_NODE.found(&Object::new("service", &crowded.service), detail, cure)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::finding::assert_only;

    #[test]
    fn the_cure_is_a_command_that_moves_a_task() {
        let mut crowded = Crowded {
            service: "web".to_owned(),
            last_error: "no image".to_owned(),
            ..Crowded::default()
        };
        assert!(check(&crowded).detail.ends_with("failed: no image"));
        assert_only(&[check(&crowded)], "service-one-node", "update --force web");

        crowded.can_rebalance = true;
        assert_only(&[check(&crowded)], "service-one-node", "rebalance web");
    }
}
