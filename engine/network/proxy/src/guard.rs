//! Enforces the options `allow` and `password` of routes.

mod login;

use std::collections::{HashMap, HashSet};
use std::net::IpAddr;
use std::sync::Arc;

use http::header::AUTHORIZATION;
use http::request::Parts;
use http::{HeaderMap, StatusCode};
use shoal_proto::network::route::{Guard, Route};

pub(crate) use self::login::Login;
use self::login::{Checker, credentials};
use crate::request::decision::Reply;
use crate::table::Table;

const CLOSED: Reply = Reply::Text(
    StatusCode::SERVICE_UNAVAILABLE,
    "this node lacks the passwords of the host\n",
);
const FORBIDDEN: Reply = Reply::Text(StatusCode::FORBIDDEN, "your address is not allowed\n");
const NO_LOGIN: Reply = Reply::Text(StatusCode::UNAUTHORIZED, "the site needs a password\n");
const BUSY: Reply = Reply::Text(
    StatusCode::TOO_MANY_REQUESTS,
    "too many passwords wait for their check\n",
);

/// The guards of one table.
#[derive(Default)]
pub(crate) struct Guards {
    /// By host and path.
    routes: HashMap<(String, String), Arc<Guarded>>,
    /// By host. They carry over to the next table.
    checkers: HashMap<String, Arc<Checker>>,
    /// The users of all routes, by host.
    users: HashMap<String, HashSet<String>>,
    /// The hosts with a guard that this process cannot enforce.
    closed: HashSet<String>,
}

pub(crate) struct Guarded {
    guard: Guard,
    checker: Arc<Checker>,
}

pub(crate) enum Access {
    Open,
    Guarded(Arc<Guarded>),
    Closed,
}

/// Marks a request whose password has found no turn for its check.
#[derive(Clone, Copy)]
pub(crate) struct Unchecked;

enum Denial {
    Final(Reply),
    /// The password is not known to be right.
    Doubtful(Login),
}

fn place(route: &Route) -> (String, String) {
    (route.host.clone(), route.path.clone())
}

impl Guards {
    /// Returns the guards of the next table, and gives its routes their real paths.
    pub(crate) fn next(&self, table: &mut Table) -> Self {
        let mut next = Self::default();
        for service in &mut table.services {
            for (index, route) in service.routes.iter_mut().enumerate() {
                let mut guard = Guard::default();
                if let Some(gate) = service.gates.remove(&index) {
                    route.path = gate.path;
                    guard = gate.guard;
                }
                next.add(route, guard, self, table.lacks_keys);
            }
        }
        next
    }

    fn add(&mut self, route: &Route, mut guard: Guard, before: &Self, lacks_keys: bool) {
        // A daemon that has started without a manager lacks the passwords, as it lacks the keys.
        if lacks_keys
            && guard.lacks_passwords()
            && let Some(known) = before.routes.get(&place(route))
            && known.guard.users.is_some()
        {
            guard.users.clone_from(&known.guard.users);
        }
        if guard.lacks_passwords() || guard.is_open() && route.is_guarded() {
            self.closed.insert(route.host.clone());
        }
        if guard.is_open() {
            return;
        }

        if let Some(users) = &guard.users {
            let names = self.users.entry(route.host.clone()).or_default();
            names.extend(users.keys().cloned());
        }

        let former = || {
            before
                .checkers
                .get(&route.host)
                .cloned()
                .unwrap_or_default()
        };
        let checker = self
            .checkers
            .entry(route.host.clone())
            .or_insert_with(former);
        let checker = Arc::clone(checker);
        self.routes
            .insert(place(route), Arc::new(Guarded { guard, checker }));
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.routes.is_empty()
    }

    /// Removes the login of one of the host's users, which no task may learn. After a login at `/admin`, browsers
    /// also send it to the open routes of the host.
    pub(crate) fn hide_login(&self, route: &Route, headers: &mut HeaderMap) {
        if let Some(users) = self.users.get(&route.host)
            && credentials(headers).is_some_and(|(name, _)| users.contains(&name))
        {
            headers.remove(AUTHORIZATION);
        }
    }

    pub(crate) fn access(&self, route: &Route) -> Access {
        if self.closed.contains(&route.host) {
            return Access::Closed;
        }
        let guarded = self.routes.get(&place(route)).cloned();
        guarded.map_or(Access::Open, Access::Guarded)
    }
}

impl Access {
    /// Returns the password that has to be checked before [`Self::admit`] can accept it.
    pub(crate) fn login(&self, headers: &HeaderMap, visitor: IpAddr) -> Option<Login> {
        let Self::Guarded(guarded) = self else {
            return None;
        };
        match guarded.judge(headers, visitor) {
            Err(Denial::Doubtful(login)) => Some(login),
            Ok(()) | Err(Denial::Final(_)) => None,
        }
    }

    /// Fails unless the visitor may pass.
    pub(crate) fn admit(&self, head: &Parts, visitor: IpAddr) -> Result<(), Reply> {
        let guarded = match self {
            Self::Open => return Ok(()),
            Self::Closed => return Err(CLOSED),
            Self::Guarded(guarded) => guarded,
        };

        guarded
            .judge(&head.headers, visitor)
            .map_err(|denial| match denial {
                Denial::Final(reply) => reply,
                Denial::Doubtful(_) if head.extensions.get::<Unchecked>().is_some() => BUSY,
                Denial::Doubtful(_) => NO_LOGIN,
            })
    }
}

impl Guarded {
    fn judge(&self, headers: &HeaderMap, visitor: IpAddr) -> Result<(), Denial> {
        let allowed = &self.guard.allowed;
        if !allowed.is_empty() && !allowed.iter().any(|subnet| subnet.contains(&visitor)) {
            return Err(Denial::Final(FORBIDDEN));
        }

        let Some(users) = &self.guard.users else {
            return Ok(());
        };
        match Login::read(headers, users, &self.checker, visitor) {
            None => Err(Denial::Final(NO_LOGIN)),
            Some(login) if login.is_verified() => Ok(()),
            Some(login) => Err(Denial::Doubtful(login)),
        }
    }
}
