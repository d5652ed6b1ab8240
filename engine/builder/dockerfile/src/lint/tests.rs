use super::*;
use crate::parse::parse;

/// Finds problems in a file whose base image sets `PATH` only. Each result is `line rule: detail`.
fn found(text: &str) -> Vec<String> {
    let ignore = Ignore::parse(".dockerignore", b"hidden\n").unwrap();
    let predefined = ["BUILDPLATFORM", "TARGETPLATFORM"].map(|name| (name, "linux/amd64"));
    let facts = Facts {
        images: BTreeMap::new(),
        predefined: predefined
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
            .into(),
        ignore: Some(&ignore),
    };
    let file = parse("Dockerfile", text).unwrap();
    let directive = file.directives.get("check").map(String::as_str);
    let settings = Settings::new(directive, None).unwrap();
    let line = |warning: &Warning| warning.ranges[0].start.unwrap().line;
    check(&file, &facts, &settings)
        .iter()
        .map(|warning| format!("{} {}: {}", line(warning), warning.rule, warning.detail))
        .collect()
}

/// Each file has one problem. The findings are those of dockerd 28.5 for the same files.
fn assert_found(cases: &[(&str, &str)]) {
    for (text, expected) in cases {
        assert_eq!(found(text), [*expected], "{text}");
    }
}

#[test]
fn problems_of_stages_and_letter_case_are_found() {
    assert_found(&[
        (
            "FROM i AS Build",
            "1 StageNameCasing: Stage name 'Build' should be lowercase",
        ),
        (
            "FROM i as b",
            "1 FromAsCasing: 'as' and 'FROM' keywords' casing do not match",
        ),
        (
            "from i AS b",
            "1 FromAsCasing: 'AS' and 'from' keywords' casing do not match",
        ),
        (
            "FROM i\nRun a",
            "2 ConsistentInstructionCasing: Command 'Run' should match the case of the command majority \
             (uppercase)",
        ),
        (
            "from i\nrun a\nRUN b",
            "3 ConsistentInstructionCasing: Command 'RUN' should match the case of the command majority \
             (lowercase)",
        ),
        (
            "FROM i AS a\nFROM i AS a",
            "2 DuplicateStageName: Duplicate stage name \"a\", stage names should be unique",
        ),
        (
            "FROM i AS context",
            "1 ReservedStageName: Stage name should not use the same name as reserved stage \"context\"",
        ),
        (
            "ARG yes\nFROM i$yse",
            "2 UndefinedArgInFrom: FROM argument 'yse' is not declared (did you mean yes?)",
        ),
        (
            "FROM ${p:-i}",
            "1 UndefinedArgInFrom: FROM argument 'p' is not declared",
        ),
        (
            "ARG TAG\nFROM i:${TAG}",
            "2 InvalidDefaultArgInFrom: Default value for ARG i:${TAG} results in empty or invalid base \
             image name",
        ),
        (
            "FROM --platform=$TARGETPLATFORM i",
            "1 RedundantTargetPlatform: Setting platform to predefined $TARGETPLATFORM in FROM is \
             redundant as this is the default behavior",
        ),
        (
            "FROM --platform=linux/amd64 i",
            "1 FromPlatformFlagConstDisallowed: FROM --platform flag should not use constant value \
             \"linux/amd64\"",
        ),
    ]);
}

#[test]
fn problems_of_instructions_are_found() {
    assert_found(&[
        (
            "FROM i\nRUN x \\\n  # comment\n\n y",
            "5 NoEmptyContinuation: Empty continuation line",
        ),
        (
            "FROM i\nCMD a b",
            "2 JSONArgsRecommended: JSON arguments recommended for CMD to prevent unintended behavior \
             related to OS signals",
        ),
        (
            "FROM i\nMAINTAINER x",
            "2 MaintainerDeprecated: Maintainer instruction is deprecated in favor of using label",
        ),
        (
            "FROM i\nWORKDIR a\nWORKDIR b",
            "2 WorkdirRelativePath: Relative workdir \"a\" can have unexpected results if the base image \
             changes",
        ),
        (
            "FROM i\nARG BINARIES=/b\nCOPY x ${BINARIE}/x",
            "3 UndefinedVar: Usage of undefined variable '$BINARIE' (did you mean $BINARIES?)",
        ),
        (
            "FROM i\nCOPY <<A <<'B' /x\n$a\nA\n$b\nB",
            "2 UndefinedVar: Usage of undefined variable '$a'",
        ),
        (
            "FROM i\nENV abc=1 d=$abc",
            "2 UndefinedVar: Usage of undefined variable '$abc'",
        ),
        (
            "FROM i\nCMD [\"a\"]\nCMD [\"b\"]",
            "2 MultipleInstructionsDisallowed: Multiple CMD instructions should not be used in the same \
             stage because only the last one will be used",
        ),
        (
            "FROM i\nLABEL a b",
            "2 LegacyKeyValueFormat: \"LABEL key=value\" should be used instead of legacy \"LABEL key \
             value\" format",
        ),
        (
            "FROM i\nENV SSH_KEY=1 KEYS=2 PUBLIC_KEY=3 AUTHOR=4",
            "2 SecretsUsedInArgOrEnv: Do not use ARG or ENV instructions for sensitive data (ENV \
             \"SSH_KEY\")",
        ),
        (
            "FROM i\nEXPOSE 80/TCP",
            "2 ExposeProtoCasing: Defined protocol '80/TCP' in EXPOSE instruction should be lowercase",
        ),
        (
            "FROM i\nEXPOSE 80:80",
            "2 ExposeInvalidFormat: EXPOSE instruction should not define an IP address or host-port \
             mapping, found '80:80'",
        ),
        (
            "# check=experimental=all\nFROM i\nADD hidden x http://host/hidden /",
            "3 CopyIgnoredFile: Attempting to Add file \"hidden\" that is excluded by .dockerignore",
        ),
        (
            "# check=experimental=all\n# x y\nARG a\nFROM i",
            "3 InvalidDefinitionDescription: Comment for ARG should follow the format: `# a <description>`",
        ),
    ]);
}

#[test]
fn sound_files_have_no_findings() {
    for text in [
        "FROM i AS a\nSHELL [\"/bin/sh\", \"-c\"]\nFROM a\nCMD a b",
        "FROM i AS a\nCMD [\"x\"]\nFROM a\nCMD [\"x\"]",
        "ARG g=1\nFROM i AS a\nARG g\nARG l\nENV y=$g p=$PATH\nFROM a\nENV q=$l r=$y",
        "FROM --platform=linux/amd64 i AS build-amd64\nFROM --platform=$BUILDPLATFORM i",
        "FROM i\nWORKDIR /a\nWORKDIR b",
        "FROM i\nRUN echo $x '$y'\nCMD [\"$z\"]\nONBUILD ENV a=$b",
        "ARG i=x\nFROM $i",
        "# check=skip=all\nFROM i\nCMD a",
        "# check=skip=JSONArgsRecommended, MaintainerDeprecated\nFROM i\nCMD a\nMAINTAINER x",
        "FROM i\nCOPY hidden /",
        "# check=experimental=all\nFROM i AS a\nFROM i\nCOPY --from=a hidden /",
        "# check=experimental=all\n# a the argument\nARG a\n# comment\n\nFROM i AS x",
    ] {
        assert_eq!(found(text), [""; 0], "{text}");
    }
}

#[test]
fn base_images_bring_variables_and_a_shell() {
    let file = parse("Dockerfile", "FROM i\nENV a=$LANG\nCMD x").unwrap();
    let image = ImageFacts {
        variables: ["LANG".to_owned()].into(),
        has_shell: true,
        wrong_platform: None,
    };
    let facts = Facts {
        images: [(0, image)].into(),
        ..Facts::default()
    };
    assert_eq!(check(&file, &facts, &Settings::default()), []);
    assert_eq!(
        check(&file, &Facts::default(), &Settings::default()).len(),
        2
    );
}

#[test]
fn settings_are_read_as_dockerd_reads_them() {
    let settings = |text| Settings::new(Some(text), None);
    for (text, message) in [
        ("foo=1", "invalid check option \"foo\""),
        ("skip", "invalid check option \"skip\""),
        ("error=maybe", "must be true or false"),
    ] {
        let error = settings(text).unwrap_err();
        assert!(error.message.starts_with("failed to parse check options: "));
        assert!(error.message.contains(message), "{error}");
    }

    // The build argument replaces the directive.
    let settings = Settings::new(Some("skip=all"), Some("error=true")).unwrap();
    let file = parse("Dockerfile", "FROM i\nMAINTAINER x\nCMD x\nCMD y").unwrap();
    let findings = check(&file, &Facts::default(), &settings);
    assert_eq!(
        error(&findings, &settings).unwrap().message,
        "lint violation found for rules: MaintainerDeprecated, JSONArgsRecommended, \
         MultipleInstructionsDisallowed"
    );
    assert_eq!(error(&findings, &Settings::default()), None);
    assert_eq!(error(&[], &settings), None);
}
