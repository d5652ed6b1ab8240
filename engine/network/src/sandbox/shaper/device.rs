//! Reads and changes the namespace of a shaper in the kernel.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use shoal_engine_sys::netlink::link::LOOPBACK;
use shoal_engine_sys::netlink::traffic::{self, Hook, TokenBucket};
use shoal_engine_sys::netlink::{Family, NetlinkError, NetlinkSocket, link};
use shoal_engine_sys::netns::{self, Namespace};

use super::plan::{OPEN_MTU, Observed, ObservedLink};
use crate::error::{NetworkError, Result, vanished};
use crate::sandbox::rebind;

#[derive(Debug)]
pub(super) struct Shaper {
    pub namespace: Namespace,
    route: NetlinkSocket,
}

fn open_socket() -> io::Result<NetlinkSocket> {
    NetlinkSocket::open(Family::Route)
}

impl Shaper {
    /// Creates the namespace, or takes over that of an earlier daemon.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let failed = || NetworkError::io(format!("open {}", path.display()));
        if netns::is_bound(path) {
            let namespace = Namespace::open(path).map_err(failed())?;
            let route = namespace.enter(open_socket).flatten().map_err(failed())?;
            return Ok(Self { namespace, route });
        }

        let prepare = || {
            // The links would announce themselves on the container's networks. Kernels without IPv6
            // do not have this setting.
            let _ = netns::write_setting("ipv6/conf/default/disable_ipv6", "1");
            open_socket()
        };
        let (namespace, route) = Namespace::create(prepare).map_err(failed())?;
        let mut route = route.map_err(failed())?;

        // A kernel without these filters has to refuse now, before a running container loses a link.
        route.request(traffic::put_hooks(LOOPBACK))?;
        route.request(traffic::add_redirect(LOOPBACK, Hook::Send, LOOPBACK))?;
        route.request(traffic::clear_hook(LOOPBACK, Hook::Send))?;

        rebind(path, |path| namespace.bind(path))?;
        Ok(Self { namespace, route })
    }

    pub(super) fn observe(&mut self) -> Result<Observed> {
        let mut links = link::list(&mut self.route)?;
        links.retain(|link| matches!(link.kind.as_str(), "veth" | "ifb"));
        let names = BTreeMap::from_iter(links.iter().map(|link| (link.index, &link.name)));
        let buckets = BTreeMap::from_iter(traffic::list_buckets(&mut self.route)?);

        let mut observed = Observed::new();
        for link in &links {
            let mut redirects = BTreeMap::new();
            for hook in [Hook::Receive, Hook::Send] {
                if let Some(target) = traffic::find_redirect(&mut self.route, link.index, hook)? {
                    let name = names.get(&target).copied().cloned();
                    redirects.insert(hook, name.unwrap_or_default());
                }
            }
            let found = ObservedLink {
                is_active: link.up && link.mtu == OPEN_MTU,
                bucket: buckets.get(&link.index).copied(),
                redirects,
            };
            observed.insert(link.name.clone(), found);
        }
        Ok(observed)
    }

    fn index(&mut self, name: &str) -> Result<u32> {
        let found = link::find(&mut self.route, name)?;
        Ok(found.ok_or_else(|| vanished(name))?.index)
    }

    pub(super) fn remove(&mut self, name: &str) -> Result<()> {
        Ok(self.route.request_if_present(link::delete_by_name(name))?)
    }

    pub(super) fn create_queue(&mut self, name: &str) -> Result<()> {
        let name_module = |error| NetlinkError {
            what: "create a queue (module ifb)".into(),
            ..error
        };
        let created = self.route.request(link::create_ifb(name, 0));
        Ok(created.map_err(name_module)?)
    }

    pub(super) fn set_bucket(
        &mut self,
        name: &str,
        bucket: TokenBucket,
        burst_bytes: u32,
    ) -> Result<()> {
        let link = self.index(name)?;
        self.route.request(link::set_down(link))?;
        let request = traffic::put_bucket(link, bucket, burst_bytes);
        Ok(self.route.request(request)?)
    }

    pub(super) fn redirect(&mut self, name: &str, hook: Hook, target: Option<&str>) -> Result<()> {
        let link = self.index(name)?;
        let mut requests = vec![traffic::put_hooks(link), traffic::clear_hook(link, hook)];
        if let Some(target) = target {
            requests.push(traffic::add_redirect(link, hook, self.index(target)?));
        }
        Ok(self
            .route
            .batch(&requests)
            .into_iter()
            .collect::<Result<(), _>>()?)
    }

    pub(super) fn activate(&mut self, name: &str) -> Result<()> {
        let link = self.index(name)?;
        self.route.request(link::set_mtu(link, OPEN_MTU))?;
        Ok(self.route.request(link::set_up(link))?)
    }
}
