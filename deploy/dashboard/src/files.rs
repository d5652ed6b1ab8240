//! The files of the pages, which are part of the binary.

use http::{HeaderValue, header};

use crate::response::{self, Response};
use crate::session::new_secret;

/// Path, content type and content of each file.
static FILES: &[(&str, &str, &[u8])] = include!(concat!(env!("OUT_DIR"), "/files.rs"));

const PAGE: &str = include_str!("../web/index.html");
const SIGN_IN_PAGE: &str = include_str!("../web/sign-in.html");

/// The nonce admits the import map and the terminal's style sheets. Without trusted types, no
/// script can turn a text into HTML.
const POLICY: &str = "default-src 'none'; script-src 'self' 'nonce-NONCE'; \
    style-src 'self' 'nonce-NONCE'; img-src 'self'; connect-src 'self'; base-uri 'none'; \
    form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; \
    trusted-types 'none'";

pub(crate) fn find(path: &str) -> Option<Response> {
    if path == "/" {
        return Some(page(PAGE));
    }

    let (_, content_type, content) = FILES.iter().find(|(known, ..)| *known == path)?;
    Some(response::full(content_type, *content))
}

pub(crate) fn sign_in_page() -> Response {
    page(SIGN_IN_PAGE)
}

fn page(text: &str) -> Response {
    let nonce = new_secret();
    let policy = HeaderValue::try_from(POLICY.replace("NONCE", &nonce)).expect("ASCII");

    let mut response = response::full("text/html; charset=utf-8", text.replace("NONCE", &nonce));
    response
        .headers_mut()
        .insert(header::CONTENT_SECURITY_POLICY, policy);
    response
}
