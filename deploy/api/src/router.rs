//! Lookup of the handler for a request.
//!
//! The pattern of a route is a path in which `{name}` stands for one segment and `{name...}` for
//! one or more. Names of images need the second form, because they may contain slashes, as in
//! `/images/library/busybox/json`.

use std::sync::Arc;

use futures::future::BoxFuture;
use http::Method;

use crate::access::Action;
use crate::error::ApiError;
use crate::query;
use crate::request::Request;
use crate::response::Response;

/// Answers the requests of a route. `C` is the context that all handlers share.
pub(crate) type Handler<C> = fn(Arc<C>, Request) -> BoxFuture<'static, Result<Response, ApiError>>;

pub(crate) struct Route<C> {
    pub method: Method,
    pub pattern: &'static str,
    pub action: Action,
    pub handler: Handler<C>,
}

/// Makes a [`Route`]: `route!(GET "/info", Read => module::function)`. `Read` is an [`Action`].
macro_rules! route {
    ($method:ident $pattern:literal, $action:ident => $handler:path) => {
        $crate::router::Route {
            method: http::Method::$method,
            pattern: $pattern,
            action: $crate::access::Action::$action,
            handler: |context, request| Box::pin($handler(context, request)),
        }
    };
}
pub(crate) use route;

/// All routes. The first route that matches a request answers it.
pub(crate) struct Router<C>(Vec<Route<C>>);

impl<C> Router<C> {
    pub(crate) fn new(routes: Vec<Route<C>>) -> Self {
        Self(routes)
    }

    #[cfg(test)]
    pub(crate) fn routes(&self) -> &[Route<C>] {
        &self.0
    }

    /// Returns the route for a path, and the values of the path's parameters. The path comes from
    /// [`decode_path`] and has no version prefix.
    pub(crate) fn find(&self, method: &Method, path: &str) -> Option<(&Route<C>, Vec<String>)> {
        let segments: Vec<&str> = path.strip_prefix('/')?.split('/').collect();
        self.0
            .iter()
            .filter(|route| route.method == *method && starts_like(path, route.pattern))
            .find_map(|route| {
                let pattern: Vec<&str> = route.pattern[1..].split('/').collect();
                let mut params = Vec::new();
                matches(&pattern, &segments, &mut params).then_some((route, params))
            })
            .map(|(route, params)| (route, decode_params(path, params)))
    }
}

/// Start of the paths that name a bind. That name has slashes, so it stays encoded until the route is known.
const OF_BIND: &str = "/shoal/v1/volumes/%2F";

/// Prepares the path of a request for [`Router::find`].
pub(crate) fn decode_path(raw: &str) -> String {
    // Clients pass names of containers on with their slash, or end their base address with one.
    match raw.contains(OF_BIND) {
        true => raw.replace("//", "/"),
        false => query::decode(raw, false).replace("//", "/"),
    }
}

fn decode_params(path: &str, params: Vec<String>) -> Vec<String> {
    match path.starts_with(OF_BIND) {
        true => params.iter().map(|one| query::decode(one, false)).collect(),
        false => params,
    }
}

/// Returns whether a path agrees with a pattern up to its first parameter. This quickly rules out most routes.
fn starts_like(path: &str, pattern: &str) -> bool {
    let mut pairs = pattern.bytes().zip(path.bytes());
    pairs
        .find(|(one, other)| one != other || *one == b'{')
        .is_none_or(|(one, _)| one == b'{')
}

fn matches(pattern: &[&str], segments: &[&str], params: &mut Vec<String>) -> bool {
    let Some((head, rest)) = pattern.split_first() else {
        return segments.is_empty();
    };
    if head.ends_with("...}") {
        // `{name...}` takes all segments that the rest of the pattern does not need. This works
        // because a pattern has at most one such parameter.
        let Some(taken) = segments
            .len()
            .checked_sub(rest.len())
            .filter(|taken| *taken > 0)
        else {
            return false;
        };
        let name = segments[..taken].join("/");
        if name.is_empty() {
            return false;
        }
        params.push(name);
        return matches(rest, &segments[taken..], params);
    }
    let Some((segment, following)) = segments.split_first() else {
        return false;
    };
    if head.starts_with('{') {
        if segment.is_empty() {
            return false;
        }
        params.push((*segment).to_owned());
    } else if head != segment {
        return false;
    }
    matches(rest, following, params)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn fit(pattern: &str, path: &str) -> Option<Vec<String>> {
        let (pattern, path): (Vec<_>, Vec<_>) = (
            pattern[1..].split('/').collect(),
            path[1..].split('/').collect(),
        );
        let mut params = Vec::new();
        matches(&pattern, &path, &mut params).then_some(params)
    }

    #[test]
    fn one_segment_parameters() {
        assert_eq!(
            fit("/containers/{id}/json", "/containers/abc/json"),
            Some(vec!["abc".to_owned()])
        );
        assert_eq!(fit("/containers/{id}/json", "/containers/a/b/json"), None);
        assert_eq!(fit("/containers/{id}", "/containers/"), None);
        assert_eq!(fit("/info", "/info/more"), None);
    }

    #[test]
    fn the_path_of_a_bind_is_one_parameter() {
        let path = decode_path("/shoal/v1/volumes/%2Fsrv%2Fmy%20db/forget");
        let params = fit("/shoal/v1/volumes/{name}/forget", &path).unwrap();
        assert_eq!(decode_params(&path, params), ["/srv/my db"]);
        assert_eq!(
            decode_path("/containers/%2Fweb/json"),
            "/containers/web/json"
        );
    }

    #[test]
    fn names_of_images_have_slashes() {
        let name = |path| fit("/images/{name...}/json", path);
        assert_eq!(
            name("/images/busybox/json"),
            Some(vec!["busybox".to_owned()])
        );
        assert_eq!(
            name("/images/host:5000/team/app/json"),
            Some(vec!["host:5000/team/app".to_owned()])
        );
        assert_eq!(name("/images/json"), None);
        assert_eq!(
            fit("/images/{name...}", "/images/a/b"),
            Some(vec!["a/b".to_owned()])
        );
    }
}
