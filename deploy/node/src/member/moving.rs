//! Follows the addresses of the host, which may change while the node runs.

use std::sync::Arc;
use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_kit::blocking;
use shoal_manager::{Manager, ManagerHandle};
use shoal_proto::error::Failure;

use super::{Core, manager_options};
use crate::address;
use crate::machine::Overlays;
use crate::node_file::NodeFile;

/// Interval at which the node checks that it still has its addresses.
const ADDRESS_CHECK: Duration = Duration::from_secs(2);
/// Number of these checks after which the node compares its addresses with all interfaces, whether one
/// seems to be lost or not.
const FULL_CHECK: u32 = 30;

/// Number of failed checks after which the node takes the address of another interface. Until then, the
/// present one may get its next address.
const MAX_FAILED_CHECKS: u32 = 30;

/// Keeps the addresses of this node up to date while the host's addresses change.
pub(super) async fn run(core: Arc<Core>, agent: AgentHandle, overlays: Arc<dyn Overlays>) {
    let mut checks = 0_u32;
    let mut failures = 0_u32;
    let mut problem = String::new();
    loop {
        tokio::select! {
            () = core.stop.cancelled() => return,
            () = tokio::time::sleep(ADDRESS_CHECK) => {}
        }
        checks = checks.wrapping_add(1);
        if !core.file().may_have_moved(&*core.options.machine) && !checks.is_multiple_of(FULL_CHECK)
        {
            continue;
        }
        let followed = core
            .follow_addresses(&agent, &*overlays, failures >= MAX_FAILED_CHECKS)
            .await;
        failures = match &followed {
            Ok(()) => 0,
            Err(_) => failures.saturating_add(1),
        };
        match followed {
            Ok(()) => problem.clear(),
            Err(failure) if failure.message != problem => {
                tracing::warn!(
                    error = failure.message,
                    "cannot adapt to the changed addresses of this host yet"
                );
                problem = failure.message;
            }
            Err(_) => {}
        }
    }
}

impl Core {
    /// Returns the addresses at which this node reaches the managers.
    pub(super) fn paths(&self) -> Vec<String> {
        let managers = self.managers();
        managers.iter().map(|addr| self.path_to(addr)).collect()
    }

    /// Returns the address at which this node reaches the manager with the advertised address `addr`. The
    /// path to this node's own manager leads through no network, so it works whatever happens to the
    /// addresses of the host.
    pub(super) fn path_to(&self, addr: &str) -> String {
        let file = self.file();
        let is_own = |manager: ManagerHandle| {
            let mut known = self.former_addrs.lock().clone();
            known.extend(manager.recorded_addr());
            known.insert(file.advertise_addr);
            known.iter().any(|own| own.to_string() == addr)
        };
        if self.manager().is_some_and(is_own) {
            address::local(file.listen_addr).to_string()
        } else {
            addr.to_owned()
        }
    }

    /// Replaces the addresses that this host has lost, if it has lost one.
    async fn follow_addresses(
        &self,
        agent: &AgentHandle,
        overlays: &dyn Overlays,
        elsewhere: bool,
    ) -> Result<(), Failure> {
        let machine = Arc::clone(&self.options.machine);
        let interfaces = blocking::run(move || machine.interfaces());
        let interfaces = interfaces
            .await
            .map_err(|error| Failure::internal(&error))??;
        let before = self.file();
        let mut file = before.clone();
        if !file.follow(&interfaces, elsewhere)? {
            return Ok(());
        }

        tracing::info!(
            former = %before.advertise_addr, addr = %file.advertise_addr,
            "this node has another address now"
        );
        self.former_addrs.lock().insert(before.advertise_addr);
        file.write(&self.options.data_dir)?;
        *self.file.lock() = file.clone();
        if file.listen_addr != before.listen_addr {
            // `settle_role` tries again. The networks need the new address in any case.
            if let Err(failure) = self.restart_manager(&file).await {
                tracing::warn!(
                    error = failure.message,
                    "cannot start the manager on its new address yet"
                );
            }
        }
        if let Some(manager) = self.manager() {
            manager.set_advertise_addr(file.advertise_addr);
        }
        let networks = overlays.set_data_path_addr(file.data_path_addr).await;
        // A new session tells the managers the new addresses.
        agent.reconnect();
        networks
    }

    /// Starts the manager again, so that it listens on another address.
    async fn restart_manager(&self, file: &NodeFile) -> Result<(), Failure> {
        let _changing = self.changing_manager.lock().await;
        if let Some(manager) = self.set_manager(None) {
            manager.shutdown().await;
            let options = manager_options(&self.options, Arc::clone(&self.identity), file);
            self.set_manager(Some(Manager::start(options).await?));
        }
        Ok(())
    }
}
