//! Finds the variables and commands that would change when Shoal takes over a stack.
//!
//! `docker stack deploy` does not read `.env`, and keeps the quotes in an `env_file`. The same
//! files can therefore give a database another password or another folder under Compose's rules.
//! Docker also splits a command by other rules: `#` begins a comment, and `&` or `;` is plain text.
//!
//! ## Design notes
//! - Many people export `.env` first, or deploy the output of `docker compose config`. So a
//!   difference between the rules counts only if the running service differs, too.
//! - A variable can stand in any key. To find the values that depend on a variable, the project is
//!   converted once more without it.

use std::collections::BTreeSet;

use serde_json::{Value, json};
use shoal_api_types::{PayloadSpec, ServiceSpec, StackRequest};

use crate::{Files, Options, Project, Skip};

/// The label with the image of a service as its file names it, without the digest.
const IMAGE_LABEL: &str = "com.docker.stack.image";

/// Returns a sentence for each variable by which Compose's rules would change a running service.
/// The sentences contain no values. `project` and `request` result from `options`, and the specs
/// in `running` refer to their networks by name.
pub fn changed_variables(
    options: &Options,
    files: &dyn Files,
    project: &Project,
    request: &StackRequest,
    running: &[ServiceSpec],
) -> Vec<String> {
    let mut exported = options.clone();
    exported.environment.clone_from(&project.environment);
    exported.env_files.clear();
    exported.skip.push(Skip::DotenvRules);
    // If Docker's rules cannot read the files, the stack was not deployed by these rules.
    let Some(with_all) = convert(&exported, files) else {
        return Vec::new();
    };

    let mut sentences = Vec::new();
    for service in running {
        for name in unquoted_variables(service, request, &with_all) {
            sentences.push(format!(
                "{name} of {} would change, because Compose interprets quotes, # and $ in an env_file",
                service.name
            ));
        }
    }

    let names = project.environment.keys();
    for name in names.filter(|name| !options.environment.contains_key(*name)) {
        let objects = changed_objects(name, exported.clone(), files, &with_all, running);
        if !objects.is_empty() {
            sentences.push(format!(
                "{name} from .env would change {}",
                objects.join(", ")
            ));
        }
    }
    sentences
}

/// Returns a sentence for each command or entrypoint of a running service that `request` would
/// change. The sentences contain no arguments, because these may be passwords.
pub fn changed_commands(request: &StackRequest, running: &[ServiceSpec]) -> Vec<String> {
    let mut sentences = Vec::new();
    for service in running {
        let name = &service.name;
        let wanted =
            find(request, name).and_then(|spec| spec.task_template.container_spec.as_ref());
        let Some((old, new)) = service.task_template.container_spec.as_ref().zip(wanted) else {
            continue;
        };

        for (key, old, new) in [
            ("entrypoint", &old.command, &new.command),
            ("command", &old.args, &new.args),
        ] {
            if old != new {
                let word = 1 + old
                    .iter()
                    .zip(new)
                    .take_while(|(old, new)| old == new)
                    .count();
                sentences.push(format!(
                    "the {key} of {name} would change at word {word}; to keep it, write its words as a list"
                ));
            }
        }
    }
    sentences
}

fn convert(options: &Options, files: &dyn Files) -> Option<StackRequest> {
    let project = crate::load(options, files).ok()?;
    Some(super::convert(&project, files).ok()?.request)
}

fn find<'a>(request: &'a StackRequest, name: &str) -> Option<&'a ServiceSpec> {
    let mut specs = request.services.iter().map(|service| &service.spec);
    specs.find(|spec| spec.name == name)
}

/// Returns the variables that a running service has by Docker's rules, and not by Compose's.
fn unquoted_variables<'a>(
    running: &'a ServiceSpec,
    by_compose: &StackRequest,
    by_docker: &StackRequest,
) -> Vec<&'a str> {
    let by_compose = environment(find(by_compose, &running.name));
    let by_docker = environment(find(by_docker, &running.name));
    environment(Some(running))
        .iter()
        .filter(|entry| by_docker.contains(entry) && !by_compose.contains(entry))
        .filter_map(|entry| entry.split('=').next())
        .collect()
}

fn environment(spec: Option<&ServiceSpec>) -> &[String] {
    let container = spec.and_then(|spec| spec.task_template.container_spec.as_ref());
    container.map(|one| one.env.as_slice()).unwrap_or_default()
}

/// Returns the names of the objects that get a new value from one variable of `options`.
fn changed_objects(
    variable: &str,
    mut options: Options,
    files: &dyn Files,
    with: &StackRequest,
    running: &[ServiceSpec],
) -> Vec<String> {
    let value = options.environment.remove(variable).unwrap_or_default();
    if let Some(without) = convert(&options, files) {
        let mut names = changed_services(with, &without, running);
        names.extend(changed_payloads(&with.secrets, &without.secrets));
        names.extend(changed_payloads(&with.configs, &without.configs));
        return names;
    }

    // The files need the variable, so it was exported, but perhaps with its quotes. A further
    // digit reveals its uses, and leaves names, paths and most numbers valid.
    options.environment.insert(variable.to_owned(), value + "0");
    convert(&options, files).map_or_else(Vec::new, |other| changed_services(with, &other, running))
}

/// Returns the running services that differ from `wanted` in a value in which `other` does, too.
fn changed_services(
    wanted: &StackRequest,
    other: &StackRequest,
    running: &[ServiceSpec],
) -> Vec<String> {
    let mut names = Vec::new();
    for service in running {
        let specs = find(wanted, &service.name).zip(find(other, &service.name));
        let Some((wanted, other)) = specs.filter(|(wanted, other)| wanted != other) else {
            continue;
        };
        let wanted = values(wanted);
        let dependent = &wanted ^ &values(other);
        let changed = &wanted ^ &values(service);
        if !dependent.is_disjoint(&changed) {
            names.push(service.name.clone());
        }
    }
    names
}

/// The cluster never returns a secret, so every dependence of data on a variable counts.
fn changed_payloads(wanted: &[PayloadSpec], other: &[PayloadSpec]) -> Vec<String> {
    let pairs = wanted.iter().zip(other);
    pairs
        .filter(|(wanted, other)| wanted.name == other.name && wanted.data != other.data)
        .map(|(wanted, _)| wanted.name.clone())
        .collect()
}

/// Returns `PATH=VALUE` for each value of a spec. The paths have no indexes, because the order of
/// lists differs between the releases of Docker.
fn values(spec: &ServiceSpec) -> BTreeSet<String> {
    let mut spec = spec.clone();
    if let Some(image) = spec.labels.remove(IMAGE_LABEL) {
        spec.container_mut().image = image;
    }

    let mut values = BTreeSet::new();
    let mut waiting = vec![(String::new(), json!(spec))];
    while let Some((path, value)) = waiting.pop() {
        match value {
            Value::Object(members) => {
                waiting.extend(
                    members
                        .into_iter()
                        .map(|(key, one)| (format!("{path}.{key}"), one)),
                );
            }
            Value::Array(items) => waiting.extend(items.into_iter().map(|one| (path.clone(), one))),
            value => {
                values.insert(format!("{path}={value}"));
            }
        }
    }
    values
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str = "
services:
  db:
    image: db:${TAG:-1}
    env_file: db.env
    volumes: ['${DATA:-/srv}:/data']
";

    fn options(variables: &[(&str, &str)]) -> Options {
        let owned = |(name, value): &(&str, &str)| (name.to_string(), value.to_string());
        Options {
            working_directory: "/shop".into(),
            environment: variables.iter().map(owned).collect(),
            ..Options::default()
        }
    }

    /// Checks a stack that Docker has deployed with the variables `then`.
    fn check(file: &str, dotenv: &str, env_file: &str, then: &[(&str, &str)]) -> Vec<String> {
        let files = [
            ("/shop/compose.yaml", file),
            ("/shop/.env", dotenv),
            ("/shop/db.env", env_file),
        ];
        let files = &files.as_slice();
        let mut docker = options(then);
        docker.skip.push(Skip::DotenvRules);
        let mut running = convert(&docker, files).unwrap().services.remove(0).spec;
        let image = running.task_template.image().to_owned();
        running.container_mut().image = format!("{image}@sha256:1");
        running.labels.insert(IMAGE_LABEL.to_owned(), image);

        let now = options(&[]);
        let project = crate::load(&now, files).unwrap();
        changed_variables(
            &now,
            files,
            &project,
            &convert(&now, files).unwrap(),
            &[running],
        )
    }

    #[test]
    fn only_the_variable_that_changes_a_value_is_named() {
        let found = check(FILE, "TAG=1\nDATA=/mnt\nUNUSED=1", "A=1", &[]);
        assert_eq!(found, ["DATA from .env would change shop_db"]);
    }

    #[test]
    fn variables_that_were_exported_change_nothing() {
        let then = [("TAG", "2"), ("DATA", "/mnt")];
        assert!(check(FILE, "TAG=2\nDATA=/mnt", "A=1", &then).is_empty());
    }

    #[test]
    fn a_required_variable_that_was_exported_with_its_quotes_is_named() {
        let file = "services: {db: {image: db, environment: ['KEY=${KEY:?}']}}";
        assert!(check(file, "KEY='x'", "", &[("KEY", "x")]).is_empty());
        let found = check(file, "KEY='x'", "", &[("KEY", "'x'")]);
        assert_eq!(found, ["KEY from .env would change shop_db"]);
    }

    #[test]
    fn quotes_and_comments_of_an_env_file_are_named_without_the_values() {
        let found = check(FILE, "", "A=\"hunter2\"\nB=plain\nC=hunter2 # old", &[]);
        let names = Vec::from_iter(found.iter().map(|sentence| &sentence[..12]));
        assert_eq!(names, ["A of shop_db", "C of shop_db"]);
        assert!(!found.concat().contains("hunter2"));
    }

    #[test]
    fn a_variable_that_selects_the_file_of_a_secret_is_named() {
        let file = "services: {db: {image: db, secrets: [key]}}
secrets: {key: {file: '${KEY:-compose.yaml}'}}";
        let found = check(file, "KEY=db.env", "x", &[]);
        assert_eq!(found, ["KEY from .env would change shop_key"]);
    }

    #[test]
    fn a_command_that_would_change_is_named_without_its_words() {
        let request = |keys: &str| {
            let file = format!("services: {{db: {{image: db, {keys}}}}}");
            convert(
                &options(&[]),
                &[("/shop/compose.yaml", file.as_str())].as_slice(),
            )
            .unwrap()
        };
        let running = [request("entrypoint: [run], command: [-p, 'hunter&2']")
            .services
            .remove(0)
            .spec];
        let quoted = request(r#"entrypoint: run, command: '-p "hunter&2"'"#);
        assert!(changed_commands(&quoted, &running).is_empty());

        let found = changed_commands(
            &request("entrypoint: 'run # -x', command: '-p hunter&2'"),
            &running,
        );
        assert!(found[0].starts_with("the entrypoint of shop_db would change at word 2"));
        assert!(found[1].starts_with("the command of shop_db would change at word 2"));
        assert!(!found.concat().contains("hunter"));
    }
}
