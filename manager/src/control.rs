//! Requests that change the cluster. The leader plans and commits them; all other managers forward
//! them to the leader.
//!
//! ## Design notes
//! Each request carries a random id, which also becomes part of its raft entry. The replicated
//! state remembers the latest ids. If a response gets lost or the leader changes, the request is
//! sent again, and the new leader finds that it was already executed. So every request can be
//! repeated safely, even one that creates an object.

pub(crate) mod confirm;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_kit::reason::describe;
use shoal_manager_core::control::route_guards;
use shoal_manager_core::control::{Context, Planned, Reply, plan_request};
use shoal_manager_core::data::retention_floors;
use shoal_manager_core::services::revision;
use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::ObjectKey;
use shoal_proto::codec;
use shoal_proto::control::{ControlRequest, ControlResponse};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NodeId;
use shoal_proto::object::rollout::note::Note;
use shoal_proto::spec::NodeRole;
use shoal_proto::wire::ControlMessage;
use tokio::time::Instant;

use crate::ca::tokens::retire_tokens;
use crate::inner::Inner;
use crate::raft::agreement::OUTVOTED;
use crate::raft::node::{FULL_DISK, ProposeError};
use crate::raft::pace::transfer_time;
use crate::raft::peers::Lane;
use crate::raft::types::{BatchBody, Outcome, RequestMark};

/// Time that a request waits for a leader with a majority.
const DEADLINE: Duration = Duration::from_secs(10);
/// Time limit of a single attempt.
const TRY: Duration = Duration::from_secs(5);
/// Time that a follower waits until its own store contains the changes of a forwarded request.
const CATCH_UP: Duration = Duration::from_secs(2);
/// Largest number of attempts to plan a request. A new attempt is necessary if the store changed
/// before the plan was applied.
const CONFLICTS: usize = 20;

const NOT_LEADER: &str = "this manager is not the leader";

/// A request that one manager forwards to another.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Forwarded {
    pub(crate) id: [u8; 16],
    pub(crate) request: Arc<ControlRequest>,
    /// The author of the revisions that the request makes; empty if it has none.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub(crate) author: String,
    #[serde(default, skip_serializing_if = "Note::is_empty")]
    pub(crate) note: Note,
}

/// Result of one attempt to execute a request.
enum Try {
    Done(Result<ControlResponse, Failure>),
    /// The request has to be sent again, possibly to another leader. Contains the reason.
    Again(String),
    /// The same, but this attempt may still take effect.
    Unsure(String),
}

/// The response to a forwarded request.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Answer {
    /// The request was executed, or was refused for good.
    Final {
        result: Result<ControlResponse, Failure>,
        /// Index of the leader's last log entry. The forwarding manager waits for this entry, so
        /// that its own store contains the changes.
        index: u64,
    },
    /// The receiver is not the leader, or does not know whether the request was executed.
    NotLeader(String),
}

/// Adds the floors of retentions and the guards to a plan. Both depend on the sender of the request.
fn with_protections(
    store: &Store,
    forwarded: &Forwarded,
    mut planned: Planned,
) -> Result<Planned, Failure> {
    let Forwarded {
        request, author, ..
    } = forwarded;
    retention_floors::note(store, request, author, &mut planned.changes);
    route_guards::note(store, request, author, &mut planned)?;
    Ok(planned)
}

fn reply_to_mark(id: u128, reply: &Reply) -> RequestMark {
    let (object, warnings) = match reply {
        Reply::Done => (None, Vec::new()),
        Reply::Service(id, warnings) => (Some(ObjectKey::Service(*id)), warnings.clone()),
        Reply::Network(id) => (Some(ObjectKey::Network(*id)), Vec::new()),
        Reply::Attachment(id) => (Some(ObjectKey::Attachment(*id)), Vec::new()),
        Reply::Secret(id) => (Some(ObjectKey::Secret(*id)), Vec::new()),
        Reply::Config(id) => (Some(ObjectKey::Config(*id)), Vec::new()),
        Reply::Node(id) => (Some(ObjectKey::Node(*id)), Vec::new()),
        Reply::Cluster(id) => (Some(ObjectKey::Cluster(*id)), Vec::new()),
        Reply::Stack { warnings, .. } => (None, warnings.clone()),
    };
    let revision = match reply {
        Reply::Stack { revision, .. } => Some(*revision),
        _ => None,
    };
    RequestMark {
        id,
        object,
        warnings,
        revision,
    }
}

fn mark_to_reply(mark: &RequestMark) -> Reply {
    if let Some(revision) = mark.revision {
        let warnings = mark.warnings.clone();
        return Reply::Stack { revision, warnings };
    }

    match mark.object {
        Some(ObjectKey::Service(id)) => Reply::Service(id, mark.warnings.clone()),
        Some(ObjectKey::Network(id)) => Reply::Network(id),
        Some(ObjectKey::Attachment(id)) => Reply::Attachment(id),
        Some(ObjectKey::Secret(id)) => Reply::Secret(id),
        Some(ObjectKey::Config(id)) => Reply::Config(id),
        Some(ObjectKey::Node(id)) => Reply::Node(id),
        Some(ObjectKey::Cluster(id)) => Reply::Cluster(id),
        _ => Reply::Done,
    }
}

impl Inner {
    /// Executes a request that has no author.
    pub(crate) fn control(
        &self,
        request: impl Into<Arc<ControlRequest>>,
    ) -> impl Future<Output = Result<ControlResponse, Failure>> {
        self.control_as(String::new(), Note::default(), request.into(), None)
    }

    /// Executes a request, on this manager or on the current leader. With a `term`, it is executed only while this
    /// manager leads in that term.
    pub(crate) async fn control_as(
        &self,
        author: String,
        note: Note,
        request: Arc<ControlRequest>,
        term: Option<u64>,
    ) -> Result<ControlResponse, Failure> {
        self.check_request(&request).await?;

        let mut id = [0; 16];
        self.options.entropy.fill(&mut id);
        let forwarded = Forwarded {
            id,
            request,
            author,
            note,
        };
        let mut encoded = None;
        let mut reason = String::new();
        let mut is_unsure = false;
        let deadline = Instant::now() + DEADLINE;
        loop {
            let tried = if term.is_some() || self.raft.leading().is_some() {
                self.control_here(&forwarded, term).await
            } else {
                let body = encoded.get_or_insert_with(|| bytes_of(&forwarded)).clone();
                self.while_same_leader(self.control_there(body))
                    .await
                    .unwrap_or_else(Try::Unsure)
            };
            is_unsure |= matches!(tried, Try::Unsure(_));
            reason = match tried {
                Try::Done(result) => return result,
                Try::Again(latest) | Try::Unsure(latest) => more_useful(reason, latest),
            };
            if self.stop.is_cancelled() {
                return Err(no_manager());
            }
            if Instant::now() >= deadline || reason == OUTVOTED {
                let mut failure = no_leader(&reason);
                if is_unsure {
                    failure.message +=
                        "; the change may still take effect: check before you repeat it";
                }
                return Err(failure);
            }

            self.wait_for_leader_change(Duration::from_millis(25)).await;
        }
    }

    /// Waits until the leadership changes, but not longer than `at_most`.
    pub(crate) async fn wait_for_leader_change(&self, at_most: Duration) {
        let mut views = self.raft.views();
        let _ = tokio::time::timeout(at_most, views.changed()).await;
    }

    /// Waits for an answer of the leader, but only until another one is elected. A host without power closes
    /// no connection, so the question itself would fail only seconds later.
    async fn while_same_leader<T>(&self, question: impl Future<Output = T>) -> Result<T, String> {
        let mut views = self.raft.views();
        let asked = views.borrow().leader;
        let replaced = views.wait_for(|view| view.leader.is_some() && view.leader != asked);
        tokio::select! {
            biased;
            answer = question => Ok(answer),
            _ = replaced => Err("the leader changed".to_owned()),
        }
    }

    /// Executes a request that another manager forwarded.
    pub(crate) async fn control_for_peer(&self, forwarded: Forwarded) -> Answer {
        if self.raft.leading().is_none() {
            return Answer::NotLeader(NOT_LEADER.to_owned());
        }

        match self.control_here(&forwarded, None).await {
            Try::Done(result) => Answer::Final {
                result,
                index: self.raft.cell().load().index(),
            },
            Try::Again(reason) | Try::Unsure(reason) => Answer::NotLeader(reason),
        }
    }

    async fn control_there(&self, body: prost::bytes::Bytes) -> Try {
        let Some(mut client) = self.leader_client(Lane::Requests) else {
            let failure = self.raft.view().failure;
            return Try::Again(failure.unwrap_or_else(|| "no leader is elected".to_owned()));
        };
        // The request travels to the leader, and from there to the followers.
        let limit = TRY + Duration::from_secs(1) + transfer_time(body.len()) * 2;
        match tokio::time::timeout(limit, client.control(ControlMessage { body })).await {
            Err(_) => Try::Unsure("the leader does not answer".to_owned()),
            Ok(Err(status)) if status.code() == tonic::Code::PermissionDenied => Try::Done(Err(
                Failure::new(ErrorKind::PermissionDenied, status.message()),
            )),
            Ok(Err(status)) => Try::Again(describe(&status)),
            Ok(Ok(response)) => match codec::decode::<Answer>(&response.into_inner().body) {
                Ok(Answer::Final { result, index }) => {
                    // The request was executed, so the response is sent even if this manager lags
                    // far behind.
                    let _ = tokio::time::timeout(CATCH_UP, self.raft.cell().wait_for(index)).await;
                    Try::Done(result)
                }
                Ok(Answer::NotLeader(reason)) if reason == NOT_LEADER => Try::Again(reason),
                Ok(Answer::NotLeader(reason)) => Try::Unsure(reason),
                Err(error) => Try::Done(Err(Failure::internal(&error))),
            },
        }
    }

    /// Returns the nodes whose managers are reachable. Before a demotion, they have to prove it.
    async fn reachable_for(&self, request: &ControlRequest) -> Vec<NodeId> {
        let mut members = self.reachable();
        if let ControlRequest::UpdateNode { id, spec, .. } = request
            && spec.role == NodeRole::Worker
            && self
                .store()
                .node(*id)
                .is_some_and(|node| node.spec.role == NodeRole::Manager)
        {
            members = self.raft.roll_call(members).await;
        }
        self.nodes_of(&members)
    }

    async fn control_here(&self, forwarded: &Forwarded, only_term: Option<u64>) -> Try {
        let id = u128::from_be_bytes(forwarded.id);
        let mut refusal = None;
        // A duty tells no client that nothing was to be done, and an idle cluster should send nothing for it.
        let mut confirmed = only_term.is_some();
        let reachable = self.reachable_for(&forwarded.request).await;
        for _ in 0..CONFLICTS {
            let leading = self.raft.leading();
            let Some(term) = leading.filter(|_| only_term.is_none() || only_term == leading) else {
                return Try::Again("the leader changed".to_owned());
            };
            let state = self.raft.cell().load();
            if let Some(mark) = state.requests.get(id) {
                return Try::Done(mark_to_reply(mark).resolve(&state.store));
            }

            let voters = self.voting_nodes();
            let context = Context {
                now: self.now(),
                reachable_managers: &reachable,
                voters: &voters,
            };
            let mut ids = self.entropy();
            let planned = plan_request(&state.store, &forwarded.request, context, &mut ids)
                .and_then(|planned| with_protections(&state.store, forwarded, planned));

            // Committing an entry proves that this manager is still the leader. A response without
            // an entry needs a confirmation by a majority first, because another leader may have
            // been elected.
            let writes = planned
                .as_ref()
                .is_ok_and(|planned| !planned.changes.is_empty());
            if !writes && !confirmed {
                match self.raft.read_index(TRY).await {
                    Ok(index) => self.raft.cell().wait_for(index).await,
                    Err(error) => return Try::Again(error.to_string()),
                }

                confirmed = true;
                continue;
            }

            let Planned { mut changes, reply } = match planned {
                Ok(planned) => planned,
                Err(failure) => return Try::Done(Err(failure)),
            };
            if changes.is_empty() {
                return Try::Done(reply.resolve(&state.store));
            }

            retire_tokens(&state.store, &mut changes);
            let Forwarded { author, note, .. } = forwarded;
            revision::attribute(&state.store, &mut changes, author, note, context.now);

            // Reports can be repeated safely, and there are too many of them to remember their ids.
            let remembered = !matches!(*forwarded.request, ControlRequest::Report(_));
            let request = remembered.then(|| reply_to_mark(id, &reply));
            let body = BatchBody {
                time: context.now,
                fence: term,
                request,
                changes,
            };
            match self.raft.propose(body, TRY).await {
                Ok(Outcome::Applied { .. } | Outcome::Nothing) => {
                    return Try::Done(reply.resolve(&self.raft.cell().load().store));
                }
                Ok(Outcome::Repeated(mark)) => {
                    return Try::Done(mark_to_reply(&mark).resolve(&self.store()));
                }

                // The store changed after the request was planned. The next plan either fits or
                // fails with the right message.
                Ok(Outcome::Refused(error)) => refusal = Some(error),
                Ok(Outcome::Fenced) | Err(ProposeError::NotLeader) => {
                    return Try::Again("the leader changed".to_owned());
                }
                Err(ProposeError::Unknown(reason)) => return Try::Unsure(reason),
                Err(ProposeError::Down(reason)) => return Try::Again(reason),
            }
        }

        Try::Done(Err(match refusal {
            Some(error) => error.into(),
            None => Failure::unavailable("the cluster changes too fast: try again"),
        }))
    }

    /// Waits until the store of this manager contains every write that was answered before the
    /// call.
    pub(crate) async fn linearize(&self) -> Result<(), Failure> {
        let deadline = Instant::now() + DEADLINE;
        loop {
            let reason = match self.read_index().await {
                Ok(index) => {
                    let applied = self.raft.cell().wait_for(index);
                    let waited = tokio::select! {
                        // A stopping manager receives no further entries, so it would wait in vain.
                        () = self.stop.cancelled() => return Err(no_manager()),
                        waited = tokio::time::timeout_at(deadline, applied) => waited,
                    };
                    waited.map_err(|_| lags_behind())?;
                    return self.await_usable_level().await;
                }
                Err(reason) => reason,
            };
            if self.stop.is_cancelled() {
                return Err(no_manager());
            }
            if Instant::now() >= deadline || reason == OUTVOTED {
                return Err(no_leader(&reason));
            }

            self.wait_for_leader_change(Duration::from_millis(25)).await;
        }
    }

    /// Returns the index that a linearizable read has to wait for, or the reason why no leader tells it.
    pub(crate) async fn read_index(&self) -> Result<u64, String> {
        if self.raft.leading().is_some() {
            let read = self.raft.read_index(TRY).await;
            return read.map_err(|error| error.to_string());
        }

        self.while_same_leader(self.read_index_there())
            .await
            .flatten()
    }

    async fn read_index_there(&self) -> Result<u64, String> {
        let Some(mut client) = self.leader_client(Lane::Requests) else {
            return Err(self
                .raft
                .view()
                .failure
                .unwrap_or_else(|| "no leader is elected".to_owned()));
        };
        let question = client.read_index(shoal_proto::wire::ReadIndexRequest {});
        match tokio::time::timeout(TRY, question).await {
            Err(_) => Err("the leader does not answer".to_owned()),
            Ok(Err(status)) => Err(describe(&status)),
            Ok(Ok(response)) => Ok(response.into_inner().index),
        }
    }
}

fn bytes_of(forwarded: &Forwarded) -> prost::bytes::Bytes {
    codec::encode(forwarded).into()
}

/// Returns the error for a manager that was demoted, has left the cluster or is stopping.
fn no_manager() -> Failure {
    Failure::unavailable("this node is not a swarm manager any more: ask another one")
}

fn lags_behind() -> Failure {
    Failure::unavailable(
        "this manager has not received the latest state from the leader yet: try again, or ask another manager. \
         If this lasts, look for a full disk in its log",
    )
}

/// Selects the reason to report of two failed attempts. On a full disk, the raft core starts again and again, and
/// an attempt just after a start only sees that no leader is elected yet.
fn more_useful(earlier: String, latest: String) -> String {
    if earlier.starts_with(FULL_DISK) {
        earlier
    } else {
        latest
    }
}

/// Returns the error for a cluster without a leader. The text follows Swarm's message, which users
/// search for.
pub(crate) fn no_leader(reason: &str) -> Failure {
    if reason == OUTVOTED {
        return Failure::unavailable(reason);
    }
    if reason.starts_with(FULL_DISK) {
        return Failure::unavailable(format!("this manager cannot store changes: {reason}"));
    }
    Failure::unavailable(format!(
        "the cluster has no leader that can act: it's possible that too few managers are online; \
         make sure more than half of the managers are online ({reason})"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_deployment_names_the_revision_of_its_first_attempt() {
        let warnings = vec!["careful".to_owned()];
        for reply in [
            Reply::Stack {
                revision: 7,
                warnings,
            },
            Reply::Done,
        ] {
            let stored = codec::encode(&reply_to_mark(1, &reply));
            assert_eq!(mark_to_reply(&codec::decode(&stored).unwrap()), reply);
        }
    }

    #[test]
    fn a_later_attempt_does_not_hide_a_full_disk() {
        let message = |attempts: &[&str]| {
            let reasons = attempts.iter().map(ToString::to_string);
            no_leader(&reasons.fold(String::new(), more_useful)).message
        };

        let full = message(&["the leader changed", FULL_DISK, "no leader is elected"]);
        assert_eq!(
            full,
            format!("this manager cannot store changes: {FULL_DISK}")
        );
        let other = message(&["the leader changed", "no leader is elected"]);
        assert!(other.ends_with("(no leader is elected)"), "{other}");
    }
}
