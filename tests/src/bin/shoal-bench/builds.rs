//! Benchmark of builds by today's docker CLI: many steps, many files, a large context, and several builds at
//! once. An unchanged build is also measured with the command `shoal build`, beside `docker build` with dockerd.

use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context, ensure};
use serde_json::Value;
use shoal_tests::builds::BuildClient;
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::now;

use crate::figures::{median, row, seconds};

/// Number of measurements on each side.
const ROUNDS: usize = 3;

/// Number of `RUN` steps in the first build.
const STEPS: usize = 20;

/// Number of small files that one `COPY` copies.
const FILES: usize = 10_000;

/// Number and size in bytes of the files in the large context, which has 1 GB.
const LARGE_FILES: usize = 64;
const LARGE_FILE_BYTES: usize = 16 << 20;

/// Number of builds that run at the same time, and of the steps in each of them.
const BUILDS: usize = 8;
const STEPS_EACH: usize = 5;

/// Number of times that an unchanged build is repeated in a round.
const REPEATED: usize = 5;

/// What is measured, in the order of the results.
const ROWS: [&str; 8] = [
    "20 steps, without a cache",
    "20 steps, unchanged",
    "COPY of 10,000 files",
    "COPY of 10,000 files, one changed",
    "first build with a context of 1 GB",
    "one file changed in a context of 1 GB",
    "eight builds at once, 5 steps each",
    "20 steps, unchanged, by `shoal build`",
];

/// A daemon with its client, and a folder for the contexts of its builds.
struct Side {
    client: BuildClient,
    /// Address of the daemon for `shoal build`; `None` for the peer, whose only client is docker.
    own: Option<String>,
    folder: PathBuf,
    times: [Times; ROWS.len()],
}

/// Seconds of one kind of build.
#[derive(Default)]
struct Times {
    whole: Vec<f64>,
    /// Time from the beginning of the first step to the end of the last one. The client itself needs longer to start
    /// than an unchanged build takes.
    steps: Vec<f64>,
}

/// Measures both daemons alternately.
pub(crate) fn measure() -> anyhow::Result<()> {
    let lab = Lab::up_with("bench-builds", 1, 0, &["--no-cluster"])?;
    let peer = Lab::up_with(
        "peer-builds",
        1,
        0,
        &["--engine", "dockerd", "--no-cluster"],
    )?;
    let mut sides = Vec::new();
    for (lab, is_own) in [(&lab, true), (&peer, false)] {
        let socket = lab.socket("m1");
        let client = BuildClient::find(&socket)?;
        let import = client.command(&["import", "-", image::NAME]);
        run_with_input(import, &image::busybox()?)?.ok()?;
        sides.push(Side {
            client,
            own: is_own.then_some(socket),
            folder: PathBuf::from(lab.dir()).join("contexts"),
            times: Default::default(),
        });
    }
    let version = sides[1].client.ok("version -f {{.Server.Version}}")?;
    println!("the peer is dockerd {version}");

    for round in 0..ROUNDS {
        for side in &mut sides {
            side.steps(round)?;
            side.files(round)?;
            side.large_context(round)?;
            side.at_once(round)?;
        }
    }
    let [ours, theirs] = &sides[..] else {
        anyhow::bail!("a comparison needs two sides");
    };
    for (what, (ours, theirs)) in ROWS.iter().zip(ours.times.iter().zip(&theirs.times)) {
        let compare = |what: &str, times: fn(&Times) -> &Vec<f64>| {
            let [ours, theirs] = [ours, theirs].map(|side| median(times(side).clone()));
            row(what, ours, theirs);
        };
        compare(what, |times| &times.whole);
        if !ours.steps.is_empty() {
            compare("  part: from the first step to the last", |times| {
                &times.steps
            });
        }
    }
    lab.down()?;
    peer.down()
}

impl Side {
    /// Builds the context `name`, and adds the time to the row with this number.
    fn build(&mut self, row: usize, name: &str) -> anyhow::Result<()> {
        let folder = self.folder.join(name);
        let line = format!("build --progress rawjson -t {name} {}", folder.display());
        let begin = now();
        let output = self.client.run(&line)?;
        let times = &mut self.times[row];
        times.whole.push(seconds(begin.elapsed()));
        let progress = output.err.clone();
        output.ok()?;
        times.steps.push(steps_time(&progress)?);
        Ok(())
    }

    fn steps(&mut self, round: usize) -> anyhow::Result<()> {
        let name = format!("steps-{round}");
        write_steps(&self.folder.join(&name), &name, STEPS)?;
        self.build(0, &name)?;
        (0..REPEATED).try_for_each(|_| self.build(1, &name))?;
        (0..REPEATED).try_for_each(|_| self.best_client(7, &name))
    }

    /// Builds the context `name` with the fastest client that the daemon has, and adds the time of the whole command
    /// to the row with this number.
    fn best_client(&mut self, row: usize, name: &str) -> anyhow::Result<()> {
        let folder = self.folder.join(name).display().to_string();
        let args = ["build", "-t", name, &folder];
        let command = match &self.own {
            Some(host) => command(&binary(), &[&["-H", host.as_str()], &args[..]].concat()),
            None => self.client.command(&args),
        };
        let begin = now();
        run_with_input(command, b"")?.ok()?;
        self.times[row].whole.push(seconds(begin.elapsed()));
        Ok(())
    }

    fn files(&mut self, round: usize) -> anyhow::Result<()> {
        let name = format!("files-{round}");
        let folder = self.folder.join(&name);
        write_dockerfile(&folder, "COPY . /srv\n")?;
        for number in 0..FILES {
            let path = format!("{}/{number}", number % 100);
            write(&folder.join(path), text(round, number))?;
        }
        self.build(2, &name)?;
        write(&folder.join("0/0"), "changed")?;
        self.build(3, &name)
    }

    fn large_context(&mut self, round: usize) -> anyhow::Result<()> {
        let name = format!("large-{round}");
        let folder = self.folder.join(&name);
        write_dockerfile(&folder, "COPY data /data\nCOPY source /source\n")?;
        write(&folder.join("source/main"), "first")?;
        let mut content = text(round, 0).into_bytes();
        content = content
            .iter()
            .copied()
            .cycle()
            .take(LARGE_FILE_BYTES)
            .collect();
        for number in 0..LARGE_FILES {
            content[..8].copy_from_slice(&number.to_be_bytes());
            write(&folder.join(format!("data/{number}")), &content)?;
        }
        self.build(4, &name)?;
        write(&folder.join("source/main"), "second")?;
        // The next build would wait until the disk has written the context and its copies.
        run("sync", &[])?.ok()?;
        self.build(5, &name)?;
        // The disk would not hold the contexts of all rounds.
        fs::remove_dir_all(folder)?;
        self.client.ok(&format!("rmi {name}")).map(drop)
    }

    fn at_once(&mut self, round: usize) -> anyhow::Result<()> {
        let mut lines = Vec::new();
        for number in 0..BUILDS {
            let name = format!("at-once-{round}-{number}");
            let folder = self.folder.join(&name);
            write_steps(&folder, &name, STEPS_EACH)?;
            lines.push(format!("build -q -t {name} {}", folder.display()));
        }
        let client = &self.client;
        let begin = now();
        std::thread::scope(|scope| {
            let builds = lines.iter().map(|line| scope.spawn(|| client.ok(line)));
            let builds: Vec<_> = builds.collect();
            builds.into_iter().try_for_each(|build| {
                let built = build.join().ok().context("a build has panicked")?;
                built.map(drop)
            })
        })?;
        self.times[6].whole.push(seconds(begin.elapsed()));
        Ok(())
    }
}

/// Returns the seconds between the beginning of the first step and the end of the last one.
fn steps_time(progress: &str) -> anyhow::Result<f64> {
    let mut begin = f64::INFINITY;
    let mut end = 0.0_f64;
    for line in progress.lines() {
        let Ok(message) = serde_json::from_str::<Value>(line) else {
            continue;
        };
        for step in message["vertexes"].as_array().into_iter().flatten() {
            if let Some(started) = step["started"].as_str() {
                begin = begin.min(second_of_day(started)?);
            }
            if let Some(completed) = step["completed"].as_str() {
                end = end.max(second_of_day(completed)?);
            }
        }
    }
    ensure!(
        end >= begin,
        "the build has no steps, or midnight has passed"
    );
    Ok(end - begin)
}

/// Reads a time such as `2026-01-31T12:30:00.123456789Z`.
fn second_of_day(time: &str) -> anyhow::Result<f64> {
    let clock = time.split_once('T').context("no time")?.1;
    let mut parts = clock.trim_end_matches('Z').split(':');
    parts.try_fold(0.0, |sum, part| Ok(sum * 60.0 + part.parse::<f64>()?))
}

/// Writes a context whose steps no other build has. Each step writes a file.
fn write_steps(folder: &Path, name: &str, count: usize) -> anyhow::Result<()> {
    let steps = (0..count).map(|step| format!("RUN echo {name} > /step-{step}\n"));
    write_dockerfile(folder, &steps.collect::<String>())
}

fn write_dockerfile(folder: &Path, steps: &str) -> anyhow::Result<()> {
    let text = format!("FROM {}\n{steps}", image::NAME);
    write(&folder.join("Dockerfile"), text)
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let parent = path.parent().context("the path has no folder")?;
    fs::create_dir_all(parent)?;
    fs::write(path, content).with_context(|| path.display().to_string())
}

/// Returns about 2,000 bytes that no other file has.
fn text(round: usize, number: usize) -> String {
    let lines = (0..100).map(|line| format!("{round} {number} line {line}\n"));
    lines.collect()
}
