//! The check that no key of a file is ignored in silence.
//!
//! A target lists the keys that it applies. Every other key that a file sets is reported, so a key
//! that is added to the model is reported until a target learns it.

use crate::Project;
use crate::diagnostic::{Diagnostic, Result};
use crate::model::Document;
use crate::node::{Node, Value};
use crate::shape::{Shape, Typed};

/// The treatment of a key that a target does not apply. The text gives the reason or a way out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// The project runs without the key, after a warning.
    Ignored(&'static str),
    /// The project does not run.
    Refused(&'static str),
}

/// A place where projects run: one machine, or a stack.
///
/// A path consists of the keys of the specification alone, without the names of services and the
/// indexes of lists: `services.ports.host_ip`, `services.networks.aliases`, `volumes.driver`. It
/// covers all keys below it, unless a longer path in either list matches. A key that neither list
/// covers gets a warning. The keys that the reader applies itself need no entry.
#[derive(Debug, Clone, Copy)]
pub struct Target {
    /// Ends the sentence "the key has no effect …": `in a stack`, `on one machine`.
    pub place: &'static str,
    pub honoured: &'static [&'static str],
    pub others: &'static [(&'static str, Support)],
}

/// The keys that have had their effect when a project is loaded.
const APPLIED_BY_READER: &[&str] = &[
    "name",
    "services.env_file",
    "services.label_file",
    "services.profiles",
];

impl Target {
    /// Returns a warning for each key of the enabled services and their objects that has no effect,
    /// or an error for the first refused key. Keys that are `false` or empty are not reported.
    pub fn check(&self, project: &Project) -> Result<Vec<Diagnostic>> {
        let mut walk = Walk {
            target: self,
            warnings: Vec::new(),
        };
        let unlisted = Some(Support::Ignored(""));
        walk.below(&project.enabled_tree(), &Document::SHAPE, "", "", unlisted)?;
        walk.warnings.sort();
        Ok(walk.warnings)
    }

    /// Returns the listed paths that the specification does not have. A target's test expects none.
    pub fn unknown_paths(&self) -> Vec<&'static str> {
        let find = |path: &str| path.split('.').try_fold(&Document::SHAPE, Shape::descend);
        self.paths().filter(|path| find(path).is_none()).collect()
    }

    fn paths(&self) -> impl Iterator<Item = &'static str> {
        let others = self.others.iter().map(|(path, _)| path);
        others
            .chain(self.honoured)
            .chain(APPLIED_BY_READER)
            .copied()
    }

    /// Returns the treatment of a key, or `None` if the key is applied.
    fn support(&self, path: &str, inherited: Option<Support>) -> Option<Support> {
        if self.honoured.contains(&path) || APPLIED_BY_READER.contains(&path) {
            return None;
        }
        let listed = self.others.iter().find(|(other, _)| *other == path);
        listed.map(|(_, support)| *support).or(inherited)
    }
}

struct Walk<'a> {
    target: &'a Target,
    warnings: Vec<Diagnostic>,
}

impl Walk<'_> {
    /// Checks the keys below `node`. `path` is as in [`Target`], and `shown` also has the names and
    /// indexes. Both are empty or end with a dot.
    fn below(
        &mut self,
        node: &Node,
        shape: &Shape,
        path: &str,
        shown: &str,
        inherited: Option<Support>,
    ) -> Result<()> {
        if let Some(element) = shape.element() {
            for (index, item) in node.items().iter().enumerate() {
                self.below(item, element, path, &format!("{shown}{index}."), inherited)?;
            }
            for (name, item) in node.entries() {
                self.below(item, element, path, &format!("{shown}{name}."), inherited)?;
            }
            return Ok(());
        }

        for (key, child) in node.entries() {
            // Extensions have no shape.
            let Some(shape) = shape.key(key) else {
                continue;
            };
            let support = self.target.support(&format!("{path}{key}"), inherited);
            let path = format!("{path}{key}.");
            if self.target.paths().any(|other| other.starts_with(&path)) {
                self.below(child, shape, &path, &format!("{shown}{key}."), support)?;
            } else if let Some(support) = support.filter(|_| asks_for_something(child, shape)) {
                self.report(child, &format!("{shown}{key}"), support)?;
            }
        }
        Ok(())
    }

    fn report(&mut self, node: &Node, key: &str, support: Support) -> Result<()> {
        let place = self.target.place;
        let message = match support {
            Support::Ignored("") => format!("{key} has no effect {place}"),
            Support::Ignored(reason) => format!("{key} has no effect {place}: {reason}"),
            Support::Refused(reason) => {
                return Err(node.error(format!("{key} is not supported {place}: {reason}")));
            }
        };
        self.warnings.push(node.error(message));
        Ok(())
    }
}

/// Returns whether a file sets a key to something else than the absence of the key means.
fn asks_for_something(node: &Node, shape: &Shape) -> bool {
    let is_default = match node.value {
        Value::Flag(flag) => !flag && !matches!(shape, Shape::Shown(_)),
        _ => node.is_empty(),
    };
    node.position.is_some() && !is_default
}

#[cfg(test)]
mod tests {
    use super::*;

    const TARGET: Target = Target {
        place: "here",
        honoured: &[
            "services.image",
            "services.ports",
            "services.deploy.replicas",
        ],
        others: &[
            (
                "services.ports.host_ip",
                Support::Refused("it would be public"),
            ),
            ("services.ports.mode", Support::Ignored("there is no mesh")),
        ],
    };

    fn check(keys: &str) -> Result<Vec<String>> {
        let project = Project::from_text("p", &format!("services:\n a:\n  image: i\n  {keys}"))?;
        Ok(TARGET
            .check(&project)?
            .iter()
            .map(ToString::to_string)
            .collect())
    }

    #[test]
    fn keys_that_the_target_does_not_list_get_a_warning() {
        assert_eq!(
            check("deploy: {replicas: 2, mode: global}\n  ports: [{target: 1, mode: host}]")
                .unwrap(),
            [
                "/p/compose.yaml:4:25: services.a.deploy.mode has no effect here",
                "/p/compose.yaml:5:23: services.a.ports.0.mode has no effect here: there is no mesh",
            ]
        );
        assert_eq!(check("attach: false").unwrap().len(), 1);
    }

    #[test]
    fn a_refused_key_is_found_in_a_short_form() {
        assert_eq!(
            check("ports: ['127.0.0.1:1:1']").unwrap_err().message,
            "services.a.ports.0.host_ip is not supported here: it would be public"
        );
    }

    #[test]
    fn defaults_extensions_and_disabled_services_are_not_reported() {
        for keys in [
            "ports: [80]",
            "tty: false",
            "dns: []",
            "x-a: 1",
            "tty: true\n  profiles: [b]",
        ] {
            assert_eq!(check(keys), Ok(Vec::new()), "{keys}");
        }
    }

    #[test]
    fn a_misspelt_path_is_found() {
        let target = Target {
            honoured: &["services.ports.hostip"],
            ..TARGET
        };
        assert_eq!(target.unknown_paths(), ["services.ports.hostip"]);
    }
}
