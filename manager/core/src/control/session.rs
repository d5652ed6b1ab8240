//! Makes the links to the dashboard, trades them for sessions, and ends these.

use shoal_proto::error::Failure;
use shoal_proto::spec::dashboard::{LINK_LIFE, SESSION_LIFE, Session, SessionChange};
use shoal_proto::time::Timestamp;

use super::user::{cluster_of, position};
use super::{Planned, Reply, one};
use crate::store::Store;
use crate::store::change::Change;

/// The sessions are a part of the cluster's object. A further one ends the user's oldest.
const SESSIONS_OF_USER: usize = 10;

pub(super) fn change(
    store: &Store,
    name: &str,
    change: &SessionChange,
    now: Timestamp,
) -> Result<Planned, Failure> {
    let mut cluster = cluster_of(store)?;
    let index = position(&cluster, name)?;
    for user in &mut cluster.users {
        user.sessions.retain(|session| now < session.expires_at);
    }

    let user = &mut cluster.users[index];
    let new = |digest: &String, life| Session {
        digest: digest.clone(),
        created_at: now,
        expires_at: now.after(life).min(user.expires_at),
        ..Session::default()
    };
    match change {
        SessionChange::Link(_) if user.expires_at <= now => {
            return Err(Failure::conflict(format!("user {name} has expired")));
        }
        SessionChange::Link(digest) => {
            check_served(store, now)?;
            let link = Session {
                is_link: true,
                ..new(digest, LINK_LIFE)
            };
            user.sessions.retain(|session| !session.is_link);
            user.sessions.push(link);
        }
        SessionChange::SignIn {
            link,
            digest,
            visitor,
        } => {
            let session = Session {
                visitor: visitor.clone(),
                ..new(digest, SESSION_LIFE)
            };
            let is_link = |one: &Session| one.is_link && one.digest == *link;
            take(
                &mut user.sessions,
                is_link,
                "this link is used up or has expired",
            )?;
            user.sessions.push(session);
            let surplus = user.sessions.len().saturating_sub(SESSIONS_OF_USER);
            user.sessions.drain(..surplus);
        }
        SessionChange::End(Some(id)) => {
            let missing = format!("user {name} has no session {id}");
            take(&mut user.sessions, |one| one.id() == id, &missing)?;
        }
        SessionChange::End(None) if user.sessions.is_empty() => {
            return Ok(Planned {
                changes: Vec::new(),
                reply: Reply::Done,
            });
        }
        SessionChange::End(None) => user.sessions.clear(),
    }
    Ok(one(Change::update(cluster), Reply::Done))
}

fn take(
    sessions: &mut Vec<Session>,
    is_wanted: impl Fn(&Session) -> bool,
    missing: &str,
) -> Result<Session, Failure> {
    let index = sessions.iter().position(is_wanted);
    index
        .map(|index| sessions.remove(index))
        .ok_or_else(|| Failure::not_found(missing))
}

/// A link to a host without a valid certificate would teach its user to click a warning away.
fn check_served(store: &Store, now: Timestamp) -> Result<(), Failure> {
    let Some(host) = store.dashboard_host() else {
        return Err(Failure::conflict(
            "the cluster serves no dashboard: an admin can run `shoal swarm update --dashboard HOST`",
        ));
    };
    let issued = store.certificate(host).and_then(|one| one.issued.as_ref());
    let is_valid = issued.is_some_and(|one| now < one.not_after);
    // A trusted proxy may end TLS with a certificate of its own.
    match is_valid || !store.routing().trusted_proxies.is_empty() {
        true => Ok(()),
        false => Err(Failure::conflict(format!(
            "{host} has no valid certificate yet: see `shoal route ls`"
        ))),
    }
}

#[cfg(test)]
mod tests;
