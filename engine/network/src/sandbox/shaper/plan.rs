//! Plans the links, queues and filters in the namespace of a shaper.

use std::collections::BTreeMap;

use shoal_engine_sys::netlink::traffic::{Hook, TokenBucket};
use shoal_proto::network::bandwidth::{Bandwidth, Rate};

const INCOMING_QUEUE: &str = "incoming";
const OUTGOING_QUEUE: &str = "outgoing";
/// MTU of the shaper's links. With the largest value, only the MTUs of the container and of its
/// bridges count, and these can change without the shaper.
pub(super) const OPEN_MTU: u32 = 65_535;
const DEFAULT_MTU: u32 = 1500;
/// An Ethernet header with a VLAN tag.
const HEADER_BYTES: u32 = 18;
/// A bucket makes up for timers that are this late.
const BURST_MS: u64 = 20;
const QUEUE_MS: u64 = 50;
/// With a shorter queue, TCP loses whole windows and waits for its timer.
const MIN_QUEUE_FRAMES: u32 = 10;
/// Bounds the kernel's memory for a queue, which no cgroup counts.
const MAX_BYTES: u32 = 16 << 20;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Wanted {
    pub bandwidth: Bandwidth,
    /// The links of the container's endpoints, each with the MTU of the bridge port of that name.
    /// `None` means that the port does not exist.
    pub ports: BTreeMap<String, Option<u32>>,
}

/// The veth and IFB links of a shaper, by name.
pub(super) type Observed = BTreeMap<String, ObservedLink>;

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct ObservedLink {
    /// Whether the link is up, and has [`OPEN_MTU`].
    pub is_active: bool,
    pub bucket: Option<TokenBucket>,
    /// The link to which each hook redirects. The name is empty if that link was removed.
    pub redirects: BTreeMap<Hook, String>,
}

/// A change of one link, whose name accompanies the step.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Step {
    Remove,
    CreateQueue,
    /// Deactivates and so empties the queue, and sets its bucket. A waiting packet that is longer than the
    /// new burst would otherwise block the queue forever.
    SetBucket {
        bucket: TokenBucket,
        burst_bytes: u32,
    },
    /// Moves the bridge port into the shaper, where it becomes the inner link.
    Adopt,
    /// Creates a bridge port whose peer is the outer link.
    Plug,
    /// Replaces the filter of a hook. `None` removes the filter.
    Redirect(Hook, Option<String>),
    Activate,
}

/// Returns the name of the link that leads to the bridge port `port`.
pub(super) fn outer_name(port: &str) -> String {
    format!("o{port}")
}

/// Returns the steps that lead from `observed` to `wanted`. After each step, the packets of an
/// adopted link pass their queue or are dropped.
pub(super) fn plan(wanted: &Wanted, observed: &Observed) -> Vec<(String, Step)> {
    let mut plan = Plan {
        observed,
        steps: Vec::new(),
    };
    let queues = [
        (INCOMING_QUEUE, wanted.bandwidth.incoming),
        (OUTGOING_QUEUE, wanted.bandwidth.outgoing),
    ];

    // An outer link has no use without its inner link, which a container can remove with its own.
    let adopted = wanted.ports.keys().filter(|port| plan.has(port));
    let mut kept = Vec::from_iter(adopted.flat_map(|port| [port.clone(), outer_name(port)]));
    kept.extend(queues.map(|(name, _)| name.to_owned()));
    for stray in observed.keys().filter(|name| !kept.contains(name)) {
        plan.push(stray, Step::Remove);
    }

    let mtu = wanted.ports.values().flatten().max();
    for (name, rate) in queues {
        if let Some(rate) = rate {
            plan.queue(name, rate, mtu.copied().unwrap_or(DEFAULT_MTU));
        }
    }

    for (port, mtu) in &wanted.ports {
        let is_new = mtu.is_some() && !plan.has(&outer_name(port));
        if plan.has(port) || is_new && wanted.bandwidth.is_limited() {
            plan.port(port, wanted.bandwidth);
        }
    }

    for (name, rate) in queues {
        if rate.is_none() && plan.has(name) {
            plan.push(name, Step::Remove);
        }
    }
    plan.steps
}

struct Plan<'a> {
    observed: &'a Observed,
    steps: Vec<(String, Step)>,
}

impl Plan<'_> {
    fn has(&self, name: &str) -> bool {
        self.observed.contains_key(name)
    }

    fn push(&mut self, name: &str, step: Step) {
        self.steps.push((name.to_owned(), step));
    }

    fn queue(&mut self, name: &str, rate: Rate, mtu: u32) {
        if !self.has(name) {
            self.push(name, Step::CreateQueue);
        }

        let frame_bytes = mtu + HEADER_BYTES;
        let burst_bytes = bytes_in(rate, BURST_MS).max(2 * frame_bytes);
        let waiting_bytes = bytes_in(rate, QUEUE_MS).max(MIN_QUEUE_FRAMES * frame_bytes);
        let bucket = TokenBucket {
            bytes_per_second: rate.bytes_per_second(),
            queue_bytes: waiting_bytes.max(burst_bytes),
        };
        if self.observed.get(name).and_then(|link| link.bucket) != Some(bucket) {
            self.push(
                name,
                Step::SetBucket {
                    bucket,
                    burst_bytes,
                },
            );
            self.push(name, Step::Activate);
        } else {
            self.activate(name);
        }
    }

    fn port(&mut self, inner: &str, bandwidth: Bandwidth) {
        let outer = &outer_name(inner);
        if !self.has(inner) {
            self.push(inner, Step::Adopt);
        }
        if !self.has(outer) {
            self.push(inner, Step::Plug);
        }

        self.redirect(
            inner,
            Hook::Send,
            bandwidth.incoming.and(Some(INCOMING_QUEUE)),
        );
        self.redirect(
            outer,
            Hook::Send,
            bandwidth.outgoing.and(Some(OUTGOING_QUEUE)),
        );
        self.redirect(inner, Hook::Receive, Some(outer));
        self.redirect(outer, Hook::Receive, Some(inner));
        self.activate(inner);
        self.activate(outer);
    }

    fn redirect(&mut self, name: &str, hook: Hook, target: Option<&str>) {
        let link = self.observed.get(name);
        let present = link.and_then(|link| link.redirects.get(&hook));
        if present.map(String::as_str) != target {
            self.push(name, Step::Redirect(hook, target.map(str::to_owned)));
        }
    }

    fn activate(&mut self, name: &str) {
        if !self.observed.get(name).is_some_and(|link| link.is_active) {
            self.push(name, Step::Activate);
        }
    }
}

/// Returns the bytes that pass in a time, up to [`MAX_BYTES`].
fn bytes_in(rate: Rate, time_ms: u64) -> u32 {
    let bytes = u32::try_from(rate.bytes_per_second() * time_ms / 1000);
    bytes.unwrap_or(u32::MAX).min(MAX_BYTES)
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMITS: [&str; 4] = ["none", "in=1mbit", "out=1000gbit", "in=10kbit,out=2mbit"];

    fn wanted(limit: &str, ports: &[&str]) -> Wanted {
        Wanted {
            bandwidth: limit.parse().unwrap(),
            ports: ports
                .iter()
                .map(|port| ((*port).to_owned(), Some(1500)))
                .collect(),
        }
    }

    /// Changes the links as the kernel would, and panics where the kernel would refuse.
    fn execute(links: &mut Observed, (name, step): (String, Step)) {
        let mut create = |name| assert!(links.insert(name, ObservedLink::default()).is_none());
        match step {
            Step::CreateQueue | Step::Adopt => create(name),
            Step::Plug => create(outer_name(&name)),
            Step::Remove => {
                links.remove(&name).unwrap();
                let targets = links
                    .values_mut()
                    .flat_map(|link| link.redirects.values_mut());
                targets
                    .filter(|target| **target == name)
                    .for_each(String::clear);
            }
            Step::SetBucket { bucket, .. } => {
                let link = links.get_mut(&name).unwrap();
                link.bucket = Some(bucket);
                link.is_active = false;
            }
            Step::Redirect(hook, None) => {
                drop(links.get_mut(&name).unwrap().redirects.remove(&hook))
            }
            Step::Redirect(hook, Some(target)) => {
                assert!(links.contains_key(&target), "{target}");
                links.get_mut(&name).unwrap().redirects.insert(hook, target);
            }
            Step::Activate => links.get_mut(&name).unwrap().is_active = true,
        }
    }

    fn reach(wanted: &Wanted, mut links: Observed) -> Observed {
        for step in plan(wanted, &links) {
            execute(&mut links, step);
        }
        assert_eq!(plan(wanted, &links), []);
        links
    }

    /// Returns the queue that packets pass after they have arrived on a link.
    fn queue_behind<'a>(links: &'a Observed, name: &str) -> Option<&'a str> {
        let next = &links[&links[name].redirects[&Hook::Receive]];
        next.redirects.get(&Hook::Send).map(String::as_str)
    }

    #[test]
    fn all_links_share_one_queue_for_each_direction() {
        let links = reach(&wanted("in=8mbit,out=16mbit", &["a", "b"]), Observed::new());
        for port in ["a", "b"] {
            assert_eq!(queue_behind(&links, port), Some(OUTGOING_QUEUE));
            assert_eq!(
                queue_behind(&links, &outer_name(port)),
                Some(INCOMING_QUEUE)
            );
        }
        let rate = |queue: &str| links[queue].bucket.unwrap().bytes_per_second;
        assert_eq!(
            [INCOMING_QUEUE, OUTGOING_QUEUE].map(rate),
            [1_000_000, 2_000_000]
        );
    }

    #[test]
    fn a_new_rate_changes_only_its_bucket() {
        let links = reach(&wanted("1mbit", &["a"]), Observed::new());
        let steps = plan(&wanted("in=1mbit,out=5mbit", &["a"]), &links);
        assert!(
            matches!(&steps[..], [(name, Step::SetBucket { .. }), (_, Step::Activate)] if name == OUTGOING_QUEUE)
        );
    }

    #[test]
    fn without_a_limit_old_links_forward_and_new_links_stay_on_their_bridges() {
        let links = reach(&wanted("1mbit", &["a"]), Observed::new());
        let links = reach(&wanted("none", &["a", "b"]), links);
        assert_eq!(Vec::from_iter(links.keys()), ["a", "oa"]);
        assert_eq!(queue_behind(&links, "a"), None);
    }

    #[test]
    fn an_interrupted_plan_lets_no_packet_bypass_its_queue_and_is_finished_later() {
        let wanted = wanted("1mbit", &["a", "b"]);
        let whole = reach(&wanted, Observed::new());
        let mut links = Observed::new();
        for step in plan(&wanted, &Observed::new()) {
            execute(&mut links, step);
            let forwarding = links
                .iter()
                .filter(|(_, link)| link.redirects.contains_key(&Hook::Receive));
            for (name, _) in forwarding {
                assert!(links[queue_behind(&links, name).unwrap()].bucket.is_some());
            }
            assert_eq!(reach(&wanted, links.clone()), whole);
        }
    }

    #[test]
    fn the_result_does_not_depend_on_earlier_limits_networks_or_damage() {
        for (before, after) in LIMITS
            .iter()
            .flat_map(|before| LIMITS[1..].iter().map(move |after| (before, after)))
        {
            let wanted = wanted(after, &["b", "c"]);
            let whole = reach(&wanted, Observed::new());
            let earlier = reach(&self::wanted(before, &["a", "b"]), Observed::new());
            assert_eq!(reach(&wanted, earlier.clone()), whole);

            for lost in earlier.keys().filter(|name| *name != "b") {
                let mut links = earlier.clone();
                execute(&mut links, (lost.clone(), Step::Remove));
                assert_eq!(reach(&wanted, links), whole, "{lost}");
            }
        }
    }

    #[test]
    fn a_link_that_the_container_has_removed_is_not_adopted_again() {
        let wanted = wanted("1mbit", &["a"]);
        let mut links = reach(&wanted, Observed::new());
        execute(&mut links, ("a".to_owned(), Step::Remove));
        assert_eq!(plan(&wanted, &links), [("oa".to_owned(), Step::Remove)]);
    }

    #[test]
    fn the_largest_frame_fits_into_the_smallest_bucket() {
        let mut wanted = wanted("in=10kbit", &["a"]);
        wanted.ports.insert("jumbo".to_owned(), Some(9000));
        let fits = |(_, step): &(String, Step)| {
            matches!(
                step,
                Step::SetBucket {
                    burst_bytes: 9018..,
                    ..
                }
            )
        };
        assert!(plan(&wanted, &Observed::new()).iter().any(fits));
    }
}
