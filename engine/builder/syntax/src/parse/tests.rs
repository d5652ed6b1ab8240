use proptest::prelude::*;

use super::*;
use crate::ast::{Command, Copy, Healthcheck, Heredoc, Mount, Pair, Run};

/// Returns the instructions below `FROM i`.
fn parsed(text: &str) -> Vec<Instruction> {
    let file = parse("Dockerfile", format!("FROM i\n{text}")).unwrap();
    file.instructions[1..].to_vec()
}

fn kind(text: &str) -> Kind {
    let mut found = parsed(text);
    assert_eq!(found.len(), 1, "{text}");
    found.remove(0).kind
}

fn error(text: &str) -> String {
    parse("Dockerfile", text).unwrap_err().message
}

fn pair(name: &str, value: &str) -> Pair {
    Pair {
        name: name.to_owned(),
        value: Some(value.to_owned()),
    }
}

fn words(text: &str) -> Vec<String> {
    text.split(' ').map(str::to_owned).collect()
}

fn list(text: &str) -> Command {
    Command::List(words(text))
}

fn shell(text: &str) -> Command {
    Command::Shell(text.to_owned())
}

fn heredoc(name: &str, text: &str) -> Heredoc {
    Heredoc {
        name: name.to_owned(),
        text: text.to_owned(),
        expands: true,
        descriptor: 0,
    }
}

#[test]
fn every_instruction_is_read() {
    let arg = Pair {
        name: "a".to_owned(),
        value: None,
    };
    let env = |pairs: &[Pair], is_old_form| Kind::Env {
        pairs: pairs.to_vec(),
        is_old_form,
    };
    for (text, expected) in [
        (
            "ARG a b=2 c='x y'",
            Kind::Arg(vec![arg, pair("b", "2"), pair("c", "'x y'")]),
        ),
        (
            "ENV a=b=c d=\"x y\" e=\\ f",
            env(
                &[pair("a", "b=c"), pair("d", "\"x y\""), pair("e", "\\ f")],
                false,
            ),
        ),
        ("ENV a  b  c=d", env(&[pair("a", "b  c=d")], true)),
        (
            "LABEL \"a b\"=c d=",
            Kind::Label {
                pairs: vec![pair("\"a b\"", "c"), pair("d", "")],
                is_old_form: false,
            },
        ),
        ("CMD [\"a\", \"b\"]", Kind::Cmd(list("a b"))),
        ("CMD ['a']", Kind::Cmd(shell("['a']"))),
        ("CMD", Kind::Cmd(shell(""))),
        ("ENTRYPOINT a  b", Kind::Entrypoint(shell("a  b"))),
        ("SHELL [\"sh\", \"-c\"]", Kind::Shell(words("sh -c"))),
        ("WORKDIR /a b", Kind::Workdir("/a b".to_owned())),
        ("USER a:b", Kind::User("a:b".to_owned())),
        ("VOLUME /a  /b", Kind::Volume(words("/a /b"))),
        ("VOLUME [\"/a\", \"/b\"]", Kind::Volume(words("/a /b"))),
        ("EXPOSE 80 81-82/udp", Kind::Expose(words("80 81-82/udp"))),
        ("STOPSIGNAL SIGINT", Kind::StopSignal("SIGINT".to_owned())),
        ("MAINTAINER A <a@b>", Kind::Maintainer("A <a@b>".to_owned())),
        ("HEALTHCHECK NONE", Kind::Healthcheck(Healthcheck::None)),
        (
            "HEALTHCHECK --interval=1m --timeout=2s --start-period=3s --start-interval=4s --retries=5 CMD a b",
            Kind::Healthcheck(Healthcheck::Command {
                command: shell("a b"),
                options: [
                    ("interval", "1m"),
                    ("timeout", "2s"),
                    ("start-period", "3s"),
                    ("start-interval", "4s"),
                    ("retries", "5"),
                ]
                .map(|(name, value)| (name.to_owned(), value.to_owned()))
                .into(),
            }),
        ),
    ] {
        assert_eq!(kind(text), expected, "{text}");
    }
}

#[test]
fn every_flag_is_read() {
    let copy = Copy {
        sources: words("a b"),
        target: "/c".to_owned(),
        ..Copy::default()
    };
    let text =
        "COPY --from=x --chown=1:2 --chmod=u+x --link --parents --exclude=*.a --exclude=b a b /c";
    assert_eq!(
        kind(text),
        Kind::Copy(Copy {
            from: Some("x".to_owned()),
            owner: Some("1:2".to_owned()),
            mode: Some("u+x".to_owned()),
            link: true,
            parents: true,
            exclude: words("*.a b"),
            ..copy.clone()
        })
    );
    let text = "ADD --chown=1 --chmod=644 --link=false --exclude=x --checksum=sha256:0 --keep-git-dir=true \
                --unpack=false [\"a\", \"b\", \"/c\"]";
    assert_eq!(
        kind(text),
        Kind::Add(Copy {
            owner: Some("1".to_owned()),
            mode: Some("644".to_owned()),
            exclude: words("x"),
            checksum: Some("sha256:0".to_owned()),
            keep_git_dir: true,
            unpack: Some(false),
            ..copy
        })
    );

    let text = "RUN --mount=type=cache,target=/a,ro --mount=type=ssh --network=none --security=insecure \
                --device=gpu make --jobs";
    let ro = Pair {
        name: "ro".to_owned(),
        value: None,
    };
    assert_eq!(
        kind(text),
        Kind::Run(Run {
            command: shell("make --jobs"),
            heredocs: Vec::new(),
            mounts: vec![
                Mount {
                    options: vec![pair("type", "cache"), pair("target", "/a"), ro]
                },
                Mount {
                    options: vec![pair("type", "ssh")]
                },
            ],
            network: Some("none".to_owned()),
            security: Some("insecure".to_owned()),
            devices: words("gpu"),
        })
    );

    let file = parse("Dockerfile", "FROM --platform=$BUILDPLATFORM i:1 AS Base\n").unwrap();
    assert_eq!(
        file.instructions[0].kind,
        Kind::From {
            image: "i:1".to_owned(),
            name: Some("base".to_owned()),
            platform: Some("$BUILDPLATFORM".to_owned()),
        }
    );
}

#[test]
fn here_documents_are_read() {
    let text = "COPY <<A <<-\"B\" x /y\n\t1 $v\nA\n\t\t2\n\tB\nUSER u";
    let found = parsed(text);
    let Kind::Copy(copy) = &found[0].kind else {
        panic!("{found:?}");
    };
    let second = Heredoc {
        expands: false,
        ..heredoc("B", "2\n")
    };
    assert_eq!(copy.heredocs, [heredoc("A", "\t1 $v\n"), second]);
    assert_eq!(
        (copy.sources.as_slice(), copy.target.as_str()),
        (["x".to_owned()].as_slice(), "/y")
    );
    assert_eq!((found[0].lines, found[1].lines), ((2, 6), (7, 7)));

    let Kind::Run(run) = kind("RUN --mount=type=ssh cat 3<<EOF && x <<'E F'\na\n\nEOF\nE F") else {
        panic!();
    };
    assert_eq!(run.command, shell("cat 3<<EOF && x <<'E F'"));
    let first = Heredoc {
        descriptor: 3,
        ..heredoc("EOF", "a\n\n")
    };
    let second = Heredoc {
        expands: false,
        ..heredoc("E F", "")
    };
    assert_eq!(run.heredocs, [first, second]);

    // These are no here-documents.
    for text in [
        "RUN cat <<<x",
        "RUN [\"a\", \"<<EOF\"]",
        "CMD cat <<EOF",
        "RUN echo $((1<<2))",
    ] {
        assert_eq!(parsed(text).len(), 1, "{text}");
    }
}

#[test]
fn triggers_hold_their_here_documents() {
    let Kind::OnBuild(trigger) = kind("ONBUILD RUN <<EOF\na\nEOF") else {
        panic!();
    };
    assert_eq!(trigger.original, "RUN <<EOF\na\nEOF");
    let read = parse_trigger(&trigger.original).unwrap();
    assert_eq!(read.kind, trigger.kind);

    for text in ["FROM x", "ONBUILD RUN x", "", "RUN a\nRUN b", "nonsense"] {
        assert!(parse_trigger(text).is_err(), "{text}");
    }
}

#[test]
fn directives_are_read() {
    let file = parse(
        "Dockerfile",
        "#!/bin/x\n# Syntax = a/b:1 \n#escape=`\n# check=skip=all\nFROM i\nRUN a `\n b",
    )
    .unwrap();
    let directives = [("check", "skip=all"), ("escape", "`"), ("syntax", "a/b:1")];
    assert_eq!(
        file.directives,
        directives
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into()
    );
    assert_eq!(file.instructions[1].original, "RUN a  b");
    // Behind a comment, it is a comment, too.
    let file = parse("Dockerfile", "# hello\n# escape=`\nFROM i").unwrap();
    assert_eq!(file.escape, '\\');

    for text in [
        "# syntax=a/b\n",
        "// syntax=a/b\n// x",
        "{\"syntax\": \"a/b\", \"x\": 1}",
    ] {
        assert_eq!(
            find_directive(text, "syntax").unwrap().value,
            "a/b",
            "{text}"
        );
    }
    assert_eq!(find_directive("FROM i\n# syntax=a/b", "syntax"), None);
}

#[test]
fn lines_and_comments_belong_to_their_instructions() {
    let text = "# other\n\n# one\n#  two\nFROM i\nRUN a \\\n\n  # inside\n  b \\ \t\n  c\n\nRUN d\\\\\nRUN e";
    let file = parse("Dockerfile", text).unwrap();
    let lines: Vec<_> = file.instructions.iter().map(|found| found.lines).collect();
    assert_eq!(lines, [(5, 5), (6, 10), (12, 12), (13, 13)]);
    assert_eq!(file.instructions[0].comments, ["one", "two"]);
    assert_eq!(file.instructions[1].original, "RUN a   b   c");
    assert!(file.instructions[1].has_empty_line && !file.instructions[2].has_empty_line);
}

fn assert_errors(cases: &[(&str, &str)]) {
    for (text, reason) in cases {
        assert_eq!(
            error(&format!("FROM i\n{text}")),
            format!("dockerfile parse error on line 2: {reason}")
        );
    }
}

#[test]
fn errors_name_the_line_and_the_remedy() {
    assert_errors(&[
        ("FRUM x", "unknown instruction: FRUM (did you mean FROM?)"),
        ("ENVIROMENT a=b", "unknown instruction: ENVIROMENT"),
        (
            "COPY --form=x a b",
            "unknown flag: --form (did you mean --from?)",
        ),
        ("CMD --foo a", "unknown flag: --foo"),
        ("COPY --from a b", "missing a value on flag: --from"),
        (
            "COPY --link=maybe a b",
            "expecting boolean value for flag --link, not: maybe",
        ),
        (
            "COPY --from=a --from=b a b",
            "duplicate flag specified: --from",
        ),
        (
            "COPY a",
            "COPY requires at least two arguments, but only one was provided. Destination could not be determined",
        ),
        (
            "RUN [\"a\", 1]",
            "when using JSON array syntax, arrays must be comprised of strings only: put 1 into double quotes",
        ),
        ("SHELL a", "SHELL requires the arguments to be in JSON form"),
        ("SHELL []", "SHELL requires at least one argument"),
    ]);
}

#[test]
fn wrong_arguments_are_named() {
    assert_errors(&[
        ("HEALTHCHECK", "HEALTHCHECK requires at least one argument"),
        (
            "HEALTHCHECK x",
            "Unknown type \"X\" in HEALTHCHECK (try CMD)",
        ),
        ("HEALTHCHECK NONE a", "HEALTHCHECK NONE takes no arguments"),
        ("HEALTHCHECK CMD", "Missing command after HEALTHCHECK CMD"),
        (
            "HEALTHCHECK --interval=x CMD a",
            "time: invalid duration \"x\"",
        ),
        (
            "HEALTHCHECK --timeout=1us CMD a",
            "Interval \"timeout\" cannot be less than 1ms",
        ),
        (
            "HEALTHCHECK --retries=-1 CMD a",
            "--retries cannot be negative (-1)",
        ),
        ("ONBUILD", "ONBUILD requires at least one argument"),
        (
            "ONBUILD ONBUILD RUN a",
            "Chaining ONBUILD via `ONBUILD ONBUILD` isn't allowed",
        ),
        ("ONBUILD FROM a", "FROM isn't allowed as an ONBUILD trigger"),
        ("ARG", "ARG requires at least one argument"),
        ("ARG =a", "ARG names can not be blank"),
        ("ENV =a", "ENV names can not be blank"),
        ("ENV a", "ENV must have two arguments"),
        (
            "ENV a=1 b",
            "Syntax error - can't find = in \"b\". Must be of the form: name=value",
        ),
        ("FROM a b", "FROM requires either one or three arguments"),
        (
            "FROM a AS 1",
            "invalid name for build stage: \"1\", name can't start with a number or contain symbols",
        ),
        (
            "COPY a <<E\nE",
            "COPY cannot accept a heredoc as a destination",
        ),
        ("WORKDIR", "WORKDIR requires exactly one argument"),
        (
            "VOLUME [\"\"]",
            "VOLUME specified can not be an empty string",
        ),
        ("VOLUME []", "VOLUME requires at least one argument"),
        ("EXPOSE", "EXPOSE requires at least one argument"),
        (
            "RUN <<EOF\nx",
            "unterminated heredoc: no line after line 2 is \"EOF\" alone",
        ),
        (
            "RUN <<EOF\nx\n  EOF ",
            "unterminated heredoc: line 4 has blanks around \"EOF\", which must stand alone",
        ),
    ]);
}

#[test]
fn broken_lists_are_refused_where_they_can_mean_nothing_else() {
    for (text, reason) in [
        ("COPY [\"a\" \"/b\"]", "a comma is missing"),
        ("COPY ['a', '/b']", "double quotes"),
        ("VOLUME ['/b']", "double quotes"),
        ("RUN [\"a\", \"b\",]", "JSON"),
    ] {
        let message = error(&format!("FROM i\n{text}"));
        assert!(
            message.contains("on line 2") && message.contains(reason),
            "{message}"
        );
    }
    // Commands of a shell, and names with brackets.
    for text in [
        "RUN [ \"a\" = \"b\" ] || c",
        "RUN [ -f x ]",
        "COPY [ab] /x",
        "COPY [[]a]/b c[d] /x",
    ] {
        assert_eq!(parsed(text).len(), 1, "{text}");
    }
}

#[test]
fn files_without_a_stage_are_refused() {
    for (text, message) in [
        (
            "",
            "Dockerfile is empty: a Dockerfile needs at least a FROM instruction",
        ),
        (
            "# only\n\n",
            "Dockerfile is empty: a Dockerfile needs at least a FROM instruction",
        ),
        (
            "ARG a\nRUN a",
            "dockerfile parse error on line 2: no build stage in current context: RUN must come after FROM",
        ),
        (
            "# escape=x\nFROM i",
            "dockerfile parse error on line 1: invalid escape token 'x' does not match ` or \\",
        ),
        (
            "# syntax=a\n# syntax=b\nFROM i",
            "dockerfile parse error on line 2: only one syntax parser directive can be used",
        ),
    ] {
        assert_eq!(error(text), message);
    }
    let error = parse("sub/prod.Dockerfile", "FROM").unwrap_err();
    assert!(
        error
            .message
            .starts_with("sub/prod.Dockerfile: dockerfile parse error on line 1: ")
    );
}

#[test]
fn a_here_document_that_does_not_begin_is_named() {
    for text in [
        "RUN cat<<EOF\nhello\nEOF",
        "RUN cat <<EOF # don't\nhello\nEOF",
    ] {
        let message = error(&format!("FROM i\n{text}"));
        assert!(
            message.contains("on line 3: unknown instruction: hello"),
            "{message}"
        );
        assert!(
            message.contains("<< in line 2 begins no here-document"),
            "{message}"
        );
    }
}

/// A file with most forms, and the same instructions as other editors save them.
const CLEAN: &str = "ARG v=1\nFROM i AS b\nENV a=\"x y\" b=2\nRUN one && two three\nCOPY <<E x /t\nl 1\n\nl 2\nE\nCMD [\"a\", \"b\"]\n";

fn kinds(text: impl AsRef<[u8]>) -> Vec<Kind> {
    let file = parse("Dockerfile", text).unwrap();
    file.instructions
        .into_iter()
        .map(|found| found.kind)
        .collect()
}

#[test]
fn files_as_people_save_them_are_read() {
    let clean = kinds(CLEAN);
    for text in [
        CLEAN.replace('\n', "\r\n"),
        format!("\u{feff}{CLEAN}"),
        CLEAN.trim_end().to_owned(),
        CLEAN.replace('\n', "\r"),
        CLEAN
            .replace("RUN one", "\t run \t\\  \t\n\n # c\n one")
            .replace("CMD ", "cmd\t"),
        CLEAN.replace("RUN one", "RUN \\\r\n\r\none"),
    ] {
        assert_eq!(kinds(&text), clean, "{text:?}");
    }
    // A file with the line ends of Unix may hold a text with those of Windows.
    let Kind::Copy(copy) = kind("COPY <<E /x\na\r\nE") else {
        panic!()
    };
    assert_eq!(copy.heredocs[0].text, "a\r\n");
}

#[test]
fn only_a_mark_selects_another_encoding() {
    let wide = |begin: &[u8], bytes: fn(u16) -> [u8; 2]| {
        [
            begin,
            &CLEAN.encode_utf16().flat_map(bytes).collect::<Vec<_>>(),
        ]
        .concat()
    };
    for bytes in [
        wide(b"\xff\xfe", u16::to_le_bytes),
        wide(b"\xfe\xff", u16::to_be_bytes),
    ] {
        assert_eq!(kinds(bytes), kinds(CLEAN));
    }
    let error = parse("Dockerfile", wide(b"", u16::to_le_bytes)).unwrap_err();
    assert_eq!(
        error.message,
        "Dockerfile: the file contains a NUL; save it as UTF-8"
    );
    assert!(parse("Dockerfile", b"# caf\xe9\nFROM i").is_ok());
    assert!(parse("Dockerfile", b"# a\rFROM i\rRUN caf\xe9").is_err());
}

proptest! {
    #![proptest_config(crate::quick())]

    #[test]
    fn no_bytes_break_the_parser(bytes in proptest::collection::vec(any::<u8>(), 0..60)) {
        let _ = parse("Dockerfile", bytes);
    }

    #[test]
    fn no_text_breaks_the_parser(
        lines in proptest::collection::vec((0..instruction::NAMES.len(), r#"[ a<E"'\[\],=$\\{}#\t-]{0,16}"#), 0..6),
    ) {
        let lines = lines.iter().map(|(name, rest)| format!("{} {rest}\n", instruction::NAMES[*name]));
        let text = format!("FROM i\n{}", lines.collect::<String>());
        if let Ok(file) = parse("Dockerfile", &text) {
            let last = u32::try_from(text.lines().count()).unwrap();
            let lines: Vec<_> = file.instructions.iter().map(|found| found.lines).collect();
            prop_assert!(lines.iter().all(|(first, end)| first <= end && *end <= last));
            prop_assert!(lines.windows(2).all(|pair| pair[0].1 < pair[1].0));
        }
    }

    /// Where the line of an instruction is broken does not matter, nor do comments between.
    #[test]
    fn broken_lines_read_as_one(
        words in proptest::collection::vec("[a-z0-9=\"/.-]{1,6}", 1..6),
        breaks in proptest::collection::vec(0..4_usize, 6),
    ) {
        let mut broken = "RUN".to_owned();
        for (word, kind) in words.iter().zip(breaks) {
            broken.push_str([" ", " \\\n", " \\ \t\r\n# c \\\r\n", " \\\n\n \t#\n"][kind]);
            broken.push_str(word);
        }
        let whole = format!("RUN {}", words.join(" "));
        if !whole.starts_with("RUN --") {
            prop_assert_eq!(kind(&broken), kind(&whole));
        }
    }
}

#[test]
fn a_blank_may_follow_the_mark_of_a_heredoc() {
    for text in [
        "RUN cat << A > /a\n1\nA",
        "RUN echo $(( (1 << (B+1)) | (1 << C) )); cat <<- A\n\t1\nA",
    ] {
        let Kind::Run(run) = kind(text) else {
            panic!("{text}");
        };
        assert_eq!(run.heredocs, [heredoc("A", "1\n")]);
    }
    let Kind::Copy(copy) = kind("COPY << A /a\n1\nA") else {
        panic!("no COPY");
    };
    assert_eq!((copy.sources.len(), copy.heredocs.len()), (0, 1));
}
