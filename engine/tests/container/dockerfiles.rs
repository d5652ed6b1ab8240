//! Dockerfiles from the text to the files of the image.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use shoal_build::frontend;
use shoal_build::gateway::RUN_IMAGE;
use shoal_build::progress::Progress;
use shoal_build::solver::policy::Policies;
use shoal_build::{BuildError, Job};
use shoal_buildkit::pb;
use shoal_engine::Engine;
use shoal_image::Digest;
use tokio_util::sync::CancellationToken;

use super::harness::Host;

const FILE: &str = "\
FROM bb AS build
ARG WHO=you
WORKDIR /src
COPY greeting ./
RUN --mount=type=cache,target=cache <<END
echo \"$(cat greeting) $WHO\" > out
echo kept >> cache/file
cat cache/file >> out
END
FROM bb
COPY --from=build --chown=7:8 --chmod=600 /src/out /text
COPY --link greeting /linked/
USER 77
RUN id -u > /tmp/user
";

/// Returns a graph whose result is one file.
fn file(name: &str, text: &str) -> pb::Definition {
    let file = pb::Op {
        op: Some(pb::op::Op::File(pb::FileOp {
            actions: vec![pb::FileAction {
                input: -1,
                secondary_input: -1,
                output: 0,
                action: Some(pb::file_action::Action::Mkfile(pb::FileActionMkFile {
                    path: format!("/{name}"),
                    mode: 0o644,
                    data: text.to_owned().into(),
                    owner: None,
                    timestamp: -1,
                })),
            }],
        })),
        ..pb::Op::default()
    };
    let result = pb::Op {
        inputs: vec![pb::Input {
            digest: Digest::of(&file.encode_to_vec()).to_string(),
            index: 0,
        }],
        ..pb::Op::default()
    };
    pb::Definition {
        def: vec![file.encode_to_vec().into(), result.encode_to_vec().into()],
        ..pb::Definition::default()
    }
}

/// Builds a file, and returns the contents of some paths.
async fn build(engine: &Engine, text: &str, paths: &[&str]) -> Result<Vec<String>, BuildError> {
    build_with(engine, text, ("build-arg:WHO", "me"), paths).await
}

/// Does the same as [`build`] with an option of the frontend.
async fn build_with(
    engine: &Engine,
    text: &str,
    (option, value): (&str, &str),
    paths: &[&str],
) -> Result<Vec<String>, BuildError> {
    let services = engine.builder().services();
    let job = Arc::new(Job {
        id: "dockerfile".to_owned(),
        sessions: Vec::new(),
        progress: Arc::new(Progress::new(Arc::clone(&services.options.clock))),
        cancel: CancellationToken::new(),
        entitlements: Vec::new(),
        policies: Policies::default(),
        caches: Arc::default(),
        versions: Arc::default(),
        network: None,
    });
    let inputs = BTreeMap::from([
        ("dockerfile".to_owned(), file("Dockerfile", text)),
        ("context".to_owned(), file("greeting", "hello")),
    ]);
    let options = BTreeMap::from([(option.to_owned(), value.to_owned())]);
    let answer = frontend::solve(
        services,
        &job,
        "dockerfile.v0",
        &options,
        &inputs,
        RUN_IMAGE,
    )
    .await?;
    let definition = answer.targets[0].definition.clone();
    let solution = services.solver.load(services, &job, definition)?;
    let tree = solution.tree(services, &job).await?;

    let root = engine.images().open_tree(&tree.layers().unwrap())?;
    let mut texts = Vec::new();
    for path in paths {
        let mut text = String::new();
        let mut file = root.directory().open_file(Path::new(path))?;
        file.read_to_string(&mut text)?;
        texts.push(text);
    }
    Ok(texts)
}

pub(crate) async fn a_dockerfile_becomes_files(host: Host) -> Host {
    let texts = build(&host.engine, FILE, &["text", "linked/greeting", "tmp/user"]).await;
    assert_eq!(texts.unwrap(), ["hello me\nkept\n", "hello", "77\n"]);

    let lenient = "FROM bb\nCOPY --chmod=$NONE greeting optional* /\nRUN << END\necho run > /a\nEND\n\
        USER later\nWORKDIR /new\n";
    let texts = build(&host.engine, lenient, &["greeting", "a"]).await;
    assert_eq!(texts.unwrap(), ["hello", "run\n"]);
    let forgotten = build(&host.engine, "FROM bb\nCOPY target/*.jar /\n", &[]).await;
    let message = forgotten.unwrap_err().failure.message;
    assert!(
        message.contains("\"/target/*.jar\": not found"),
        "{message}"
    );

    let wrong = "FROM bb\nRUN true\nRUN exit 7\n";
    let error = build(&host.engine, wrong, &[]).await.unwrap_err();
    assert_eq!(error.exit_code, Some(7));
    let start = error.locations[0].ranges[0].start.unwrap();
    assert_eq!(
        (error.locations[0].info.filename.as_str(), start.line),
        ("Dockerfile", 3)
    );

    let error = build(&host.engine, "FROM bb\nCOPY --chmod=x greeting /\n", &[]).await;
    let error = error.unwrap_err();
    assert_eq!(error.locations[0].ranges[0].start.unwrap().line, 2);
    host
}

pub(crate) async fn a_step_without_new_files_still_renews_the_later_ones(host: Host) -> Host {
    for between in ["", "COPY greeting /", "COPY --link greeting /"] {
        let mut runs = Vec::new();
        for program in ["api", "worker", "api"] {
            let text = format!(
                "FROM bb\n\
                 RUN --mount=type=cache,target=/out echo -n {program} > /out/app # {between}\n\
                 {between}\n\
                 RUN --mount=type=cache,target=/out cat /out/app > /app\n\
                 RUN cat /proc/sys/kernel/random/uuid > /mark"
            );
            let texts = build(&host.engine, &text, &["app", "mark"]).await.unwrap();
            assert_eq!(texts[0], program, "{between}");
            runs.push(texts);
        }
        assert_eq!(runs[0], runs[2], "the first build is still in the cache");
    }
    host
}

pub(crate) async fn a_cache_mount_is_emptied_before_its_first_use(host: Host) -> Host {
    let run = "RUN --mount=type=cache,target=/m";
    let old = format!("FROM bb\n{run} echo > /m/old");
    build(&host.engine, &old, &[]).await.unwrap();

    let text = format!("FROM bb AS a\n{run} echo > /m/new\nFROM a AS b\n{run} ls /m > /list");
    let texts = build_with(&host.engine, &text, ("no-cache", "b"), &["list"]).await;
    assert_eq!(texts.unwrap(), ["new\n"]);
    host
}

pub(crate) async fn later_steps_see_the_exact_times_of_files(host: Host) -> Host {
    let text = "FROM bb AS a\n\
        RUN echo > /f; busybox stat -c %y /f /f > /before\n\
        FROM a\n\
        COPY --from=a /f /copy\n\
        RUN busybox stat -c %y /f /copy > /after";
    let texts = build(&host.engine, text, &["before", "after"])
        .await
        .unwrap();
    assert_eq!(texts[0], texts[1]);
    host
}

pub(crate) async fn the_next_step_gets_the_same_private_cache_mount(host: Host) -> Host {
    let step =
        "RUN --mount=type=cache,target=/m,sharing=private echo -n x >> /m/f; cat /m/f > /f\n";
    let text = format!("FROM bb\n{}", step.repeat(6));
    assert_eq!(
        build(&host.engine, &text, &["f"]).await.unwrap(),
        ["xxxxxx"]
    );
    host
}

pub(crate) async fn linked_files_leave_existing_folders_alone(host: Host) -> Host {
    let source = "FROM bb AS a\nRUN mkdir /o; echo new > /o/f\nFROM bb\n";
    for copy in [
        "COPY --link --from=a /o/f /o",
        "COPY --link --from=a /o/f /o/",
        "COPY --link --parents --from=a /o/f /",
    ] {
        // A plain copy makes the same layer first.
        let plain = format!("{source}{}", copy.replace("--link ", ""));
        build(&host.engine, &plain, &[]).await.unwrap();

        let text =
            format!("{source}RUN mkdir -m 770 /o\n{copy}\nRUN busybox stat -c %a /o > /mode");
        let texts = build(&host.engine, &text, &["o/f", "mode"]).await;
        assert_eq!(texts.unwrap(), ["new\n", "770\n"], "{copy}");
    }

    let text = "FROM bb\nRUN mkdir /team; busybox chgrp 50 /team; busybox chmod 2775 /team\n\
        COPY --link greeting /team/new/\nRUN busybox stat -c %a:%g /team/new > /mode";
    let texts = build(&host.engine, text, &["mode"]).await;
    assert_eq!(texts.unwrap(), ["2755:50\n"]);
    host
}
