//! Connects the node with the real host and its engine.

use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use ipnet::Ipv4Net;
use shoal_agent::AgentHandle;
use shoal_engine::Engine;
use shoal_engine::network::routed_networks;
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_executor::{EngineTags, HelperLogins, MinFree, Servers};
use shoal_manager::ManagerOptions;
use shoal_node::address::{self, Interfaces};
use shoal_node::machine::{AgentStart, Machine, Overlays};
use shoal_operations::advisories::AdvisoryStore;
use shoal_operations::outside::RealOutside;
use shoal_proto::error::Failure;
use tokio_util::sync::CancellationToken;

#[derive(Debug)]
pub(super) struct RealMachine {
    pub(super) engine: Engine,
    pub(super) servers: Servers,
    pub(super) advisories: Arc<AdvisoryStore>,
    pub(super) shutdown: CancellationToken,
    /// `None` if the node does not watch its disk.
    pub(super) min_free_disk: Option<MinFree>,
}

impl Machine for RealMachine {
    fn interfaces(&self) -> Result<Interfaces, Failure> {
        address::interfaces()
    }

    fn has_address(&self, addr: IpAddr) -> bool {
        address::is_here(addr)
    }

    fn routed_networks(&self) -> Result<Vec<Ipv4Net>, Failure> {
        let socket = NetlinkSocket::open(Family::Route);
        let mut socket = socket.map_err(|error| Failure::internal(&error))?;
        routed_networks(&mut socket).map_err(|error| Failure::internal(&error))
    }

    fn configure_manager(&self, options: &mut ManagerOptions) {
        options.logins = Some(Arc::new(HelperLogins(self.engine.registry().clone())));
        options.advisories = Some(self.advisories.matcher());
        options.outside = Some(Arc::new(RealOutside {
            engine: self.engine.clone(),
            worker: Arc::clone(&self.servers.backups),
        }));
        options.end_of_duties = self.shutdown.clone();
        options.release_memory = shoal_engine_sys::memory::release_heap;
        options.tags = Some(Arc::new(EngineTags(self.engine.clone())));
    }

    fn start_agent(&self, start: AgentStart) -> (AgentHandle, Arc<dyn Overlays>) {
        shoal_executor::start_agent(
            &self.engine,
            self.servers.clone(),
            self.min_free_disk,
            start,
        )
    }

    fn stay_outside(&self) {
        self.engine.stay_outside();
    }

    fn has_tasks(&self) -> bool {
        !self.engine.list_task_containers().is_empty()
    }

    fn remove_tasks(&self) -> BoxFuture<'_, ()> {
        shoal_executor::remove_tasks(&self.engine, &self.servers).boxed()
    }
}
