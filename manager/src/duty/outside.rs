//! The world outside the managers, as the duties see it. `deploy/operations` is the real one.

use std::time::Duration;

use futures::stream::BoxStream;
use shoal_manager_core::network::certificates::Statuses;
use shoal_manager_core::services::decisions::{Answers, Questions};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::network::route::KeyPair;
use shoal_proto::object::Task;
use shoal_proto::object::backup::order::{Event, Order};
use shoal_proto::object::certificate::{self, Account, Issued, Window};
use shoal_proto::object::problem::receiver::{Message, Receiver, Refusal};
use shoal_proto::time::Timestamp;
pub use tonic::async_trait;

use crate::inner::ManagerHandle;

/// The course of an order. Dropping the stream cancels the order, and withdraws its offer.
pub type Events = BoxStream<'static, Result<Event, Failure>>;

/// The caller may drop each future at any time.
#[async_trait]
pub trait Outside: Send + Sync {
    /// Gives a node, which may be the manager's own, an order about backups. The caller limits the time.
    async fn order(
        &self,
        manager: &ManagerHandle,
        node: NodeId,
        order: Order,
    ) -> Result<Events, Failure>;

    /// Reads the counters of requests and of processor time from the nodes.
    async fn counters(&self, manager: &ManagerHandle, questions: &Questions) -> Answers;

    /// Makes one request to a receiver. Without a message, it is a heartbeat.
    async fn call(
        &self,
        store: &Store,
        receiver: &Receiver,
        message: Option<&Message>,
        now: Timestamp,
    ) -> Result<(), Refusal>;

    fn authority(&self) -> &dyn Authority;

    /// Returns the states of the hosts with HTTPS, with the dates of users' own certificates. May block.
    fn certificates(&self, store: &Store, now: Timestamp) -> Statuses;

    /// Returns whether every deployer of the stack may enter the task.
    fn is_confined(&self, store: &Store, stack: &str, task: &Task) -> bool;
}

/// The issuers of the routes' certificates: the cluster itself, and the ACME server that `store` names.
#[async_trait]
pub trait Authority: Send + Sync {
    fn make_hop_key(&self, now: Timestamp) -> Result<KeyPair, Failure>;

    fn make_local_ca(&self, now: Timestamp) -> Result<KeyPair, Failure>;

    fn sign(&self, local_ca: &KeyPair, host: &str, now: Timestamp) -> Result<Issued, Failure>;

    async fn register(&self, store: &Store) -> Result<Account, Rebuff>;

    async fn set_contact(&self, store: &Store, email: &str) -> Result<(), Rebuff>;

    /// Opens an order with a new key. The caller stores the result before [`Self::complete`].
    async fn order(
        &self,
        store: &Store,
        host: &str,
        replaced: Option<&KeyPair>,
    ) -> Result<certificate::Order, Rebuff>;

    /// Takes an order from any state to its certificate.
    async fn complete(
        &self,
        store: &Store,
        host: &str,
        order: &certificate::Order,
    ) -> Result<Issued, Rebuff>;

    /// Asks for a challenge as the authority does. Returns the troubles as text for users; empty if there is none.
    async fn check(&self, store: &Store, host: &str) -> String;

    /// Returns `None` if the server does not tell when to renew.
    async fn window(&self, store: &Store, pair: &KeyPair) -> Result<Option<Window>, Rebuff>;
}

/// The failure of a step of ACME.
#[derive(Debug, Default)]
pub struct Rebuff {
    pub message: String,
    /// `None` unless the server has named a pause.
    pub retry_after: Option<Duration>,
    /// Whether an open order cannot be continued.
    pub ends_order: bool,
    /// Whether the authority did not get the answer to its challenge.
    pub is_of_validation: bool,
    /// Whether the server does not know the account any more.
    pub ends_account: bool,
}
