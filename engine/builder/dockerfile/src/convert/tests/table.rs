//! Each instruction and option of the Dockerfile reference, with what it adds to the graph or the configuration.

use super::golden::result;

/// Options of each instruction in Docker's reference. Those of a mount stand behind its type.
const REFERENCE: [(&str, &[&str]); 23] = [
    (
        "ADD",
        &[
            "--checksum",
            "--chmod",
            "--chown",
            "--exclude",
            "--keep-git-dir",
            "--link",
            "--unpack",
        ],
    ),
    ("ARG", &[]),
    ("CMD", &[]),
    (
        "COPY",
        &[
            "--chmod",
            "--chown",
            "--exclude",
            "--from",
            "--link",
            "--parents",
        ],
    ),
    ("ENTRYPOINT", &[]),
    ("ENV", &[]),
    ("EXPOSE", &[]),
    ("FROM", &["--platform"]),
    (
        "HEALTHCHECK",
        &[
            "--interval",
            "--retries",
            "--start-interval",
            "--start-period",
            "--timeout",
        ],
    ),
    ("LABEL", &[]),
    ("MAINTAINER", &[]),
    ("ONBUILD", &[]),
    ("RUN", &["--device", "--mount", "--network", "--security"]),
    (
        "RUN --mount=type=bind",
        &["dst", "from", "readwrite", "rw", "source", "target"],
    ),
    (
        "RUN --mount=type=cache",
        &[
            "from", "gid", "id", "mode", "readonly", "ro", "sharing", "source", "target", "uid",
        ],
    ),
    (
        "RUN --mount=type=secret",
        &["env", "gid", "id", "mode", "required", "target", "uid"],
    ),
    (
        "RUN --mount=type=ssh",
        &["gid", "id", "mode", "required", "target", "uid"],
    ),
    ("RUN --mount=type=tmpfs", &["size", "target"]),
    ("SHELL", &[]),
    ("STOPSIGNAL", &[]),
    ("USER", &[]),
    ("VOLUME", &[]),
    ("WORKDIR", &[]),
];

/// Lines behind `FROM base`, and texts that the result must have.
const TABLE: [(&str, &[&str]); 58] = [
    ("ADD a /x/", &["copy /a /x/ follow contents unpack"]),
    (
        "ADD --checksum=sha256:24454f830cdb571e2c4ad15481119c43b3cafd48dd869a9b2945d1036d1dc68d https://a.example/b /x",
        &["http.checksum=sha256:24454f83"],
    ),
    ("ADD --chmod=600 a /x", &["mode=600"]),
    ("ADD --chown=7:8 a /x", &["owner=7:8"]),
    ("ADD --exclude=*.log a /x", &["exclude=*.log"]),
    (
        "ADD --keep-git-dir=true https://a.example/b.git /x",
        &["git.keepgitdir=true"],
    ),
    ("ADD --link a /x", &["copy /a /x"]),
    (
        "ADD --unpack=true https://a.example/b.tgz /x/",
        &["copy /b.tgz /x/ unpack"],
    ),
    ("ARG A=1\nRUN x", &["ARG A=1", r#"env ["A=1"]"#]),
    (r#"CMD ["a", "b"]"#, &[r#"Cmd: ["a","b"]"#]),
    ("COPY a /x", &["copy /a /x follow"]),
    ("COPY --chmod=u+x a /x", &["mode=u+x"]),
    ("COPY --chown=app:staff a /x", &["owner=app@0:staff@0"]),
    ("COPY --chown=app: a /x", &["owner=app@0:-"]),
    ("COPY --exclude=*.log a /x", &["exclude=*.log"]),
    (
        "COPY --from=full /a /x",
        &["docker.io/library/full", "copy /a /x"],
    ),
    ("COPY --link a /x/", &["merge #0"]),
    ("COPY --parents a/./*/c /x/", &["include=*/c"]),
    (r#"ENTRYPOINT ["a"]"#, &[r#"Entrypoint: ["a"]"#]),
    ("ENV A=b", &[r#""A=b"]"#]),
    ("ENV A b c", &[r#""A=b c"]"#]),
    ("EXPOSE 80", &[r#"ExposedPorts: {"80/tcp":{}}"#]),
    (
        "FROM --platform=linux/arm64 full",
        &["docker.io/library/full"],
    ),
    ("HEALTHCHECK NONE", &[r#""Test":["NONE"]"#]),
    (
        "HEALTHCHECK --interval=5s CMD a",
        &[r#""Interval":5000000000"#],
    ),
    ("HEALTHCHECK --retries=4 CMD a", &[r#""Retries":4"#]),
    (
        "HEALTHCHECK --start-interval=5s CMD a",
        &[r#""StartInterval":5000000000"#],
    ),
    (
        "HEALTHCHECK --start-period=5s CMD a",
        &[r#""StartPeriod":5000000000"#],
    ),
    (
        "HEALTHCHECK --timeout=5s CMD a",
        &[r#""Timeout":5000000000"#],
    ),
    ("LABEL a=b", &[r#"Labels: {"a":"b"}"#]),
    ("MAINTAINER me", &[r#"author: "me""#]),
    ("ONBUILD RUN x", &[r#"OnBuild: ["RUN x"]"#]),
    ("RUN x", &[r#"args ["/bin/sh", "-c", "x"]"#]),
    (
        "RUN --device=vendor.example/gpu=all x",
        &["device vendor.example/gpu=all"],
    ),
    ("RUN --network=none x", &["network NONE"]),
    ("RUN --security=insecure x", &["security INSECURE"]),
    (
        "RUN --mount=type=bind,from=full,source=/s,target=/t x",
        &["docker.io/library/full", "bind /t 1->-1 from=/s ro"],
    ),
    (
        "RUN --mount=type=bind,source=s,dst=/t,rw x",
        &["bind /t 1->-1 from=/s\n"],
    ),
    (
        "RUN --mount=type=bind,source=s,target=/t,readwrite x",
        &["bind /t 1->-1 from=/s\n"],
    ),
    (
        "RUN --mount=type=cache,id=c,target=/t x",
        &["cache /t", "id=/c shared"],
    ),
    (
        "RUN --mount=type=cache,target=/t,sharing=locked x",
        &["id=//t locked"],
    ),
    (
        "RUN --mount=type=cache,target=/t,sharing=private x",
        &["id=//t private"],
    ),
    (
        "RUN --mount=type=cache,target=/t,uid=5,gid=6,mode=0700 x",
        &["/cache 700 owner=5:6"],
    ),
    (
        "RUN --mount=type=cache,target=/t,ro x",
        &["cache /t -1->-1 ro"],
    ),
    (
        "RUN --mount=type=cache,target=/t,readonly x",
        &["cache /t -1->-1 ro"],
    ),
    (
        "RUN --mount=type=cache,target=/t,from=full,source=/s x",
        &["cache /t 1->-1 from=/s"],
    ),
    ("RUN --mount=type=secret,id=s,env=S x", &["secret S=s"]),
    (
        "RUN --mount=type=secret,id=s,target=/t,required,uid=5,gid=6,mode=0440 x",
        &["secret /t -1->0 id=s 5:6 440 optional=false"],
    ),
    (
        "RUN --mount=type=ssh,id=s,target=/t,required,uid=5,gid=6,mode=0660 x",
        &["ssh /t -1->0 id=s 5:6 660 optional=false"],
    ),
    (
        "RUN --mount=type=tmpfs,target=/t,size=1m x",
        &["tmpfs /t -1->-1 size=1048576"],
    ),
    (r#"SHELL ["/x"]"#, &[r#"Shell: ["/x"]"#]),
    ("STOPSIGNAL SIGQUIT", &[r#"StopSignal: "SIGQUIT""#]),
    ("USER 5:6", &[r#"User: "5:6""#]),
    ("VOLUME /v", &[r#"Volumes: {"/v":{}}"#]),
    ("WORKDIR /w", &["mkdir /w 755", r#"WorkingDir: "/w""#]),
    ("RUN <<END\na\nEND", &["a\\n"]),
    ("COPY <<a /x/\ntext\na", &["copy /a /x/"]),
    ("FROM scratch\nCOPY --from=0 /a /x", &["copy /a /x"]),
];

#[test]
fn every_instruction_and_option_has_an_effect() {
    let mut wrong = String::new();
    for (lines, expected) in TABLE {
        let result = result(&format!("=== Dockerfile\nFROM base\n{lines}"));
        for text in expected.iter().filter(|text| !result.contains(**text)) {
            wrong.push_str(&format!("{lines:?} lacks {text:?}:\n{result}\n"));
        }
    }
    assert!(wrong.is_empty(), "{wrong}");
}

#[test]
fn the_table_has_all_of_the_reference() {
    let has_row = |instruction: &str, option: &str| {
        TABLE.iter().any(|(lines, _)| {
            let words = lines.split([' ', ',', '=', '\n']);
            lines.starts_with(instruction) && words.into_iter().any(|word| word == option)
        })
    };
    for (instruction, options) in REFERENCE {
        assert!(
            TABLE
                .iter()
                .any(|(lines, _)| lines.starts_with(instruction)),
            "{instruction}"
        );
        for option in options {
            assert!(has_row(instruction, option), "{instruction} {option}");
        }
    }
}
