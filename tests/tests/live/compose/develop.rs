//! Tests the commands of `shoal compose` with which people develop a project.

use std::fs::{self, File};
use std::path::PathBuf;
use std::process::{Child, Command};

use anyhow::{Context as _, ensure};
use shoal_tests::command::{CommandOutput, command, run_with_input};
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

const BUILT: &str = r#"
services:
  base:
    profiles: [base]
    build:
      secrets: [word]
      dockerfile_inline: |
        FROM page:1
        RUN --mount=type=secret,id=word cat /run/secrets/word >/word
  web:
    image: localhost:5000/web
    build:
      additional_contexts: {base: "service:base"}
      dockerfile_inline: FROM base
    command: httpd -f -h /
    stop_signal: SIGKILL
    ports: ["80"]
    scale: 2
secrets:
  word: {environment: WORD}
"#;

const WATCHED: &str = r"
services:
  web:
    build:
      dockerfile_inline: |
        FROM page:1
        COPY version /
    command: sh -c 'cat /version /setting 2>/dev/null; echo; exec sleep 600'
    stop_signal: SIGKILL
    develop:
      watch:
        - {path: src, action: sync, target: /app, initial_sync: true}
        - {path: setting, action: sync+restart, target: /setting}
        - {path: version, action: rebuild}
  idle: {image: 'page:1', command: sleep 600, stop_signal: SIGKILL}
";

struct Project {
    lab: Lab,
    folder: PathBuf,
}

/// A command in the background. Dropping the value kills it.
struct Background(Child);

impl Drop for Background {
    fn drop(&mut self) {
        drop(self.0.kill().and_then(|()| self.0.wait()));
    }
}

impl Project {
    fn new(lab: &str, text: &str) -> anyhow::Result<Self> {
        let lab = Lab::up_with(lab, 1, 0, &["--no-cluster"])?;
        lab.load_image(&["m1"])?;
        let folder = PathBuf::from(lab.dir()).join("shop");
        let project = Self { lab, folder };
        project.write("compose.yaml", text)?;
        Ok(project)
    }

    /// Replaces a file in one step, so that `watch` cannot see a part of it.
    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let path = self.folder.join(name);
        let draft = self.folder.with_file_name("draft");
        fs::create_dir_all(path.parent().context("no folder")?)?;
        fs::write(&draft, text)?;
        Ok(fs::rename(draft, path)?)
    }

    fn command(&self, line: &str) -> Command {
        let mut command = command(&binary(), &["-H", &self.lab.socket("m1"), "compose"]);
        command.args(line.split(' ')).current_dir(&self.folder);
        command
    }

    fn run(&self, line: &str, input: &str) -> anyhow::Result<CommandOutput> {
        run_with_input(self.command(line), input.as_bytes())
    }

    fn ok(&self, line: &str) -> anyhow::Result<String> {
        self.run(line, "")?.ok().with_context(|| line.to_owned())
    }

    fn prints(&self, line: &str, expected: &str) -> anyhow::Result<()> {
        let printed = self.ok(line)?;
        ensure!(
            printed == expected,
            "{line}: {printed:?} instead of {expected:?}"
        );
        Ok(())
    }
}

#[test]
fn a_project_is_built_published_and_entered() -> anyhow::Result<()> {
    let project = Project::new("compose-dev", BUILT)?;
    let registry = Registry::start_shoal(&project.lab, "m1", LOCAL, &[])?;
    project.write(".env", "WORD=hello")?;
    project.ok("build")?;
    project.ok("push")?;
    project.lab.ok("m1", "rmi localhost:5000/web")?;
    project.ok("pull")?;
    let pinned = project.ok("config --resolve-image-digests")?;
    ensure!(pinned.contains("/web@sha256:"), "{pinned}");
    drop(registry);

    project.ok("up -d --no-build")?;
    project.prints("ls --format {{.Name}}:{{.Status}}", "shop:running(2)")?;
    ensure!(project.ok("top")?.matches("httpd -f").count() == 2);
    let url = format!("http://{}/word", project.ok("port --index 2 web 80")?);
    let url = url.replace("0.0.0.0", "127.0.0.1");
    until(30, "the published port answers", || {
        let page = project
            .lab
            .on("m1", &["busybox", "wget", "-Y", "off", "-qO-", &url])?;
        ensure!(page.out == "hello", "{page:?}");
        Ok(())
    })?;

    project.ok("cp .env web:/copy")?;
    project.prints("exec --index 2 web cat /copy", "WORD=hello")?;
    project.ok("cp web:/word word")?;
    ensure!(fs::read_to_string(project.folder.join("word"))? == "hello");

    for line in ["exec -e WORD web sh", "run --rm -e WORD web sh"] {
        let output = project.run(line, "echo $WORD; exit 3")?;
        ensure!(
            output.code == 3 && output.out == "hello\n",
            "{line}: {output:?}"
        );
    }
    project.prints("ps -a --format {{.Name}}", "shop-web-1\nshop-web-2")?;
    project.lab.down()
}

#[test]
fn watch_updates_a_service_and_logs_follows_it() -> anyhow::Result<()> {
    watch_and_follow("compose-watch", &[])
}

/// Systems without inotify always poll.
#[test]
fn watch_works_by_polling() -> anyhow::Result<()> {
    watch_and_follow("compose-watch-poll", &[("SHOAL_WATCH_POLL", "1")])
}

fn watch_and_follow(lab: &str, variables: &[(&str, &str)]) -> anyhow::Result<()> {
    let project = Project::new(lab, WATCHED)?;
    project.write("version", "one")?;
    project.write("src/old/a", "a")?;
    let awaits = |line: &str, expected: &str| until(60, line, || project.prints(line, expected));
    let mut watch = project.command("watch --quiet");
    let watch = Background(watch.envs(variables.iter().copied()).spawn()?);
    awaits("exec web cat /app/old/a", "a")?;

    let path = project.folder.with_file_name("output");
    let mut logs = Background(
        project
            .command("logs -f")
            .stdout(File::create(&path)?)
            .spawn()?,
    );
    let has_shown = |lines: &[&str]| {
        let shown = fs::read_to_string(&path)?;
        let expected = lines.iter().map(|line| format!("web-1   | {line}"));
        ensure!(shown.lines().eq(expected), "{shown}");
        Ok(())
    };
    until(60, "the first run is shown", || has_shown(&["one"]))?;

    fs::rename(
        project.folder.join("src/old"),
        project.folder.join("src/new"),
    )?;
    awaits("exec web ls /app", "new")?;
    project.write("setting", "+set")?;
    until(60, "the service restarts", || {
        has_shown(&["one", "one+set"])
    })?;

    let all = ["one", "one+set", "two"];
    project.write("version", "two")?;
    until(60, "the service is rebuilt", || has_shown(&all))?;
    awaits("exec web cat /app/new/a", "a")?;
    drop(watch);

    project.ok("stop")?;
    until(60, "logs ends", || {
        ensure!(logs.0.try_wait()?.is_some_and(|status| status.success()));
        Ok(())
    })?;
    has_shown(&all)?;
    project.lab.down()
}
