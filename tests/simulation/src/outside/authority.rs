//! An authority whose certificates last 60 hours. They have dates, but no keys.

use std::time::Duration;

use shoal_manager::duty::{Authority, Rebuff, async_trait};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::network::route::{KeyPair, Private};
use shoal_proto::object::certificate::{Account, Issued, Order, Window};
use shoal_proto::time::Timestamp;

use super::SimulatedOutside;
use crate::clock;

const LIFETIME: Duration = Duration::from_hours(60);
const LOCAL_LIFETIME: Duration = Duration::from_hours(90 * 24);

fn pair(name: &str, now: Timestamp) -> KeyPair {
    KeyPair {
        chain: Private(format!("{name} of {now}")),
        key: Private::default(),
    }
}

fn issued(host: &str, now: Timestamp, lifetime: Duration) -> Issued {
    Issued {
        pair: pair(host, now),
        not_before: now,
        not_after: now.after(lifetime),
        ..Issued::default()
    }
}

impl SimulatedOutside {
    /// Waits for the answer to a step, and returns the authority's time.
    async fn ask(&self) -> Result<Timestamp, Rebuff> {
        self.travel().await;
        if self.chance(0.1)
            && !std::mem::replace(&mut self.world.outside().has_authority_failed, true)
        {
            return Err(Rebuff {
                message: "the authority reports serverInternal".to_owned(),
                ends_order: self.chance(0.5),
                ..Rebuff::default()
            });
        }
        Ok(Timestamp::ZERO.after(clock::START + clock::elapsed() + self.world.outside().skipped))
    }
}

#[async_trait]
impl Authority for SimulatedOutside {
    fn make_hop_key(&self, now: Timestamp) -> Result<KeyPair, Failure> {
        Ok(pair("hop", now))
    }

    fn make_local_ca(&self, now: Timestamp) -> Result<KeyPair, Failure> {
        Ok(pair("local CA", now))
    }

    fn sign(&self, _: &KeyPair, host: &str, now: Timestamp) -> Result<Issued, Failure> {
        Ok(issued(host, now, LOCAL_LIFETIME))
    }

    async fn register(&self, store: &Store) -> Result<Account, Rebuff> {
        self.ask().await?;
        Ok(Account {
            directory: store.routing().acme.directory().to_owned(),
            ..Account::default()
        })
    }

    async fn set_contact(&self, _: &Store, _: &str) -> Result<(), Rebuff> {
        self.ask().await.map(drop)
    }

    async fn order(&self, store: &Store, host: &str, _: Option<&KeyPair>) -> Result<Order, Rebuff> {
        let now = self.ask().await?;
        Ok(Order {
            directory: store.routing().acme.directory().to_owned(),
            url: format!("{host} at {now}"),
            key: Private::default(),
        })
    }

    async fn complete(&self, _: &Store, host: &str, _: &Order) -> Result<Issued, Rebuff> {
        Ok(issued(host, self.ask().await?, LIFETIME))
    }

    async fn check(&self, _: &Store, _: &str) -> String {
        self.travel().await;
        String::new()
    }

    async fn window(&self, store: &Store, pair: &KeyPair) -> Result<Option<Window>, Rebuff> {
        self.ask().await?;
        let mut all = store.certificates().filter_map(|one| one.issued.as_ref());
        Ok(all.find(|one| one.pair == *pair).map(|one| Window {
            start: one.not_before.after(LIFETIME * 6 / 10),
            end: one.not_before.after(LIFETIME * 7 / 10),
            pause: Duration::from_hours(6),
        }))
    }
}
