//! Finds a task that accepts a connection. No request is sent.

use std::collections::HashSet;
use std::sync::Arc;

use tokio::task::JoinSet;

use crate::limits;
use crate::routing::Routing;
use crate::table::Place;
use crate::target::{ConnectError, Target};

/// Returns `None` if no task of any route is in reach. `last` is the result of the last search.
pub(super) async fn find(routing: &Routing, last: Option<Arc<Target>>) -> Option<Arc<Target>> {
    let mut targets = Vec::from_iter(routing.targets());
    targets.sort_by_cached_key(|target| {
        let is_last = last.as_ref().is_some_and(|last| Arc::ptr_eq(last, target));
        let is_local = matches!(target.place, Place::Local(_));
        (!is_last, !is_local, target.is_silent())
    });

    let mut waiting = targets.into_iter();
    let mut attempts = JoinSet::new();
    let mut lost_nodes = HashSet::new();
    // The first task usually answers, and then the others are left alone.
    let mut width = 1;
    loop {
        let due = waiting
            .by_ref()
            .filter(|target| !lost_nodes.contains(&target.place));
        for target in due.take(width - attempts.len()).cloned() {
            let hop = routing.hop.clone();
            attempts.spawn(async move { (target.open(hop.as_deref()).await.map(drop), target) });
        }

        match attempts.join_next().await? {
            Ok((Ok(()), target)) => return Some(target),
            Ok((Err(ConnectError::Node), target)) => drop(lost_nodes.insert(target.place)),
            Ok((Err(_), _)) | Err(_) => {}
        }
        width = limits::SEARCH_WIDTH;
    }
}
