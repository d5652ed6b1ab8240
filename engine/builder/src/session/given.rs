//! What clients without a session send together with their request: the build context and logins.

use std::collections::{BTreeMap, HashMap};
use std::fmt;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_image::ByteStream;
use shoal_registry::Credentials;

use crate::Services;

/// What came with one request.
#[derive(Default)]
pub struct Given {
    /// Archive with the build context, until somebody reads it.
    pub context: Option<ByteStream>,
    /// Credentials by the address of their registry.
    pub logins: BTreeMap<String, Credentials>,
}

/// The requests of all builds without a session, by the id of the build.
#[derive(Default)]
pub(super) struct AllGiven(Mutex<HashMap<String, Given>>);

impl fmt::Debug for AllGiven {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("AllGiven").finish_non_exhaustive()
    }
}

/// Keeps what came with a request until the build ends.
#[derive(Debug)]
pub struct RequestGuard {
    services: Arc<Services>,
    build: String,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        self.services.sessions.given.change(|all| {
            all.remove(&self.build);
        });
    }
}

impl AllGiven {
    fn change<T>(&self, change: impl FnOnce(&mut HashMap<String, Given>) -> T) -> T {
        change(&mut self.0.lock())
    }

    pub(super) fn take_context(&self, build: &str) -> Option<ByteStream> {
        self.change(|all| all.get_mut(build)?.context.take())
    }

    pub(super) fn has_context(&self, build: &str) -> bool {
        self.change(|all| all.get(build).is_some_and(|given| given.context.is_some()))
    }

    pub(super) fn login(&self, build: &str, registry: &str) -> Option<Credentials> {
        self.change(|all| {
            let logins = all.get(build)?.logins.iter();
            let mut fitting = logins.filter(|(address, _)| host_of(address) == registry);
            fitting.next().map(|(_, login)| login.clone())
        })
    }
}

/// Returns the host of an address such as `https://registry.test/v1/`. Docker Hub has several.
fn host_of(address: &str) -> &str {
    let address = address.split_once("://").map_or(address, |(_, rest)| rest);
    match address.split('/').next().unwrap_or_default() {
        "index.docker.io" | "registry-1.docker.io" => "docker.io",
        host => host,
    }
}

/// Keeps what came with the request for the build `build`.
pub fn keep(services: &Arc<Services>, build: &str, given: Given) -> RequestGuard {
    services.sessions.given.change(|all| {
        all.insert(build.to_owned(), given);
    });
    RequestGuard {
        services: Arc::clone(services),
        build: build.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn logins_are_found_by_host() {
        let all = AllGiven::default();
        let login = |name: &str| Credentials {
            username: name.to_owned(),
            ..Credentials::default()
        };
        let logins = [
            ("https://index.docker.io/v1/", "hub"),
            ("registry.test:5000", "own"),
        ];
        let logins = logins.map(|(address, name)| (address.to_owned(), login(name)));
        let given = Given {
            context: None,
            logins: logins.into(),
        };
        all.change(|all| all.insert("b".to_owned(), given));
        assert_eq!(all.login("b", "docker.io"), Some(login("hub")));
        assert_eq!(all.login("b", "registry.test:5000"), Some(login("own")));
        assert_eq!(all.login("b", "registry.test"), None);
        assert_eq!(all.login("other", "docker.io"), None);
        assert!(all.take_context("b").is_none());
    }
}
