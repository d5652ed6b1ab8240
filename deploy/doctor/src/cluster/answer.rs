//! The answer of a node that has checked its host.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::spec::LogDriver;
use shoal_proto::time::Timestamp;

use crate::check::MANAGER_UNREACHABLE;
use crate::finding::{Finding, Object, Report, Scope};
use crate::firewall::{Firewall, Opening};
use crate::host::{Host, Memory};
use crate::shell::START;

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Answer {
    pub(super) name: String,
    pub(super) findings: Vec<Finding>,
    /// The node's clock at the beginning and at the end of its checks.
    pub(super) clock: (Timestamp, Timestamp),
    pub(super) failed_dials: Vec<FailedDial>,
    /// The default for tasks, in which the budget of the logs counts as a `max-size`.
    pub(super) default_log: LogDriver,
    pub(super) sockets: Vec<PathBuf>,
    pub(super) backup_age: Option<Duration>,
    pub(super) memory: Memory,
    pub(super) firewalls: Vec<Firewall>,
}

/// A TCP connection that a node could not open.
#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct FailedDial {
    pub addr: SocketAddr,
    /// Whether the other host answered that nothing listens there.
    pub is_refused: bool,
}

impl Answer {
    pub fn new(host: Host, failed_dials: Vec<FailedDial>, clock: (Timestamp, Timestamp)) -> Self {
        let findings = host.check();
        let daemon = host.daemon.unwrap_or_default();
        Self {
            name: host.name,
            findings,
            clock,
            failed_dials,
            default_log: daemon.effective_log(),
            sockets: daemon.sockets,
            backup_age: daemon.backup_age,
            memory: host.memory,
            firewalls: host.firewalls,
        }
    }

    /// Returns the report of a node that knows no store, and has dialled its managers from `own_addr`.
    pub fn into_report(mut self, own_addr: Option<IpAddr>) -> Report {
        for dial in self.failed_dials {
            let manager = Object::node(&dial.addr.ip().to_string());
            let opening = own_addr.map(|addr| Opening {
                nodes: BTreeSet::from([addr]),
                tcp: BTreeSet::from([dial.addr.port()]),
                ..Opening::default()
            });
            self.findings
                .push(dial.of_absent_manager(&manager, opening, &self.firewalls));
        }
        Report::new(Scope::Node, vec![self.name], self.findings)
    }

    /// Returns the findings under the name that the node has in its cluster.
    pub(super) fn findings_of(&self, node: &Object) -> Vec<Finding> {
        let mut findings = self.findings.clone();
        for finding in &mut findings {
            finding.object.clone_from(node);
        }
        findings
    }
}

impl FailedDial {
    /// Explains the failure if nothing shows that the manager's daemon runs. The manager names no firewall, so the cure
    /// takes it for one with the sender's `firewalls`.
    pub(super) fn of_absent_manager(
        self,
        manager: &Object,
        opening: Option<Opening>,
        firewalls: &[Firewall],
    ) -> Finding {
        let (state, cure) = match opening.filter(|_| !self.is_refused) {
            Some(opening) => ("is blocked or switched off", opening.command(firewalls)),
            None => (
                "refuses connections: the daemon is stopped or locked",
                START.to_owned(),
            ),
        };
        MANAGER_UNREACHABLE.found(manager, format!("{} {state}", self.addr), cure)
    }
}
