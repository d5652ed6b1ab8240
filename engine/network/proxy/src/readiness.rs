//! The check by which load balancers decide whether this node gets clients.
//!
//! ## Design notes
//! A broken service is broken on every node. If it failed the check, a balancer would drop all
//! nodes, and the other sites with them. So the tasks count only while the table is *stale*: no
//! daemon with a session has confirmed it lately. Other nodes may then know tasks that this one does
//! not. The process judges this itself, because its daemon may be the part that has failed.

mod checkers;
mod search;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use http::StatusCode;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

use self::checkers::Checkers;
use crate::limits;
use crate::protocol::Standing;
use crate::request::decision::Reply;
use crate::routing::Routing;
use crate::server::Server;

pub(crate) const READY_PATH: &str = "/.well-known/shoal/ready";

#[derive(Default)]
pub(crate) struct Readiness(Mutex<State>);

#[derive(Default)]
struct State {
    /// The last confirmation of the table; `None` before the first.
    confirmed: Option<Instant>,
    /// Set by a confirmation, and while the table is stale, by the result of each search.
    is_useful: bool,
    is_shutting_down: bool,
    checkers: Checkers,
}

impl State {
    fn is_stale(&self, now: Instant) -> bool {
        self.confirmed
            .is_none_or(|confirmed| now - confirmed >= limits::TABLE_CURRENT)
    }
}

impl Readiness {
    /// Returns the time that the balancers need to notice a failing check.
    pub(crate) fn note(&self, standing: Standing, now: Instant) -> Duration {
        let mut state = self.0.lock();
        state.is_shutting_down = standing.is_shutting_down;
        if standing.is_current {
            state.confirmed = Some(now);
            state.is_useful = true;
        }
        state.checkers.notice(now)
    }

    pub(crate) fn is_shutting_down(&self) -> bool {
        self.0.lock().is_shutting_down
    }

    pub(crate) fn answer(&self, routing: &Routing, client: IpAddr, now: Instant) -> Reply {
        let mut state = self.0.lock();
        state.checkers.note(client, now);

        let refusal = if state.is_shutting_down {
            "shutting down\n"
        } else if routing.settings.is_draining {
            "draining\n"
        } else if routing.needs_certificates && !routing.has_keys {
            "no manager, and no keys for HTTPS\n"
        } else if !state.is_useful {
            "no manager, and no task in reach\n"
        } else {
            return Reply::Text(StatusCode::OK, "ready\n");
        };
        Reply::Text(StatusCode::SERVICE_UNAVAILABLE, refusal)
    }

    fn note_search(&self, has_found: bool, now: Instant) {
        let mut state = self.0.lock();
        // A confirmation may have arrived during the search.
        if state.is_stale(now) {
            state.is_useful = has_found;
        }
    }
}

/// Looks for a task in reach while the table is stale. Runs until the caller drops the future.
pub(crate) async fn watch(server: Arc<Server>) {
    let readiness = &server.readiness;
    let mut reached = None;
    loop {
        // Before the look at the table, so that no new table is missed.
        let new_table = server.new_table.notified();
        let routing = server.routing.load_full();
        if routing.settings.serves && readiness.0.lock().is_stale(Instant::now()) {
            let overdue = async {
                // In a large table the search goes on, but the balancers must not wait for its end.
                sleep(limits::SEARCH).await;
                readiness.note_search(false, Instant::now());
                std::future::pending().await
            };
            reached = tokio::select! {
                found = search::find(&routing, reached.take()) => found,
                never = overdue => never,
            };
            readiness.note_search(reached.is_some(), Instant::now());
        }

        let _ = timeout(limits::SEARCH_PAUSE, new_table).await;
    }
}
