//! Index of all containers by id and by name.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_proto::error::Failure;

use super::names;

/// All containers, indexed by id and name. The lock is held only during a lookup or an update of
/// the index, never during an operation on a container.
#[derive(Debug)]
pub struct Registry<T> {
    tables: Mutex<Tables<T>>,
}

#[derive(Debug)]
struct Tables<T> {
    by_id: BTreeMap<String, Arc<T>>,
    /// Container ids by name. Includes names that are reserved for containers under construction.
    names: HashMap<String, String>,
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self {
            tables: Mutex::new(Tables {
                by_id: BTreeMap::new(),
                names: HashMap::new(),
            }),
        }
    }
}

impl<T> Registry<T> {
    /// Reserves a name for a container id.
    ///
    /// # Errors
    /// The name is invalid or belongs to another container.
    pub fn reserve(&self, name: &str, id: &str) -> Result<(), Failure> {
        if !names::is_valid(name) {
            return Err(Failure::invalid(format!(
                "Invalid container name ({name}), only [a-zA-Z0-9][a-zA-Z0-9_.-] are allowed"
            )));
        }

        match self.tables.lock().names.entry(name.to_owned()) {
            std::collections::hash_map::Entry::Vacant(free) => {
                free.insert(id.to_owned());
                Ok(())
            }
            std::collections::hash_map::Entry::Occupied(taken) if taken.get() == id => Ok(()),
            std::collections::hash_map::Entry::Occupied(taken) => Err(Failure::conflict(format!(
                "Conflict. The container name \"/{name}\" is already in use by container \"{}\". \
                 You have to remove (or rename) that container to be able to reuse that name.",
                taken.get()
            ))),
        }
    }

    /// Releases a name if it belongs to the container with this id.
    pub fn release(&self, name: &str, id: &str) {
        let mut tables = self.tables.lock();
        if tables.names.get(name).is_some_and(|holder| holder == id) {
            tables.names.remove(name);
        }
    }

    /// Adds a container, whose name must already be reserved.
    pub fn insert(&self, id: &str, container: Arc<T>) {
        self.tables.lock().by_id.insert(id.to_owned(), container);
    }

    /// Removes a container and releases its name.
    pub fn remove(&self, id: &str, name: &str) -> Option<Arc<T>> {
        let mut tables = self.tables.lock();
        if tables.names.get(name).is_some_and(|holder| holder == id) {
            tables.names.remove(name);
        }
        tables.by_id.remove(id)
    }

    /// Returns all containers, sorted by id.
    pub fn all(&self) -> Vec<Arc<T>> {
        self.tables.lock().by_id.values().cloned().collect()
    }

    pub fn len(&self) -> usize {
        self.tables.lock().by_id.len()
    }

    pub fn is_empty(&self) -> bool {
        self.tables.lock().by_id.is_empty()
    }

    /// Finds a container by its full id.
    pub fn get(&self, id: &str) -> Option<Arc<T>> {
        self.tables.lock().by_id.get(id).cloned()
    }

    /// Finds a container by its full id, its name, or an unambiguous prefix of its id. The order of
    /// precedence is dockerd's.
    ///
    /// # Errors
    /// No container matches, or a prefix matches several ids.
    pub fn find(&self, reference: &str) -> Result<Arc<T>, Failure> {
        let tables = self.tables.lock();
        if let Some(found) = tables.by_id.get(reference) {
            return Ok(Arc::clone(found));
        }
        let name = reference.strip_prefix('/').unwrap_or(reference);
        if let Some(found) = tables.names.get(name).and_then(|id| tables.by_id.get(id)) {
            return Ok(Arc::clone(found));
        }
        let missing = || Failure::not_found(format!("No such container: {reference}"));
        if reference.is_empty() {
            return Err(missing());
        }
        let mut beginning = tables
            .by_id
            .range(reference.to_owned()..)
            .take_while(|(id, _)| id.starts_with(reference))
            .map(|(_, container)| container);

        let first = beginning.next().ok_or_else(missing)?;
        if beginning.next().is_some() {
            return Err(Failure::invalid(format!(
                "multiple IDs found with provided prefix: {reference}"
            )));
        }

        Ok(Arc::clone(first))
    }

    /// Finds the container whose `namespace` another one joins. The error tells which of the two is missing.
    pub(crate) fn find_donor(&self, reference: &str, namespace: &str) -> Result<Arc<T>, Failure> {
        self.find(reference).map_err(|failure| {
            Failure::new(
                failure.kind,
                format!("joining {namespace} of container: {failure}"),
            )
        })
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::error::ErrorKind;

    use super::*;

    fn registry() -> Registry<&'static str> {
        let registry = Registry::default();
        for (id, name) in [("abc1", "web"), ("abc2", "db"), ("f00d", "abc3")] {
            registry.reserve(name, id).unwrap();
            registry.insert(id, Arc::new(id));
        }
        registry
    }

    #[test]
    fn containers_are_found_by_id_name_and_prefix() {
        let registry = registry();
        for (reference, id) in [
            ("abc1", "abc1"),
            ("web", "abc1"),
            ("/db", "abc2"),
            ("f0", "f00d"),
            ("abc3", "f00d"),
        ] {
            assert_eq!(*registry.find(reference).unwrap(), id, "{reference}");
        }
    }

    #[test]
    fn ambiguous_and_unknown_references_are_refused() {
        let registry = registry();
        assert_eq!(
            registry.find("abc").unwrap_err().kind,
            ErrorKind::InvalidArgument
        );
        for reference in ["nope", ""] {
            let failure = registry.find(reference).unwrap_err();
            assert_eq!(
                failure,
                Failure::not_found(format!("No such container: {reference}"))
            );
        }
    }

    #[test]
    fn names_are_unique_until_released() {
        let registry = registry();
        let failure = registry.reserve("web", "other").unwrap_err();
        assert_eq!(
            failure.message,
            "Conflict. The container name \"/web\" is already in use by container \"abc1\". You \
             have to remove (or rename) that container to be able to reuse that name."
        );
        registry.release("web", "other");
        assert!(registry.reserve("web", "other").is_err());
        registry.remove("abc1", "web");
        assert!(registry.reserve("web", "other").is_ok());
        assert!(registry.reserve("-bad", "x").is_err());
    }
}
