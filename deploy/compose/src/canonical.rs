//! Checks one file against the model, and brings it to its canonical form: long forms, typed
//! values and absolute paths. The later steps therefore know only one form of each key.

mod scalar;

use std::fmt::Display;

use shoal_proto::extension::repeated;

use crate::diagnostic::{Diagnostic, Result, suggestion};
use crate::model::{Document, Service};
use crate::node::{Node, Tag, Value};
use crate::paths::{self, Folders};
use crate::report::Report;
use crate::shape::{Shape, Typed};
use crate::{merge, short, units};

const LIMIT: Shape = Shape::Integer(-1, i64::MAX);
const SOFT_AND_HARD: Shape = Shape::Keys(
    &[
        ("soft", Shape::Required(&LIMIT)),
        ("hard", Shape::Required(&LIMIT)),
    ],
    None,
);

pub(crate) struct Canonical<'a> {
    pub(crate) folders: Folders<'a>,
    /// The variables are not replaced, so a text with a dollar sign may stand for any value.
    pub(crate) has_variables: bool,
    pub(crate) report: &'a mut Report,
    /// The keys that lead to the current node.
    pub(crate) path: Vec<String>,
}

impl Canonical<'_> {
    pub(crate) fn document(&mut self, document: &mut Node) -> Result<()> {
        self.value(document, &Document::SHAPE)?;

        // Whether these two texts are paths depends on the keys beside them.
        for (parents, condition, key) in [
            ("services.*.volumes.*", "type", "source"),
            ("volumes.*.driver_opts", "o", "device"),
        ] {
            for parent in document.select(parents) {
                if parent.text_of(condition) == Some("bind")
                    && let Some(path) = parent.get_mut(key)
                {
                    self.bind_source(key, path)?;
                }
            }
        }
        Ok(())
    }

    /// Resolves the path on the host that a bind mounts.
    fn bind_source(&mut self, key: &str, path: &mut Node) -> Result<()> {
        if path.text().is_some_and(paths::is_of_windows) {
            self.warn(
                path,
                "the bind has a path of Windows, which Linux cannot mount",
            );
            return Ok(());
        }
        if key == "source" && path.text() == Some("") {
            self.warn(
                path,
                "the source is empty, so the bind mounts the project's folder",
            );
            path.value = Value::from(".");
        }
        self.child(key, path, &Shape::Path)
    }

    fn error(&self, node: &Node, message: impl Display) -> Diagnostic {
        if self.path.is_empty() {
            return node.error(message.to_string());
        }
        node.error(format!("{}: {message}", self.path.join(".")))
    }

    fn warn(&mut self, node: &Node, message: &str) {
        let warning = self.error(node, message);
        self.report.warnings.insert(warning);
    }

    fn expected(&self, wanted: &str, node: &Node) -> Diagnostic {
        let found = match node.value {
            Value::Null => "an empty value",
            Value::List(_) => "a list",
            Value::Map(_) => "a mapping",
            _ => "a single value",
        };
        self.error(node, format!("expected {wanted}, not {found}"))
    }

    fn text(&self, node: &Node) -> Result<String> {
        node.scalar()
            .ok_or_else(|| self.expected("a single value", node))
    }

    fn is_unknown_yet(&self, node: &Node) -> bool {
        self.has_variables && node.text().is_some_and(|text| text.contains('$'))
    }

    fn child(&mut self, key: &str, node: &mut Node, shape: &Shape) -> Result<()> {
        self.path.push(key.to_owned());
        self.value(node, shape)?;
        self.path.pop();
        Ok(())
    }

    fn value(&mut self, node: &mut Node, shape: &Shape) -> Result<()> {
        if node.tag == Some(Tag::Reset) || self.is_unknown_yet(node) {
            return Ok(());
        }

        match shape.bare() {
            Shape::Variable | Shape::Command if node.is_null() => {}
            shape @ Shape::Keys(..) => self.record(node, shape)?,
            Shape::List(element, identity) => {
                let items = self.list(node, element)?;
                node.value = Value::List(merge::distinct(items, *identity));
            }
            Shape::Map(element) => self.map(node, element)?,
            Shape::Names(element) => self.names(node, element)?,
            shape @ (Shape::Command | Shape::Test) => self.command(node, shape)?,
            Shape::Hosts => self.hosts(node)?,
            Shape::Ulimit if node.is_map() => self.record(node, &SOFT_AND_HARD)?,
            Shape::Ulimit => self.value(node, &LIMIT)?,
            shape => {
                let text = self.text(node)?;
                if matches!(shape, Shape::Path | Shape::Context) && paths::names_user(&text) {
                    let message = format!("{text:?} is read as \"~/{}\"", &text[1..]);
                    self.warn(node, &message);
                }
                let value = scalar::convert(&text, &node.value, shape, self.folders);
                node.value = value.map_err(|message| self.error(node, message))?;
                node.spelling = None;
            }
        }
        Ok(())
    }

    /// Checks a mapping with known keys. A short form may turn the node into a list of mappings.
    fn record(&mut self, node: &mut Node, shape: &Shape) -> Result<()> {
        if node.is_null() {
            node.value = Value::EMPTY_MAP;
        }
        if node.is_map() {
            return self.keys(node, shape);
        }
        let (Shape::Keys(_, Some(expand)), Some(text)) = (shape, node.scalar()) else {
            return Err(self.expected("a mapping", node));
        };

        if shape.key("bind").is_some()
            && let Some(message) = short::mount_warning(&text)
        {
            self.warn(node, &message);
        }
        node.value = expand(&text, node)
            .map_err(|message| self.error(node, message))?
            .value;
        self.report
            .budget
            .spend_on(node, 0, node.position.as_ref())?;
        if node.is_map() {
            return self.keys(node, shape);
        }
        node.items_mut()
            .iter_mut()
            .try_for_each(|item| self.keys(item, shape))
    }

    fn keys(&mut self, node: &mut Node, shape: &Shape) -> Result<()> {
        if shape.key("external").is_some() {
            self.external_name(node)?;
        }

        let mut without_value = Vec::new();
        for (key, child) in node.entries_mut() {
            match shape.key(key) {
                None if key.starts_with("x-") => {}
                None => {
                    let message = format!("unknown key {key:?}{}", hint(key, child, shape));
                    return Err(self.error(child, message));
                }
                Some(_) if child.is_null() && child.tag.is_some() => child.tag = Some(Tag::Reset),
                Some(shape) if child.is_null() && !matches!(shape, Shape::Command) => {
                    without_value.push(key.clone());
                }
                Some(shape) => self.child(key, child, shape)?,
            }
        }
        for key in &without_value {
            node.remove(key);
        }

        for (key, shape) in shape.keys() {
            if matches!(shape, Shape::Required(_)) && !node.has(key) {
                return Err(self.error(node, format!("the key {key:?} is missing or empty")));
            }
        }
        Ok(())
    }

    /// Turns the old `external: {name: NAME}` into `external: true` and `name: NAME`.
    fn external_name(&mut self, node: &mut Node) -> Result<()> {
        let Some(external) = node
            .get_mut("external")
            .filter(|external| external.is_map())
        else {
            return Ok(());
        };
        self.child(
            "external",
            external,
            &Shape::Keys(&[("name", Shape::Text)], None),
        )?;
        let name = external.remove("name");
        external.value = Value::Flag(true);

        if let Some(name) = name {
            if node.get("name").is_some_and(|other| *other != name) {
                return Err(self.error(&name, "name and external.name differ; keep only name"));
            }
            node.set(&["name"], name);
        }
        Ok(())
    }

    /// Takes the items out of a list, and returns them in their canonical form.
    fn list(&mut self, node: &mut Node, element: &Shape) -> Result<Vec<Node>> {
        let mut given = match &mut node.value {
            Value::List(items) => std::mem::take(items),
            Value::Map(_) => return Err(self.expected("a list", node)),
            _ => vec![node.clone()],
        };
        given.retain(|item| item.tag != Some(Tag::Reset));

        let mut items = Vec::new();
        for (index, mut item) in given.into_iter().enumerate() {
            self.child(&index.to_string(), &mut item, element)?;
            match item.value {
                Value::List(expanded) => items.extend(expanded),
                _ => items.push(item),
            }
        }
        Ok(items)
    }

    fn map(&mut self, node: &mut Node, element: &Shape) -> Result<()> {
        let has_texts = matches!(
            element,
            Shape::Text | Shape::Variable | Shape::Path | Shape::Context
        );
        if has_texts && matches!(node.value, Value::List(_)) {
            node.value = self.pairs(node)?;
        }
        if !node.is_map() {
            let wanted = if has_texts {
                "a mapping or a list of NAME=VALUE"
            } else {
                "a mapping"
            };
            return Err(self.expected(wanted, node));
        }

        for (key, child) in node.entries_mut() {
            if key.is_empty() {
                return Err(self.error(child, "the name is empty"));
            }
            if has_texts {
                self.pair_value(key, child, element);
            }
            self.child(key, child, element)?;
        }
        Ok(())
    }

    /// Converts a list of `NAME=VALUE` to a mapping.
    fn pairs(&mut self, list: &mut Node) -> Result<Value> {
        let has_labels = self.path.last().is_some_and(|key| key == "labels");
        let mut pairs = Node::from(Value::EMPTY_MAP);
        for item in self.list(list, &Shape::Text)? {
            let text = item.text().unwrap_or_default();
            let (name, mut value) = match text.split_once('=') {
                Some((name, value)) => (name, item.with(value.into())),
                // An item such as `${DEBUG:+LEVEL=debug}` may be empty on purpose.
                None if text.is_empty() => continue,
                None => (text, item.with(Value::Null)),
            };
            if has_labels && pairs.get(name).is_some() {
                value.is_repeated = true;
                self.warn(&item, &repeated(name));
            }
            pairs.set(&[name], value);
        }
        Ok(pairs.value)
    }

    /// Converts the value of a variable or label to a text. Compose formats a number anew, so that
    /// `1.10` becomes `1.1`. Running services may rely on that, so it stays, with a warning.
    fn pair_value(&mut self, key: &str, node: &mut Node, shape: &Shape) {
        let text = match node.value {
            Value::Null if !matches!(shape, Shape::Variable) => String::new(),
            Value::Integer(number) => number.to_string(),
            Value::Float(number) => units::show_float(number),
            _ => return,
        };
        if !node.is_null() && node.spelling.as_deref() != Some(&text) {
            let message =
                format!("{key} is read as a number, which changes its spelling; quote it");
            self.warn(node, &message);
        }
        node.value = Value::Text(text);
    }

    fn names(&mut self, node: &mut Node, element: &Shape) -> Result<()> {
        if node.is_map() {
            for (name, settings) in node.entries_mut().filter(|(_, node)| !node.is_null()) {
                self.child(name, settings, element)?;
            }
            return Ok(());
        }

        let settings = match element.key("condition") {
            Some(_) => short::dependency().value,
            None => Value::Null,
        };
        let names = self.list(node, &Shape::Text)?;
        node.value = Value::EMPTY_MAP;
        for name in names {
            node.set(
                &[name.text().unwrap_or_default()],
                name.with(settings.clone()),
            );
        }
        Ok(())
    }

    fn command(&mut self, node: &mut Node, shape: &Shape) -> Result<()> {
        let Some(line) = node.scalar() else {
            node.value = Value::List(self.list(node, &Shape::Text)?);
            return Ok(());
        };

        let (words, operator) = match shape {
            Shape::Test => (vec!["CMD-SHELL".to_owned(), line], None),
            _ => short::words(&line).map_err(|message| self.error(node, message))?,
        };
        if let Some(operator) = operator {
            let message = format!("no shell runs the command, so it ends at {operator}; use sh -c");
            self.warn(node, &message);
        }
        node.value = Value::List(self.texts(node, words)?);
        Ok(())
    }

    fn hosts(&mut self, node: &mut Node) -> Result<()> {
        let mut given = Vec::new();
        for (host, addresses) in node.entries_mut() {
            for address in self.list(addresses, &Shape::Text)? {
                let text = format!("{host}={}", self.text(&address)?);
                given.push(address.with(Value::Text(text)));
            }
        }
        if !node.is_map() {
            given = self.list(node, &Shape::Text)?;
        }

        let mut items = Vec::new();
        for item in given {
            if self.is_unknown_yet(&item) {
                items.push(item);
                continue;
            }
            let hosts = short::hosts(&self.text(&item)?);
            let hosts = hosts.map_err(|message| self.error(&item, message))?;
            items.extend(self.texts(&item, hosts)?);
        }
        node.value = Value::List(items);
        Ok(())
    }

    /// Returns nodes for the texts into which `origin` was split.
    fn texts(&mut self, origin: &Node, texts: Vec<String>) -> Result<Vec<Node>> {
        self.report
            .budget
            .spend(texts.len(), 0, origin.position.as_ref())?;
        Ok(texts
            .into_iter()
            .map(|text| origin.with(Value::Text(text)))
            .collect())
    }
}

/// Returns the end of the message about an unknown key: its right place, or the nearest right key.
fn hint(key: &str, node: &Node, shape: &Shape) -> String {
    let is_service = node.has("image") || node.has("build");
    if is_service && shape.key("services").is_some() {
        return "; services belong below \"services\"".to_owned();
    }
    if let Some((parent, _)) = shape.keys().find(|(_, inner)| inner.key(key).is_some()) {
        return format!("; did you mean \"{parent}.{key}\"?");
    }

    let names: Vec<&str> = shape.keys().map(|(name, _)| name).collect();
    let nearest = suggestion(key, names.iter().copied());
    if !nearest.is_empty() {
        nearest
    } else if Service::SHAPE.key(key).is_some() {
        "; it is a key of a service, so check the indentation".to_owned()
    } else if names.len() <= 10 {
        format!("; expected {}", names.join(", "))
    } else {
        "; keys of your own must begin with \"x-\"".to_owned()
    }
}
