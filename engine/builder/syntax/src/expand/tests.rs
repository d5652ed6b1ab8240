use std::collections::BTreeMap;

use proptest::prelude::*;

use super::*;

fn variables() -> BTreeMap<String, String> {
    [
        ("A", "va"),
        ("E", ""),
        ("P", "/usr/local/lib/bin"),
        ("D", "1.2.3.1.2"),
    ]
    .map(|(name, value)| (name.to_owned(), value.to_owned()))
    .into()
}

/// Results that dockerd 28.5 has for the same texts.
#[test]
fn texts_have_dockerd_s_values() {
    let variables = variables();
    for (text, value) in [
        ("$A", "va"),
        ("${A}", "va"),
        ("$Ab", ""),
        ("${A}b", "vab"),
        ("${U:-d}", "d"),
        ("${U-d}", "d"),
        ("${E:-d}", "d"),
        ("${E-d}", ""),
        ("${A:+x}", "x"),
        ("${U:+x}", ""),
        ("${E:+x}", ""),
        ("${E+x}", "x"),
        ("${U+x}", ""),
        ("${U:-${A}}", "va"),
        (r#"${U:-"a b"}"#, "a b"),
        ("${U:-'$A'}", "$A"),
        ("${P#*/}", "usr/local/lib/bin"),
        ("${P##*/}", "bin"),
        ("${P%/*}", "/usr/local/lib"),
        ("${P%%/*}", ""),
        ("${P/usr/X}", "/X/local/lib/bin"),
        (r#"${P//\//-}"#, "-usr-local-lib-bin"),
        ("${P//usr/X/Y}", "/X/Y/local/lib/bin"),
        ("${P/l*l/X}", "/usr/Xib/bin"),
        ("${P//?/x}", "xxxxxxxxxxxxxxxxxx"),
        ("${P/usr/$A}", "/va/local/lib/bin"),
        (r#"${P/usr/\/}"#, r#"/\//local/lib/bin"#),
        (r#"${P/usr/\$}"#, r#"/\$/local/lib/bin"#),
        (r#"${P#\/usr}"#, "/local/lib/bin"),
        (r#"\$A"#, "$A"),
        (r#"\\$A"#, r#"\va"#),
        (r#"a\b"#, "ab"),
        (r#""a\b""#, r#"a\b"#),
        (r#""a\"b""#, r#"a"b"#),
        (r#""a\\b""#, r#"a\b"#),
        (r#"'a\b'"#, r#"a\b"#),
        (r#""'$A'""#, "'va'"),
        (r#"'"$A"'"#, r#""$A""#),
        (r#"a"b c"d"#, "ab cd"),
        ("$", "$"),
        ("$$", ""),
        ("$$A", "A"),
        ("$1", ""),
        ("$10", ""),
        ("${1}", ""),
        ("$?", ""),
        (r#""$ ""#, "$ "),
        ("${A}}", "va}"),
        (r#"\{A\}"#, "{A}"),
        ("${A-}", "va"),
        ("${U:-}", ""),
        (r#""$A$P""#, "va/usr/local/lib/bin"),
        ("é$A", "éva"),
        ("$Aé", ""),
        ("${P%l*}", "/usr/local/"),
        ("${P%%l*}", "/usr/"),
        ("${P#?}", "usr/local/lib/bin"),
        ("${P%?}", "/usr/local/lib/bi"),
        ("${P/$A/}", "/usr/local/lib/bin"),
        (r#"${P/\/usr/}"#, "/local/lib/bin"),
        ("${P//[a-z]/x}", "/usr/local/lib/bin"),
        (r#"${D//./\.}"#, r#"1\.2\.3\.1\.2"#),
        (r#"${D//./\\}"#, r#"1\\2\\3\\1\\2"#),
        ("${D%.*}", "1.2.3.1"),
        ("${D/1.2/$1}", ".3.1.2"),
        (r#"${D/1.2/"a b"}"#, "a b.3.1.2"),
        (r#""${U:-x y}""#, "x y"),
        (r#""${U:-'x y'}""#, "x y"),
        (r#""${D#"1."}""#, "2.3.1.2"),
        (r#"${U:-\}}"#, "}"),
        (r#"${U:-a\b}"#, "ab"),
        (r#""${U:-a\b}""#, "ab"),
        (r#"${U:-a\\b}"#, r#"a\b"#),
        ("${U:-a}b}", "ab}"),
        (r#"a\ b"#, "a b"),
        (r#""a` b""#, "a` b"),
        ("`$A`", "`va`"),
        ("~", "~"),
        ("${A:-}x", "vax"),
        ("${P/local/}", "/usr//lib/bin"),
        ("${P///}", "/usr/local/lib/bin"),
        ("${P//a/}", "/usr/locl/lib/bin"),
        (r#"${P/#\/usr/X}"#, "/usr/local/lib/bin"),
        ("${P/%bin/X}", "/usr/local/lib/bin"),
        ("${A:?no}", "va"),
        ("${A?no}", "va"),
        ("$(A)", "$(A)"),
        ("${P#*l}", "ocal/lib/bin"),
        ("${P##*l}", "ib/bin"),
        ("${P%l*l}", "/usr/local/lib/bin"),
        ("${P%%l*l}", "/usr/local/lib/bin"),
        (r#"${P%\/local}"#, "/usr/local/lib/bin"),
        ("${A%$A}", ""),
        (r#"${A%%"$A"}"#, ""),
        // Dockerd refuses these escapes.
        (r"${D#1\.}", "2.3.1.2"),
        (r"${D#\1}", ".2.3.1.2"),
    ] {
        let expanded = expand(text, &variables, '\\').unwrap();
        assert_eq!(expanded.text, value, "{text}");
    }
}

#[test]
fn errors_have_dockerd_s_words() {
    let variables = variables();
    for (text, reason) in [
        ("${A", "syntax error: missing '}'"),
        ("${A=x}", "unsupported modifier (=) in substitution"),
        ("${A:=x}", "unsupported modifier (:=) in substitution"),
        ("${A:1}", "unsupported modifier (:1) in substitution"),
        ("${A:1:2}", "unsupported modifier (:1) in substitution"),
        ("${#A}", "unsupported modifier (A) in substitution"),
        ("${A^^}", "unsupported modifier (^) in substitution"),
        ("${A,,}", "unsupported modifier (,) in substitution"),
        ("${U:?no}", "U: no"),
        ("${U?no}", "U: no"),
        ("${U:?}", "U: is not allowed to be unset"),
        ("${U?}", "U: is not allowed to be unset"),
        ("${E:?}", "E: is not allowed to be empty"),
        ("${}", "syntax error: bad substitution"),
        ("${", "syntax error: missing '}'"),
        ("${A:-", "syntax error: missing '}'"),
        ("${A:", "syntax error: missing '}'"),
        ("${A/x", "syntax error: missing '/' in ${}"),
        ("${A/x/", "syntax error: missing '}'"),
        ("${:x}", "syntax error: bad substitution"),
        ("${{A}", "syntax error: bad substitution"),
        (
            r#""a"#,
            "unexpected end of statement while looking for matching double-quote",
        ),
        (
            "'a",
            "unexpected end of statement while looking for matching single-quote",
        ),
    ] {
        let error = expand(text, &variables, '\\').unwrap_err();
        assert_eq!(
            error.message,
            format!("failed to process {text:?}: {reason}")
        );
    }
}

#[test]
fn values_split_into_words_only_without_quotes() {
    let variables = BTreeMap::from([("V".to_owned(), "80 81".to_owned())]);
    let words = |text| expand(text, &variables, '\\').unwrap().words;
    assert_eq!(words("$V/udp x"), ["80", "81/udp", "x"]);
    assert_eq!(words("\"$V\" '' a\\ b"), ["80 81", "", "a b"]);
    assert!(words(" ${U} ").is_empty());
}

#[test]
fn names_are_told_apart_by_whether_they_have_a_value() {
    let expanded = expand("$A ${U} ${U2:-$P} '$Q'", &variables(), '\\').unwrap();
    assert_eq!(Vec::from_iter(expanded.used), ["A", "P"]);
    assert_eq!(Vec::from_iter(expanded.unset), ["U", "U2"]);
}

#[test]
fn the_escape_character_of_windows_files_works() {
    let text = |text| expand(text, &variables(), '`').unwrap().text;
    assert_eq!(text(r"C:\dir\$A `$A"), r"C:\dir\va $A");
}

#[test]
fn here_documents_keep_their_quotes() {
    let text = |text| expand_heredoc(text, &variables()).unwrap().text;
    assert_eq!(
        text("it's \"$A\"\n'${U:-x}' \\$A\n"),
        "it's \"va\"\n'x' $A\n"
    );
}

#[test]
fn deep_nesting_is_refused() {
    let text = format!("{}x{}", "${U:-".repeat(5000), "}".repeat(5000));
    let error = expand(&text, &variables(), '\\').unwrap_err();
    assert!(error.message.contains("nested substitutions"), "{error}");
}

proptest! {
    #![proptest_config(crate::quick())]

    #[test]
    fn no_text_breaks_the_expansion(text in r#"[$\{}:+\-?/#%*'"\\` AUPé\n]{0,24}"#) {
        let _ = expand(&text, &variables(), '\\');
        let _ = expand_heredoc(&text, &variables());
        let _ = shell_words(&text);
    }

    #[test]
    fn texts_in_single_quotes_stay(text in "[^']{0,20}") {
        let expanded = expand(&format!("'{text}'"), &variables(), '\\').unwrap();
        prop_assert_eq!(&expanded.text, &text);
        prop_assert_eq!(expanded.words, [text]);
    }
}
