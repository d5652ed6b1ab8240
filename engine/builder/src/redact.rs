//! Removes secrets from texts that the builder shows or stores.

use std::iter;

/// Returns a text with `xxxxx` for users and passwords in URLs, such as that of a git repository.
pub(crate) fn without_credentials(text: &str) -> String {
    let mut parts = text.split("://");
    let first = parts.next().unwrap_or_default().to_owned();
    let rest = parts.map(|part| {
        let host_end = part.find(['/', '?', '#', ' ', '"']).unwrap_or(part.len());
        match part[..host_end].rfind('@') {
            // The user `git` of SSH is no secret, and clients find repositories by it.
            Some(at) if &part[..at] != "git" => format!("xxxxx{}", &part[at..]),
            _ => part.to_owned(),
        }
    });
    let parts: Vec<_> = iter::once(first).chain(rest).collect();
    parts.join("://")
}
