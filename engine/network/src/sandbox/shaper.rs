//! Limits the bandwidth of containers.
//!
//! ```text
//!   container   |             shaper              |  host or overlay
//!        eth0 --+-- inner link <=> outer link ----+-- port of a bridge
//!        eth1 --+-- inner link <=> outer link ----+-- port of another bridge
//!               |  queue "incoming", "outgoing"   |
//! ```
//!
//! ## Design notes
//! - A queue serves only links of its own namespace, and the bridges of one container are in several
//!   namespaces. Queues in the container's namespace would belong to its root user. So a limited
//!   container gets a further namespace, its *shaper*, which all its links cross.
//! - Filters pass each packet from one link of a pair to the other, and through the queue of its
//!   direction. Without the filters, nothing passes.
//! - An endpoint is created as usual. Its bridge port then moves into the shaper, and a new port of the
//!   same name takes its place. The container's link stays, so this also works while it has connections.
//! - A shaper lasts as long as its sandbox. After the limit is removed, it only forwards.

mod device;
mod plan;

use std::collections::BTreeMap;
use std::os::fd::AsFd;
use std::path::PathBuf;

use parking_lot::Mutex;
use shoal_engine_sys::netlink::{NetlinkSocket, link};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_proto::error::Failure;
use shoal_proto::network::bandwidth::Bandwidth;

use self::device::Shaper;
use self::plan::{Step, Wanted, outer_name, plan};
use crate::error::{NetworkError, Result, vanished};
use crate::host::Host;
use crate::overlay::Overlays;
use crate::state::{Endpoint, SandboxRecord, Target};

/// Name prefix of the files to which the namespaces of shapers are bound.
pub(crate) const SHAPER_PREFIX: &str = "shaper-";

/// The shapers that this daemon has opened, by the id of their sandbox.
#[derive(Debug, Default)]
pub(crate) struct Shapers(Mutex<BTreeMap<String, Shaper>>);

/// Fails if the container has a link that no shaper can adopt.
fn check_links(record: &SandboxRecord) -> Result<(), Failure> {
    let lacks_port = |one: &&Endpoint| one.link.is_empty() && !one.info.interface.is_empty();
    match record.endpoints.iter().find(lacks_port) {
        Some(endpoint) => Err(Failure::invalid(format!(
            "cannot limit the bandwidth on network {}: only bridge and overlay networks support a limit",
            endpoint.info.network_name
        ))),
        None => Ok(()),
    }
}

impl Shapers {
    /// Leads all links of a sandbox through its shaper if it has a limit. Returns the number of changes.
    ///
    /// `wanted` returns the record and the limit; `None` if the sandbox never had a limit, or has ended.
    /// `plug` creates the veth pair of an endpoint from its bridge to a namespace.
    pub(crate) fn sync(
        &self,
        host: &Host,
        overlays: &Overlays,
        wanted: impl Fn() -> Option<(SandboxRecord, Bandwidth)>,
        plug: impl Fn(&Endpoint, &Namespace) -> Result<()>,
    ) -> Result<usize> {
        // Other containers must not wait for the lock.
        if wanted().is_none() {
            return Ok(0);
        }

        // If two calls run at the same time, the newer record has to be applied last.
        let mut shapers = self.0.lock();
        let Some((record, bandwidth)) = wanted() else {
            return Ok(0);
        };
        let id = &record.id;
        let path = shaper_path(host, id);
        if bandwidth.is_limited() {
            check_links(&record)?;
        }
        let has_links = record.endpoints.iter().any(|one| !one.link.is_empty());
        let is_needed = bandwidth.is_limited() && has_links;
        if !is_needed && !netns::is_bound(&path) {
            return Ok(0);
        }

        let shaper = match shapers.remove(id) {
            Some(shaper) => shaper,
            None => Shaper::open(&path)?,
        };
        let shaper = shapers.entry(id.to_owned()).or_insert(shaper);

        let mut ports = BTreeMap::new();
        for endpoint in record.endpoints.iter().filter(|one| !one.link.is_empty()) {
            let port = at_bridge(host, overlays, endpoint, |route| {
                Ok(link::find(route, &endpoint.link)?)
            })?;
            ports.insert(endpoint.link.clone(), port.flatten().map(|port| port.mtu));
        }

        let steps = plan(&Wanted { bandwidth, ports }, &shaper.observe()?);
        for (name, step) in &steps {
            change_shaper(host, overlays, shaper, &record, name, step, &plug)?;
        }
        Ok(steps.len())
    }

    /// Removes the shaper of a sandbox that is no longer live. The kernel then removes its links.
    pub(crate) fn remove(&self, host: &Host, record: &SandboxRecord) -> Result<()> {
        if record.options.bandwidth.is_none() {
            return Ok(());
        }

        self.0.lock().remove(&record.id);
        let path = shaper_path(host, &record.id);
        netns::unbind(&path).map_err(NetworkError::io(format!("unbind {}", path.display())))
    }
}

fn shaper_path(host: &Host, id: &str) -> PathBuf {
    host.netns_folder().join(format!("{SHAPER_PREFIX}{id}"))
}

fn change_shaper(
    host: &Host,
    overlays: &Overlays,
    shaper: &mut Shaper,
    record: &SandboxRecord,
    name: &str,
    step: &Step,
    plug: impl Fn(&Endpoint, &Namespace) -> Result<()>,
) -> Result<()> {
    let endpoint = record.endpoints.iter().find(|one| one.link == name);
    let endpoint = || endpoint.ok_or_else(|| vanished(name));
    match step {
        Step::Remove => shaper.remove(name),
        Step::CreateQueue => shaper.create_queue(name),
        Step::SetBucket {
            bucket,
            burst_bytes,
        } => shaper.set_bucket(name, *bucket, *burst_bytes),
        Step::Adopt => adopt_port(host, overlays, shaper, endpoint()?),
        Step::Plug => {
            let mut outer = endpoint()?.clone();
            outer.info.interface = outer_name(name);
            plug(&outer, &shaper.namespace)
        }
        Step::Redirect(hook, target) => shaper.redirect(name, *hook, target.as_deref()),
        Step::Activate => shaper.activate(name),
    }
}

/// Runs `work` in the namespace of an endpoint's bridge. Returns `None` if that namespace is missing.
fn at_bridge<T>(
    host: &Host,
    overlays: &Overlays,
    endpoint: &Endpoint,
    work: impl FnOnce(&mut NetlinkSocket) -> Result<T>,
) -> Result<Option<T>> {
    match &endpoint.target {
        Target::Local(_) => work(&mut host.route.lock()).map(Some),
        Target::Cluster { network, .. } => {
            let mut overlays = overlays.lock();
            let overlay = overlays.get_mut(network);
            overlay.map(|overlay| work(&mut overlay.route)).transpose()
        }
    }
}

fn adopt_port(
    host: &Host,
    overlays: &Overlays,
    shaper: &Shaper,
    endpoint: &Endpoint,
) -> Result<()> {
    let missing = || vanished(&endpoint.link);
    let adopt = |route: &mut NetlinkSocket| {
        let port = link::find(route, &endpoint.link)?.ok_or_else(missing)?;
        Ok(route.request(link::set_netns(port.index, shaper.namespace.as_fd()))?)
    };
    at_bridge(host, overlays, endpoint, adopt)?.ok_or_else(missing)
}
