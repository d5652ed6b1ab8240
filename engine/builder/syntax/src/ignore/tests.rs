use proptest::prelude::*;

use super::*;

fn ignore(text: &str) -> Ignore {
    Ignore::parse(".dockerignore", text.as_bytes()).unwrap()
}

#[test]
fn patterns_match_as_the_reference_says() {
    for (pattern, hidden, seen) in [
        ("a", "a a/b a/b/c", "b ab b/a"),
        ("/a/", "a a/b", "b/a"),
        ("./a//b/../c", "a/c a/c/d", "a/b a"),
        ("*", "a .b a/b", ""),
        (
            "*/temp*",
            "a/temp a/temp1 a/temporary.txt a/temp/b",
            "temp a/b/temp",
        ),
        ("*/*/temp*", "a/b/temp1", "a/temp"),
        ("temp?", "tempa tempb tempa/x", "temp tempab temp/"),
        ("**/*.go", "x.go a/x.go a/b/x.go a.go/b", "x.goo a/go"),
        ("**/a/b", "a/b x/a/b x/y/a/b/c", "a x/a/c xa/b"),
        ("a/**/b", "a/b a/x/b a/x/y/b a/x/b/c", "a/xb a"),
        ("a/**", "a/b a/b/c", "a b/a"),
        ("a**", "a ab a/b abc/d", "b/a"),
        ("**", "a a/b", ""),
        ("**a", "a b/a ba", "b"),
        ("**a*", "a b/a b/ab", "ba b"),
        ("[a-c]x", "ax cx", "dx -x"),
        ("[^a-c]x", "dx", "ax"),
        ("[[]id]", "[id] [id]/page", "i"),
        (r"\*a", "*a", "ba"),
        ("#a", "", "#a"),
        (" #a ", "#a", "a"),
        ("a b", "a b", "a"),
        ("a.b", "a.b", "acb"),
    ] {
        let ignore = ignore(pattern);
        let names = |text: &'static str| {
            let separator = if pattern == "a b" { ',' } else { ' ' };
            text.split(separator).filter(|name| !name.is_empty())
        };
        for path in names(hidden) {
            assert!(ignore.hides(path), "{pattern} must hide {path}");
        }
        for path in names(seen) {
            assert!(!ignore.hides(path), "{pattern} must not hide {path}");
        }
    }
}

#[test]
fn the_last_matching_line_wins() {
    let text = "\u{feff}# comment\r\n*\r\n!docker/*/Dockerfile\r\n\r\n  !/src  \r\nsrc/**/*.log\r\n!src/keep/d.log";
    let ignore = ignore(text);
    assert!(!ignore.hides("docker/web/Dockerfile"));
    assert!(!ignore.hides("src/a.go"));
    assert!(!ignore.hides("./src/keep/d.log"));
    assert!(ignore.hides("/src/deep/er/c.log"));
    assert_eq!(
        ignore.patterns(),
        [
            "*",
            "!docker/*/Dockerfile",
            "!src",
            "src/**/*.log",
            "!src/keep/d.log"
        ]
    );
}

#[test]
fn the_hiding_line_is_named() {
    let ignore = ignore("*.log\n/a/*\n!a/b/c\nx\n");
    let line = |path| ignore.hidden_by(path).map(|hidden| hidden.to_string());
    assert_eq!(
        line("./y.log").unwrap(),
        ".dockerignore excludes it in line 1: *.log"
    );
    assert_eq!(
        line("x/y").unwrap(),
        ".dockerignore excludes it in line 4: x"
    );
    // The exception shows a part of this folder.
    assert!(ignore.hides("a/b") && line("a/b").is_none());
    assert_eq!(line("a/b/c"), None);
    assert_eq!(line("."), None);
}

#[test]
fn malformed_lines_are_named() {
    for (text, message) in [
        (
            "a\n!",
            ".dockerignore: line 2: illegal exclusion pattern: \"!\" needs a path behind it",
        ),
        (
            "[a",
            ".dockerignore: line 1: syntax error in pattern \"[a\": a bracket is not closed",
        ),
    ] {
        let error = Ignore::parse(".dockerignore", text.as_bytes()).unwrap_err();
        assert_eq!(error.message, message);
        assert_eq!(error.ranges.len(), 1);
    }
}

proptest! {
    #![proptest_config(crate::quick())]

    #[test]
    fn no_file_breaks_the_matcher(text in r"[a*?/\[\]!^\\. \n-]{0,24}", path in "[a/.]{0,8}") {
        if let Ok(ignore) = Ignore::parse("x", text.as_bytes()) {
            prop_assert!(ignore.hides(&path) || ignore.hidden_by(&path).is_none());
        }
    }
}
