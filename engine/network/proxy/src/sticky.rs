//! The cookie that keeps a browser with one task.
//!
//! Its name comes from the service's id, and its value from the task's, so all nodes agree without a
//! key. Both are digests, and reveal nothing. A forged value can only choose among the route's tasks.

use http::header::{COOKIE, SET_COOKIE};
use http::{HeaderMap, HeaderValue};
use sha2::{Digest, Sha256};
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::network::route::Route;

/// Stands for a task in a cookie.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Token(u64);

impl Token {
    pub(crate) fn of(task: TaskId) -> Self {
        Self(digest(task.bits()))
    }

    fn parse(text: &[u8]) -> Option<Self> {
        let is_valid = text.len() == 16 && text.iter().all(u8::is_ascii_hexdigit);
        let text = str::from_utf8(text).ok().filter(|_| is_valid)?;
        u64::from_str_radix(text, 16).ok().map(Self)
    }
}

fn digest(id: u128) -> u64 {
    let digest = Sha256::digest(id.to_be_bytes());
    digest[..8]
        .iter()
        .fold(0, |all, byte| all << 8 | u64::from(*byte))
}

/// The sticky routes of a service on one host share their cookie, and so their task.
pub(crate) struct Cookie {
    /// The name and `=`.
    start: String,
    attributes: &'static str,
}

impl Cookie {
    pub(crate) fn new(service: ServiceId, route: &Route) -> Self {
        Self {
            start: format!("shoal-{:08x}=", digest(service.bits()) >> 32),
            // The cookie grants nothing, and pages of other sites need it for their sockets, too.
            attributes: match route.is_plain {
                true => "Path=/; HttpOnly; SameSite=Lax",
                false => "Path=/; HttpOnly; Secure; SameSite=None",
            },
        }
    }

    /// Returns the first valid value in a request.
    pub(crate) fn read(&self, headers: &HeaderMap) -> Option<Token> {
        let lines = headers.get_all(COOKIE).into_iter();
        let mut pairs = lines.flat_map(|line| line.as_bytes().split(|byte| *byte == b';'));
        pairs.find_map(|pair| Token::parse(pair.trim_ascii().strip_prefix(self.start.as_bytes())?))
    }

    /// Adds the cookie to an answer.
    pub(crate) fn set(&self, token: Token, headers: &mut HeaderMap) {
        let line = format!("{}{:016x}; {}", self.start, token.0, self.attributes);
        if let Ok(line) = HeaderValue::try_from(line) {
            headers.append(SET_COOKIE, line);
        }
    }
}

/// Reads any text as a client's cookies, and panics if a promise is broken. `@` stands for the name of
/// the proxy's cookie with its `=`.
#[doc(hidden)]
pub fn check_cookie(text: &[u8]) -> Option<()> {
    let cookie = Cookie::new(ServiceId::from_bits(1), &Route::default());
    let read = |line: &[u8]| {
        let line = HeaderValue::from_bytes(line).ok()?;
        Some(cookie.read(&HeaderMap::from_iter([(COOKIE, line)])))
    };
    let pair = |token| {
        let mut answer = HeaderMap::new();
        cookie.set(token, &mut answer);
        let line = String::from_utf8_lossy(answer[SET_COOKIE].as_bytes());
        line.split(';').next().unwrap_or("").to_owned()
    };

    let text = Vec::from_iter(text.split(|byte| *byte == b'@')).join(cookie.start.as_bytes());
    let found = read(&text)?;
    if let Some(token) = found {
        let sent = String::from_utf8_lossy(&text).to_ascii_lowercase();
        assert!(sent.split(';').any(|one| one.trim_ascii() == pair(token)));
    }

    // No other cookie hides the proxy's own.
    let own = Token::of(TaskId::from_bits(text.len() as u128));
    let own_pair = pair(own);
    let first = [own_pair.as_bytes(), b"; ", &text].concat();
    let last = [&text[..], b"; ", own_pair.as_bytes()].concat();
    assert_eq!(read(&first), Some(Some(own)));
    assert_eq!(read(&last), Some(found.or(Some(own))));
    found.map(drop)
}
