//! Checks the passwords of HTTP's basic authentication (RFC 7617).
//!
//! ## Design notes
//! bcrypt is slow on purpose, and anybody can ask for it. So each host checks one password at a
//! time, on a thread with a low priority, and remembers the right ones. A client has only one request
//! in the host's queue, so its guesses delay the login of another client by one check.

use std::collections::HashSet;
use std::hash::{BuildHasher, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use http::HeaderMap;
use http::header::AUTHORIZATION;
use sha2::{Digest, Sha256};
use shoal_proto::network::route::Users;
use tokio::sync::{Mutex, oneshot};
use tokio::time::timeout;

use crate::limits;
use crate::server::quota::{Quota, network};

const MAX_HEADER_BYTES: usize = 1024;
const LANES: usize = 32;
const NICENESS: i32 = 10;

/// The checks of one host.
pub(super) struct Checker {
    /// The keys of the logins that were right.
    verified: parking_lot::Mutex<HashSet<[u8; 32]>>,
    waiting: Arc<Quota>,
    /// A client waits in the lane of its address before it waits for `turn`.
    lanes: [Mutex<()>; LANES],
    hasher: RandomState,
    turn: Arc<Mutex<()>>,
}

impl Default for Checker {
    fn default() -> Self {
        Self {
            verified: parking_lot::Mutex::default(),
            waiting: Quota::new(limits::LOGINS, limits::LOGINS_OF_CLIENT),
            lanes: Default::default(),
            hasher: RandomState::new(),
            turn: Arc::default(),
        }
    }
}

pub(crate) struct Login {
    checker: Arc<Checker>,
    visitor: IpAddr,
    password: Vec<u8>,
    hash: String,
    /// The digest of the hash and the password, so that a new hash ends the old logins. `None` for an
    /// unknown user, who gets the hash of another one: the time of the answer must not reveal names.
    key: Option<[u8; 32]>,
}

/// Returns the name and the password in a request.
pub(super) fn credentials(headers: &HeaderMap) -> Option<(String, Vec<u8>)> {
    let header = headers.get(AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = header.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") || header.len() > MAX_HEADER_BYTES {
        return None;
    }

    let decoded = STANDARD.decode(encoded.trim()).ok()?;
    let mut parts = decoded.splitn(2, |byte| *byte == b':');
    let name = String::from_utf8_lossy(parts.next()?).into_owned();
    Some((name, parts.next()?.to_vec()))
}

impl Login {
    /// Returns `None` if the request has no name and password.
    pub(super) fn read(
        headers: &HeaderMap,
        users: &Users,
        checker: &Arc<Checker>,
        visitor: IpAddr,
    ) -> Option<Self> {
        let (name, password) = credentials(headers)?;
        let known = users.get(&name);
        let hash = &known.or_else(|| users.values().next())?.0;
        let digest = Sha256::new().chain_update(hash).chain_update(&password);
        Some(Self {
            checker: Arc::clone(checker),
            visitor,
            password,
            hash: hash.clone(),
            key: known.map(|_| digest.finalize().into()),
        })
    }

    pub(super) fn is_verified(&self) -> bool {
        self.key
            .is_some_and(|key| self.checker.verified.lock().contains(&key))
    }

    /// Checks the password, and lets the host remember a right one. Returns `None` if the host is too
    /// busy.
    pub(crate) async fn check(self) -> Option<()> {
        let checker = Arc::clone(&self.checker);
        let _permit = checker.waiting.take(Some(self.visitor)).ok()?;
        let lane = checker.hasher.hash_one(network(self.visitor)) as usize % LANES;
        let queue = async {
            let lane = checker.lanes[lane].lock().await;
            (lane, Arc::clone(&checker.turn).lock_owned().await)
        };
        let (_lane, turn) = timeout(limits::LOGIN_WAIT, queue).await.ok()?;
        // Browsers send many requests with the same password at once.
        if self.is_verified() {
            return Some(());
        }

        // The thread keeps the turn, because it goes on even if the client leaves.
        let (done, finished) = oneshot::channel();
        let work = move || {
            self.verify();
            drop(turn);
            let _ = done.send(());
        };
        std::thread::Builder::new().spawn(work).ok()?;
        finished.await.ok()
    }

    fn verify(&self) {
        // On Linux, this concerns only the calling thread. It fails if the priority is lower already.
        let _ = rustix::process::setpriority_process(None, NICENESS);
        let is_right = bcrypt::verify(&self.password, &self.hash).is_ok_and(|is_right| is_right);
        if let Some(key) = self.key.filter(|_| is_right) {
            let mut verified = self.checker.verified.lock();
            if verified.len() >= limits::LOGINS_KEPT {
                verified.clear();
            }
            verified.insert(key);
        }
    }
}
