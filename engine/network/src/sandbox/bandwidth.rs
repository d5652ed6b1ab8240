//! Records the bandwidth limits of sandboxes, and passes them to their [shapers](super::shaper).

use shoal_engine_sys::netns::Namespace;
use shoal_proto::error::Failure;
use shoal_proto::network::bandwidth::Bandwidth;

use crate::error::{Collected, Result, vanished};
use crate::state::core::Core;
use crate::state::{Endpoint, SandboxRecord, State, Target, no_sandbox};

impl Core {
    /// Changes the limit of a sandbox. After an error, the former limit holds.
    pub(crate) fn set_bandwidth(&self, id: &str, bandwidth: Bandwidth) -> Result<()> {
        let replace = |bandwidth| {
            let mut state = self.state.lock();
            let record = state.records.get_mut(id).ok_or_else(|| no_sandbox(id))?;
            Ok::<_, Failure>(record.options.bandwidth.replace(bandwidth))
        };
        // The record comes first, so that the next daemon finishes an interrupted change.
        let apply = || self.save_sandbox(id).and_then(|()| self.sync_shaper(id));

        let former = replace(bandwidth)?;
        let applied = apply();
        if applied.is_err() {
            replace(former.unwrap_or_default())?;
            // The periodic comparison tries again, and reports its errors.
            drop(apply());
        }
        applied.map(drop)
    }

    /// Applies the recorded limit of a sandbox. Returns the number of changes.
    pub(super) fn sync_shaper(&self, id: &str) -> Result<usize> {
        self.shapers.sync(
            &self.host,
            &self.overlays,
            || shaped_record(&self.state.lock(), id),
            |endpoint, peer| self.plug_shaper(endpoint, peer),
        )
    }

    fn plug_shaper(&self, endpoint: &Endpoint, peer: &Namespace) -> Result<()> {
        match &endpoint.target {
            Target::Local(network) => {
                let bridge = self.state.lock().network(network)?.bridge.clone();
                let bridge = bridge.ok_or_else(|| vanished(network))?;
                self.plug_into_bridge(endpoint, &bridge, peer)
            }
            Target::Cluster { network, .. } => self.plug_into_overlay(endpoint, *network, peer),
        }
    }

    /// Compares all shapers with the kernel. Returns the number of repairs.
    pub(crate) fn repair_shapers(&self) -> Result<usize> {
        let ids = Vec::from_iter(self.state.lock().live.keys().cloned());
        let mut count = 0;
        let mut errors = Collected::default();
        for id in ids {
            errors.note(self.sync_shaper(&id).map(|changes| count += changes));
        }
        errors.finish().map(|()| count)
    }
}

/// Returns the record and the limit of a sandbox that has or has had a limit.
fn shaped_record(state: &State, id: &str) -> Option<(SandboxRecord, Bandwidth)> {
    let record = state
        .records
        .get(id)
        .filter(|_| state.live.contains_key(id))?;
    let bandwidth = record.options.bandwidth?;
    Some((record.clone(), bandwidth))
}
