//! Deploys stacks: gives each service the spec of the newest revision, in the order of their dependencies.
//!
//! ## Design notes
//! A deployment is a finite piece of work, not a state that the leader maintains. It writes each service at most
//! once, and does nothing after its end. So it never undoes `service scale`, `service rm` or `docker stack deploy`.
//! A service and the progress of the deployment change together, so a new leader repeats no migration.
//!
//! A request rehearses all steps on a scratch copy of the store, with the function that later takes them
//! (`difference`). This validates the whole stack before anything changes, and gives `stack plan` its answer.
//!
//! The updater and the planner of jobs do the actual work. A step only waits for their result (`readiness`), and the
//! store has nothing but its phase. A pass reads the tasks of unfinished steps, and no others.

mod advance;
mod begin;
mod dependencies;
mod difference;
mod history;
mod leftovers;
mod progress;
mod readiness;
mod removal;
mod restore;

use shoal_proto::id::StackId;

pub(crate) use self::begin::{Begun, Target, begin};
pub use self::difference::{Action, with_protection};
pub use self::progress::{Progress, progress};
pub(crate) use self::removal::remove_services;
pub use self::restore::{Restored, restored};
pub(crate) use self::restore::{keep_secrets, vain_rollback};
use crate::store::change::{Change, Expect, ObjectKey};
use crate::store::draft::Draft;

/// Advances the deployment of a stack. The other planners must have checked the stack's services before.
pub(crate) fn reconcile(draft: &mut Draft<'_>, id: StackId) {
    let Some(stack) = draft.store.stack(id).cloned() else {
        return;
    };
    if stack.is_deploying() {
        advance::advance(draft, &stack);
    } else if draft
        .store
        .stack_members(&stack.name)
        .all(|member| leftovers::is_removed(&member))
    {
        // `docker stack rm` removes the members one by one, and does not know the stack itself.
        draft.push(Change::Delete {
            key: ObjectKey::Stack(id),
            expect: Expect::Version(stack.meta.version),
        });
    }
}
