//! The failure of a step of ACME, as text for users and with its consequence.

use std::time::Duration;

use instant_acme::Problem;
use shoal_proto::error::chain;
use shoal_proto::time::Timestamp;

/// The text of a server goes into the store and to terminals.
const MAX_MESSAGE_CHARS: usize = 500;

#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct Error {
    pub message: String,
    pub loss: Loss,
    /// `None` unless the server has named a time.
    pub retry_after: Option<RetryAfter>,
}

/// The stored value that a failure has made useless.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Loss {
    /// An open order can be continued later.
    Nothing,
    Order,
    /// The order has ended because the authority did not get the answer to its challenge.
    Validation,
    /// The server does not know the account any more.
    Account,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RetryAfter {
    Delay(Duration),
    Time(Timestamp),
}

impl RetryAfter {
    pub(crate) fn parse(text: &str) -> Option<Self> {
        if let Ok(seconds) = text.trim().parse::<u32>() {
            return Some(Self::Delay(Duration::from_secs(seconds.into())));
        }

        let time = httpdate::parse_http_date(text.trim()).ok()?;
        let elapsed = time.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(Self::Time(Timestamp::ZERO.after(elapsed)))
    }

    pub fn time(self, now: Timestamp) -> Timestamp {
        match self {
            Self::Delay(delay) => now.after(delay),
            Self::Time(time) => time,
        }
    }
}

impl Error {
    pub fn new(message: impl AsRef<str>) -> Self {
        let printable = |one: char| if one.is_control() { ' ' } else { one };
        let characters = message.as_ref().chars().take(MAX_MESSAGE_CHARS);
        Self {
            message: characters.map(printable).collect(),
            loss: Loss::Nothing,
            retry_after: None,
        }
    }

    pub(crate) fn losing(self, loss: Loss) -> Self {
        Self { loss, ..self }
    }
}

impl From<&Problem> for Error {
    fn from(problem: &Problem) -> Self {
        let kind = problem.r#type.as_deref().unwrap_or("unknown");
        let kind = kind.trim_start_matches("urn:ietf:params:acme:error:");
        let loss = match kind {
            "accountDoesNotExist" => Loss::Account,
            "badNonce" | "orderNotReady" | "rateLimited" | "serverInternal" => Loss::Nothing,
            _ => Loss::Order,
        };

        let detail = problem.detail.as_deref().unwrap_or("no details");
        Self::new(format!("the authority reports {kind}: {detail}")).losing(loss)
    }
}

impl From<instant_acme::Error> for Error {
    fn from(error: instant_acme::Error) -> Self {
        match error {
            instant_acme::Error::Api(problem) => Self::from(&problem),
            instant_acme::Error::Timeout(_) => {
                Self::new("the authority has not finished the order in time")
            }
            instant_acme::Error::Other(other) => match other.downcast::<Self>() {
                Ok(own) => *own,
                Err(other) => Self::new(chain(&*other)),
            },
            other => Self::new(format!("the server's answer is not ACME: {other}")),
        }
    }
}

impl From<rcgen::Error> for Error {
    fn from(error: rcgen::Error) -> Self {
        Self::new(format!("cannot make a key or a certificate: {error}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn retry_after_is_a_delay_or_a_date() {
        let now = Timestamp::from_seconds(100);
        let time = |text| RetryAfter::parse(text).map(|after| after.time(now));
        assert_eq!(time(" 20"), Some(Timestamp::from_seconds(120)));
        assert_eq!(
            time("Thu, 01 Jan 1970 01:00:00 GMT"),
            Some(Timestamp::from_seconds(3600))
        );
        assert!(time("Fri, 31 Dec 9999 23:59:59 GMT") > Some(now));
        for text in ["", "-1", "soon", "18446744073709551615"] {
            assert_eq!(time(text), None, "{text}");
        }
    }

    #[test]
    fn the_text_of_a_server_is_one_short_line() {
        assert_eq!(Error::new("a\n\u{1b}[2Jb").message, "a  [2Jb");
        let long = Error::new("ä".repeat(10_000));
        assert_eq!(long.message.chars().count(), MAX_MESSAGE_CHARS);
    }
}
