//! `extends`: a service that begins as a copy of another one.

use std::collections::BTreeMap;
use std::path::PathBuf;

use super::{Loader, Scope};
use crate::budget::check_depth;
use crate::diagnostic::{Result, suggestion};
use crate::model::{Document, Extends, Service};
use crate::node::Node;
use crate::shape::Typed;
use crate::{merge, paths};

/// The services of each file that was read. `None` stands for the current document.
type Bases = BTreeMap<Option<PathBuf>, Node>;

impl Loader<'_> {
    /// Merges each service of a document into its bases.
    pub(super) fn extend(&mut self, document: &mut Node, scope: Scope<'_>) -> Result<()> {
        let Some(services) = document.get_mut("services") else {
            return Ok(());
        };
        if !services
            .entries()
            .any(|(_, service)| service.has("extends"))
        {
            return Ok(());
        }

        let mut bases = Bases::from([(None, services.clone())]);
        for (name, service) in services.entries_mut() {
            let chain = self.chain(name, std::mem::take(service), &mut bases, scope)?;
            let position = chain[0].position.clone();
            for layer in chain.into_iter().rev() {
                merge::settle(service);
                merge::merge(service, layer, Some(&Service::SHAPE));
            }
            service.position = position;
        }
        Ok(())
    }

    /// Returns the service, its base, the base of that base, and so on.
    fn chain(
        &mut self,
        name: &str,
        mut service: Node,
        bases: &mut Bases,
        scope: Scope<'_>,
    ) -> Result<Vec<Node>> {
        let mut chain = Vec::new();
        let mut visited = vec![(None, name.to_owned())];
        let mut file = None;
        while let Some(node) = service.remove("extends").filter(|node| !node.is_null()) {
            let at = node.position.as_ref();
            let extends = Extends::read(&node);
            if let Some(path) = extends.file {
                let path = paths::join(scope.directory, &path);
                file = Some(path.clone());
                if !bases.contains_key(&file) {
                    bases.insert(file.clone(), self.services_of(path, &node, scope)?);
                }
            }

            let step = (file.clone(), extends.service.clone());
            if visited.contains(&step) {
                let names: Vec<&str> = visited.iter().map(|(_, name)| name.as_str()).collect();
                let circle = format!("{} -> {}", names.join(" -> "), extends.service);
                return Err(node.error(format!("the services extend each other: {circle}")));
            }
            check_depth(visited.len(), "bases of services", at)?;
            visited.push(step);

            let services = &bases[&file];
            let Some(base) = services.get(&extends.service) else {
                let wanted = extends.service;
                let hint = suggestion(&wanted, services.entries().map(|(name, _)| name.as_str()));
                return Err(node.error(format!("there is no service {wanted:?} to extend{hint}")));
            };
            self.report.budget.spend_on(base, 0, at)?;
            chain.push(std::mem::replace(&mut service, base.clone()));
        }
        chain.push(service);
        Ok(chain)
    }

    /// Reads the services of another file, whose paths are relative to its own folder.
    fn services_of(&mut self, path: PathBuf, extends: &Node, scope: Scope<'_>) -> Result<Node> {
        let files = [path];
        let scope = Scope {
            directory: paths::parent(&files[0]),
            ..scope
        };

        let mut tree = Node::default();
        for mut document in self.parse(&files, extends.position.as_ref())? {
            document.retain(&mut |key, _| key == "services");
            self.prepare(&mut document, scope)?;
            merge::merge(&mut tree, document, Some(&Document::SHAPE));
        }
        Ok(tree.remove("services").unwrap_or_default())
    }
}
