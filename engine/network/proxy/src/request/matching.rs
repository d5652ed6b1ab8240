//! Finds the route for a host and a path.
//!
//! ## Design notes
//! A path goes to the task as the client wrote it, and servers read paths in many ways: they decode
//! escapes once or twice, merge slashes, take `\` for `/`, drop `;parameters`, and resolve dot
//! segments. If `/admin` had its own route, `/%61dmin` would pass it by and reach the task of `/`.
//! So a path is refused if any such reading could have a dot segment or belong to another route.
//! Other odd paths pass, such as GitLab's `/projects/group%2Fname`. Paths are case-sensitive.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Deref;

use shoal_proto::route::{Route, is_local};

/// A map from hosts, of which some are wildcards for one label.
#[derive(Debug)]
pub(crate) struct Hosts<T> {
    exact: HashMap<Box<str>, T>,
    /// By the domain after `*.`.
    wildcards: HashMap<Box<str>, T>,
}

impl<T> Default for Hosts<T> {
    fn default() -> Self {
        Self {
            exact: HashMap::new(),
            wildcards: HashMap::new(),
        }
    }
}

impl<T> Hosts<T> {
    pub(crate) fn entry(&mut self, pattern: &str) -> Entry<'_, Box<str>, T> {
        match pattern.strip_prefix("*.") {
            Some(domain) => self.wildcards.entry(domain.into()),
            None => self.exact.entry(pattern.into()),
        }
    }

    /// Returns the value that was stored for exactly this pattern.
    pub(crate) fn get(&self, pattern: &str) -> Option<&T> {
        match pattern.strip_prefix("*.") {
            Some(domain) => self.wildcards.get(domain),
            None => self.exact.get(pattern),
        }
    }

    /// Returns each pattern with its value.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (String, &T)> {
        let exact = self.exact.iter().map(|(host, one)| (host.to_string(), one));
        let wildcards = self.wildcards.iter();
        exact.chain(wildcards.map(|(domain, one)| (format!("*.{domain}"), one)))
    }

    /// Returns the value for a host in lower case.
    pub(crate) fn find(&self, host: &str) -> Option<&T> {
        self.exact.get(host).or_else(|| {
            let (label, domain) = host.split_once('.')?;
            self.wildcards.get(domain).filter(|_| !label.is_empty())
        })
    }
}

/// All routes. `T` points to a value that contains its route.
pub(crate) struct Sites<T>(Hosts<Site<T>>);

/// The routes of one host. A host with a site of its own gets nothing from a wildcard's site,
/// because that can belong to another stack.
pub(crate) struct Site<T> {
    root: Node<T>,
    /// The route to whose host the requests are redirected that match no path.
    pub(crate) redirect: Option<T>,
    /// Whether the cluster orders the host's certificate. Otherwise challenges go to the tasks.
    pub(crate) uses_acme: bool,
}

struct Node<T> {
    route: Option<T>,
    /// By the next segment.
    children: HashMap<Box<str>, Self>,
}

/// A task could read the path as that of another route.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Ambiguous;

impl<T> Default for Sites<T> {
    fn default() -> Self {
        Self(Hosts::default())
    }
}

impl<T> Default for Node<T> {
    fn default() -> Self {
        Self {
            route: None,
            children: HashMap::new(),
        }
    }
}

impl<T: Clone + Deref<Target: AsRef<Route>>> Sites<T> {
    /// Adds a route. The first of two routes for the same host and path stays.
    pub(crate) fn insert(&mut self, value: T) {
        let route: &Route = (*value).as_ref();
        for host in &route.redirected {
            self.site(host, route).redirect.get_or_insert(value.clone());
        }

        let mut node = &mut self.site(&route.host, route).root;
        for segment in route.path.split('/').skip(1) {
            node = node.children.entry(segment.into()).or_default();
        }
        node.route.get_or_insert(value);
    }

    fn site(&mut self, host: &str, route: &Route) -> &mut Site<T> {
        let site = self.0.entry(host).or_insert_with(|| Site {
            root: Node::default(),
            redirect: None,
            uses_acme: false,
        });
        site.uses_acme |= !route.is_plain && route.certificate.is_none() && !is_local(host);
        site
    }

    pub(crate) fn find(&self, host: &str) -> Option<&Site<T>> {
        self.0.find(host)
    }

    /// Returns the value that was stored for the host and the path of a route.
    pub(crate) fn get(&self, route: &Route) -> Option<&T> {
        let mut node = &self.0.get(&route.host)?.root;
        for segment in route.path.split('/').skip(1) {
            node = node.children.get(segment)?;
        }
        node.route.as_ref()
    }
}

impl<T> Site<T> {
    /// Returns the route with the longest prefix of whole segments. `path` begins with a slash.
    pub(crate) fn find(&self, path: &str) -> Result<Option<&T>, Ambiguous> {
        if has_dot_segment(path) {
            return Err(Ambiguous);
        }

        let mut node = &self.root;
        let mut found = node.route.as_ref();
        // Whether the path so far is spelled as the prefix of `node` is.
        let mut is_literal = true;
        for segment in path.split('/').skip(1) {
            if node.children.is_empty() {
                break;
            }
            if segment.is_empty() {
                is_literal = false;
                continue;
            }

            node = match node.children.get(segment) {
                Some(child) => child,
                None => match node.child_after_decoding(segment)? {
                    Some(child) => {
                        is_literal = false;
                        child
                    }
                    None => break,
                },
            };
            match &node.route {
                Some(_) if !is_literal => return Err(Ambiguous),
                Some(route) => found = Some(route),
                None => {}
            }
        }
        Ok(found)
    }
}

impl<T> Node<T> {
    fn child_after_decoding(&self, segment: &str) -> Result<Option<&Self>, Ambiguous> {
        let child = |name| self.children.get(str::from_utf8(name).ok()?);
        let decoded = decode(segment);
        let name = until_delimiter(&decoded);
        if name.len() == decoded.len() {
            return Ok(child(name));
        }

        // Servers disagree about the text after the delimiter, so it could lead to any route below.
        match name.is_empty() || child(name).is_some() {
            true => Err(Ambiguous),
            false => Ok(None),
        }
    }
}

/// Returns the start of a decoded segment, up to the first byte at which some server ends it.
fn until_delimiter(segment: &[u8]) -> &[u8] {
    let end = segment.iter().position(|byte| b"/\\;?#\0".contains(byte));
    &segment[..end.unwrap_or(segment.len())]
}

fn has_dot_segment(path: &str) -> bool {
    // Windows ignores spaces at the end of a name.
    let is_dots = |segment| matches!(until_delimiter(segment).trim_ascii_end(), b"." | b"..");
    let decoded = decode(path);
    decoded.split(|byte| b"/\\".contains(byte)).any(is_dots)
}

/// Decodes escapes until none is left, in one pass: `%252e` becomes a dot.
fn decode(text: &str) -> Cow<'_, [u8]> {
    if !text.contains('%') {
        return text.as_bytes().into();
    }

    let digit = |byte: u8| char::from(byte).to_digit(16).map(|digit| digit as u8);
    let mut decoded = Vec::with_capacity(text.len());
    for byte in text.bytes() {
        decoded.push(byte);
        while let [.., b'%', high, low] = decoded[..]
            && let (Some(high), Some(low)) = (digit(high), digit(low))
        {
            decoded.truncate(decoded.len() - 3);
            decoded.push(high << 4 | low);
        }
    }
    decoded.into()
}
