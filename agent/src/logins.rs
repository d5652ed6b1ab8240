//! Limits the use of logins that a registry has refused. Registries lock an account or an address after a few wrong
//! passwords, and a task whose image is missing is repeated every few seconds.

use std::collections::VecDeque;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_proto::error::Failure;
use tokio::time::Instant;

/// The pause after a refusal doubles from the first to the longest one.
const FIRST_PAUSE: Duration = Duration::from_secs(30);
const LONGEST_PAUSE: Duration = Duration::from_secs(3600);
/// Number of refused logins that a node remembers.
const REMEMBERED: usize = 256;

/// The refused logins of a node. `K` names a login together with its repository.
#[derive(Debug)]
pub struct RefusedLogins<K> {
    is_denied: fn(&Failure) -> bool,
    /// The newest comes first.
    refusals: Mutex<VecDeque<(K, Refusal)>>,
}

#[derive(Debug, Clone)]
struct Refusal {
    failure: Failure,
    /// Time from which the login may be sent again.
    due: Instant,
    pause: Duration,
    /// Whether the registry has since refused a request without the login, too.
    is_private: bool,
}

impl<K: PartialEq + Clone> RefusedLogins<K> {
    /// `is_denied` returns whether a failure is the registry's refusal of access.
    pub fn new(is_denied: fn(&Failure) -> bool) -> Self {
        Self {
            is_denied,
            refusals: Mutex::default(),
        }
    }

    /// Sends a request with a login, and without it if the registry refuses that login: a public image needs none.
    /// The argument of `request` says whether to send the login.
    ///
    /// # Errors
    /// Fails as the request does. Repeats the last refusal, without a request, until the login is due again.
    pub async fn ask<T, F>(&self, login: &K, request: impl Fn(bool) -> F) -> Result<T, Failure>
    where
        F: Future<Output = Result<T, Failure>>,
    {
        let refused = match self.waiting(login) {
            Some(refusal) if refusal.is_private => return Err(refusal.failure),
            Some(refusal) => refusal.failure,
            None => match request(true).await {
                Err(failure) if (self.is_denied)(&failure) => {
                    self.note(login, &failure);
                    failure
                }
                Err(failure) => return Err(failure),
                Ok(answer) => {
                    self.refusals.lock().retain(|(known, _)| known != login);
                    return Ok(answer);
                }
            },
        };

        match request(false).await {
            Err(failure) if (self.is_denied)(&failure) => {
                self.note_private(login);
                Err(refused)
            }
            answer => answer,
        }
    }

    /// Returns the refusal of a login that is not due yet.
    fn waiting(&self, login: &K) -> Option<Refusal> {
        let refusals = self.refusals.lock();
        let (_, refusal) = refusals.iter().find(|(known, _)| known == login)?;
        (Instant::now() < refusal.due).then(|| refusal.clone())
    }

    fn note(&self, login: &K, failure: &Failure) {
        let now = Instant::now();
        let mut refusals = self.refusals.lock();
        let pause = match refusals.iter().find(|(known, _)| known == login) {
            // Requests that ran at the same time count as one.
            Some((_, earlier)) if now < earlier.due => return,
            Some((_, earlier)) => LONGEST_PAUSE.min(earlier.pause * 2),
            None => FIRST_PAUSE,
        };
        let refusal = Refusal {
            failure: failure.clone(),
            due: now + pause,
            pause,
            is_private: false,
        };
        refusals.retain(|(known, _)| known != login);
        refusals.push_front((login.clone(), refusal));
        refusals.truncate(REMEMBERED);
    }

    fn note_private(&self, login: &K) {
        let mut refusals = self.refusals.lock();
        if let Some((_, refusal)) = refusals.iter_mut().find(|(known, _)| known == login) {
            refusal.is_private = true;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::ready;

    use shoal_proto::error::ErrorKind;

    use super::*;

    fn logins() -> RefusedLogins<u8> {
        RefusedLogins::new(|failure| failure.kind == ErrorKind::PermissionDenied)
    }

    /// Asks a registry that `accepts` requests with or without a login. Returns the result, and for each request
    /// whether it had the login.
    async fn pull(
        logins: &RefusedLogins<u8>,
        login: u8,
        accepts: fn(bool) -> bool,
    ) -> (bool, Vec<bool>) {
        let sent = Mutex::new(Vec::new());
        let request = |has_login: bool| {
            sent.lock().push(has_login);
            let denied = Failure::new(ErrorKind::PermissionDenied, "denied");
            ready(accepts(has_login).then_some(()).ok_or(denied))
        };
        let is_pulled = logins.ask(&login, request).await.is_ok();
        (is_pulled, sent.into_inner())
    }

    #[tokio::test(start_paused = true)]
    async fn a_refused_login_is_tried_at_growing_intervals() {
        let logins = logins();
        let mut attempts = Vec::new();
        for seconds in (0..600).step_by(10) {
            let (is_pulled, sent) = pull(&logins, 1, |_| false).await;
            assert!(!is_pulled);
            if !sent.is_empty() {
                assert_eq!(sent, [true, false]);
                attempts.push(seconds);
            }
            tokio::time::advance(Duration::from_secs(10)).await;
        }
        assert_eq!(attempts, [0, 30, 90, 210, 450]);

        let other = pull(&logins, 2, |has_login| has_login).await;
        assert_eq!(other, (true, vec![true]), "a new login waits for nothing");
    }

    #[tokio::test(start_paused = true)]
    async fn a_public_image_is_pulled_without_the_refused_login() {
        let logins = logins();
        let public: fn(bool) -> bool = |has_login| !has_login;
        assert_eq!(pull(&logins, 1, public).await, (true, vec![true, false]));
        assert_eq!(pull(&logins, 1, public).await, (true, vec![false]));

        tokio::time::advance(FIRST_PAUSE).await;
        assert_eq!(pull(&logins, 1, |_| true).await, (true, vec![true]));
        assert!(logins.refusals.lock().is_empty());
    }

    #[tokio::test(start_paused = true)]
    async fn a_registry_that_is_away_refuses_nothing() {
        let logins = logins();
        let away = |_: bool| ready(Err::<(), _>(Failure::unavailable("no answer")));
        assert!(logins.ask(&1, away).await.is_err());
        assert_eq!(pull(&logins, 1, |_| true).await, (true, vec![true]));
    }
}
