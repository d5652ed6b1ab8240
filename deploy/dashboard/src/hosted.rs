//! The entrance of the dashboard that the managers serve at a public address.
//!
//! ## Design notes
//! - The daemon checks the session of each call. This module keeps the pages from strangers, and strangers from the daemon.
//! - Sibling hosts of a domain count as the same site, so `SameSite` alone would let them send the cookie. `__Host-`
//!   keeps them from setting it, and the check of `Origin` from using it.

use std::collections::HashMap;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use http::header::{CONNECTION, COOKIE, SET_COOKIE};
use http::{HeaderValue, Method, Request, StatusCode};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_proto::spec::dashboard::SESSION_LIFE;
use tokio::time::Instant;

use crate::backend::{Backend, Call};
use crate::budget::Budget;
use crate::files;
use crate::origin::{self, header};
use crate::response::{self, Error, Response};

const COOKIE_NAME: &str = "__Host-shoal";

/// The files of the page for signing in.
const PUBLIC: [&str; 4] = [
    "/sign-in.js",
    "/logo.svg",
    "/styles/base.css",
    "/styles/sign-in.css",
];

/// Time for which a confirmed session gets the files of the pages without a further question.
const CONFIRMED_FOR: Duration = Duration::from_secs(10);
/// Time for which a confirmed session needs no budget, so that a flood locks nobody out.
const KNOWN_FOR: Duration = Duration::from_hours(24);

pub(crate) struct Hosted {
    host: String,
    budget: Mutex<Budget>,
    /// The last confirmation of each session, by its secret.
    known: Mutex<HashMap<String, Instant>>,
}

pub(crate) enum Verdict {
    /// The request goes on with the secret of its session.
    Admitted(String),
    Answered(Response),
}

impl Hosted {
    pub(crate) fn new(host: &str) -> Self {
        Self {
            host: host.to_owned(),
            budget: Mutex::default(),
            known: Mutex::default(),
        }
    }

    pub(crate) async fn judge<B>(
        &self,
        request: &Request<B>,
        backend: &impl Backend,
    ) -> Result<Verdict, Error> {
        // The proxy sets these two headers, whatever the visitor has sent.
        let visitor = header(request, "x-real-ip").parse();
        let visitor = visitor.unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST));
        if header(request, "x-forwarded-proto") != "https" {
            return Err(Error::new(
                StatusCode::FORBIDDEN,
                "the dashboard needs HTTPS",
            ));
        }

        let secret = cookie(request);
        let confirmed = self.known.lock().get(secret).copied();
        let is_get = request.method() == Method::GET;
        let is_post = request.method() == Method::POST;
        let path = request.uri().path();
        let signs_in = is_post && path == "/session";
        if (confirmed.is_none() || signs_in) && !self.budget.lock().spend(visitor) {
            return Err(Error::new(
                StatusCode::TOO_MANY_REQUESTS,
                "too many requests without a session: wait a minute",
            ));
        }
        origin::check_for(request, "https://", &[&self.host])?;

        if signs_in {
            return sign_in(request, visitor, backend)
                .await
                .map(Verdict::Answered);
        }
        if let Some(file) = public_file(path).filter(|_| is_get) {
            return Ok(Verdict::Answered(file));
        }

        let is_fresh = confirmed.is_some_and(|time| time.elapsed() < CONFIRMED_FOR);
        if !is_fresh && !self.confirm(secret, backend).await? {
            return match is_get && path == "/" {
                true => Ok(Verdict::Answered(files::sign_in_page())),
                false => Err(Error::new(
                    StatusCode::UNAUTHORIZED,
                    "sign in with a link from `shoal user link`",
                )),
            };
        }
        if confirmed.is_none() {
            self.budget.lock().refund(visitor);
        }

        match is_post && path == "/sign-out" {
            true => self.sign_out(secret, backend).await.map(Verdict::Answered),
            false => Ok(Verdict::Admitted(secret.to_owned())),
        }
    }

    /// Returns whether the daemon knows the session.
    async fn confirm(&self, secret: &str, backend: &impl Backend) -> Result<bool, Error> {
        if secret.is_empty() {
            return Ok(false);
        }

        let answer = backend
            .send(call(Method::GET, "/shoal/v1/whoami", secret))
            .await;
        let mut known = self.known.lock();
        match answer {
            Ok(_) => {
                known.retain(|_, time| time.elapsed() < KNOWN_FOR);
                known.insert(secret.to_owned(), Instant::now());
                Ok(true)
            }
            Err(error) if error.status == StatusCode::UNAUTHORIZED => {
                known.remove(secret);
                Ok(false)
            }
            // The daemon's reason may name nodes and their addresses.
            Err(error) if !known.contains_key(secret) => Err(unavailable(&error)),
            Err(error) => Err(error),
        }
    }

    async fn sign_out(&self, secret: &str, backend: &impl Backend) -> Result<Response, Error> {
        let answer = backend
            .send(call(Method::POST, "/shoal/v1/dashboard/sign-out", secret))
            .await;
        // The daemon closes the connections of an ended session, perhaps before its answer.
        if self.confirm(secret, backend).await? {
            answer?;
        }
        with_cookie("", Duration::ZERO)
    }
}

/// Adds the headers of every answer.
pub(crate) fn protect(response: &mut Response) {
    let is_refusal = response.status().is_client_error();
    let headers = response.headers_mut();
    headers.insert(
        "strict-transport-security",
        HeaderValue::from_static("max-age=31536000"),
    );
    // The proxy would keep the connections of a flood open, and leave none for the users.
    if is_refusal {
        headers.insert(CONNECTION, HeaderValue::from_static("close"));
    }
}

fn public_file(path: &str) -> Option<Response> {
    match path {
        "/sign-in" => Some(files::sign_in_page()),
        _ => files::find(PUBLIC.into_iter().find(|public| *public == path)?),
    }
}

/// Returns an empty text unless the request has a cookie of the right form.
fn cookie<B>(request: &Request<B>) -> &str {
    let headers = request.headers().get_all(COOKIE).iter();
    let mut pairs = headers.flat_map(|value| value.as_bytes().split(|byte| *byte == b';'));
    let found = pairs.find_map(|pair| {
        let text = str::from_utf8(pair.trim_ascii()).ok()?;
        text.strip_prefix(COOKIE_NAME)?.strip_prefix('=')
    });
    found.filter(|text| is_secret(text)).unwrap_or("")
}

fn is_secret(text: &str) -> bool {
    text.len() == 64 && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

fn call(method: Method, target: &str, secret: &str) -> Call {
    Call {
        method,
        target: target.to_owned(),
        secret: Some(secret.to_owned()),
        ..Call::default()
    }
}

fn unavailable(cause: &Error) -> Error {
    Error::new(cause.status, "the managers do not answer: try again")
}

/// Reads no body, so that a stranger can send nothing large.
async fn sign_in<B>(
    request: &Request<B>,
    visitor: IpAddr,
    backend: &impl Backend,
) -> Result<Response, Error> {
    let used_up = || {
        Error::new(
            StatusCode::UNAUTHORIZED,
            "this link is used up or has expired",
        )
    };
    let code = header(request, "authorization").strip_prefix("Bearer ");
    let code = code.filter(|code| is_secret(code)).ok_or_else(used_up)?;

    let target = format!("/shoal/v1/dashboard/sign-in?visitor={visitor}");
    let answer = backend.send(call(Method::POST, &target, code)).await;
    let answer = answer.map_err(|error| match error.status.is_client_error() {
        true => used_up(),
        false => unavailable(&error),
    })?;
    let body = answer.into_body().collect().await.ok();
    let body = body.and_then(|body| serde_json::from_slice::<Value>(&body.to_bytes()).ok());
    match body.as_ref().and_then(|body| body["Secret"].as_str()) {
        Some(secret) => with_cookie(secret, SESSION_LIFE),
        None => Err(Error::new(
            StatusCode::BAD_GATEWAY,
            "the manager's answer is lost",
        )),
    }
}

fn with_cookie(secret: &str, life: Duration) -> Result<Response, Error> {
    let seconds = life.as_secs();
    let text = format!(
        "{COOKIE_NAME}={secret}; Path=/; Max-Age={seconds}; Secure; HttpOnly; SameSite=Strict"
    );
    let cookie =
        HeaderValue::try_from(text).map_err(|error| Error::new(StatusCode::BAD_GATEWAY, error))?;

    let mut response = response::json(&json!({}));
    response.headers_mut().insert(SET_COOKIE, cookie);
    Ok(response)
}
