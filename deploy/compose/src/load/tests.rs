//! Whole projects, from their files to their output.

mod errors;

use std::time::Duration;

use serde_json::{Value as Json, json};

use super::*;
use crate::model::{Condition, Ulimit};

const MAIN: &str = "/app/compose.yaml";
const OVERRIDE: &str = "/app/compose.override.yaml";

/// Most keys in their short forms, and the output of `docker compose config` 2.40.3 for them.
const FORMS: &str = include_str!("tests/forms.yaml");
const FORMS_JSON: &str = include_str!("tests/forms.json");

fn options() -> Options {
    Options {
        working_directory: "/app".into(),
        environment: [("HOME".into(), "/home/me".into())].into(),
        ..Options::default()
    }
}

fn loaded(options: &Options, files: &[(&str, &str)]) -> Project {
    load(options, &files).unwrap_or_else(|error| panic!("{error}"))
}

fn printed(project: &Project) -> Json {
    serde_json::from_str(&project.to_json()).unwrap()
}

#[test]
fn the_output_equals_that_of_docker_compose() {
    let project = loaded(&options(), &[(MAIN, FORMS)]);
    assert_eq!(
        printed(&project),
        serde_json::from_str::<Json>(FORMS_JSON).unwrap()
    );
}

#[test]
fn the_output_reads_as_the_same_project() {
    let project = loaded(&options(), &[(MAIN, FORMS)]);
    let skip = vec![
        Skip::Interpolation,
        Skip::PathResolution,
        Skip::Normalization,
    ];
    let raw = loaded(&Options { skip, ..options() }, &[(MAIN, FORMS)]).to_yaml();
    assert!(
        raw.contains("- ${PORT:-8080}:80\n") && raw.contains("file: ./token\n"),
        "{raw}"
    );

    for text in [project.to_yaml(), project.to_json(), raw] {
        assert_eq!(
            printed(&loaded(&options(), &[(MAIN, &text)])),
            printed(&project)
        );
    }
}

#[test]
fn fields_have_typed_values() {
    let project = loaded(&options(), &[(MAIN, FORMS)]);
    let web = &project.services["web"];
    assert_eq!(web.shm_size, Some(3 << 29));
    assert_eq!(web.stop_grace_period, Some(Duration::from_secs(90)));
    assert_eq!(web.ulimits["nproc"], Ulimit { soft: 9, hard: 9 });
    assert_eq!(web.depends_on["db"].condition, Condition::Healthy);
    assert_eq!(web.entrypoint, Some(Vec::new()));
    assert_eq!(web.hostname, None);
    assert_eq!(web.environment["EMPTY"].as_deref(), Some(""));
    assert_eq!(web.configs[0].mode, Some(0o440));
    assert_eq!(project.image_of("web"), "app-web");
    assert!(project.is_written(&["services", "web", "secrets", "0", "source"]));
    assert!(!project.is_written(&["services", "web", "secrets", "0", "target"]));
}

#[test]
fn numbers_in_place_of_texts_keep_their_spelling() {
    let text = "services: {1: {image: 1.10, user: 0100, command: [sleep, 1.0]}}";
    let service = &printed(&loaded(&options(), &[(MAIN, text)]))["services"]["1"];
    assert_eq!(service["image"], "1.10");
    assert_eq!(service["user"], "0100");
    assert_eq!(service["command"], json!(["sleep", "1.0"]));
}

#[test]
fn an_empty_name_gets_its_default() {
    let text = "services: {a: {image: i, volumes: ['data:/a']}}\nvolumes: {data: {name: $UNSET}}";
    let project = loaded(&options(), &[(MAIN, text)]);
    assert_eq!(project.volumes["data"].name, "app_data");
    assert_eq!(printed(&project)["volumes"]["data"], json!({}));
}

#[test]
fn each_key_merges_by_its_rule() {
    for (key, earlier, later, merged) in [
        ("user", "a", "b", "b"),
        ("user", "a", "", "a"),
        ("command", "[a]", "[b]", "[b]"),
        ("command", "[a]", "", ""),
        ("cap_add", "[A, B]", "[C, A]", "[A, B, C]"),
        ("cap_add", "[A]", "!override [B]", "[B]"),
        ("cap_add", "[A]", "!reset [B]", ""),
        (
            "environment",
            "[A=1, B=2, C=3]",
            "{A: , B: !reset null}",
            "[A, C=3]",
        ),
        (
            "ports",
            "['1:1', '2:2']",
            "['1:1/tcp', '3:2']",
            "['1:1', '2:2', '3:2']",
        ),
        (
            "volumes",
            "['./a:/a:ro', /b]",
            "['./c:/a/']",
            "['./c:/a', /b]",
        ),
        ("build", "./a", "{target: b}", "{context: a, target: b}"),
        (
            "logging",
            "{driver: a, options: {b: c}}",
            "{driver: d}",
            "{driver: d}",
        ),
        (
            "logging",
            "{driver: a}",
            "{options: {b: c}}",
            "{driver: a, options: {b: c}}",
        ),
        (
            "healthcheck",
            "{test: [CMD, a], retries: 1}",
            "{test: b}",
            "{test: b, retries: 1}",
        ),
        (
            "networks",
            "{default: {aliases: [a]}}",
            "[default]",
            "{default: {aliases: [a]}}",
        ),
    ] {
        let file = |value| format!("services:\n a:\n  image: i\n  {key}: {value}");
        let both = loaded(
            &options(),
            &[(MAIN, &file(earlier)), (OVERRIDE, &file(later))],
        );
        let wanted = loaded(&options(), &[(MAIN, &file(merged))]);
        assert_eq!(both.services, wanted.services, "{key}: {later}");
    }
}

#[test]
fn a_base_has_paths_relative_to_its_own_file() {
    let main = "services: {a: {extends: {file: lib/base.yaml, service: b}, dns: !reset []}}";
    let base = "services: {b: {extends: c, user: b}, c: {build: src, user: c, dns: [1.1.1.1]}}";
    let project = loaded(&options(), &[(MAIN, main), ("/app/lib/base.yaml", base)]);
    let wanted = loaded(
        &options(),
        &[(MAIN, "services: {a: {build: lib/src, user: b}}")],
    );
    assert_eq!(project.services, wanted.services);
}

#[test]
fn an_included_project_has_its_own_folder_and_variables() {
    let database = "services: {db: {build: ., image: $A-$B}}\nsecrets: {s: {environment: KEY}}";
    let files = [
        (
            MAIN,
            "include: [db/c.yaml, {path: db/c.yaml}]\nservices: {web: {image: 'i${B-}'}}",
        ),
        (OVERRIDE, "services: {db: {user: me}}"),
        ("/app/.env", "A=outer"),
        ("/app/db/c.yaml", database),
        ("/app/db/.env", "A=inner\nB=inner\nKEY=k"),
    ];
    let project = loaded(&options(), &files);
    let db = &printed(&project)["services"]["db"];
    assert_eq!(db["image"], "outer-inner");
    assert_eq!(db["build"]["context"], "/app/db");
    assert_eq!(db["user"], "me");
    assert_eq!(project.image_of("web"), "i");
    assert_eq!(project.environment["KEY"], "k");
}

#[test]
fn variables_come_from_the_service_then_from_its_files() {
    let main = "services:\n a:\n  image: i\n  environment: [A=own, HOME, DOT]\n  \
                env_file: [one, two, {path: absent, required: false}]";
    let files = [
        (MAIN, main),
        ("/app/.env", "HOME=ignored\nDOT=dot"),
        ("/app/one", "A=1\nB=1"),
        ("/app/two", "B=\"$B $DOT\""),
    ];
    let variables = |skip| {
        printed(&loaded(&Options { skip, ..options() }, &files))["services"]["a"]["environment"]
            .take()
    };

    assert_eq!(
        variables(Vec::new()),
        json!({"A": "own", "B": "1 dot", "DOT": "dot", "HOME": "/home/me"})
    );
    assert_eq!(
        variables(vec![Skip::DotenvRules]),
        json!({"A": "own", "B": "\"$$B $$DOT\"", "DOT": null, "HOME": "/home/me"})
    );
}

#[test]
fn files_and_name_are_found_as_compose_finds_them() {
    let text = "services: {a: {image: $COMPOSE_PROJECT_NAME}}";
    let named = format!("name: My.App\n{text}");
    let below = Options {
        working_directory: "/app/src/deep".into(),
        ..options()
    };
    let flag = Options {
        name: Some("flag".into()),
        ..options()
    };
    let dotenv = ("/app/.env", "COMPOSE_PROJECT_NAME=dot");

    assert_eq!(loaded(&below, &[(MAIN, text)]).image_of("a"), "app");
    assert_eq!(loaded(&below, &[(MAIN, &named)]).name, "myapp");
    assert_eq!(loaded(&below, &[(MAIN, &named), dotenv]).name, "dot");
    assert_eq!(
        loaded(&flag, &[(MAIN, &named), dotenv]).image_of("a"),
        "flag"
    );

    let listed = [
        ("/app/.env", "COMPOSE_FILE=../b/c.yml:-"),
        ("/b/c.yml", text),
        ("-", text),
    ];
    assert_eq!(
        loaded(&options(), &listed).files,
        ["/b/c.yml", "-"].map(PathBuf::from)
    );
    assert!(
        load(&options(), &[dotenv].as_slice())
            .unwrap_err()
            .is_no_file()
    );
    assert!(!load(&options(), &&listed[..1]).unwrap_err().is_no_file());
}

#[test]
fn profiles_and_names_select_services_and_their_objects() {
    let text = "
services:
  db: {image: i}
  web: {image: i, depends_on: {db: , tool: {required: false}}}
  tool: {image: i, profiles: [debug], volumes: ['data:/data'], links: [db]}
volumes: {data: }";
    let files = [(MAIN, text)];

    let plain = loaded(&options(), &files);
    assert!(plain.disabled.keys().eq(["tool"]));
    assert!(plain.services["web"].depends_on.keys().eq(["db"]));
    assert!(plain.volumes.is_empty());

    let all = Options {
        profiles: vec!["*".into()],
        ..options()
    };
    assert!(loaded(&all, &files).disabled.is_empty());

    let named = Options {
        services: vec!["tool".into()],
        ..options()
    };
    let mut project = loaded(&named, &files);
    project.select(&named.services, true).unwrap();
    assert!(project.services.keys().eq(["db", "tool"]));
    assert_eq!(project.volumes["data"].name, "app_data");
}
