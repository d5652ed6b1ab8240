//! Builds the projects in `tests/builds` in every way, and compares the images with those of dockerd 28.5.

use std::path::PathBuf;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use shoal_tests::builds::{BuildClient, projects};
use shoal_tests::command::{command, run, run_with_input};
use shoal_tests::image;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::wait::until;

const PROJECTS: [&str; 5] = ["rust", "python", "node", "go", "debian"];

/// Makes the base images.
fn prepare(client: &BuildClient) -> anyhow::Result<()> {
    let import = client.command(&["import", "-", image::NAME]);
    run_with_input(import, &image::busybox()?)?.ok()?;
    let folder = projects().join("toolchain");
    let base = image::NAME;
    client.ok(&format!(
        "build --build-arg BASE={base} -t toolchain {}",
        folder.display()
    ))?;
    Ok(())
}

fn build(client: &BuildClient, project: &str) -> anyhow::Result<()> {
    client.ok(&build_line(project)).map(drop)
}

/// Returns the arguments after `docker` or `shoal`.
fn build_line(project: &str) -> String {
    let folder = projects();
    let root = folder.display();
    format!(
        "build -t built-{project} --build-arg VERSION=1.2 \
         --secret id=pip,src={root}/python/pip.secret {root}/{project}"
    )
}

/// Runs a command of `shoal` that must succeed. `line` is split at spaces.
fn shoal(socket: &str, line: &str) -> anyhow::Result<String> {
    let args: Vec<&str> = ["-H", socket].into_iter().chain(line.split(' ')).collect();
    let output = run(&binary(), &args)?.ok();
    output.with_context(|| format!("shoal {line}"))
}

/// Compares the images with the expected ones.
fn compare(client: &BuildClient, way: &str) -> anyhow::Result<()> {
    for project in PROJECTS {
        let base = (project != "debian").then_some("toolchain");
        let made = client.describe(&format!("built-{project}"), base)?;
        let path = projects().join("expected").join(project);
        let expected =
            std::fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let (made, expected): (Vec<_>, Vec<_>) =
            (made.lines().collect(), expected.lines().collect());
        let wrong = made.iter().filter(|line| !expected.contains(line));
        let missing = expected.iter().filter(|line| !made.contains(line));
        ensure!(
            made == expected,
            "{project} by {way} has {:#?}, and lacks {:#?}",
            wrong.collect::<Vec<_>>(),
            missing.collect::<Vec<_>>()
        );
    }
    Ok(())
}

#[test]
fn with_plugins_projects_are_built_as_by_dockerd_in_every_way() -> anyhow::Result<()> {
    let lab = Lab::up_with("build", 1, 0, &["--no-cluster"])?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    prepare(&client)?;
    for project in PROJECTS {
        build(&client, project)?;
    }
    compare(&client, "buildx")?;
    let ids = || client.ok("images -q --no-trunc");
    let before = ids()?;
    for project in PROJECTS {
        build(&client, project)?;
    }
    ensure!(before == ids()?, "an unchanged build keeps the image");

    for project in PROJECTS {
        client.ok(&format!("rmi -f built-{project}"))?;
    }
    let file = projects().join("compose.yaml");
    let build = format!("compose -f {} build", file.display());
    client.ok(&build)?;
    compare(&client, "compose")?;
    let before = ids()?;
    client.ok(&build)?;
    ensure!(before == ids()?, "an unchanged project keeps its images");

    for project in PROJECTS {
        client.ok(&format!("rmi -f built-{project}"))?;
    }
    let socket = lab.socket("m1");
    for project in PROJECTS {
        shoal(&socket, &build_line(project))?;
    }
    compare(&client, "shoal build")?;
    let before = ids()?;
    for project in PROJECTS {
        let line = build_line(project).replacen("build", "build -q", 1);
        let id = shoal(&socket, &line)?;
        ensure!(before.contains(&id), "{project} has the new ID {id}");
    }
    lab.down()
}

/// Files of a build context of its own, which is deleted with the value.
struct Context(PathBuf);

impl Context {
    fn new(files: &[(&str, &str)]) -> anyhow::Result<Self> {
        let name = format!("shoal-build-{}", std::process::id());
        let context = Self(std::env::temp_dir().join(name));
        std::fs::create_dir_all(&context.0)?;
        for (name, text) in files {
            std::fs::write(context.0.join(name), text)?;
        }
        Ok(context)
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        let _ = std::fs::remove_dir_all(&self.0);
    }
}

#[test]
fn shoal_build_needs_no_other_client() -> anyhow::Result<()> {
    let lab = Lab::up_with("client", 1, 0, &["--no-cluster"])?;
    lab.load_image(&["m1"])?;
    let base = image::NAME;
    let file = format!(
        "FROM {base} AS made\nARG VERSION\nCOPY text /\n\
         RUN --mount=type=secret,id=key cat /text /run/secrets/key >/all && echo $VERSION >>/all\n\
         FROM scratch\nCOPY --from=made /all /\n"
    );
    let context = Context::new(&[
        ("Dockerfile", &file),
        (
            "broken",
            &format!("FROM {base}\nRUN echo before && false\n"),
        ),
        ("endless", &format!("FROM {base}\nRUN sleep 1000\n")),
        ("text", "text "),
        ("key", "secret "),
    ])?;
    let socket = lab.socket("m1");
    let root = context.0.display();

    let output = context.0.join("out");
    let flags = format!("--secret id=key,src={root}/key --build-arg VERSION=7");
    let line = format!("build -q {flags} -o {} {root}", output.display());
    shoal(&socket, &line)?;
    let text = std::fs::read_to_string(output.join("all"))?;
    ensure!(text == "text secret 7\n", "the output is {text:?}");

    let args = ["-H", &socket, "build", "-q", "-t", "piped", "-"];
    let piped = run_with_input(command(&binary(), &args), format!("FROM {base}").as_bytes())?;
    let id = piped.ok()?;
    let shown = shoal(&socket, "image inspect -f {{.Id}} piped")?;
    ensure!(
        id == shown,
        "the image is {shown}, and the build printed {id}"
    );

    let line = format!("-H {socket} build --progress plain -f {root}/broken {root}");
    let args: Vec<&str> = line.split(' ').collect();
    let broken = run(&binary(), &args)?;
    ensure!(
        broken.code == 1,
        "a failed build exits with {}",
        broken.code
    );
    let told = [
        " before\n",
        "broken:2\n",
        ">>> RUN echo before",
        "exit code: 1",
    ];
    for part in told {
        ensure!(broken.err.contains(part), "no {part:?} in {}", broken.err);
    }

    let line = format!("-H {socket} build -q -f {root}/endless {root}");
    let args: Vec<&str> = line.split(' ').collect();
    let mut endless = command(&binary(), &args).stderr(Stdio::null()).spawn()?;
    let status = "builder history ls --format {{.Status}}";
    let has = |wanted: &str| {
        let states = shoal(&socket, status)?;
        ensure!(states.lines().any(|state| state == wanted), "{states}");
        Ok(())
    };
    until(20, "the build runs", || has("Running"))?;
    run("kill", &["-INT", &endless.id().to_string()])?.ok()?;
    let code = endless.wait()?.code();
    ensure!(
        code == Some(130),
        "an interrupted build exits with {code:?}"
    );
    until(20, "the daemon cancels the build", || has("Canceled"))?;
    lab.down()
}

/// Writes the files in `tests/builds/expected` anew.
#[test]
#[ignore = "needs dockerd 28.5 at DOCKER_HOST"]
fn write_expected() -> anyhow::Result<()> {
    let host = std::env::var("DOCKER_HOST").context("DOCKER_HOST is not set")?;
    let client = BuildClient::find(&host)?;
    prepare(&client)?;
    let folder = projects().join("expected");
    std::fs::create_dir_all(&folder)?;
    for project in PROJECTS {
        // Without internet, dockerd cannot get the frontend that `# syntax=` names.
        let file = std::fs::read_to_string(projects().join(project).join("Dockerfile"))?;
        let file = file.replace("# syntax=", "# ");
        let line = build_line(project);
        let args: Vec<&str> = line.split_whitespace().chain(["-f", "-"]).collect();
        run_with_input(client.command(&args), file.as_bytes())?.ok()?;
        let base = (project != "debian").then_some("toolchain");
        let text = client.describe(&format!("built-{project}"), base)?;
        std::fs::write(folder.join(project), text)?;
    }
    Ok(())
}
