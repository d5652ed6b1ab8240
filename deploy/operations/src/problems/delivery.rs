//! Calls a receiver over HTTP.

use std::time::{Duration, UNIX_EPOCH};

use http::HeaderMap;
use http::header::RETRY_AFTER;
use reqwest::{Response, Url};
use shoal_engine::Engine;
use shoal_manager_core::store::Store;
use shoal_proto::error::{Failure, chain};
use shoal_proto::object::problem::receiver::{Form, Message, Receiver, Refusal};
use shoal_proto::object::rollout::note::one_line;
use shoal_proto::time::Timestamp;

use super::request::Letter;

const TIMEOUT: Duration = Duration::from_secs(10);
const LONGEST_URL: usize = 2048;
const LONGEST_ANSWER: usize = 400;

/// Checks the URL of a new receiver, and returns the chosen form, or else the one that its host suggests. No error
/// repeats the URL.
pub fn form_of(url: &str, chosen: Option<Form>) -> Result<Form, Failure> {
    let invalid = |reason: &str| Failure::invalid(format!("invalid URL of a receiver: {reason}"));
    if url.len() > LONGEST_URL {
        return Err(invalid(&format!("it is longer than {LONGEST_URL} bytes")));
    }
    if url.contains(char::is_whitespace) {
        return Err(invalid("it has a space or a line break"));
    }
    let url = Url::parse(url).ok();
    let url = url.filter(|url| matches!(url.scheme(), "http" | "https"));
    let url = url.ok_or_else(|| invalid("expected https://HOST/PATH or http://HOST/PATH"))?;

    if let Some(form) = chosen {
        return Ok(form);
    }
    // Teams accepts any JSON and then drops it, so not even a test would fail.
    if let Some(service) = service_with_own_form(&url) {
        return Err(Failure::invalid(format!(
            "this is an address of {service}, which shows none of Shoal's messages: use a relay such as Apprise or \
             ntfy, or add --type json if the receiver is set up to read that"
        )));
    }

    Ok(match url.host_str().unwrap_or_default() {
        "hooks.slack.com" => Form::Slack,
        "discord.com" | "discordapp.com" | "ptb.discord.com" | "canary.discord.com" => {
            Form::Discord
        }
        host if host.starts_with("ntfy.") => Form::Ntfy,
        _ => Form::Json,
    })
}

fn service_with_own_form(url: &Url) -> Option<&'static str> {
    const TEAMS: [&str; 4] = [
        ".webhook.office.com",
        "outlook.office.com",
        ".logic.azure.com",
        ".api.powerplatform.com",
    ];
    let host = url.host_str()?;
    let has_token = url.query_pairs().any(|(key, _)| key == "token");
    if TEAMS.iter().any(|end| host.ends_with(end)) {
        Some("Microsoft Teams")
    } else if host == "chat.googleapis.com" {
        Some("Google Chat")
    } else {
        (has_token && url.path().ends_with("/message")).then_some("Gotify")
    }
}

/// Makes one request. Without a message, it is a heartbeat.
pub async fn call(
    engine: &Engine,
    store: &Store,
    receiver: &Receiver,
    message: Option<&Message>,
    now: Timestamp,
) -> Result<(), Refusal> {
    let answer = send(engine, store, receiver, message).await;
    let answer = answer.map_err(|reason| Refusal {
        reason,
        retry_after: Duration::ZERO,
    })?;
    match answer.status() {
        status if status.is_success() => Ok(()),
        status => Err(Refusal {
            reason: format!("the server has answered {status}"),
            retry_after: retry_after(answer.headers(), now).unwrap_or_default(),
        }),
    }
}

/// Sends a test. The error quotes the server, which may repeat the secret URL, so it must not be stored.
pub async fn test(engine: &Engine, store: &Store, receiver: &Receiver) -> Result<(), String> {
    let mut answer = send(engine, store, receiver, None).await?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let mut body = Vec::new();
    while body.len() < LONGEST_ANSWER
        && let Ok(Some(chunk)) = answer.chunk().await
    {
        body.extend_from_slice(&chunk);
    }
    body.truncate(LONGEST_ANSWER);
    Err(match one_line(&String::from_utf8_lossy(&body)) {
        text if text.is_empty() => format!("the server has answered {status}"),
        text => format!("the server has answered {status}: {text}"),
    })
}

async fn send(
    engine: &Engine,
    store: &Store,
    receiver: &Receiver,
    message: Option<&Message>,
) -> Result<Response, String> {
    // After a redirect, the request would arrive without its body, and yet succeed.
    let client = engine.registry().web_client_without_redirects();
    let client = client.map_err(|failure| failure.message)?;

    let letter = Letter {
        store,
        receiver,
        message,
    };
    let request = letter.request(&client).timeout(TIMEOUT);
    let answer = request.send().await;
    answer.map_err(|error| chain(&error.without_url()))
}

/// The header has a date or a number of seconds. Discord's numbers can have a fraction.
fn retry_after(headers: &HeaderMap, now: Timestamp) -> Option<Duration> {
    let text = headers.get(RETRY_AFTER)?.to_str().ok()?.trim();
    if let Ok(seconds) = text.parse() {
        return Duration::try_from_secs_f64(seconds).ok();
    }
    let date = httpdate::parse_http_date(text).ok()?;
    let time = Timestamp::ZERO.after(date.duration_since(UNIX_EPOCH).ok()?);
    Some(time.since(now))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_suggests_the_form_and_no_error_repeats_the_url() {
        for (url, expected) in [
            ("https://hooks.slack.com/services/x", Form::Slack),
            ("https://discord.com/api/webhooks/1/x", Form::Discord),
            ("https://ntfy.sh/x", Form::Ntfy),
            ("http://hooks.slack.com.example.test/x", Form::Json),
        ] {
            assert_eq!(form_of(url, None).unwrap(), expected, "{url}");
        }
        for url in [
            "hunter2",
            "ftp://a.test/hunter2",
            "https://a.test/hunter2 x",
        ] {
            assert!(!form_of(url, None).unwrap_err().message.contains("hunter2"));
        }
    }

    #[test]
    fn services_that_need_their_own_form_are_refused_unless_one_is_chosen() {
        for (url, service) in [
            ("https://a.webhook.office.com/webhookb2/x", "Teams"),
            ("https://p.westus.logic.azure.com:443/workflows/x", "Teams"),
            ("https://a.environment.api.powerplatform.com/x", "Teams"),
            ("https://chat.googleapis.com/v1/spaces/x", "Google Chat"),
            ("https://push.example.test/message?token=x", "Gotify"),
        ] {
            assert!(form_of(url, None).unwrap_err().message.contains(service));
            assert_eq!(form_of(url, Some(Form::Json)).unwrap(), Form::Json);
        }
    }

    #[test]
    fn retry_after_is_a_number_or_a_date() {
        for (text, expected_ms) in [
            ("120", Some(120_000)),
            ("1.5", Some(1_500)),
            ("Thu, 01 Jan 1970 00:01:00 GMT", Some(50_000)),
            ("-1", None),
            ("soon", None),
        ] {
            let headers = HeaderMap::from_iter([(RETRY_AFTER, text.parse().unwrap())]);
            let found = retry_after(&headers, Timestamp::from_seconds(10));
            assert_eq!(found, expected_ms.map(Duration::from_millis), "{text}");
        }
    }
}
