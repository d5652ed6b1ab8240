//! [`Environment`], the variables that an instruction sees.

use std::collections::BTreeMap;

use shoal_buildkit::pb;

use super::platform;

/// Variables in the order in which they were set last.
#[derive(Debug, Clone, Default, PartialEq)]
pub(crate) struct Environment {
    values: BTreeMap<String, String>,
    order: Vec<String>,
}

impl Environment {
    /// Reads `NAME=value` entries.
    pub(crate) fn from_entries(entries: &[String]) -> Self {
        let mut environment = Self::default();
        for entry in entries {
            let (name, value) = entry.split_once('=').unwrap_or((entry, ""));
            environment.set(name, value);
        }
        environment
    }

    pub(crate) fn set(&mut self, name: &str, value: &str) {
        if self
            .values
            .insert(name.to_owned(), value.to_owned())
            .is_some()
        {
            self.order.retain(|known| known != name);
        }
        self.order.push(name.to_owned());
    }

    pub(crate) fn get(&self, name: &str) -> Option<&str> {
        self.values.get(name).map(String::as_str)
    }

    pub(crate) fn values(&self) -> &BTreeMap<String, String> {
        &self.values
    }

    /// Returns `NAME=value` entries.
    pub(crate) fn entries(&self) -> Vec<String> {
        let names = self.order.iter();
        names
            .map(|name| format!("{name}={}", self.values[name]))
            .collect()
    }
}

/// Returns the arguments that every Dockerfile has: the platforms, and the name of the stage to build. Build
/// arguments replace them.
pub(crate) fn predefined(
    build: &pb::Platform,
    target: &pb::Platform,
    stage: &str,
    arguments: &BTreeMap<String, String>,
) -> Environment {
    let mut environment = Environment::default();
    let mut set = |name: &str, value: &str| {
        let given = arguments.get(name).map(String::as_str);
        environment.set(name, given.unwrap_or(value));
    };
    for (prefix, of) in [("BUILD", build), ("TARGET", target)] {
        set(&format!("{prefix}PLATFORM"), &platform::name(of));
        set(&format!("{prefix}OS"), &of.os);
        set(&format!("{prefix}OSVERSION"), &of.os_version);
        set(&format!("{prefix}ARCH"), &of.architecture);
        set(&format!("{prefix}VARIANT"), &of.variant);
    }
    set(
        "TARGETSTAGE",
        if stage.is_empty() { "default" } else { stage },
    );
    environment
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_value_moves_the_variable_to_the_end() {
        let mut environment = Environment::from_entries(&["A=1".into(), "B=2".into()]);
        environment.set("A", "3");
        assert_eq!(environment.entries(), ["B=2", "A=3"]);
        assert_eq!(environment.get("A"), Some("3"));
    }
}
