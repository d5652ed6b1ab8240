//! What a list of software covers (`attest:sbom`).

use super::*;
use crate::Sbom;

const FILE: &str = "\
ARG BUILDKIT_SBOM_SCAN_CONTEXT=true
FROM base AS tools
ARG BUILDKIT_SBOM_SCAN_STAGE=true
RUN a
FROM base AS other
RUN b
FROM base
COPY --from=tools /a /a
COPY --from=other /b /b
COPY c /c
";

fn sbom(options: &[(&str, &str)]) -> Option<Sbom> {
    let mut targets = run(request(FILE, options), &host()).unwrap();
    targets.remove(0).sbom
}

fn scanned(options: &[(&str, &str)]) -> Vec<String> {
    let Some(Sbom::Files(files)) = sbom(options) else {
        panic!("the builder does not make the list");
    };
    files.into_iter().map(|files| files.name).collect()
}

#[test]
fn the_file_chooses_what_the_list_covers() {
    assert!(sbom(&[]).is_none());
    assert!(sbom(&[("attest:sbom", "disabled=true")]).is_none());
    assert_eq!(
        scanned(&[("attest:sbom", "")]),
        ["sbom", "tools", "context"]
    );
    let only_target = [
        ("attest:sbom", "type=sbom"),
        ("build-arg:BUILDKIT_SBOM_SCAN_CONTEXT", "false"),
        ("build-arg:BUILDKIT_SBOM_SCAN_STAGE", "other"),
    ];
    assert_eq!(scanned(&only_target), ["sbom"]);
}

#[test]
fn a_generator_runs_as_in_buildkit() {
    let generated = sbom(&[("attest:sbom", "generator=full,type=sbom")]);
    let Some(Sbom::Generated(definition)) = generated else {
        panic!("no generator: {generated:?}");
    };
    let steps = definition
        .def
        .iter()
        .map(|step| pb::Op::decode(step.clone()).unwrap());
    let steps = steps.filter_map(|step| match step.op {
        Some(pb::op::Op::Exec(exec)) => Some(exec),
        _ => None,
    });
    let exec = steps.last().unwrap();
    let meta = exec.meta.unwrap();
    assert_eq!(meta.args, ["old", "x"]);
    assert_eq!(
        (meta.cwd.as_str(), meta.user.as_str()),
        ("/home/app", "app")
    );
    for variable in [
        "LANG=C",
        "BUILDKIT_SCAN_type=sbom",
        "BUILDKIT_SCAN_DESTINATION=/run/out/",
        "BUILDKIT_SCAN_SOURCE=/run/src/core/sbom",
        "BUILDKIT_SCAN_SOURCE_EXTRAS=/run/src/extras",
    ] {
        assert!(
            meta.env.iter().any(|known| known == variable),
            "{variable}: {:?}",
            meta.env
        );
    }
    let mounts: Vec<_> = exec
        .mounts
        .iter()
        .map(|mount| (mount.dest.as_str(), mount.readonly, mount.output))
        .collect();
    let expected = [
        ("/", false, -1),
        ("/run/out", false, 0),
        ("/tmp", false, -1),
        ("/run/src/core/sbom", true, -1),
        ("/run/src/extras/sbom-tools", true, -1),
        ("/run/src/extras/sbom-context", true, -1),
    ];
    assert_eq!(mounts, expected);

    let request = request(FILE, &[("attest:sbom", "generator=base")]);
    let error = run(request, &host()).unwrap_err();
    assert!(error.to_string().contains("has no command"), "{error}");
}
