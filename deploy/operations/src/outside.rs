//! The real world for the duties of the leader: nodes, certificate authorities and receivers.

mod authority;
mod counters;
mod orders;

use std::sync::Arc;

use shoal_backup::{Order, Worker};
use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::{Authority, Events, Outside, async_trait};
use shoal_manager_core::network::certificates::Statuses;
use shoal_manager_core::services::decisions::{Answers, Questions};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Task;
use shoal_proto::object::problem::receiver::{Message, Receiver, Refusal};
use shoal_proto::time::Timestamp;

pub(crate) use self::orders::start_here;
use crate::certificates;
use crate::problems::delivery;
use crate::rights::confinement;

pub struct RealOutside {
    pub engine: Engine,
    pub worker: Arc<Worker>,
}

#[async_trait]
impl Outside for RealOutside {
    async fn order(
        &self,
        manager: &ManagerHandle,
        node: NodeId,
        order: Order,
    ) -> Result<Events, Failure> {
        match node == manager.node_id() {
            true => Ok(start_here(&self.worker, order)),
            false => orders::start_there(&self.worker, manager, node, order).await,
        }
    }

    async fn counters(&self, manager: &ManagerHandle, questions: &Questions) -> Answers {
        counters::read(manager, questions).await
    }

    async fn call(
        &self,
        store: &Store,
        receiver: &Receiver,
        message: Option<&Message>,
        now: Timestamp,
    ) -> Result<(), Refusal> {
        delivery::call(&self.engine, store, receiver, message, now).await
    }

    fn authority(&self) -> &dyn Authority {
        &authority::Issuers
    }

    fn certificates(&self, store: &Store, now: Timestamp) -> Statuses {
        certificates::statuses(store, now)
    }

    fn is_confined(&self, store: &Store, stack: &str, task: &Task) -> bool {
        confinement::is_confined(store, stack, task)
    }
}
