//! Tests deployments whose images are built on another daemon, and sent to the cluster.

use anyhow::{Context, ensure};
use shoal_tests::command::{CommandOutput, run_with_input};
use shoal_tests::image::NAME;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::users::User;
use shoal_tests::wait::until;

use super::service::converged;

/// A project, and the machine that builds it.
struct Pipeline {
    builder: Lab,
    user: User,
    stack: &'static str,
}

impl Pipeline {
    /// `flags` start the builder. The deployer's context leads to `manager`.
    fn new(lab: &Lab, manager: &str, flags: &[&str]) -> anyhow::Result<Self> {
        let builder = Lab::up_with(&format!("{}-ci", lab.name), 1, 0, flags)?;
        builder.load_image(&["m1"])?;
        let dockerfile = format!("FROM {NAME}\nCOPY version /www/\nCMD [\"sleep\", \"1000\"]\n");
        let pipeline = Self {
            builder,
            user: lab.user(manager, "ci", "--role deployer --stack shop --stack blog")?,
            stack: "shop",
        };
        pipeline.write("Dockerfile", &dockerfile)?;
        pipeline.write_compose_file("replicas: 1", "")?;
        Ok(pipeline)
    }

    fn write(&self, name: &str, text: &str) -> anyhow::Result<()> {
        let folder = format!("{}/project", self.builder.dir());
        std::fs::create_dir_all(&folder)?;
        Ok(std::fs::write(format!("{folder}/{name}"), text)?)
    }

    fn write_compose_file(&self, deploy: &str, more: &str) -> anyhow::Result<()> {
        let deploy = format!("{{update_config: {{monitor: 100ms}}, {deploy}}}");
        let web = format!("{{build: ., stop_signal: SIGKILL, deploy: {deploy}, {more}}}");
        self.write("compose.yaml", &format!("services: {{web: {web}}}"))
    }

    /// Runs `shoal stack LINE STACK` as on the builder's machine.
    fn stack(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let line = format!("stack {line} {}", self.stack);
        let args = Vec::from_iter(line.split_whitespace());
        let mut command = self.user.command(&binary(), &args);
        command
            .current_dir(format!("{}/project", self.builder.dir()))
            .env("SHOAL_HOST", self.builder.socket("m1"));
        run_with_input(command, b"")
    }

    /// Returns the line about the sent layers.
    fn deploy(&self, version: &str, flags: &str) -> anyhow::Result<String> {
        self.write("version", version)?;
        let output = self.stack(&format!("deploy --timeout 2m {flags}"))?;
        ensure!(output.code == 0, "{output:?}");
        let line = output.err.lines().find(|line| line.starts_with("Sent "));
        Ok(line.context("nothing was sent")?.to_owned())
    }
}

fn image_of(lab: &Lab, service: &str) -> anyhow::Result<String> {
    let found = lab.get("m1", &format!("/services/{service}"))?;
    let image = &found["Spec"]["TaskTemplate"]["ContainerSpec"]["Image"];
    Ok(image.as_str().context("no image")?.to_owned())
}

fn expect_version(lab: &Lab, version: &str) -> anyhow::Result<()> {
    let shown = lab.own_cli("m1", "service exec shop_web cat /www/version")?;
    ensure!(shown.out.trim() == version, "{shown:?}");
    Ok(())
}

fn expect_in(text: &str, part: &str) -> anyhow::Result<()> {
    ensure!(text.contains(part), "{text:?} lacks {part:?}");
    Ok(())
}

#[test]
fn sent_images_outlast_prunes_and_their_manager() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("sent", 3, 1)?;
    let ci = Pipeline::new(&lab, "m3", &["--no-cluster"])?;
    expect_in(&ci.deploy("one", "")?, "Sent 2 of 2 layers")?;
    expect_in(&ci.deploy("two", "")?, "Sent 1 of 2 layers")?;
    expect_version(&lab, "two")?;

    let image = image_of(&lab, "shop_web")?;
    expect_in(&ci.deploy("two", "")?, "Sent 0 of 2 layers")?;
    expect_in(&ci.stack("plan")?.ok()?, "No changes.")?;
    ci.stack("deploy --no-build")?.ok()?;
    ensure!(image_of(&lab, "shop_web")? == image);

    until(60, "both images have three copies", || {
        let images = lab.get("m1", "/shoal/v1/images")?;
        let all = images.as_array().context("no list")?.iter();
        let nodes = all.filter_map(|image| image["Nodes"].as_array()).flatten();
        ensure!(nodes.count() == 6, "{images}");
        Ok(())
    })?;
    lab.shoal(&["kill", "-9", "m3"])?.ok()?;
    for host in ["m1", "m2", "w1"] {
        lab.ok(host, "image prune -af")?;
    }
    until(90, "the cluster has given up m3", || {
        expect_in(&lab.ok("m1", "node ls")?, "Down")
    })?;
    lab.own_cli("m1", "stack rollback --timeout 2m shop")?
        .ok()?;
    lab.ok("m1", "service scale -d shop_web=3")?;
    converged(&lab, "m1", "shop_web", "3/3")?;
    expect_version(&lab, "one")?;

    ci.builder.down()?;
    lab.down()
}

#[test]
fn no_other_stack_gets_a_sent_image() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("sent-guard", 1, 0)?;
    lab.load_image(&["m1"])?;
    let admins_id = lab.ok("m1", &format!("images -q {NAME}"))?;
    let mut ci = Pipeline::new(&lab, "m1", &["--no-cluster"])?;
    ci.deploy("secret", "")?;
    let image = image_of(&lab, "shop_web")?;
    let (tag, digest) = image.split_once('@').context("no digest")?;
    let id = lab.ok("m1", &format!("image inspect -f {{{{.Id}}}} {tag}"))?;

    let eve = lab.user("m1", "eve", "--role deployer --stack wiki")?;
    let create = |number: usize, image: &str| {
        let label = "--label com.docker.stack.namespace=wiki --restart-condition none";
        eve.shoal(&format!(
            "service create -d {label} --name wiki_{number} {image}"
        ))
    };
    for name in [tag, &image] {
        expect_in(&create(0, name)?.refused()?, "of another stack")?;
    }
    for command in ["image inspect", "history", "image sbom", "image scan"] {
        expect_in(&eve.shoal(&format!("{command} {tag}"))?.refused()?, "admin")?;
    }

    // The manager cannot know what these names mean on a node.
    let renamed = image.replace("/shop/", "/wiki/");
    let owned = "was sent for the stack shop";
    let tricks = [
        (id.trim(), owned),
        (digest, owned),
        (&renamed, "is in no registry"),
    ];
    for (number, (name, cause)) in tricks.into_iter().enumerate() {
        create(number, &format!("--no-resolve-image {name}"))?.ok()?;
        until(30, "the node rejects the task", || {
            let tasks = lab.ok("m1", &format!("service ps --no-trunc wiki_{number}"))?;
            expect_in(&tasks, cause)
        })?;
    }
    ensure!(lab.ok("m1", "ps -aq --filter name=wiki")?.is_empty());

    ci.stack = "wiki";
    expect_in(&ci.stack("deploy")?.refused()?, "not among the user's")?;

    // Even the same deployer sends each layer again for another stack, and replaces no image of an admin.
    ci.stack = "blog";
    ci.write_compose_file("replicas: 0", "image: 'page:1'")?;
    expect_in(&ci.deploy("secret", "")?, "Sent 2 of 2 layers")?;
    ensure!(lab.ok("m1", &format!("images -q {NAME}"))? == admins_id);

    let policy = "swarm update --image-policy refuse --image-registries";
    lab.own_cli("m1", &format!("{policy} local"))?.ok()?;
    ci.write("version", "next")?;
    expect_in(&ci.stack("deploy")?.refused()?, "allowed registry")?;
    lab.own_cli("m1", &format!("{policy} stack.invalid/blog"))?
        .ok()?;
    ci.deploy("next", "")?;

    ci.write("Dockerfile", "FROM scratch\nCOPY version /\n")?;
    ci.write_compose_file("replicas: 0", "platform: linux/s390x")?;
    expect_in(&ci.stack("deploy")?.refused()?, "it is for s390x")?;

    ci.builder.down()?;
    lab.down()
}

#[test]
fn dockerd_builds_and_unused_images_expire() -> anyhow::Result<()> {
    let lab = Lab::up_for_users("sent-docker", 1, 0)?;
    let mut ci = Pipeline::new(&lab, "m1", &["--no-cluster", "--engine", "dockerd"])?;
    let builder = format!("--builder {}", ci.builder.socket("m1"));
    expect_in(&ci.deploy("one", "")?, "Sent 2 of 2 layers")?;
    expect_in(&ci.deploy("two", &builder)?, "Sent 1 of 2 layers")?;
    let existing = ci.deploy("unbuilt", &format!("{builder} --no-build"))?;
    expect_in(&existing, "Sent 0 of 2 layers")?;
    expect_version(&lab, "two")?;
    ci.stack("rm")?.ok()?;
    lab.until_empty(&["m1"])?;

    // No container protects this image.
    ci.stack = "blog";
    ci.write_compose_file("replicas: 0", "")?;
    ci.deploy("three", "")?;

    lab.shoal(&["kill", "m1"])?.ok()?;
    let path = format!("{}/m1/data/image/catalog.json", lab.dir());
    let mut catalog = serde_json::from_slice(&std::fs::read(&path)?)?;
    backdate(&mut catalog);
    std::fs::write(&path, catalog.to_string())?;
    lab.shoal(&["start", "m1"])?.ok()?;
    until(60, "only the image of the service is left", || {
        let left = lab.ok("m1", "images -a --format {{.Repository}}")?;
        ensure!(left.trim() == "stack.invalid/blog/blog-web", "{left}");
        Ok(())
    })?;

    ci.builder.down()?;
    lab.down()
}

/// Moves the last use of all images to 1970.
fn backdate(catalog: &mut serde_json::Value) {
    let images = catalog["images"].as_object_mut().into_iter().flatten();
    for (_, image) in images {
        image["last_tag"] = 1.into();
        image["last_used"] = 1.into();
    }
}
