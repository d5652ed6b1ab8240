//! The top-level modules of some crates lie in layers, or at least do not import each other in a circle.
//!
//! The test reads the sources, because neither the compiler nor clippy reports such cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

/// Top-level modules, each with the modules that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// The most modules that may lie side by side at the top of a crate in [`LAYERS`].
const MOST_MODULES: usize = 15;

/// The head file of each layered crate or module, and its modules from the lowest to the highest.
///
/// A module in brackets holds the state of the layers above it, so it may name their types.
const LAYERS: [(&str, &str); 7] = [
    (
        "proto/src/lib.rs",
        "error flaw time level codec id syntax network spec volume object extension assignment control",
    ),
    (
        "manager/core/src/lib.rs",
        "store cluster network volumes slot scheduler services data report dispatch reconcile control",
    ),
    (
        "manager/src/lib.rs",
        "[inner] work_thread seal raft images ca membership control dispatcher backup duty leader handle manager",
    ),
    (
        "agent/src/lib.rs",
        "logins options session_info reporter assignments volumes executor alone task worker session agent calls",
    ),
    (
        "engine/src/container.rs",
        "[instance] lifecycle record api cgroup mounts network validate logs streams config launch archive show \
         operations",
    ),
    (
        "engine/network/src/lib.rs",
        "[state] types addresses rules error dns host local companion overlay mesh firewalls sandbox cluster \
         controller",
    ),
    (
        "engine/image/src/lib.rs",
        "digest reference oci types folders tar layer failure content snapshot catalog store cluster",
    ),
];

#[test]
fn each_layer_imports_only_lower_ones() {
    let mut faults = Vec::new();
    for (head, layers) in LAYERS {
        let graph = read_graph(head, &[]);
        assert!(graph.values().any(|used| used.len() > 2), "{graph:#?}");

        let layers = Vec::from_iter(layers.split(' '));
        for (height, layer) in layers.iter().enumerate() {
            let used = graph.get(*layer).into_iter().flatten();
            for higher in used.filter(|used| layers[height..].contains(&used.as_str())) {
                faults.push(format!("{head}: {layer} imports {higher}"));
            }
        }
    }
    assert!(faults.is_empty(), "{faults:#?}");
}

#[test]
fn layered_crates_have_few_modules_and_each_is_a_layer() {
    for (head, layers) in LAYERS {
        let modules = BTreeSet::from_iter(declared_modules(&read(&workspace().join(head))));
        let layers = layers.split(' ').map(|name| name.replace(['[', ']'], ""));

        assert_eq!(modules, layers.collect(), "{head}");
        assert!(modules.len() <= MOST_MODULES, "{head}: {modules:?}");
    }
}

/// Three types are exempt. `Services` and `Job` hold the state of the modules that receive them as
/// arguments. `BuildError` holds the trees of a failed step, and reading a tree can fail.
#[test]
fn modules_of_the_builder_form_no_cycle() {
    assert_no_cycle(
        "engine/builder/src",
        "run",
        &["Services", "Job", "BuildError"],
    );
}

#[test]
fn modules_of_the_operations_form_no_cycle() {
    assert_no_cycle("deploy/operations/src", "policy", &[]);
}

/// Every handler imports the context, so an import of a handler would close a circle.
#[test]
fn the_context_of_the_api_leads_to_no_cycle() {
    let graph = read_graph("deploy/api/src/lib.rs", &[]);
    assert!(graph["routes"].contains("context"));

    let cycle = visit(&graph, "context", &mut Vec::new(), &mut BTreeSet::new());
    assert_eq!(cycle, None);
}

#[test]
fn modules_of_the_executor_form_no_cycle() {
    assert_no_cycle("deploy/executor/src", "lifecycle", &[]);
}

#[test]
fn modules_of_the_client_and_the_command_line_form_no_cycle() {
    assert_no_cycle("deploy/cli/client/src", "contexts", &[]);
    assert_no_cycle("deploy/cli/fleet/src", "add", &[]);
    assert_no_cycle("deploy/cli/render/src", "listing", &[]);
    assert_no_cycle("deploy/cli/src", "grammar", &[]);
}

/// Checks the crate in `src`. The module `hub` has imports, which shows that the sources were
/// understood. Imports of the `exempt` names from the crate's root do not count.
fn assert_no_cycle(src: &str, hub: &str, exempt: &[&str]) {
    let graph = read_graph(&format!("{src}/lib.rs"), exempt);
    assert!(
        graph.get(hub).is_some_and(|used| used.len() > 1),
        "no imports found in the sources: {graph:#?}"
    );

    if let Some(cycle) = find_cycle(&graph) {
        panic!(
            "these modules import each other in a circle: {}",
            cycle.join(" -> ")
        );
    }
}

#[test]
fn imports_are_found_in_every_form() {
    let source = "
        use crate::a::{X, Y};
        use crate::{b, c::{self, Z}, d as other};
        // use crate::comment;
        fn f() { crate::e::g(); }
        #[cfg(test)]
        mod tests { use crate::testing; }
    ";
    assert_eq!(imports(source, "crate::", 1), ["a", "b", "c", "d", "e"]);

    assert_eq!(imports("use super::a::X;", "crate::", 1), ["a"]);
    assert_eq!(
        imports("use super::sibling; use super::super::a;", "crate::", 2),
        ["a"]
    );

    let source = "use crate::outer::a; use crate::b; use super::c;";
    assert_eq!(imports(source, "crate::outer::", 1), ["a", "c"]);
}

#[test]
fn a_cycle_is_found_and_named() {
    let edges = [("a", "b"), ("b", "c"), ("c", "d"), ("d", "b"), ("d", "e")];
    let mut graph = Graph::new();
    for (from, to) in edges {
        graph.entry(from.into()).or_default().insert(to.into());
    }
    assert_eq!(find_cycle(&graph).expect("a cycle"), ["b", "c", "d", "b"]);

    graph.remove("d");
    assert_eq!(find_cycle(&graph), None);
}

fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn read(file: &Path) -> String {
    fs::read_to_string(file)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()))
}

/// Reads the imports of all modules that the file `head` declares, except those that exist only in tests.
fn read_graph(head: &str, exempt: &[&str]) -> Graph {
    let source = read(&workspace().join(head));
    let (src, file) = head.split_once("/src/").expect("a file of a crate");
    let (folder, top) = match file.trim_end_matches(".rs") {
        "lib" => ("", "crate::".to_owned()),
        name => (name, format!("crate::{name}::")),
    };
    let folder = workspace().join(src).join("src").join(folder);

    // A name that the head exports again stands for the module that defines it.
    let modules = declared_modules(&source);
    let mut homes = BTreeMap::new();
    for module in &modules {
        for export in source.split(&format!("use {module}::")).skip(1) {
            let export = export.split(';').next().unwrap_or_default();
            let names = export.split(['{', ',', '}']);
            let names = names.filter_map(|path| path.trim().rsplit([':', ' ']).next());
            homes.extend(names.map(|name| (name, module)));
        }
    }
    homes.extend(modules.iter().map(|module| (module.as_str(), module)));

    let mut graph = Graph::new();
    for module in &modules {
        let mut names = BTreeSet::new();
        collect(&folder.join(module), &top, 1, &mut names);
        names.retain(|name| !exempt.contains(&name.as_str()));

        let used = names.iter().filter_map(|name| homes.get(name.as_str()));
        let used = used.filter(|used| **used != module);
        graph.insert(module.clone(), used.map(|used| used.to_string()).collect());
    }
    graph
}

/// Adds the imports of the module at `path` (without `.rs`) and of its child modules to `used`.
/// `depth` is 1 for a top-level module.
fn collect(path: &Path, top: &str, depth: usize, used: &mut BTreeSet<String>) {
    let source = read(&path.with_extension("rs"));
    used.extend(imports(&source, top, depth));

    for child in declared_modules(&source) {
        collect(&path.join(child), top, depth + 1, used);
    }
}

/// Returns the names in all `mod name;` lines that do not follow `#[cfg(test)]`.
fn declared_modules(source: &str) -> Vec<String> {
    let mut modules = Vec::new();
    let mut previous = "";
    for line in source.lines() {
        let name = line
            .trim_start_matches("pub ")
            .trim_start_matches("pub(crate) ")
            .trim_start_matches("pub(super) ")
            .strip_prefix("mod ")
            .and_then(|rest| rest.strip_suffix(';'));
        if let Some(name) = name
            && previous != "#[cfg(test)]"
        {
            modules.push(name.to_owned());
        }
        previous = line;
    }
    modules
}

/// Returns the top-level modules that `source` names, in order of their names. A module at `depth`
/// reaches them with the path `top`, and with `depth` times `super::`.
fn imports(source: &str, top: &str, depth: usize) -> Vec<String> {
    let without_tests = source.split("mod tests {").next().unwrap_or_default();
    let without_comments: String = without_tests
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .collect();
    let code = without_comments.replace(&"super::".repeat(depth), top);

    let mut names = BTreeSet::new();
    for path in code.split(top).skip(1) {
        match path.strip_prefix('{') {
            Some(group) => names.extend(group_members(group)),
            None => names.extend(first_word(path)),
        }
    }
    names.into_iter().collect()
}

/// Returns the first path segment of each member of an import group. For `a, b::{c, d}, e as f}`,
/// these are `a`, `b` and `e`.
fn group_members(group: &str) -> BTreeSet<String> {
    let mut members = BTreeSet::new();
    let mut level = 0;
    let mut start = 0;
    for (at, character) in group.char_indices() {
        match character {
            '{' => level += 1,
            '}' if level > 0 => level -= 1,
            ',' | '}' if level == 0 => {
                members.extend(first_word(group[start..at].trim()));
                start = at + 1;
                if character == '}' {
                    break;
                }
            }
            _ => {}
        }
    }
    members
}

fn first_word(path: &str) -> Option<String> {
    let end = path
        .find(|character: char| !character.is_alphanumeric() && character != '_')
        .unwrap_or(path.len());
    (end > 0).then(|| path[..end].to_owned())
}

/// Returns the modules of a cycle, the first one repeated at the end; `None` if there is none.
fn find_cycle(graph: &Graph) -> Option<Vec<String>> {
    let mut finished = BTreeSet::new();
    graph
        .keys()
        .find_map(|module| visit(graph, module, &mut Vec::new(), &mut finished))
}

/// Follows the imports of `module` depth first. `path` leads from the start to `module`, and
/// `finished` holds the modules that lead to no cycle.
fn visit(
    graph: &Graph,
    module: &str,
    path: &mut Vec<String>,
    finished: &mut BTreeSet<String>,
) -> Option<Vec<String>> {
    if finished.contains(module) {
        return None;
    }
    if let Some(start) = path.iter().position(|known| known == module) {
        let mut cycle = path[start..].to_vec();
        cycle.push(module.to_owned());
        return Some(cycle);
    }

    path.push(module.to_owned());
    let cycle = graph
        .get(module)
        .into_iter()
        .flatten()
        .find_map(|used| visit(graph, used, path, finished));
    path.pop();
    finished.insert(module.to_owned());
    cycle
}
