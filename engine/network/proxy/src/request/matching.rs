//! Finds the route for a host and a path.
//!
//! ## Design notes
//! A path goes to the task as the client wrote it, and servers read paths in many ways: they decode
//! escapes once or twice, merge slashes, take `\` for `/`, drop `;parameters`, and resolve dot
//! segments. If `/admin` had its own route, `/%61dmin` would pass it by and reach the task of `/`.
//! So a path is refused if any such reading could have a segment `..` or belong to another route.
//! Other odd paths pass, such as GitLab's `/projects/group%2Fname` and Jupyter's `/.%2Fsrc`.
//!
//! Paths are case-sensitive. But Express and Windows serve `/admin` for `/ADMIN`, so such a path is
//! refused, too, if `/admin` has a guard.

use std::borrow::Cow;
use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::ops::Deref;

use shoal_proto::network::route::{Route, is_below, is_local};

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
    /// The routes with a guard once more, by the keys of [`loosely`].
    guarded: Node<T>,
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

    /// Notes that a route has a guard, which no other spelling of its path may avoid.
    pub(crate) fn note_guard(&mut self, value: T) {
        let route: &Route = (*value).as_ref();
        let mut node = &mut self.site(&route.host, route).guarded;
        for key in route
            .path
            .split('/')
            .map(loosely)
            .filter(|key| !key.is_empty())
        {
            node = node.children.entry(key.into()).or_default();
        }
        node.route.get_or_insert(value);
    }

    fn site(&mut self, host: &str, route: &Route) -> &mut Site<T> {
        let site = self.0.entry(host).or_insert_with(|| Site {
            root: Node::default(),
            guarded: Node::default(),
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

impl<T: Deref<Target: AsRef<Route>>> Site<T> {
    /// Returns the route with the longest prefix of whole segments. `path` begins with a slash.
    pub(crate) fn find(&self, path: &str) -> Result<Option<&T>, Ambiguous> {
        if has_parent_segment(path) {
            return Err(Ambiguous);
        }
        self.root.check_readings(path, exactly)?;
        self.guarded.check_readings(path, loosely)?;

        let mut node = &self.root;
        let mut found = node.route.as_ref();
        for segment in path.split('/').skip(1) {
            let Some(child) = node.children.get(segment) else {
                break;
            };
            node = child;
            found = node.route.as_ref().or(found);
        }
        Ok(found)
    }
}

impl<T: Deref<Target: AsRef<Route>>> Node<T> {
    /// Follows all readings of a path at once. Fails if one reaches a route that the path does not
    /// spell out.
    fn check_readings(&self, path: &str, spell: fn(&str) -> Cow<'_, str>) -> Result<(), Ambiguous> {
        if self.children.is_empty() {
            return Ok(());
        }

        let is_other = |value: &T| !is_below(path, &(**value).as_ref().path);
        let mut nodes = vec![self];
        for segment in path.split('/').skip(1) {
            // Parameters end at any later separator, at the latest with the segment.
            let mut in_parameters: Vec<&Self> = Vec::new();
            for part in decode(segment).split(|byte| b"/\\".contains(byte)) {
                let name = until_delimiter(part);
                let text = String::from_utf8_lossy(name);
                let key = spell(&text);
                if !key.is_empty() {
                    nodes =
                        Vec::from_iter(nodes.iter().filter_map(|node| node.children.get(&*key)));
                }
                if nodes
                    .iter()
                    .filter_map(|node| node.route.as_ref())
                    .any(is_other)
                {
                    return Err(Ambiguous);
                }

                match part.get(name.len()) {
                    Some(b';') => in_parameters.append(&mut nodes),
                    // The path ends here, or the name is that of no route.
                    Some(_) => nodes.clear(),
                    None => {}
                }
                remove_repeated(&mut in_parameters);
                nodes.extend(&in_parameters);
                remove_repeated(&mut nodes);
            }
            if nodes.is_empty() {
                break;
            }
        }
        Ok(())
    }
}

fn remove_repeated<T>(nodes: &mut Vec<&T>) {
    nodes.sort_unstable_by_key(|node| std::ptr::from_ref::<T>(node));
    nodes.dedup_by_key(|node| std::ptr::from_ref::<T>(node));
}

/// Returns the key of a segment, which is empty if servers skip the segment.
fn exactly(name: &str) -> Cow<'_, str> {
    match name.trim_ascii_end() {
        "." => "".into(),
        _ => name.into(),
    }
}

/// Returns the key of a segment for servers that ignore case, and dots and spaces at the end.
fn loosely(name: &str) -> Cow<'_, str> {
    let name = name.trim_end_matches(|one: char| one == '.' || one.is_ascii_whitespace());
    name.to_uppercase().to_lowercase().into()
}

/// Returns the start of a decoded segment, up to the first byte at which some server ends it.
fn until_delimiter(segment: &[u8]) -> &[u8] {
    let end = segment.iter().position(|byte| b"/\\;?#\0".contains(byte));
    &segment[..end.unwrap_or(segment.len())]
}

fn has_parent_segment(path: &str) -> bool {
    // Windows ignores spaces at the end of a name.
    let is_dots = |segment| until_delimiter(segment).trim_ascii_end() == b"..";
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
