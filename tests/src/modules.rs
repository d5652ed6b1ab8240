//! The top-level modules of some crates do not import each other in a circle.
//!
//! The test reads the sources, because neither the compiler nor clippy reports such cycles.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;

/// Top-level modules, each with the modules that it uses.
type Graph = BTreeMap<String, BTreeSet<String>>;

/// From the lowest to the highest.
const LAYERS_OF_THE_CORE: [&str; 12] = [
    "store",
    "cluster",
    "network",
    "volumes",
    "slot",
    "scheduler",
    "services",
    "data",
    "report",
    "dispatch",
    "reconcile",
    "control",
];

#[test]
fn each_layer_of_the_manager_core_imports_only_lower_ones() {
    let graph = read_graph(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../manager/core/src"));
    assert!(graph["reconcile"].contains("scheduler"), "{graph:#?}");
    assert_eq!(graph.len(), LAYERS_OF_THE_CORE.len(), "{:?}", graph.keys());

    for (height, layer) in LAYERS_OF_THE_CORE.into_iter().enumerate() {
        for used in &graph[layer] {
            let lower = &LAYERS_OF_THE_CORE[..height];
            assert!(lower.contains(&used.as_str()), "{layer} imports {used}");
        }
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
    let graph = read_graph(&Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/api/src"));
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
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut graph = read_graph(&workspace.join(src));
    graph.retain(|name, _| !exempt.contains(&name.as_str()));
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
    assert_eq!(imports(source, 1), ["a", "b", "c", "d", "e"]);

    assert_eq!(imports("use super::a::X;", 1), ["a"]);
    assert_eq!(
        imports("use super::sibling; use super::super::a;", 2),
        ["a"]
    );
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

/// Reads the imports of all modules that `lib.rs` declares, except those that exist only in tests.
fn read_graph(src: &Path) -> Graph {
    let root = fs::read_to_string(src.join("lib.rs")).expect("lib.rs is readable");

    let mut graph = Graph::new();
    for module in declared_modules(&root) {
        let mut used = BTreeSet::new();
        collect(&src.join(&module), 1, &mut used);
        used.remove(&module);

        // A name that the root exports again leads to the module that defines it.
        let exports = root.replace(&format!("use {module}::"), "use crate::");
        for name in imports(&exports, 1) {
            used.remove(&name);
            graph.insert(name, [module.clone()].into());
        }
        graph.insert(module, used);
    }
    graph
}

/// Adds the imports of the module at `path` (without `.rs`) and of its child modules to `used`.
/// `depth` is 1 for a top-level module.
fn collect(path: &Path, depth: usize, used: &mut BTreeSet<String>) {
    let file = path.with_extension("rs");
    let source = fs::read_to_string(&file)
        .unwrap_or_else(|error| panic!("cannot read {}: {error}", file.display()));
    used.extend(imports(&source, depth));

    for child in declared_modules(&source) {
        collect(&path.join(child), depth + 1, used);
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
/// reaches the crate's root with `crate::` and with `depth` times `super::`.
fn imports(source: &str, depth: usize) -> Vec<String> {
    let without_tests = source.split("mod tests {").next().unwrap_or_default();
    let without_comments: String = without_tests
        .lines()
        .map(|line| line.split("//").next().unwrap_or_default())
        .collect();
    let code = without_comments.replace(&"super::".repeat(depth), "crate::");

    let mut names = BTreeSet::new();
    for path in code.split("crate::").skip(1) {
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
