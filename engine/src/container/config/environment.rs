//! The environment variables of a container's processes.

use std::collections::HashMap;

use crate::container::record::Record;

/// Search path of every container, unless its configuration sets another one.
const PATH: &str = "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Environment variables in the order in which they were first set. A container may have tens of
/// thousands of them, so a variable is found by its name without a search.
#[derive(Debug, Default)]
pub(crate) struct Environment {
    /// Entries of the form `NAME=value`; `None` for a removed variable.
    entries: Vec<Option<String>>,
    /// Positions in `entries`, by the variables' names.
    positions: HashMap<String, usize>,
}

impl Environment {
    /// Returns the environment of a container: default variables, then the variables of links, then
    /// those of the configuration.
    pub(crate) fn of(record: &Record, of_links: &[String]) -> Self {
        let config = &record.config;
        let mut environment = Self::default();
        environment.apply([PATH]);
        if !config.hostname.is_empty() {
            environment.apply([format!("HOSTNAME={}", config.hostname)]);
        }
        if config.tty {
            environment.apply(["TERM=xterm"]);
        }
        environment.apply(of_links);
        environment.apply(config.env.iter().flatten());
        let secrets = record.internal.secret_env.iter();
        environment.apply(secrets.map(|entry| entry.reveal()));
        environment
    }

    /// Applies entries of a configuration. An entry with `=` sets a variable, an entry without `=`
    /// removes it.
    pub(crate) fn apply<T: AsRef<str>>(&mut self, entries: impl IntoIterator<Item = T>) {
        for entry in entries {
            let entry = entry.as_ref();
            match entry.split_once('=') {
                Some((name, _)) => self.set(name, entry),
                None => self.remove(entry),
            }
        }
    }

    fn set(&mut self, name: &str, entry: &str) {
        if let Some(position) = self.positions.get(name) {
            self.entries[*position] = Some(entry.to_owned());
            return;
        }
        self.positions.insert(name.to_owned(), self.entries.len());
        self.entries.push(Some(entry.to_owned()));
    }

    fn remove(&mut self, name: &str) {
        if let Some(position) = self.positions.remove(name) {
            self.entries[position] = None;
        }
    }

    /// Returns the entries in the form `NAME=value`.
    pub(crate) fn into_entries(self) -> Vec<String> {
        self.entries.into_iter().flatten().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::record::tests::record;

    #[test]
    fn configuration_overrides_default_environment() {
        let mut subject = record(&"9".repeat(64), "c");
        subject.config.hostname = "box".to_owned();
        subject.config.tty = true;
        subject.config.env = Some(["PATH=/mine", "TERM", "A=b"].map(str::to_owned).to_vec());
        assert_eq!(
            Environment::of(&subject, &["A=linked".to_owned()]).into_entries(),
            ["PATH=/mine", "HOSTNAME=box", "A=b"]
        );
    }

    #[test]
    fn a_removed_variable_can_be_set_again() {
        let mut environment = Environment::default();
        environment.apply(["A=1", "B=2", "A", "C", "A=3", "B=4=5"]);
        assert_eq!(environment.into_entries(), ["B=4=5", "A=3"]);
    }
}
