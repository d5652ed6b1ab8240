//! The routes of the API that the pages may use. The context can have the rights of root, so a
//! page gets no others: it cannot download a backup or create a container.

use http::{Method, StatusCode};
use serde_json::json;

use crate::backend::Call;
use crate::response::Error;

const READS: &[&str] = &[
    "/nodes/*",
    "/services/*",
    "/shoal/v1/audit",
    "/shoal/v1/backups",
    "/shoal/v1/doctor",
    "/shoal/v1/exposure",
    "/shoal/v1/nodes/*/drain",
    "/shoal/v1/nodes/*/tasks",
    "/shoal/v1/nodes/*/usage",
    "/shoal/v1/nodes/*/volumes",
    "/shoal/v1/problems",
    "/shoal/v1/routes",
    "/shoal/v1/services/*/history",
    "/shoal/v1/services/*/tasks",
    "/shoal/v1/services/*/usage",
    "/shoal/v1/services/*/why",
    "/shoal/v1/stacks",
    "/shoal/v1/stacks/*/history",
    "/shoal/v1/summary",
    "/shoal/v1/tasks/*/exec/*/json",
    "/shoal/v1/usage/nodes",
    "/shoal/v1/usage/tasks",
    "/shoal/v1/volumes",
    "/shoal/v1/whoami",
];

const CHANGES: &[&str] = &[
    "/shoal/v1/join-tokens",
    "/shoal/v1/nodes/*/drain",
    "/shoal/v1/problems/mute",
    "/shoal/v1/services/*/pause",
    "/shoal/v1/services/*/promote",
    "/shoal/v1/services/*/restart",
    "/shoal/v1/services/*/resume",
    "/shoal/v1/services/*/rollback",
    "/shoal/v1/services/*/run",
    "/shoal/v1/stacks/*/rollback",
    "/shoal/v1/tasks/*/exec",
    "/shoal/v1/tasks/*/exec/*/resize",
    "/shoal/v1/volumes/*/cancel",
    "/shoal/v1/volumes/*/move",
];

const STREAMS: &[&str] = &["/events", "/services/*/logs"];
/// Changes that tell their progress, and may take hours.
const LONG_CHANGES: &[&str] = &["/shoal/v1/services/*/backup"];
const TERMINAL: &str = "/shoal/v1/tasks/*/exec/*/start";

/// Returns the call for a plain request, still without a body.
pub(crate) fn request(method: &Method, target: &str) -> Result<Call, Error> {
    let patterns = match *method {
        Method::GET => READS,
        Method::POST => CHANGES,
        _ => &[],
    };
    call(patterns, method, target)
}

/// Returns the call whose stream a websocket carries.
pub(crate) fn stream(target: &str) -> Result<Call, Error> {
    match call(&[TERMINAL], &Method::POST, target) {
        Ok(start) => Ok(Call {
            body: Some(json!({ "Tty": true })),
            is_upgrade: true,
            ..start
        }),
        Err(_) => call(LONG_CHANGES, &Method::POST, target)
            .or_else(|_| call(STREAMS, &Method::GET, target)),
    }
}

fn call(patterns: &[&str], method: &Method, target: &str) -> Result<Call, Error> {
    let path = target.split_once('?').map_or(target, |(path, _)| path);
    if !patterns.iter().any(|pattern| matches(pattern, path)) {
        let message = format!("the dashboard does not pass on {method} {path}");
        return Err(Error::new(StatusCode::NOT_FOUND, message));
    }

    Ok(Call {
        method: method.clone(),
        target: target.to_owned(),
        ..Call::default()
    })
}

fn matches(pattern: &str, path: &str) -> bool {
    let mut segments = path.split('/');
    let all_match = pattern.split('/').all(|expected| match expected {
        "*" => segments.next().is_some_and(is_name),
        _ => segments.next() == Some(expected),
    });
    all_match && segments.next().is_none()
}

/// Escapes and leading dots are refused, because they could select another route in the daemon.
fn is_name(segment: &str) -> bool {
    let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    !segment.is_empty() && !segment.starts_with('.') && segment.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_listed_route_keeps_its_query() {
        let target = "/shoal/v1/services/shop_web/rollback?to=2";
        assert_eq!(request(&Method::POST, target).unwrap().target, target);
    }

    #[test]
    fn other_routes_and_methods_are_refused() {
        for (method, target) in [
            (Method::GET, "/swarm"),
            (Method::GET, "/events"),
            (Method::GET, "/services/"),
            (Method::GET, "/services/.."),
            (Method::GET, "/services/web%2Flogs"),
            (Method::GET, "/services/web/logs"),
            (Method::POST, "/services/create"),
            (Method::POST, "/swarm/backup?/shoal/v1/join-tokens"),
            (Method::POST, "/shoal/v1/volumes/data/restore"),
            (Method::DELETE, "/services/web"),
        ] {
            assert!(request(&method, target).is_err(), "{method} {target}");
        }
    }

    #[test]
    fn a_backup_is_a_change_without_input() {
        let backup = stream("/shoal/v1/services/db/backup").unwrap();
        assert_eq!((backup.method, backup.is_upgrade), (Method::POST, false));
        assert_eq!(stream("/services/db/logs").unwrap().method, Method::GET);
    }

    #[test]
    fn only_a_terminal_takes_input() {
        assert!(stream("/shoal/v1/tasks/a/exec/b/start").unwrap().is_upgrade);
        assert!(!stream("/events?since=0").unwrap().is_upgrade);
        assert!(stream("/containers/a/attach").is_err());
    }
}
