//! Keeps half of the old tasks until a new one has run for some seconds.
//!
//! ## Design notes
//! A task is replaced within a fraction of a second. A program that crashes soon after its start, for example when it
//! reads a wrong setting, would therefore replace all old tasks before its first failure could stop the update. In Swarm,
//! the slow pace prevents this. A rollback does not wait, because its spec has run before.

use std::collections::BTreeSet;
use std::time::Duration;

use shoal_proto::object::Service;
use shoal_proto::task_state::TaskState;

use crate::draft::Draft;
use crate::plan::{Due, SlotKey};
use crate::slot::{Slots, is_alive};

/// Time for which a new task has to run, unless the monitoring period is shorter.
const TRIAL: Duration = Duration::from_secs(5);

/// Returns the number of running old tasks that the update has to keep for now. The slots in `failed` prove nothing.
pub(super) fn spared(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &Slots,
    failed: &BTreeSet<SlotKey>,
) -> usize {
    let config = super::config(service);
    if super::is_rollback(service) || config.parallelism == 0 {
        return 0;
    }

    let tested = slots.tasks().iter().filter(|task| {
        task.status.state == TaskState::Running
            && is_alive(task)
            && super::is_of_update(service, task)
            && !failed.contains(&SlotKey::of(task))
    });
    let first_start = tested.map(|task| task.running_since).min();
    let end = first_start.map(|start| start.after(config.monitor.min(TRIAL)));
    let Some(end) = end.filter(|end| *end > draft.now) else {
        return 0;
    };

    draft.wake(Due::Service(service.id), end);
    let status = service.update_status.as_ref();
    let total = status.map_or(0, |status| status.total_slots);
    // The first batch is as large as the user wants it.
    let spared = (total / 2).min(total.saturating_sub(config.parallelism));
    usize::try_from(spared).unwrap_or(usize::MAX)
}
