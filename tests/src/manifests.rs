//! Checks the manifests of the workspace. Each crate may depend only on certain other crates of the
//! workspace, and a source file must name each dependency.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde_json::Value;

/// All crates of the workspace, each with the crates of the workspace on which it may depend. Tests
/// may use any crate.
const ALLOWED: &[(&str, &[&str])] = &[
    ("shoal-proto", &[]),
    ("shoal-kit", &["shoal-proto"]),
    ("shoal-manager-core", &["shoal-proto"]),
    (
        "shoal-manager",
        &["shoal-proto", "shoal-kit", "shoal-manager-core"],
    ),
    ("shoal-agent", &["shoal-proto", "shoal-kit"]),
    (
        "shoal-node",
        &["shoal-proto", "shoal-kit", "shoal-manager", "shoal-agent"],
    ),
    ("shoal-engine-sys", &[]),
    ("shoal-copier", &["shoal-engine-sys"]),
    ("shoal-model", &["shoal-proto"]),
    (
        "shoal-host",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
        ],
    ),
    (
        "shoal-image",
        &[
            "shoal-proto",
            "shoal-signature",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
            "shoal-host",
            "shoal-syntax",
        ],
    ),
    ("shoal-acme", &["shoal-proto"]),
    ("shoal-proxy", &["shoal-proto"]),
    ("shoal-wireguard", &[]),
    ("shoal-signature", &[]),
    (
        "shoal-network",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
            "shoal-host",
            "shoal-wireguard",
        ],
    ),
    ("shoal-runtime", ENGINE_LIBRARY),
    (
        "shoal-registry",
        &[
            "shoal-proto",
            "shoal-signature",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
            "shoal-image",
        ],
    ),
    (
        "shoal-registry-server",
        &["shoal-proto", "shoal-kit", "shoal-image", "shoal-registry"],
    ),
    ("shoal-buildkit", &[]),
    (
        "shoal-syntax",
        &["shoal-buildkit", "shoal-model", "shoal-proto"],
    ),
    ("shoal-sbom", &["shoal-proto"]),
    (
        "shoal-dockerfile",
        &[
            "shoal-buildkit",
            "shoal-image",
            "shoal-model",
            "shoal-proto",
            "shoal-syntax",
        ],
    ),
    (
        "shoal-build",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
            "shoal-host",
            "shoal-image",
            "shoal-registry",
            "shoal-buildkit",
            "shoal-dockerfile",
            "shoal-sbom",
            "shoal-syntax",
        ],
    ),
    (
        "shoal-engine",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-engine-sys",
            "shoal-model",
            "shoal-host",
            "shoal-image",
            "shoal-network",
            "shoal-runtime",
            "shoal-registry",
            "shoal-build",
            "shoal-buildkit",
            "shoal-sbom",
        ],
    ),
    (
        "shoal-api-types",
        &["shoal-proto", "shoal-signature", "shoal-model"],
    ),
    (
        "shoal-advisory",
        &["shoal-proto", "shoal-api-types", "shoal-sbom"],
    ),
    (
        "shoal-operations",
        &[
            "shoal-acme",
            "shoal-backup",
            "shoal-advisory",
            "shoal-agent",
            "shoal-api-types",
            "shoal-proto",
            "shoal-signature",
            "shoal-kit",
            "shoal-manager",
            "shoal-manager-core",
            "shoal-node",
            "shoal-engine",
        ],
    ),
    (
        "shoal-api",
        &[
            "shoal-operations",
            "shoal-api-types",
            "shoal-proto",
            "shoal-signature",
            "shoal-kit",
            "shoal-manager",
            "shoal-manager-core",
            "shoal-doctor",
            "shoal-node",
            "shoal-engine",
            "shoal-engine-sys",
        ],
    ),
    (
        "shoal-build-client",
        &["shoal-proto", "shoal-kit", "shoal-buildkit", "shoal-syntax"],
    ),
    (
        "shoal-compose",
        &["shoal-proto", "shoal-model", "shoal-api-types"],
    ),
    ("shoal-doctor", &["shoal-proto"]),
    ("shoal-provision", &["shoal-api-types", "shoal-proto"]),
    ("shoal-dashboard", &["shoal-kit", "shoal-proto"]),
    ("shoal-client", &["shoal-cli", "shoal-render"]),
    (
        "shoal-cli-client",
        &[
            "shoal-api-types",
            "shoal-provision",
            "shoal-kit",
            "shoal-proto",
        ],
    ),
    ("shoal-render", &["shoal-proto", "shoal-doctor"]),
    (
        "shoal-fleet",
        &[
            "shoal-cli-client",
            "shoal-render",
            "shoal-provision",
            "shoal-doctor",
            "shoal-api-types",
            "shoal-proto",
            "shoal-kit",
        ],
    ),
    (
        "shoal-cli",
        &[
            "shoal-cli-client",
            "shoal-render",
            "shoal-fleet",
            "shoal-dashboard",
            "shoal-provision",
            "shoal-sbom",
            "shoal-doctor",
            "shoal-compose",
            "shoal-api-types",
            "shoal-proto",
            "shoal-signature",
            "shoal-kit",
            "shoal-buildkit",
            "shoal-build-client",
        ],
    ),
    (
        "shoal-lab",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-agent",
            "shoal-engine-sys",
            "shoal-cli-client",
            "shoal-render",
        ],
    ),
    (
        "shoal-backup",
        &[
            "shoal-proto",
            "shoal-engine",
            "shoal-engine-sys",
            "shoal-copier",
        ],
    ),
    (
        "shoal-executor",
        &[
            "shoal-proxy",
            "shoal-backup",
            "shoal-proto",
            "shoal-kit",
            "shoal-manager",
            "shoal-manager-core",
            "shoal-agent",
            "shoal-node",
            "shoal-engine",
            "shoal-engine-sys",
            "shoal-copier",
        ],
    ),
    (
        "shoal",
        &[
            "shoal-backup",
            "shoal-proxy",
            "shoal-executor",
            "shoal-proto",
            "shoal-kit",
            "shoal-manager",
            "shoal-manager-core",
            "shoal-agent",
            "shoal-node",
            "shoal-engine",
            "shoal-engine-sys",
            "shoal-registry-server",
            "shoal-operations",
            "shoal-api",
            "shoal-cli",
            "shoal-cli-client",
            "shoal-render",
            "shoal-fleet",
            "shoal-lab",
            "shoal-dashboard",
            "shoal-provision",
            "shoal-api-types",
            "shoal-copier",
            "shoal-doctor",
        ],
    ),
    (
        "shoal-simulation",
        &[
            "shoal-proto",
            "shoal-kit",
            "shoal-manager",
            "shoal-manager-core",
            "shoal-agent",
            "shoal-node",
        ],
    ),
    ("shoal-tests", &["shoal-engine-sys"]),
    (
        "shoal-fuzz",
        &[
            "shoal-proxy",
            "shoal-copier",
            "shoal-kit",
            "shoal-compose",
            "shoal-image",
            "shoal-registry-server",
        ],
    ),
];

/// Crates that `shoal-network` and `shoal-runtime` may use. They and `shoal-image` must not use each
/// other, so that cargo can compile them at the same time.
const ENGINE_LIBRARY: &[&str] = &[
    "shoal-proto",
    "shoal-kit",
    "shoal-engine-sys",
    "shoal-model",
    "shoal-host",
];

/// Dependencies that only generated code uses.
const GENERATED: &[(&str, &str)] = &[
    ("shoal-proto", "prost"),
    ("shoal-proto", "tonic-prost"),
    ("shoal-buildkit", "prost"),
    ("shoal-buildkit", "prost-types"),
    ("shoal-buildkit", "tonic"),
    ("shoal-buildkit", "tonic-prost"),
];

/// Dependency in a manifest.
struct Dependency {
    name: String,
    /// Kind of the dependency: `normal`, `dev` or `build`.
    kind: String,
    is_in_workspace: bool,
}

struct Package {
    name: String,
    folder: PathBuf,
    dependencies: Vec<Dependency>,
}

fn packages() -> Vec<Package> {
    let cargo = std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into());
    let output = shoal_engine_sys::process::command(Path::new(&cargo))
        .args(["metadata", "--no-deps", "--offline", "--format-version=1"])
        .current_dir(env!("CARGO_MANIFEST_DIR"))
        .output()
        .expect("cargo starts");
    assert!(output.status.success(), "cargo metadata failed: {output:?}");
    let metadata: Value = serde_json::from_slice(&output.stdout).expect("JSON of cargo metadata");
    let text = |value: &Value| value.as_str().unwrap_or_default().to_owned();
    let dependency = |value: &Value| Dependency {
        // The code knows a renamed dependency by its new name.
        name: value["rename"]
            .as_str()
            .map_or_else(|| text(&value["name"]), str::to_owned),
        kind: value["kind"].as_str().unwrap_or("normal").to_owned(),
        is_in_workspace: value["path"].is_string(),
    };
    let package = |value: &Value| {
        let manifest = PathBuf::from(text(&value["manifest_path"]));
        let dependencies = value["dependencies"].as_array().expect("dependencies");
        Package {
            name: text(&value["name"]),
            folder: manifest.parent().expect("a folder").to_owned(),
            dependencies: dependencies.iter().map(dependency).collect(),
        }
    };
    let packages = metadata["packages"].as_array().expect("packages");
    packages.iter().map(package).collect()
}

/// Returns all Rust code below `path` without comments.
fn code_below(path: &Path) -> String {
    let mut code = String::new();
    let mut waiting = vec![path.to_owned()];
    while let Some(path) = waiting.pop() {
        if path.is_dir() {
            let entries = std::fs::read_dir(&path).expect("a readable folder");
            waiting.extend(entries.map(|entry| entry.expect("an entry").path()));
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            let text = std::fs::read_to_string(&path).expect("a readable source file");
            let lines = text
                .lines()
                .filter(|line| !line.trim_start().starts_with("//"));
            lines.for_each(|line| {
                code.push_str(line);
                code.push('\n');
            });
        }
    }
    code
}

/// Returns whether `code` uses the crate `name` in a path or an import.
fn names(code: &str, name: &str) -> bool {
    let name = name.replace('-', "_");
    let is_word = |letter: char| letter.is_alphanumeric() || letter == '_' || letter == ':';
    code.match_indices(&name).any(|(start, _)| {
        let before = code[..start].chars().next_back();
        let after = &code[start + name.len()..];
        !before.is_some_and(is_word) && (after.starts_with("::") || after.starts_with([';', ' ']))
    })
}

/// The manager's crate lies below admission, so `ManagerHandle::control` cannot demand the type `Admitted`.
#[test]
fn only_admission_sends_requests_to_the_leader() {
    let deploy = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy");
    let calls = |path| {
        let code = code_below(&deploy.join(path));
        code.matches(".control(").count() + code.matches(".control_as(").count()
    };

    assert_eq!(calls("operations/src/admission.rs"), 1);
    assert_eq!(["operations/src", "api/src", "src"].map(calls), [1, 0, 0]);
}

/// `tests/run macos` compiles the client for a Mac. This test needs no second compiler, and so is part of each check.
#[test]
fn the_client_uses_no_crate_that_needs_linux() {
    const OF_LINUX: [&str; 6] = [
        "shoal-engine-sys",
        "libseccomp",
        "libc",
        "oci-spec",
        "gotatun",
        "inotify",
    ];
    let packages = packages();
    let mut reached = vec!["shoal-client"];
    let mut next = 0;
    while let Some(name) = reached.get(next).copied() {
        let found = packages.iter().filter(|package| package.name == name);
        for used in found
            .flat_map(|package| &package.dependencies)
            .filter(|used| used.kind == "normal")
        {
            assert!(
                !OF_LINUX.contains(&used.name.as_str()),
                "{name} brings {} into the client",
                used.name
            );
            if !reached.contains(&used.name.as_str()) {
                reached.push(&used.name);
            }
        }
        next += 1;
    }
    assert!(reached.contains(&"shoal-model"), "{reached:?}");
}

#[test]
fn crates_use_only_the_crates_below_them() {
    let allowed: BTreeMap<_, _> = ALLOWED.iter().copied().collect();
    let mut wrong = Vec::new();
    for package in packages() {
        let Some(allowed) = allowed.get(package.name.as_str()) else {
            wrong.push(format!("{} is not in the table of this test", package.name));
            continue;
        };
        for dependency in &package.dependencies {
            let is_ours = dependency.is_in_workspace && dependency.kind != "dev";
            if is_ours && !allowed.contains(&dependency.name.as_str()) {
                wrong.push(format!("{} must not use {}", package.name, dependency.name));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
fn every_dependency_is_named_by_a_source_file() {
    let mut unused = Vec::new();
    for package in packages() {
        let sources = code_below(&package.folder.join("src"));
        let build = package.folder.join("build.rs");
        let build = if build.exists() {
            code_below(&build)
        } else {
            String::new()
        };
        let mut all = sources.clone();
        for folder in ["tests", "examples"] {
            let folder = package.folder.join(folder);
            if folder.exists() {
                all.push_str(&code_below(&folder));
            }
        }
        for dependency in &package.dependencies {
            let code = match dependency.kind.as_str() {
                "build" => &build,
                "dev" => &all,
                _ => &sources,
            };
            let is_generated = GENERATED.contains(&(&package.name, &dependency.name));
            if !is_generated && !names(code, &dependency.name) {
                unused.push(format!("{}: {}", package.name, dependency.name));
            }
        }
    }
    assert!(
        unused.is_empty(),
        "no source file uses these dependencies: {unused:#?}"
    );
}
