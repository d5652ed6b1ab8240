//! Counts the answers of endpoints, and decides which ones to ask next and which ones are silent.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;

use shoal_proto::assignment::{EndpointOwner, EndpointRecord};
use shoal_proto::id::NetworkId;

use super::Silent;
use crate::types::{ClusterNetwork, ClusterNetworkState};

/// Number of requests in a row without an answer after which an endpoint is silent.
const MISSES: u32 = 3;
/// Largest number of requests in a round. Each may create an entry in the kernel's neighbour table, which has
/// room for 1,024 on the whole host and keeps each for at least five seconds.
const ROUND_SIZE: usize = 50;

#[derive(Debug, Clone, Copy, Default)]
struct Count {
    /// Last round that selected the endpoint.
    round: usize,
    /// Requests in a row without an answer.
    misses: u32,
    has_ever_answered: bool,
    /// Whether the last request had no answer and the endpoint is not silent yet.
    is_in_doubt: bool,
}

/// The results of the requests so far.
#[derive(Debug, Default)]
pub(crate) struct Tally {
    round: usize,
    counts: BTreeMap<(NetworkId, EndpointOwner), Count>,
}

/// Returns the endpoints of the tasks that the managers have put into service.
fn serving(network: &ClusterNetwork) -> impl Iterator<Item = &EndpointRecord> {
    let endpoints = network.endpoints.values().map(AsRef::as_ref);
    endpoints.filter(|endpoint| endpoint.serving && endpoint.service.is_some())
}

impl Tally {
    /// Returns the number of the present round; 0 before the first one.
    pub(crate) fn round(&self) -> usize {
        self.round
    }

    fn count(&self, endpoint: &EndpointRecord) -> Count {
        let count = self.counts.get(&(endpoint.network, endpoint.owner));
        count.copied().unwrap_or_default()
    }

    /// Begins a round. Returns the endpoints to ask: first those in doubt, then those that have waited longest.
    pub(super) fn next_round(
        &mut self,
        cluster: &ClusterNetworkState,
    ) -> BTreeMap<NetworkId, Vec<(EndpointOwner, Ipv4Addr)>> {
        self.round += 1;
        let mut all: Vec<_> = cluster.networks.values().flat_map(serving).collect();
        all.sort_by_cached_key(|endpoint| {
            let count = self.count(endpoint);
            (!count.is_in_doubt, count.round)
        });

        let mut due: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for endpoint in all.into_iter().take(ROUND_SIZE) {
            let (network, owner) = (endpoint.network, endpoint.owner);
            let count = self.counts.entry((network, owner)).or_default();
            // If the network has no sender, no result follows. The endpoint must not stay first then.
            (count.round, count.is_in_doubt) = (self.round, false);
            due.entry(network).or_default().push((owner, endpoint.addr));
        }

        due
    }

    pub(super) fn note(&mut self, network: NetworkId, owner: EndpointOwner, has_answered: bool) {
        let count = self.counts.entry((network, owner)).or_default();
        count.misses = if has_answered {
            0
        } else {
            count.misses.saturating_add(1)
        };
        count.has_ever_answered |= has_answered;
        count.is_in_doubt = (1..MISSES).contains(&count.misses);
    }

    /// Returns the tasks that do not answer although another task of their service does.
    pub(super) fn silent(&self, cluster: &ClusterNetworkState) -> Silent {
        let mut silent = Silent::new();
        for (id, network) in &cluster.networks {
            let (failed, others): (Vec<_>, Vec<_>) =
                serving(network).partition(|task| self.count(task).misses >= MISSES);
            let answering = others
                .iter()
                .filter(|task| self.count(task).has_ever_answered);
            let services: BTreeSet<_> = answering.map(|task| task.service).collect();
            for task in failed
                .iter()
                .filter(|task| services.contains(&task.service))
            {
                silent.entry(*id).or_default().insert(task.owner);
            }
        }

        silent
    }
}

#[cfg(test)]
mod tests {

    use shoal_proto::assignment::NetworkRecord;
    use shoal_proto::id::{NodeId, ServiceId, TaskId};

    use super::*;

    const NETWORK: NetworkId = NetworkId::from_bits(1);

    fn owner(number: u8) -> EndpointOwner {
        EndpointOwner::Task(TaskId::from_bits(number.into()))
    }

    /// Returns a cluster with one service, whose tasks have the numbers below `tasks`.
    fn cluster(tasks: u8) -> ClusterNetworkState {
        let endpoint = |number| EndpointRecord {
            network: NETWORK,
            owner: owner(number),
            addr: Ipv4Addr::new(10, 0, 1, number),
            node: NodeId::default(),
            node_addr: None,
            service: Some(ServiceId::from_bits(1)),
            name: String::new(),
            aliases: Vec::new(),
            serving: true,
            lost: false,
            listed_early: false,
            answers_probes: false,
            former_ports: Vec::new(),
        };
        let record = NetworkRecord {
            id: NETWORK,
            name: "net".to_owned(),
            driver: "overlay".to_owned(),
            node_local: None,
            subnet: None,
            gateway: None,
            further_subnets: Vec::new(),
            ipv6_subnet: None,
            vni: 1,
            mtu: 0,
            path_mtu: None,
            tunnel: None,
            internal: false,
            ingress: false,
            attachable: false,
            node_address: None,
            former_owners: Vec::new(),
        };
        let network = ClusterNetwork::new(record, (0..tasks).map(endpoint));
        ClusterNetworkState {
            node_id: NodeId::default(),
            data_path_addr: Ipv4Addr::LOCALHOST.into(),
            data_path_port: 4789,
            networks: BTreeMap::from([(NETWORK, network)]),
            published: Default::default(),
            tunnel: None,
        }
    }

    /// Runs a round in which the tasks in `dead` do not answer. Returns the silent tasks.
    fn round(tally: &mut Tally, cluster: &ClusterNetworkState, dead: &[u8]) -> Vec<EndpointOwner> {
        let asked = &tally.next_round(cluster)[&NETWORK];
        assert!(asked.len() <= ROUND_SIZE);
        for (owner, addr) in asked {
            tally.note(NETWORK, *owner, !dead.contains(&addr.octets()[3]));
        }

        tally.silent(cluster).into_values().flatten().collect()
    }

    #[test]
    fn a_task_is_silent_after_three_misses_in_a_row_until_it_answers() {
        let (mut tally, cluster) = (Tally::default(), cluster(3));
        for dead in [&[1][..], &[1], &[], &[1], &[1]] {
            assert_eq!(round(&mut tally, &cluster, dead), []);
        }
        assert_eq!(round(&mut tally, &cluster, &[1]), [owner(1)]);
        let after_loss = round(&mut tally, &cluster, &[0, 1, 2]);
        assert_eq!(after_loss, [owner(1)], "one lost round changes nothing");
        assert_eq!(round(&mut tally, &cluster, &[]), []);
    }

    #[test]
    fn a_service_that_never_answers_keeps_all_tasks() {
        let (mut tally, cluster) = (Tally::default(), cluster(120));
        let all: Vec<u8> = (0..120).collect();
        for _ in 0..20 {
            assert_eq!(round(&mut tally, &cluster, &all), []);
        }
    }

    #[test]
    fn a_task_in_doubt_does_not_wait_for_the_others() {
        let (mut tally, cluster) = (Tally::default(), cluster(200));
        let found = (1..20).find(|_| round(&mut tally, &cluster, &[199]) == [owner(199)]);
        assert_eq!(
            found,
            Some(6),
            "four rounds to reach it, and two to be sure"
        );
    }
}
