//! Wrong and hostile files.

use super::*;

fn error(files: &[(&str, &str)]) -> String {
    load(&options(), &files)
        .unwrap_err()
        .to_string()
        .replace("/app/", "")
}

fn service(keys: &str) -> String {
    format!("services:\n a:\n  image: i\n  {keys}")
}

#[test]
fn an_error_names_the_file_the_place_and_the_nearest_key() {
    assert_eq!(
        error(&[
            (MAIN, &service("")),
            (OVERRIDE, &service("enviroment: [A]"))
        ]),
        "compose.override.yaml:4:3: services.a: unknown key \"enviroment\"; did you mean \
         \"environment\"?"
    );
}

#[test]
fn wrong_values_are_refused_with_their_column() {
    for (keys, column, wanted) in [
        ("replicas: 2", 3, "did you mean \"deploy.replicas\"?"),
        ("deploy: {mode: globl}", 12, "did you mean \"global\"?"),
        ("image: j", 3, "already set in line 3"),
        ("user: a: b", 10, "invalid YAML"),
        ("user: !secret a", 17, "unknown tag"),
        ("user: ${NAME?}", 3, "NAME has no value"),
        ("tty: maybe", 3, "expected true or false"),
        ("scale: -1", 3, "at least 0"),
        ("mem_limit: 1x", 3, "expected a size"),
        ("stop_grace_period: 10", 3, "expected a duration"),
        ("environment: [A: b]", 17, "not a mapping"),
        ("ports: [80, '1:70000']", 15, "ports.1: expected a port"),
        ("ports: ['1-2:1-3']", 11, "differ in length"),
        (
            "ports: [{host_ip: '', target: 1}]",
            12,
            "expected an IP address",
        ),
        ("ports: [{published: 1}]", 11, "\"target\" is missing"),
        ("volumes: [':/a']", 13, "expected [SOURCE:]TARGET"),
        (
            "volumes: [{type: bind, target: /a}]",
            13,
            "\"source\" is missing",
        ),
        (
            "volumes: ['dta:/a']\nvolumes: {data: }",
            13,
            "did you mean \"data\"?",
        ),
        ("networks: [n]", 14, "top-level networks"),
        ("secrets: [s]", 13, "top-level secrets"),
        ("links: [b]", 11, "top-level services"),
        (
            "depends_on: [b]\n b: {image: i, profiles: [p]}",
            16,
            "enable the profile p",
        ),
        ("env_file: absent", 3, "cannot read absent"),
        (
            "network_mode: host\n  networks: [default]",
            3,
            "combined with networks",
        ),
        ("scale: 1\n  deploy: {replicas: 2}", 3, "another value"),
        ("container_name: c\n  scale: 2", 3, "share one name"),
        ("healthcheck: {test: [curl]}", 17, "must begin with CMD"),
    ] {
        let error = error(&[(MAIN, &service(keys))]);
        let has_place = error.starts_with(&format!("compose.yaml:4:{column}: "));
        assert!(has_place && error.contains(wanted), "{keys}: {error}");
    }
}

#[test]
fn values_that_lose_a_part_get_a_warning() {
    for (keys, wanted) in [
        ("command: a && b", "ends at &"),
        (
            "labels: [a=1, b, a]\n  environment: [A=1, A=2]",
            "a is repeated",
        ),
        (
            "deploy: {labels: [shoal.route=a.test:80, shoal.route=b.test:80]}",
            "with commas",
        ),
        (
            "environment: {VERSION: 1.10, PORT: 80}",
            "VERSION is read as a number",
        ),
        (
            "\nvolumes: {v: {external: true, driver: d}}",
            "volumes.v.driver has no effect",
        ),
    ] {
        let warnings = loaded(&options(), &[(MAIN, &service(keys))]).warnings;
        assert!(
            matches!(&warnings[..], [one] if one.message.contains(wanted)),
            "{warnings:?}"
        );
    }
}

#[test]
fn a_comment_needs_no_space_after_a_quote_or_bracket() {
    let keys =
        "user: 'é\"#b'# one\n  command: [\"c\",#two\n    d\"#e]#three\n  hostname: >-#four\n    f";
    let project = loaded(&options(), &[(MAIN, &service(keys))]);
    let shown = &printed(&project)["services"]["a"];
    assert_eq!(shown["user"], "é\"#b");
    assert_eq!(shown["command"], json!(["c", "d\"#e"]));
    assert_eq!(shown["hostname"], "f");

    let positions = project.warnings.iter().flat_map(|one| &one.position);
    let places = Vec::from_iter(positions.map(|one| (one.line, one.column)));
    assert_eq!(places, [(4, 15), (5, 17), (6, 10), (7, 15)]);
}

#[test]
fn odd_mounts_are_read_with_a_warning() {
    for (mount, source, is_read_only, wanted) in [
        ("'./s:/t:roz'", "/app/s", true, "\"roz\" is read as ro"),
        ("'./s:/t:z, RO'", "/app/s", true, "\" RO\" is read as ro"),
        ("'./s:/t:read-only'", "/app/s", true, "is read as ro"),
        ("'./s:/t:rwz'", "/app/s", false, "\"rwz\" has no effect"),
        ("'./s:/t:/mnt/ro'", "/app/s", false, "has no effect"),
        (r"'C:\s:/t'", r"C:\s", false, "path of Windows"),
        ("'c:/s:/t'", "c:/s", false, "path of Windows"),
        ("'C:/s:/t:ro'", "C:/s", true, "path of Windows"),
        (r"'\\host\s:/t'", r"\\host\s", false, "path of Windows"),
        ("'~.ssh:/t'", "/home/me/.ssh", false, "as \"~/.ssh\""),
        (
            "{type: bind, source: '${S-}', target: /t}",
            "/app",
            false,
            "project's folder",
        ),
    ] {
        let keys = format!("volumes: [{mount}]");
        let project = loaded(&options(), &[(MAIN, &service(&keys))]);
        let read = &project.services["a"].volumes[0];
        assert_eq!(read.r#type.as_str(), "bind", "{mount}");
        assert_eq!(read.source.as_deref(), Some(source), "{mount}");
        assert_eq!(read.target, "/t", "{mount}");
        assert_eq!(read.read_only, is_read_only, "{mount}");

        let [warning] = &project.warnings[..] else {
            panic!("{mount}: {:?}", project.warnings);
        };
        let text = warning.to_string();
        assert!(
            text.starts_with("/app/compose.yaml:4:") && text.contains(wanted),
            "{text}"
        );
    }
}

#[test]
fn a_volume_of_one_letter_is_no_drive() {
    let keys = "volumes: ['v:/a', 'v:/b:ro,cached']\nvolumes: {v: }";
    let project = loaded(&options(), &[(MAIN, &service(keys))]);
    let mounts = &project.services["a"].volumes;
    let sources = Vec::from_iter(mounts.iter().map(|one| one.source.as_deref()));
    assert_eq!(sources, [Some("v"); 2]);
    assert!(project.warnings.is_empty(), "{:?}", project.warnings);
}

#[test]
fn circles_are_refused() {
    for (keys, wanted) in [
        (
            "extends: b\n b: {extends: a}",
            "extend each other: a -> b -> a",
        ),
        (
            "links: [b]\n b: {image: i, pid: 'service:a'}",
            "depend on each other: a -> b -> a",
        ),
        (
            "\ninclude: [b.yaml]",
            "compose.yaml -> b.yaml -> compose.yaml",
        ),
        ("x-a: &a [*a]", "a value that contains it"),
    ] {
        let error = error(&[
            (MAIN, &service(keys)),
            ("/app/b.yaml", "include: [compose.yaml]"),
        ]);
        assert!(error.ends_with(wanted), "{error}");
    }
}

#[test]
fn aliases_cannot_expand_past_the_limits() {
    for (first, copies, wanted) in [
        ("a".to_owned(), 9, "more than 250000 values"),
        ("a".repeat(10_000), 9, "more than 32 MiB of text"),
        ("a".to_owned(), 1, "more than 50 levels deep"),
    ] {
        let level =
            |n: usize| format!("x-{n}: &{n} [{}]\n", format!("*{}, ", n - 1).repeat(copies));
        let text = format!(
            "x-0: &0 {first}\n{}",
            (1..99).map(level).collect::<String>()
        );
        let error = error(&[(MAIN, &text)]);
        assert!(error.ends_with(wanted), "{error}");
    }
}

#[test]
fn a_service_cannot_come_from_two_projects() {
    let files = [
        (MAIN, &*service("\ninclude: [b]")),
        ("/app/b", &service("user: b")),
    ];
    assert!(error(&files).starts_with("compose.yaml:2:2: services.a is also defined at b:2:2"));
}
