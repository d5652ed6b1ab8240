//! The parts of the controller, and the order of their locks.

use std::net::SocketAddr;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Handle;

use super::State;
use super::disk::Disk;
use crate::companion::Companion;
use crate::controller::repair::Repairs;
use crate::error::{NetworkError, Result};
use crate::firewalls::Firewalls;
use crate::host::Host;
use crate::local::bridge::Bridges;
use crate::mesh::Mesh;
use crate::overlay::Overlays;
use crate::overlay::tunnel::Tunnel;
use crate::sandbox::shaper::Shapers;
use crate::sandbox::spares::Spares;
use crate::types::NetworkOptions;

/// Name of the nftables table in each container's namespace.
pub(crate) const SANDBOX_TABLE: &str = "shoal";

/// State shared by all clones of the controller and by the periodic comparison.
///
/// Locks are taken in this order: `applying`, `defining`, `shapers`, `overlays`, `tunnel`, `firewalls`,
/// the host's `rules`, a sandbox's `kernel`, `companion`, the host's `route`, `state`. Code that holds
/// a lock outside this list takes no further lock.
///
/// `mesh`, `firewalls`, `tunnel` and `shapers` take their own locks, and get their wanted state as a
/// value. An older value must not overwrite a newer one. So `applying` is held from reading the state
/// until the `sync` of `mesh` or `tunnel` returns. The other two take a function that returns the
/// value, and call it under their lock.
#[derive(Debug)]
pub(crate) struct Core {
    pub options: NetworkOptions,
    pub disk: Disk,
    pub host: Host,
    pub firewalls: Firewalls,
    pub mesh: Mesh,
    pub state: Mutex<State>,
    pub overlays: Overlays,
    pub tunnel: Tunnel,
    /// Held while the state of the cluster's networks is applied to the kernel, so that only one
    /// thread does so at a time.
    pub applying: Mutex<()>,
    pub bridges: Bridges,
    pub host_servers: ArcSwap<Vec<SocketAddr>>,
    /// Process that serves the containers' names and ports.
    pub companion: Mutex<Companion>,
    pub repairs: Mutex<Repairs>,
    pub spares: Spares,
    pub shapers: Shapers,
}

impl Core {
    /// Opens the netlink sockets and creates the directories. Must be called within a tokio
    /// runtime.
    pub(crate) fn new(options: NetworkOptions) -> Result<Self> {
        let host = Host::open(&options)?;
        let dir = options.exec_root.join("network");
        let companion = Companion::new(dir, &options.program, Handle::current()).map_err(
            NetworkError::io("open the program of the network companion"),
        )?;

        let disk = Disk::open(&options.data_root, &options.exec_root)?;

        Ok(Self {
            companion: Mutex::new(companion),
            firewalls: Firewalls::new(&host, disk.clone())?,
            mesh: Mesh::default(),
            state: Mutex::default(),
            overlays: Overlays::default(),
            tunnel: Tunnel::new(disk.clone()),
            applying: Mutex::default(),
            bridges: Bridges::default(),

            host_servers: ArcSwap::default(),
            repairs: Mutex::default(),
            spares: Spares::default(),
            shapers: Shapers::default(),
            disk,
            host,
            options,
        })
    }

    /// Returns a random name for the host's end of a veth pair.
    pub(crate) fn veth_name(&self) -> String {
        format!("veth{:07x}", self.options.entropy.next_u64() & 0x0fff_ffff)
    }

    /// Returns a random id of 64 hexadecimal digits.
    pub(crate) fn fresh_id(&self) -> String {
        (0..4)
            .map(|_| format!("{:016x}", self.options.entropy.next_u64()))
            .collect()
    }

    /// Writes the record of a sandbox to disk.
    pub(crate) fn save_sandbox(&self, id: &str) -> Result<()> {
        let record = self.state.lock().records.get(id).cloned();
        record.map_or(Ok(()), |record| self.disk.save_sandbox(&record))
    }

    /// Locks the state, and brings its table of the mesh's ports up to date.
    pub(crate) fn state_with_mesh_table(&self) -> MutexGuard<'_, State> {
        let mut state = self.state.lock();
        self.mesh.update_table(&self.host, &mut state);
        state
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    const SRC: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src");

    /// Returns the source of the module at `path` (without `.rs`) and of its child modules.
    fn source(path: &Path) -> String {
        let mut text = fs::read_to_string(path.with_extension("rs")).unwrap_or_default();
        for entry in fs::read_dir(path).into_iter().flatten() {
            let file = entry.unwrap().path();
            if file.extension().is_some_and(|extension| extension == "rs") {
                text += &source(&file.with_extension(""));
            }
        }
        text
    }

    #[test]
    fn the_parts_do_not_name_the_core() {
        for part in [
            "host",
            "mesh",
            "firewalls",
            "overlay/tunnel",
            "sandbox/shaper",
        ] {
            let text = source(&Path::new(SRC).join(part));
            assert!(!text.is_empty() && !text.contains("Core"), "{part}");
        }
    }

    #[test]
    fn the_core_has_at_most_180_methods() {
        let text = source(Path::new(SRC));
        let blocks = text.split("\nimpl Core {").skip(1);
        let bodies = blocks.map(|block| block.split_once("\n}").unwrap().0);
        let count: usize = bodies.map(|body| body.matches(" fn ").count()).sum();
        assert!(
            (1..=180).contains(&count),
            "{count} methods: give a new feature its own type"
        );
    }
}
