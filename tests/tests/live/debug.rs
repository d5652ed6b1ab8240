//! `shoal build --invoke`: a shell in the state of a failed step.

use anyhow::ensure;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};

const DOCKERFILE: &str = "\
FROM busybox-of-test
ENV COLOR=blue
WORKDIR /work
RUN --mount=type=secret,id=token --mount=type=tmpfs,target=/memory echo made > log; exit 3
";

/// Prints what a step had: its folder, variables, mounts, and a file that the failed command has written.
const LOOK: &str =
    "pwd; echo is-$COLOR; cat log /run/secrets/token; grep -c ' /memory ' /proc/mounts";

#[test]
fn a_failed_step_can_be_entered() -> anyhow::Result<()> {
    let lab = Lab::up_with("debug", 1, 0, &["--no-cluster"])?;
    let socket = lab.socket("m1");
    let import = command(
        &binary(),
        &["-H", &socket, "import", "-", "busybox-of-test"],
    );
    run_with_input(import, &image::busybox()?)?.ok()?;
    // The lab removes this folder.
    let path = format!("{}/context", lab.dir());
    std::fs::create_dir_all(&path)?;
    std::fs::write(format!("{path}/Dockerfile"), DOCKERFILE)?;
    std::fs::write(format!("{path}/token"), "secret-of-test\n")?;
    let secret = format!("--secret=id=token,src={path}/token");

    // A script looks at the failure.
    let invoke = format!("--invoke={LOOK}; exit 5");
    let args = [
        "-H",
        &socket,
        "build",
        "--progress=plain",
        &secret,
        &invoke,
        &path,
    ];
    let looked = run(&binary(), &args)?;
    ensure!(looked.code == 1, "the build fails with {}", looked.code);
    let expected = "/work\nis-blue\nmade\nsecret-of-test\n1\n";
    ensure!(looked.out == expected, "{:?}", looked.out);
    ensure!(looked.err.contains("exit code 5"), "{}", looked.err);

    // A person does so in a terminal, which `script` provides.
    let line = format!("{} -H {socket} build {secret} --invoke {path}", binary());
    let typed = "tty; echo is-$COLOR; stty size; exit\n";
    let terminal = command(
        "script",
        &[
            "-qec",
            &format!("stty rows 31 cols 97; {line}"),
            "/dev/null",
        ],
    );
    let shown = run_with_input(terminal, typed.as_bytes())?;
    for text in ["/dev/pts/", "is-blue", "31 97", ">>> RUN --mount"] {
        ensure!(
            shown.out.contains(text),
            "{text:?} is missing in {}",
            shown.out
        );
    }
    lab.down()
}
