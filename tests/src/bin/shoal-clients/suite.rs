//! Downloads, builds, lists and runs the tests of the suite.

use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::command::{command, run, run_with_input};

use crate::images::REGISTRY;

/// Crate that contains the test suite.
pub(crate) const CRATE: &str = "bollard";
/// Exact version of the crate, because the list of exceptions depends on the version.
pub(crate) const VERSION: &str = "0.21.0";
/// Features of the crate with tests that need only one machine and no internet. `buildkit` is
/// missing because Shoal does not build images, `test_checkpoint` and `test_csi` because they need
/// additional programs.
const FEATURES: &str = "chrono,test_websocket,test_swarm";
/// Time limit for a test in seconds. No successful test takes that long.
const LIMIT_S: &str = "120";

/// Default path of dockerd's socket, which some tests use without reading `DOCKER_HOST`.
const HOME: &str = "unix:///var/run/docker.sock";
/// Shell script that runs in a new mount namespace, links the socket `$1` to the default path and
/// runs the program `$3` with the remaining arguments for at most `$2` seconds. The socket and the
/// program are opened first, because they may lie below `/run`.
const AT_HOME: &str = r#"set -e
exec 8<"${1%/*}" 9<"$3"
mount -t tmpfs none /run
mkdir /run/lab
touch /run/test
mount --no-canonicalize --bind /proc/self/fd/8 /run/lab
mount --no-canonicalize --bind /proc/self/fd/9 /run/test
ln -s "lab/${1##*/}" /run/docker.sock
limit=$2
shift 3
exec timeout "$limit" /run/test "$@" 8<&- 9<&-"#;

/// Declares a downloaded package as its own workspace. Otherwise cargo would assign the package to
/// the workspace of this repository, which contains the folder.
fn stand_alone(manifest: &Path) -> anyhow::Result<()> {
    let text = std::fs::read_to_string(manifest)?;
    if !text.lines().any(|line| line.trim() == "[workspace]") {
        std::fs::write(manifest, format!("{text}\n[workspace]\n"))?;
    }
    Ok(())
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Test {
    program: PathBuf,
    group: String,
    /// Name of the test within its group.
    pub(crate) name: String,
}

impl Test {
    /// Returns whether the test creates a cluster itself.
    pub(crate) fn makes_a_cluster(&self) -> bool {
        self.group == "swarm_test"
    }
}

impl fmt::Display for Test {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}::{}", self.group, self.name)
    }
}

/// The built test suite.
pub(crate) struct Suite {
    /// Name and test program of each group.
    programs: Vec<(String, PathBuf)>,
}

impl Suite {
    /// Downloads and builds the test suite in a folder beside this program.
    pub(crate) fn build() -> anyhow::Result<Self> {
        let tool = std::env::current_exe()?;
        let folder = tool
            .parent()
            .context("cannot determine the folder of this program")?
            .join("clients");
        let source = fetch(&folder)?;
        stand_alone(&source.join("Cargo.toml"))?;
        println!(
            "building the tests of {CRATE} {VERSION} in {}",
            folder.display()
        );
        let mut build = command(
            "cargo",
            &[
                "test",
                "--no-run",
                "--locked",
                "--test",
                "*",
                "--features",
                FEATURES,
            ],
        );
        build.args(["--message-format", "json-render-diagnostics"]);
        build
            .current_dir(&source)
            .env("CARGO_TARGET_DIR", folder.join("target"))
            .stderr(std::process::Stdio::inherit());
        let output = build.output()?;
        ensure!(
            output.status.success(),
            "cargo cannot build the tests of {CRATE}"
        );
        let programs: Vec<_> = String::from_utf8(output.stdout)?
            .lines()
            .filter_map(program)
            .collect();
        ensure!(!programs.is_empty(), "{CRATE} {VERSION} contains no tests");
        Ok(Self { programs })
    }

    /// Lists the tests in a fixed order.
    pub(crate) fn tests(&self) -> anyhow::Result<Vec<Test>> {
        let mut tests = Vec::new();
        for (group, program) in &self.programs {
            let listed = |more: &[&str]| {
                run(
                    &program.to_string_lossy(),
                    &[&["--list", "--format", "terse"], more].concat(),
                )?
                .ok()
            };
            let all = listed(&[])?;
            let ignored = listed(&["--ignored"])?;
            // Leave out ignored tests, because they would pass without running.
            let counts = all
                .lines()
                .filter(|line| ignored.lines().all(|other| other != *line));
            for name in counts.filter_map(|line| line.strip_suffix(": test")) {
                tests.push(Test {
                    program: program.clone(),
                    group: group.clone(),
                    name: name.to_owned(),
                });
            }
        }
        tests.sort_by(|a, b| (&a.group, &a.name).cmp(&(&b.group, &b.name)));
        Ok(tests)
    }

    /// Runs a test. The inner error is the output of a failed test.
    pub(crate) fn run(&self, test: &Test, socket: &str) -> anyhow::Result<Result<(), String>> {
        let program = test.program.to_string_lossy();
        let socket = socket.trim_start_matches("unix://");
        let words = [
            "--mount", "sh", "-c", AT_HOME, "sh", socket, LIMIT_S, &program,
        ];
        let mut suite = command("unshare", &words);
        suite
            .args(["--exact", &test.name, "--nocapture"])
            .env("RUST_BACKTRACE", "0");
        suite
            .env("DOCKER_HOST", HOME)
            .env("REGISTRY_HTTP_ADDR", REGISTRY)
            .env("REGISTRY_PASSWORD", "none");
        let said = run_with_input(suite, b"")?;
        // `timeout` exits with status 124 after the time limit.
        let late = if said.code == 124 {
            format!("did not finish within {LIMIT_S} s\n")
        } else {
            String::new()
        };
        Ok(if said.code == 0 {
            Ok(())
        } else {
            Err(format!("{late}{}{}", said.out, said.err))
        })
    }
}

/// Returns the name and the path of a test program from a line of cargo's JSON output.
fn program(line: &str) -> Option<(String, PathBuf)> {
    let message: Value = serde_json::from_str(line).ok()?;
    let is_test = message["target"]["kind"][0] == "test";
    let program = message["executable"].as_str().filter(|_| is_test)?;
    Some((
        message["target"]["name"].as_str()?.to_owned(),
        PathBuf::from(program),
    ))
}

/// Downloads the source of the crate with cargo, which also verifies the checksum, and returns its
/// folder.
fn fetch(folder: &Path) -> anyhow::Result<PathBuf> {
    let source = folder.join(format!("{CRATE}-{VERSION}"));
    if source.join("Cargo.toml").exists() {
        return Ok(source);
    }
    let wish = folder.join("wish");
    std::fs::create_dir_all(wish.join("src"))?;
    let manifest = format!(
        "[package]\nname = \"wish\"\nversion = \"0.0.0\"\nedition = \
         \"2021\"\n[dependencies]\n{CRATE} = \"={VERSION}\"\n[workspace]\n"
    );
    std::fs::write(wish.join("Cargo.toml"), manifest)?;
    std::fs::write(wish.join("src/lib.rs"), "")?;
    let manifest = wish.join("Cargo.toml");
    let manifest = manifest.to_string_lossy();
    let said = run(
        "cargo",
        &[
            "metadata",
            "--format-version",
            "1",
            "--manifest-path",
            &manifest,
        ],
    )?;
    let known: Value =
        serde_json::from_str(&said.ok().context("cargo cannot download the crate")?)?;
    let packages = known["packages"]
        .as_array()
        .context("cargo lists no packages")?;
    let package = packages
        .iter()
        .find(|package| package["name"] == CRATE)
        .context("cargo does not list the crate")?;
    let found = Path::new(package["manifest_path"].as_str().context("no path")?)
        .parent()
        .context("no folder")?;
    // Work on a copy, because cargo's own copy must not change. The final rename ensures that the
    // folder is complete.
    let copy = folder.join("copy");
    let _ = std::fs::remove_dir_all(&copy);
    run(
        "cp",
        &["-r", &found.to_string_lossy(), &copy.to_string_lossy()],
    )?
    .ok()?;
    ensure!(
        copy.join("tests").is_dir(),
        "{CRATE} {VERSION} is published without its tests"
    );
    std::fs::rename(&copy, &source)?;
    Ok(source)
}
