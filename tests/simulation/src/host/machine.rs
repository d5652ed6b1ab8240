//! Connects the real node with the devices of a simulated host.

use std::future::ready;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_agent::{Agent, AgentHandle};
use shoal_kit::identity::NodeIdentity;
use shoal_manager::ManagerOptions;
use shoal_node::address::Interfaces;
use shoal_node::machine::{AgentStart, Machine, Overlays};
use shoal_proto::error::Failure;
use shoal_proto::object::Task;

use crate::containers::Engine;
use crate::containers::images::PrivateImages;
use crate::containers::volume_disk::{SimulatedVolumes, Sources};
use crate::disk::Disk;
use crate::network::Interface;
use crate::outside::SimulatedOutside;
use crate::world::World;

#[derive(Debug)]
pub(super) struct SimulatedMachine {
    pub(super) interface: Interface,
    pub(super) disk: Disk,
    pub(super) engine: Engine,
    pub(super) sources: Sources,
    pub(super) world: World,
    /// Level of the daemon's release.
    pub(super) level: u32,
    /// The agent that was started last.
    pub(super) agent: Mutex<Option<AgentHandle>>,
    /// The identity of that agent.
    pub(super) identity: Mutex<Option<Arc<NodeIdentity>>>,
}

impl SimulatedMachine {
    pub(super) fn has_session(&self) -> bool {
        self.agent
            .lock()
            .as_ref()
            .is_some_and(|agent| agent.session().borrow().connected)
    }
}

impl Machine for SimulatedMachine {
    fn interfaces(&self) -> Result<Interfaces, Failure> {
        Ok([("eth0".to_owned(), vec![self.interface.address().into()])].into())
    }

    fn has_address(&self, addr: IpAddr) -> bool {
        addr.is_unspecified() || addr == self.interface.address()
    }

    fn configure_manager(&self, options: &mut ManagerOptions) {
        options.disk = self.disk.for_manager();
        options.outside = Some(Arc::new(SimulatedOutside {
            world: self.world.clone(),
            host: self.world.hosts().remove(self.interface.host),
        }));
    }

    fn level(&self) -> u32 {
        self.level
    }

    fn start_agent(&self, start: AgentStart) -> (AgentHandle, Arc<dyn Overlays>) {
        let containers = self.engine.containers.clone();
        let volumes = SimulatedVolumes {
            node: start.identity.node_id(),
            containers: containers.clone(),
            disk: self.disk.clone(),
            interface: self.interface.clone(),
            sources: Arc::clone(&self.sources),
        };
        let mut engine = self.engine.clone();
        engine.volumes = Some(Arc::new(volumes));
        let node = start.identity.node_id();
        let images = Arc::new(PrivateImages::new(node, self.world.clone()));
        engine.images = Some(Arc::clone(&images));
        let engine = Arc::new(engine);
        engine.set_address(start.data_path_addr);
        let (agent, handle) = Agent::new(start.options, Arc::clone(&engine));
        let keeping = images.start(handle.clone(), containers.clone());
        let stop = start.stop.clone();
        start.tracker.spawn(stop.run_until_cancelled_owned(keeping));
        start.tracker.spawn(agent.run(start.stop));
        self.sources
            .lock()
            .insert(self.interface.host, (handle.clone(), containers));
        *self.agent.lock() = Some(handle.clone());
        *self.identity.lock() = Some(start.identity);
        (handle, engine)
    }

    /// Does nothing, because simulated hosts have no containers outside of tasks.
    fn stay_outside(&self) {}

    fn remove_tasks(&self) -> BoxFuture<'_, ()> {
        self.engine.remove_all();
        Box::pin(ready(()))
    }
}

impl Overlays for Engine {
    fn set_data_path_addr(&self, addr: IpAddr) -> BoxFuture<'_, Result<(), Failure>> {
        self.set_address(addr);
        Box::pin(ready(Ok(())))
    }

    fn release_addresses(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    fn await_clients(&self, _tasks: Vec<Arc<Task>>) -> BoxFuture<'_, ()> {
        Box::pin(self.take_up_to(Duration::from_secs(2)))
    }
}
