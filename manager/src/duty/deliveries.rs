//! Calls the receivers. Each has a job of its own, so a slow one delays no other. Slack takes one message in a second,
//! which the period of the driver allows.

use std::sync::Arc;

use shoal_manager_core::report::problems::receivers;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::problem::receiver::{Receiver, ReceiverRequest};
use shoal_proto::time::Timestamp;

use super::{Duty, PERIOD, Work, write};

#[derive(Default)]
pub(super) struct Deliveries;

impl Duty for Deliveries {
    const NAME: &str = "messages to receivers";
    type Job = Arc<Receiver>;

    fn due(store: &Store, now: Timestamp, running: &[Self::Job]) -> Vec<Self::Job> {
        receivers::due(store, now, running)
    }

    async fn work(&self, work: Work, receiver: Self::Job) -> Result<(), Failure> {
        let name = &receiver.name;
        let message = receiver.outbox.first().map(Arc::as_ref);
        let now = work.manager.now();
        let call = work.outside.call(&work.store, &receiver, message, now);
        let result = call.await;
        match (&result, &receiver.outage) {
            (Err(refusal), None) => tracing::warn!(name, refusal.reason, "cannot tell a receiver"),
            (Ok(()), Some(_)) => tracing::info!(name, "a receiver answers again"),
            _ => {}
        }

        // Without the stored result, the next job would repeat the message.
        let report = ControlRequest::Receivers(ReceiverRequest::Report {
            name: name.clone(),
            added_at: receiver.meta.created_at,
            message: message.map(|message| message.number),
            result,
        });
        while write(&work.manager, report.clone()).await.is_err() {
            tokio::time::sleep(PERIOD).await;
        }
        Ok(())
    }
}
