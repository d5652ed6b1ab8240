//! Errors name the lines, what is wrong, and what helps.

use super::*;

fn fails(text: &str, options: &[(&str, &str)]) -> Error {
    run(request(text, options), &host()).unwrap_err()
}

#[test]
fn errors_name_the_line_and_the_reason() {
    for (line, word, text) in [
        (2, "3x", "FROM base\nEXPOSE 1:2:3x\n"),
        (2, "9", "FROM base\nCOPY --from=9 /a /\n"),
        (2, "--from=$X", "FROM base\nCOPY --from=$X /a /\n"),
        (2, "missing:1", "FROM base\nCOPY --from=missing:1 /a /\n"),
        (1, "missing", "FROM missing\n"),
        (1, "$NAME", "FROM $NAME\n"),
        (1, "plan", "FROM --platform=plan base\n"),
        (2, "SIGNONE", "FROM base\nSTOPSIGNAL SIGNONE\n"),
        (2, "9x9", "FROM base\nCOPY --chmod=9x9 a /\n"),
        (2, "ADD", "FROM base\nCOPY https://example.com/a /\n"),
        (2, "checksum", "FROM base\nADD --checksum=sha256:1 a /\n"),
        (2, "root", "FROM base\nRUN --mount=target=/ true\n"),
        (
            2,
            "colour",
            "FROM base\nRUN --mount=target=/a,colour=red true\n",
        ),
        (2, "mine", "FROM base\nRUN --network=mine true\n"),
        (2, "soon", "FROM base\nHEALTHCHECK --interval=soon CMD x\n"),
        (
            3,
            "X: unset here",
            "FROM base\nRUN true\nENV A=\"${X:?unset here}\"\n",
        ),
    ] {
        let error = fails(text, &[]);
        let start = error.ranges.first().and_then(|range| range.start).unwrap();
        assert_eq!(start.line, line, "{text}: {error}");
        assert!(error.message.contains(word), "{text}: {error}");
    }
}

#[test]
fn a_stage_cannot_copy_from_later_ones_or_from_itself() {
    for from in ["two", "three"] {
        let text = format!("FROM base AS two\nCOPY --from={from} /a /\nFROM base AS three\n");
        let error = fails(&text, &[("target", "two")]);
        assert!(error.message.contains("must be defined before"), "{error}");
    }
}

#[test]
fn an_unknown_target_names_the_stages() {
    let error = fails(
        "FROM base AS one\nFROM base AS two\n",
        &[("target", "three")],
    );
    assert_eq!(
        error.message,
        "target stage \"three\" could not be found: the stages are one, two"
    );
}

#[test]
fn a_source_that_is_a_secret_is_refused_with_that_reason() {
    let options = [("secret-file:context:keys/db", "password")];
    for source in ["keys/db", "./keys/db", "/keys/db/part"] {
        let error = fails(&format!("FROM base\nCOPY {source} /\n"), &options);
        assert!(error.message.contains("the secret password"), "{source}");
    }
    for source in [".", "keys", "keys/*", "keys/db.pub", "--from=base keys/db"] {
        let text = format!("FROM base\nCOPY {source} /\n");
        assert!(run(request(&text, &options), &host()).is_ok(), "{source}");
    }
}

#[test]
fn a_source_that_the_ignore_file_excludes_is_named_with_the_line() {
    let with = |source: &str, ignore: &str| {
        let text = format!("FROM base\nCOPY {source} /\n");
        let ignore = (".dockerignore".to_owned(), ignore.into());
        let request = Request {
            ignore: Some(ignore),
            ..request(&text, &[])
        };
        run(request, &host())
    };
    let error = with("secret.txt", "a\n\n*.txt\n").unwrap_err();
    assert_eq!(
        error.message,
        "COPY secret.txt: not in the build context; line 3 of .dockerignore excludes it"
    );
    assert!(with("dir", "dir\n!dir/file\n").is_ok());
    assert!(with("dir", "dir\n!**/file\n").is_ok());
    assert!(with("dir", "*\n!other\n").is_err());
    assert!(with("*.txt", "*.txt\n").is_ok());

    let targets = with(".", "a\n!a/b\n").unwrap();
    let step = pb::Op::decode(targets[0].definition.def[1].clone()).unwrap();
    let Some(pb::op::Op::Source(source)) = step.op else {
        panic!("no source: {step:?}");
    };
    assert_eq!(source.attrs["local.excludepatterns"], r#"["a","!a/b"]"#);
}

#[test]
fn stages_that_nobody_needs_ask_for_nothing() {
    let text = "FROM missing AS unused\nRUN x\nFROM base\nRUN y\n";
    let targets = run(request(text, &[]), &host()).unwrap();
    assert_eq!(targets[0].definition.def.len(), 3);
}

#[test]
fn lines_of_the_file_lead_to_the_steps() {
    let text = "FROM base\nRUN one && \\\n  two\n";
    let targets = run(request(text, &[]), &host()).unwrap();
    let source = targets[0].definition.source.as_ref().unwrap();
    assert_eq!(source.infos[0].filename, "Dockerfile");
    assert_eq!(&source.infos[0].data[..], text.as_bytes());
    let mut lines: Vec<_> = source
        .locations
        .values()
        .map(|locations| {
            let range = &locations.locations[0].ranges[0];
            (range.start.unwrap().line, range.end.unwrap().line)
        })
        .collect();
    lines.sort_unstable();
    assert_eq!(lines, [(1, 1), (2, 3)]);
}
