//! Build caches that leave the machine: one daemon writes them, and another one without any results reads them.

use anyhow::ensure;
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run_with_input;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::registry::Registry;

/// Each step that runs again leaves another number.
const DOCKERFILE: &str = "\
FROM page:1 AS compile
WORKDIR /source
COPY source .
RUN cat /proc/sys/kernel/random/uuid >/compiled
FROM page:1
RUN true
RUN --mount=type=secret,id=token cat /proc/sys/kernel/random/uuid >/one
COPY --from=compile --link /compiled /
COPY late /late
RUN cat /proc/sys/kernel/random/uuid >/last
";

struct Builds {
    lab: Lab,
    folder: String,
}

impl Builds {
    fn client(&self, host: &str) -> anyhow::Result<BuildClient> {
        BuildClient::find(&self.lab.socket(host))
    }

    /// Builds the image `name`. Returns its ID and the numbers that its steps have left.
    fn build(
        &self,
        client: &BuildClient,
        name: &str,
        more: &str,
    ) -> anyhow::Result<(String, Vec<String>)> {
        let folder = &self.folder;
        client.ok(&format!(
            "build -t {name} --secret id=token,src={folder}/token {more} {folder}/context"
        ))?;
        let id = client.ok(&format!("inspect --format {{{{.Id}}}} {name}"))?;
        let left = client.ok(&format!("run --rm {name} cat /compiled /one /last"))?;
        Ok((id, left.lines().map(str::to_owned).collect()))
    }
}

/// Removes all results of a daemon.
fn forget(client: &BuildClient, name: &str) -> anyhow::Result<()> {
    client.run(&format!("rmi -f app {name}"))?;
    client.ok("buildx prune -af").map(drop)
}

#[test]
fn with_plugins_a_new_daemon_builds_from_the_cache_of_another_one() -> anyhow::Result<()> {
    let more = [
        "--no-cluster",
        "--daemon-argument",
        "--insecure-registry=10.201.0.0/16",
    ];
    let lab = Lab::up_with("cache", 1, 1, &more)?;
    let registry = format!("{}:5000", lab.address("m1")?);
    let _registry = Registry::start_shoal(&lab, "m1", &registry, &["--insecure"])?;
    let folder = format!("{}/cache", lab.dir());
    let builds = Builds { lab, folder };
    let context = format!("{}/context", builds.folder);
    std::fs::create_dir_all(format!("{context}/source"))?;
    std::fs::write(format!("{}/token", builds.folder), "very secret")?;
    std::fs::write(format!("{context}/source/main"), "1")?;
    std::fs::write(format!("{context}/Dockerfile"), DOCKERFILE)?;
    let first = builds.client("m1")?;
    let second = builds.client("w1")?;
    let import = first.command(&["import", "-", image::NAME]);
    run_with_input(import, &image::busybox()?)?.ok()?;
    let base = format!("{}/base.tar", builds.folder);
    first.ok(&format!("save -o {base} {}", image::NAME))?;
    second.ok(&format!("load -i {base}"))?;

    let cached = format!("{}/local", builds.folder);
    let kinds = [
        (
            format!("--cache-to type=registry,ref={registry}/app:cache,mode=max"),
            format!("--cache-from type=registry,ref={registry}/app:cache"),
        ),
        (
            format!("--cache-to type=registry,ref={registry}/app:min"),
            format!("--cache-from {registry}/app:min"),
        ),
        (
            format!("--cache-to type=local,dest={cached},mode=max"),
            format!("--cache-from type=local,src={cached}"),
        ),
        (
            "--cache-to type=inline --push".to_owned(),
            format!("--cache-from {registry}/app"),
        ),
    ];
    for (to, from) in kinds {
        std::fs::write(format!("{context}/late"), "1")?;
        let name = format!("{registry}/app");
        let (id, left) = builds.build(&first, &name, &to)?;
        let again = match to.contains("inline") {
            true => format!("{from} --cache-to type=inline"),
            false => from.clone(),
        };
        for _ in 0..2 {
            let (other, found) = builds.build(&second, "app", &again)?;
            ensure!(found == left, "{from}: steps ran again");
            ensure!(other == id, "{from}: another image");
        }

        forget(&second, &name)?;
        std::fs::write(format!("{context}/late"), "2")?;
        let (_, found) = builds.build(&second, "app", &from)?;
        ensure!(found[..2] == left[..2], "{from}: unchanged steps ran again");
        ensure!(found[2] != left[2], "{from}: a changed file was missed");
        forget(&first, &name)?;
        forget(&second, &name)?;
    }

    let missing = format!("--cache-from type=registry,ref={registry}/app:none");
    builds.build(&second, "app", &missing)?;
    let folder = &builds.folder;
    let wrong = format!("build --cache-to type=local,dest={folder}/x,mode=all {context}");
    let refused = second.run(&wrong)?.refused()?;
    ensure!(refused.contains("mode=all"), "{refused}");
    builds.lab.down()
}
