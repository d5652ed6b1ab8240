//! Builds with real clients whose files come from other builds, layouts, repositories and servers.

use std::fs;
use std::path::Path;
use std::process::Stdio;

use anyhow::ensure;
use shoal_tests::builds::BuildClient;
use shoal_tests::command::{run, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::Registry;
use shoal_tests::wait::until;

/// A daemon, its client, and a folder for the files of builds.
struct Site {
    lab: Lab,
    client: BuildClient,
    root: String,
}

impl Site {
    fn write(&self, path: &str, text: &str) -> anyhow::Result<()> {
        let path = Path::new(&self.root).join(path);
        path.parent().map(fs::create_dir_all).transpose()?;
        Ok(fs::write(path, text)?)
    }

    fn read(&self, path: &str) -> anyhow::Result<String> {
        Ok(fs::read_to_string(Path::new(&self.root).join(path))?)
    }

    /// Runs `shoal build`. `line` is split at spaces.
    fn build(&self, line: &str) -> anyhow::Result<String> {
        let line = format!("-H {} build {line}", self.lab.socket("m1"));
        run(&binary(), &line.split(' ').collect::<Vec<_>>())?.ok()
    }
}

#[test]
fn with_plugins_builds_get_files_from_every_source() -> anyhow::Result<()> {
    let lab = Lab::up_with("sources", 1, 0, &["--no-cluster"])?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    lab.load_image(&["m1"])?;
    let root = format!("{}/sources", lab.dir());
    let site = Site { lab, client, root };

    linked_targets_have_their_own_files_and_secrets(&site)?;
    a_written_layout_is_a_base(&site)?;
    a_build_without_the_cache_repeats_its_bytes(&site)?;
    an_image_has_the_time_of_its_last_step(&site)?;
    private_servers_get_their_secrets(&site)?;
    a_classic_build_joins_a_network(&site)?;
    a_classic_copy_needs_only_one_of_its_patterns(&site)?;
    a_classic_build_keeps_its_base(&site)?;
    a_quiet_classic_build_ends_with_its_client(&site)?;
    site.lab.down()
}

fn linked_targets_have_their_own_files_and_secrets(site: &Site) -> anyhow::Result<()> {
    let steps = "COPY name /\nRUN --mount=type=secret,id=key cat /name /run/secrets/key >>/all\n";
    for (target, base) in [("one", NAME), ("two", "base")] {
        site.write(
            &format!("{target}/Dockerfile"),
            &format!("FROM {base}\n{steps}"),
        )?;
        site.write(&format!("{target}/name"), target)?;
        site.write(&format!("{target}.key"), &target.to_uppercase())?;
    }
    let targets = r#"{"target": {
        "one": {"context": "one", "secret": ["id=key,src=one.key"]},
        "two": {"context": "two", "secret": ["id=key,src=two.key"],
                "contexts": {"base": "target:one"}, "tags": ["linked"]}}}"#;
    site.write("docker-bake.json", targets)?;

    for flag in ["--no-cache", "--no-cache=false"] {
        let mut bake = site.client.command(&["buildx", "bake", flag, "two"]);
        bake.current_dir(&site.root);
        run_with_input(bake, b"")?.ok()?;
        let all = site.client.ok("run --rm linked cat /all")?;
        ensure!(all == "oneONEtwoTWO", "with {flag}, the image has {all:?}");
    }
    Ok(())
}

fn a_written_layout_is_a_base(site: &Site) -> anyhow::Result<()> {
    let root = &site.root;
    site.write(
        "packed/Dockerfile",
        "FROM scratch\nCOPY <<END /text\npacked\nEND\n",
    )?;
    site.build(&format!(
        "-t app:1 -o type=oci,tar=false,dest={root}/layout {root}/packed"
    ))?;

    site.write("user/Dockerfile", "FROM base\n")?;
    let base = format!("--build-context base=oci-layout://{root}/layout:1");
    site.client
        .ok(&format!("build {base} -o {root}/unpacked {root}/user"))?;
    ensure!(site.read("unpacked/text")? == "packed\n");
    Ok(())
}

fn a_build_without_the_cache_repeats_its_bytes(site: &Site) -> anyhow::Result<()> {
    let root = &site.root;
    let file = format!(
        "FROM {NAME}\nRUN --mount=type=cache,target=/cache echo line >>/cache/lines\n\
         RUN --mount=type=cache,target=/cache cp /cache/lines /\n\
         FROM scratch\nCOPY --from=0 /lines /\n"
    );
    site.write("fresh/Dockerfile", &file)?;
    for _ in 0..2 {
        let flags = "--no-cache --build-arg SOURCE_DATE_EPOCH=1000";
        site.build(&format!("{flags} -o {root}/repeated {root}/fresh"))?;
        ensure!(site.read("repeated/lines")? == "line\n");
        let time = fs::metadata(format!("{root}/repeated/lines"))?.modified()?;
        ensure!(time.duration_since(std::time::UNIX_EPOCH)?.as_secs() == 1000);
    }
    Ok(())
}

fn an_image_has_the_time_of_its_last_step(site: &Site) -> anyhow::Result<()> {
    let root = &site.root;
    site.write("dated/file", "the same")?;
    for step in ["COPY file /", "RUN true"] {
        site.write("dated/Dockerfile", &format!("FROM {NAME}\n{step}\n"))?;
        let created = |flag: &str| {
            site.build(&format!("{flag} -t dated {root}/dated"))?;
            site.client.ok("inspect -f {{.Created}} dated")
        };
        let (first, second) = (created("--no-cache")?, created("--no-cache")?);
        ensure!(first != second, "{step}");
        ensure!(created("--no-cache=false")? == second, "{step}");
    }
    Ok(())
}

/// Starts the container `files` on the network `mirrors`. It serves a repository, and demands a login for it.
/// Returns the commit.
fn serve_repository(site: &Site) -> anyhow::Result<String> {
    let root = &site.root;
    site.write("served/open", "open")?;
    site.write("served/httpd.conf", "/app:x-access-token:word\n")?;
    site.write("served/app/Dockerfile", "FROM scratch\nCOPY . /\n")?;
    let git = |line: &str| {
        let line =
            format!("-C {root}/served/app -c user.name=me -c user.email=me@host.test {line}");
        run("git", &line.split(' ').collect::<Vec<_>>())?.ok()
    };
    for line in [
        "init -b main",
        "add .",
        "commit -m first",
        "update-server-info",
    ] {
        git(line)?;
    }

    site.client.ok("network create mirrors")?;
    site.client.ok(&format!(
        "run -d --name files --network mirrors -p 127.0.0.1:8000:80 -v {root}/served:/served \
         {NAME} busybox httpd -f -h /served -c /served/httpd.conf"
    ))?;
    until(20, "the server answers", || {
        site.client
            .ok("exec files busybox wget -qO- 127.0.0.1/open")
            .map(drop)
    })?;
    git("rev-parse HEAD")
}

fn private_servers_get_their_secrets(site: &Site) -> anyhow::Result<()> {
    let root = &site.root;
    let commit = serve_repository(site)?;
    let app = "http://127.0.0.1:8000/app";
    // buildx sometimes panics in its progress display when a remote context fails at once.
    let refused = format!("{:?}", site.build(&format!("{app}/.git")).err());
    ensure!(refused.contains("GIT_AUTH_TOKEN"), "{refused}");

    site.write("token", "word")?;
    let token = format!("--secret id=GIT_AUTH_TOKEN.127.0.0.1:8000,src={root}/token");
    let keep = "--build-arg BUILDKIT_CONTEXT_KEEP_GIT_DIR=1";
    site.client.ok(&format!(
        "build {token} {keep} -o {root}/cloned {app}/.git#main"
    ))?;
    ensure!(site.read("cloned/.git/HEAD")? == "ref: refs/heads/main\n");

    site.write("header", "Basic eC1hY2Nlc3MtdG9rZW46d29yZA==")?;
    let header = format!("--secret id=HTTP_AUTH_HEADER_127.0.0.1,src={root}/header");
    let file = format!("FROM scratch\nADD {app}/.git .\nADD {app}/Dockerfile download\n");
    site.write("adding/Dockerfile", &file)?;
    site.build(&format!(
        "{token} {header} --provenance=true -o {root}/added {root}/adding"
    ))?;
    ensure!(site.read("added/Dockerfile")? == site.read("added/download")?);
    let provenance = site.read("added/provenance.json")?;
    ensure!(provenance.contains(&commit), "{provenance}");
    Ok(())
}

fn a_classic_build_joins_a_network(site: &Site) -> anyhow::Result<()> {
    let build = |network: &str, script: &str| {
        let mut build = site.client.command(&["build", "--network", network, "-"]);
        build.env("DOCKER_BUILDKIT", "0");
        run_with_input(build, format!("FROM {NAME}\nRUN {script}\n").as_bytes())
    };
    let both = "busybox wget -qO- 127.0.0.1/open && busybox wget -qO- files/open";
    let refused = build("container:nobody", both)?;
    ensure!(
        refused.code != 0 && refused.err.contains("No such container: nobody"),
        "{refused:?}"
    );
    build("container:files", both)?.ok()?;
    // This also shows that the end of the last step has left the container's network alone.
    build("mirrors", "busybox wget -qO- files/open")?.ok()?;
    site.client.ok("rm -f files")?;
    // This fails if the step is still attached.
    site.client.ok("network rm mirrors").map(drop)
}

fn a_classic_copy_needs_only_one_of_its_patterns(site: &Site) -> anyhow::Result<()> {
    let file = format!("FROM {NAME}\nCOPY übrig/*.jar missing/*.jar @scope/*.jar /all/\n");
    site.write("patterns/Dockerfile", &file)?;
    let folder = format!("{}/patterns", site.root);
    for content in ["first", "changed"] {
        site.write("patterns/übrig/a.jar", content)?;
        let mut build = site.client.command(&["build", "-t", "patterns", &folder]);
        build.env("DOCKER_BUILDKIT", "0");
        run_with_input(build, b"")?.ok()?;
        let copied = site.client.ok("run --rm patterns cat /all/a.jar")?;
        ensure!(copied.trim() == content, "{copied}");
    }
    Ok(())
}

fn a_classic_build_keeps_its_base(site: &Site) -> anyhow::Result<()> {
    let _registry = Registry::start_shoal(&site.lab, "m1", "127.0.0.1:5999", &[])?;
    let base = "127.0.0.1:5999/base:1";
    let build = |args: &[&str], file: String| {
        let mut build = site.client.command(&[&["build", "-q", "-"], args].concat());
        build.env("DOCKER_BUILDKIT", "0");
        run_with_input(build, file.as_bytes())?.ok()
    };
    build(&["-t", base], format!("FROM {NAME}\nRUN echo new >/age\n"))?;
    site.client.ok(&format!("push {base}"))?;

    // First the node has no such name, then an older image has it.
    for (before, flags) in [
        (format!("rmi {base}"), &[][..]),
        (format!("tag {NAME} {base}"), &["--pull"]),
    ] {
        site.client.ok(&before)?;
        build(flags, format!("FROM {base}\nRUN true\n"))?;
        let age = site
            .client
            .ok(&format!("run --rm --pull never {base} cat /age"))?;
        ensure!(age.trim() == "new", "{age}");
    }
    Ok(())
}

fn a_quiet_classic_build_ends_with_its_client(site: &Site) -> anyhow::Result<()> {
    site.write(
        "endless/Dockerfile",
        &format!("FROM {NAME}\nRUN sleep 1000\n"),
    )?;
    let mut build = site
        .client
        .command(&["build", "-q", &format!("{}/endless", site.root)]);
    let mut build = build
        .env("DOCKER_BUILDKIT", "0")
        .stderr(Stdio::null())
        .spawn()?;
    let socket = site.lab.socket("m1");
    let until_runs = |wanted: bool| {
        until(20, &format!("the build runs: {wanted}"), || {
            let list = [
                "-H",
                &socket,
                "builder",
                "history",
                "ls",
                "--format",
                "{{.Status}}",
            ];
            let states = run(&binary(), &list)?.ok()?;
            ensure!(states.contains("Running") == wanted, "{states}");
            Ok(())
        })
    };
    until_runs(true)?;
    build.kill()?;
    build.wait()?;
    until_runs(false).map(drop)
}
