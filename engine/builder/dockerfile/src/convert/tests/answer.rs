//! Answers to `docker build --call`, as BuildKit gives them.

use serde_json::Value;

use super::*;

const FILE: &str = "\
# Base of all.
ARG BASE=base
# one is the first
FROM ${BASE} AS one
# WHAT to do
ARG WHAT=\"x y\"
RUN --mount=type=secret,id=tok,required --mount=type=ssh --mount=type=secret,id=opt true
FROM --platform=linux/amd64 one
ARG UNDOC
cmd echo hi
MAINTAINER x
";

fn ask(text: &str, question: &str) -> (Value, String) {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    let request = request(text, &[("requestid", question)]);
    let Outcome::Answer(answer) = runtime.block_on(convert(request, &host())).unwrap() else {
        panic!("no answer to {question}");
    };
    let text = String::from_utf8(answer["result.txt"].clone()).unwrap();
    (
        serde_json::from_slice(&answer["result.json"]).unwrap(),
        text,
    )
}

#[test]
fn the_outline_lists_what_the_target_can_use() {
    let (json, text) = ask(FILE, "frontend.outline");
    let expected = "\
BUILD ARG   VALUE   DESCRIPTION
BASE        base    
WHAT        x y     to do
UNDOC               

SECRET   REQUIRED
tok      true
opt      

SSH       REQUIRED
default   

";
    assert_eq!(text, expected);
    assert_eq!(json["args"][1]["location"]["ranges"][0]["start"]["line"], 6);
    assert_eq!(json["secrets"][0]["required"], true);
    assert_eq!(json["ssh"][0]["name"], "default");
}

#[test]
fn the_outline_names_its_target() {
    let (json, text) = ask("# app is ours\nFROM base AS app\n", "frontend.outline");
    assert_eq!(text, "TARGET:      app\nDESCRIPTION: is ours\n\n");
    assert_eq!(json["name"], "app");
}

#[test]
fn the_targets_are_the_stages() {
    let (json, text) = ask(FILE, "frontend.targets");
    let expected = "\
TARGET    DESCRIPTION
one       is the first
(default) 
";
    assert_eq!(text, expected);
    assert_eq!(json["targets"][0]["base"], "${BASE}");
    assert_eq!(json["targets"][1]["platform"], "linux/amd64");
    assert_eq!(json["targets"][1]["default"], true);
}

#[test]
fn the_checks_cover_all_stages_and_tell_the_error() {
    let (json, text) = ask(FILE, "frontend.lint");
    let rules: Vec<_> = json["warnings"]
        .as_array()
        .unwrap()
        .iter()
        .map(|warning| warning["ruleName"].as_str().unwrap())
        .collect();
    for rule in [
        "FromPlatformFlagConstDisallowed",
        "ConsistentInstructionCasing",
        "JSONArgsRecommended",
        "MaintainerDeprecated",
    ] {
        assert!(rules.contains(&rule), "{rule}: {rules:?}");
    }
    let excerpt = "\
WARNING: MaintainerDeprecated - https://docs.docker.com/go/dockerfile/rule/maintainer-deprecated/
Maintainer instruction is deprecated in favor of using label
Dockerfile:11
--------------------
   9 |     ARG UNDOC
  10 |     cmd echo hi
  11 | >>> MAINTAINER x
  12 |     
--------------------
";
    assert!(text.contains(excerpt), "{text}");

    let (json, _) = ask("FROM base\nBOGUS x\n", "frontend.lint");
    let error = json["buildError"]["message"].as_str().unwrap();
    assert!(error.contains("BOGUS"), "{error}");
    assert_eq!(
        json["buildError"]["location"]["ranges"][0]["start"]["line"],
        2
    );
}

#[test]
fn unused_stages_have_no_unknown_variables() {
    let text = "FROM missing AS unused\nWORKDIR $HOME_OF_IMAGE\nFROM base\nWORKDIR /a$NONE\n";
    let details = findings(text, &[]);
    assert_eq!(details.len(), 1, "{details:?}");
    assert!(details[0].contains("$NONE"), "{details:?}");
}

#[test]
fn unused_stages_cannot_fail_a_build_by_checks() {
    let text = |last: &str| {
        format!("# check=error=true\nFROM base AS unused\nCMD a\nLABEL a b\nFROM base\n{last}\n")
    };
    assert!(run(request(&text("CMD [\"a\"]"), &[]), &host()).is_ok());
    let error = run(request(&text("CMD a"), &[]), &host()).unwrap_err();
    assert!(error.message.contains("JSONArgsRecommended"), "{error}");
}

#[test]
fn questions_are_described_and_others_refused() {
    let (json, text) = ask("", "frontend.subrequests.describe");
    assert_eq!(json.as_array().unwrap().len(), 4);
    assert!(
        text.starts_with("NAME                 VERSION DESCRIPTION\n"),
        "{text}"
    );
    let error = run(request(FILE, &[("requestid", "frontend.dance")]), &host()).unwrap_err();
    assert!(error.message.contains("frontend.dance"), "{error}");
}

/// Returns the findings that a build shows, whether it succeeds or not.
fn findings(text: &str, options: &[(&str, &str)]) -> Vec<String> {
    let host = host();
    drop(run(request(text, options), &host));
    let warnings = host.warnings.into_inner();
    warnings.into_iter().map(|warning| warning.detail).collect()
}

#[test]
fn a_failed_build_shows_its_findings() {
    for text in [
        "# check=error=true\nFROM base as one\n",
        "FROM missing as one\n",
    ] {
        assert_eq!(
            findings(text, &[]),
            ["'as' and 'FROM' keywords' casing do not match"]
        );
    }
}

#[test]
fn a_base_image_for_another_platform_is_a_finding() {
    let text = "FROM base AS one\nFROM one\n";
    assert!(findings(text, &[("platform", "linux/amd64")]).is_empty());
    let found = findings(text, &[("platform", "linux/arm64")]);
    assert_eq!(found.len(), 1, "{found:?}");
    assert!(
        found[0].contains(r#""linux/amd64", expected "linux/arm64""#),
        "{found:?}"
    );
}
