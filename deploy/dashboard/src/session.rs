//! The link that works once, and the token for which a browser trades it.

use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::entropy::Entropy;
use subtle::ConstantTimeEq as _;
use tokio::time::Instant;

/// An unused link stays in the terminal's history, so it has to expire.
const LINK_LIFETIME: Duration = Duration::from_secs(15 * 60);

pub(crate) struct Session {
    token: String,
    /// The newest link; `None` once it is used.
    link: Mutex<Option<Link>>,
}

struct Link {
    code: String,
    expires_at: Instant,
}

impl Session {
    pub(crate) fn new() -> Self {
        Self {
            token: new_secret(),
            link: Mutex::new(None),
        }
    }

    /// Returns the code of a new link, which replaces an unused one.
    pub(crate) fn new_code(&self) -> String {
        let code = new_secret();
        *self.link.lock() = Some(Link {
            code: code.clone(),
            expires_at: Instant::now() + LINK_LIFETIME,
        });
        code
    }

    /// Uses up a link, and returns the token.
    pub(crate) fn redeem(&self, code: &str) -> Option<&str> {
        let link = self
            .link
            .lock()
            .take_if(|link| is_equal(&link.code, code))?;
        (Instant::now() < link.expires_at).then_some(&self.token)
    }

    pub(crate) fn admits(&self, token: &str) -> bool {
        is_equal(&self.token, token)
    }
}

/// Returns 128 random bits in hexadecimal digits.
pub(crate) fn new_secret() -> String {
    let mut bytes = [0; 16];
    Entropy::from_system().fill(&mut bytes);
    format!("{:032x}", u128::from_be_bytes(bytes))
}

fn is_equal(secret: &str, given: &str) -> bool {
    secret.as_bytes().ct_eq(given.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_newest_link_works_and_only_once() {
        let session = Session::new();
        let replaced = session.new_code();
        let code = session.new_code();

        assert_eq!(session.redeem(&replaced), None);
        assert_eq!(session.redeem(""), None);
        assert!(!session.admits(&code));
        assert!(session.admits(session.redeem(&code).unwrap()));
        assert_eq!(session.redeem(&code), None);
    }

    #[tokio::test(start_paused = true)]
    async fn a_link_expires() {
        let session = Session::new();
        let code = session.new_code();

        tokio::time::advance(LINK_LIFETIME).await;
        assert_eq!(session.redeem(&code), None);
    }
}
