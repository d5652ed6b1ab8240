//! Tests that the nodes of a cluster load images from each other.

use anyhow::{Context, anyhow, ensure};
use shoal_tests::command::run_with_input;
use shoal_tests::image::{self, NAME};
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};
use shoal_tests::wait::until;

use super::service::converged;

/// Size of the file that makes the image large, in bytes.
const LARGE: usize = 30_000_000;

#[test]
fn an_image_of_one_node_runs_on_every_node() -> anyhow::Result<()> {
    let lab = Lab::up("exchange", 1, 5)?;
    let import = lab.docker_command("w2", &["import", "-", NAME]);
    run_with_input(import, &image::large(LARGE)?)?.ok()?;

    let before = lab.sent_bytes("w2")?;
    lab.ok(
        "m1",
        &format!("service create -d --mode global --stop-signal KILL --name all {NAME} sleep 1000"),
    )?;
    converged(&lab, "m1", "all", "6/6")?;
    let copies = (lab.sent_bytes("w2")? - before) as f64 / LARGE as f64;
    ensure!(
        (0.9..1.2).contains(&copies),
        "w2 has sent the image {copies:.2} times"
    );

    // A node that comes later gets the image from any other.
    lab.ok("m1", "service rm all")?;
    lab.until_empty(&["w2", "w5"])?;
    lab.ok("w5", &format!("rmi -f {NAME}"))?;
    lab.ok("w2", &format!("rmi -f {NAME}"))?;
    let create = "service create -d --constraint node.hostname==w5 --name late";
    lab.ok("m1", &format!("{create} {NAME} sleep 1000"))?;
    converged(&lab, "m1", "late", "1/1")?;

    // A removed node has a valid certificate, but gets nothing, and its running transfers end.
    let certificate = format!(
        "{}/w5/data/cluster/cluster/certificates/node.pem",
        lab.dir()
    );
    let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
    let image = lab.ok("m1", &format!("service inspect --format {format} late"))?;
    let sender = lab.address("w1")?;
    let ask = |kind: &str, name: &str, more: &[&str]| {
        let url = format!("https://{sender}:7946/v2/library/page/{kind}/{name}?image={image}");
        let curl = ["curl", "-skS", "--no-alpn", "--cert", &certificate, &url];
        lab.on("w5", &[curl.as_slice(), more].concat())
    };
    let manifest = ask("manifests", "1", &[])?.ok()?;
    let manifest: serde_json::Value = serde_json::from_str(&manifest)?;
    let layer = manifest["layers"][0]["digest"].as_str();
    let layer = layer.context("the manifest has no layer")?;
    let before = lab.sent_bytes("w1")?;
    let slow = ["--limit-rate", "1M", "--output", "/dev/null"];
    std::thread::scope(|scope| {
        let loading = scope.spawn(|| ask("blobs", layer, &slow));
        until(30, "w1 sends the layer", || {
            ensure!(lab.sent_bytes("w1")? > before + 1_000_000, "not yet");
            Ok(())
        })?;
        lab.ok("m1", "node rm --force w5")?;
        let loaded = loading
            .join()
            .map_err(|_| anyhow!("the thread has panicked"))?;
        loaded?.refused()
    })?;
    let refused = ask("manifests", "1", &[])?.ok()?;
    ensure!(refused.contains("without a task"), "w1 says {refused}");
    lab.down()
}

#[test]
fn a_tag_means_the_same_image_through_every_manager() -> anyhow::Result<()> {
    let lab = Lab::up("tags", 3, 0)?;
    let tag = "127.0.0.1:9/app:latest";
    let import = |host: &str, length: usize| {
        let command = lab.docker_command(host, &["import", "-", tag]);
        run_with_input(command, &image::large(length)?)?.ok()
    };
    let deploy = |host: &str| {
        lab.ok(host, &format!("service update -d --image {tag} app"))?;
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        lab.ok(host, &format!("service inspect --format {format} app"))
    };

    // Without a digest, the tasks leave a copy of the tag on every node.
    import("m1", 1)?;
    let create = "service create -d --no-resolve-image --mode global --stop-signal KILL --name app";
    lab.ok("m1", &format!("{create} {tag} sleep 1000"))?;
    converged(&lab, "m1", "app", "3/3")?;
    let first = deploy("m2")?;
    ensure!(first.contains('@'), "{first} has no digest");
    ensure!(deploy("m1")? == first);

    import("m2", 2)?;
    let second = deploy("m3")?;
    ensure!(second != first && deploy("m1")? == second && deploy("m2")? == second);

    // The older tag of m1 does not count after the newest one has been pruned.
    lab.ok("m2", &format!("rmi -f {tag}"))?;
    ensure!(deploy("m1")? == second);

    // Nor is the digest lost if no manager has the tag. The client is told that nothing changes.
    let only = "127.0.0.1:9/only:latest";
    lab.ok("m1", &format!("tag {tag} {only}"))?;
    lab.ok(
        "m1",
        &format!("service create -d --replicas 0 --name only {only} true"),
    )?;
    lab.ok("m1", &format!("rmi {only}"))?;
    let update = ["service", "update", "-d", "--image", only, "only"];
    let told = shoal_tests::command::output(&mut lab.docker_command("m2", &update))?.stderr;
    let told = String::from_utf8_lossy(&told);
    ensure!(told.starts_with("keeping the image that runs as"), "{told}");

    // A change of the service after a new build does not hide that build, although the registry is silent.
    let built = "127.0.0.1:9/built:latest";
    let build = |host, length| {
        let command = lab.docker_command(host, &["import", "-", built]);
        run_with_input(command, &image::large(length)?)?.ok()
    };
    let release = || {
        lab.ok("m2", &format!("service update -d --image {built} only"))?;
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        lab.ok("m2", &format!("service inspect --format {format} only"))
    };
    build("m1", 4)?;
    let mut old = release()?;
    for (host, length) in [("m1", 5), ("m3", 6)] {
        build(host, length)?;
        lab.ok(
            "m2",
            &format!("service update -d --env-add A={length} only"),
        )?;
        let new = release()?;
        ensure!(new != old, "the build of {host} does not replace {old}");
        old = new;
    }
    lab.ok("m2", "service rm only")?;
    each_service_keeps_its_own_digest(&lab)?;

    // A tag that was given again counts as new.
    import("m3", 3)?;
    lab.ok("m1", &format!("tag {tag} {tag}"))?;
    ensure!(deploy("m3")? == first);

    // The older tags of the other managers do not replace that of an absent one.
    lab.shoal(&["kill", "-9", "m1"])?.ok()?;
    until(30, "the others have a leader", || {
        lab.ok("m2", "node ls").map(drop)
    })?;
    ensure!(deploy("m2")? == first && deploy("m3")? == first);

    // The time of a tag outlasts a crash.
    lab.shoal(&["start", "m1"])?.ok()?;
    lab.ok("m2", "service rm app")?;
    until(30, "the tag of m1 counts again", || {
        let found = lab.get("m2", &format!("/distribution/{tag}/json"))?;
        let digest = found["Descriptor"]["digest"].as_str();
        ensure!(
            digest.is_some_and(|digest| first.ends_with(digest)),
            "{found}"
        );
        Ok(())
    })?;
    // Other programs than the command lines get the answer of the registry.
    let (status, found) = lab.request("GET", "m2", &format!("/distribution/{tag}/json"), "")?;
    ensure!(status >= 400, "{found}");
    lab.down()
}

/// Checks what a tag means for two services with different images, while its registry is silent.
fn each_service_keeps_its_own_digest(lab: &Lab) -> anyhow::Result<()> {
    let tag = "127.0.0.1:9/shared:latest";
    let build = |length| {
        let command = lab.docker_command("m1", &["import", "-", tag]);
        run_with_input(command, &image::large(length)?)?.ok()
    };
    let update = |service: &str, options: &str| {
        lab.ok("m2", &format!("service update -d {options} {service}"))?;
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        let image = lab.ok(
            "m2",
            &format!("service inspect --format {format} {service}"),
        );
        image.map(|image| image.trim().to_owned())
    };
    let release = |service| update(service, &format!("--image {tag}"));
    let rejected = |service: &str| {
        until(30, "a task is rejected", || {
            let tasks = lab.ok("m2", &format!("service ps {service}"))?;
            ensure!(tasks.contains("No such image"), "{tasks}");
            Ok(())
        })
    };

    let create = "service create -d --stop-signal KILL --name";
    build(7)?;
    lab.ok("m2", &format!("{create} prod {tag} sleep 1000"))?;
    converged(lab, "m2", "prod", "1/1")?;
    let prod = release("prod")?;
    build(8)?;
    lab.ok(
        "m2",
        &format!("{create} next --replicas 0 {tag} sleep 1000"),
    )?;
    let next = release("next")?;
    lab.ok("m1", &format!("rmi {tag}"))?;
    ensure!(prod != next && release("prod")? == prod && release("next")? == next);

    // After a failed update, only the tasks know the digest.
    update("prod", "--image 127.0.0.1:9/typo:latest")?;
    rejected("prod")?;
    ensure!(release("prod")? == prod);
    lab.ok("m2", "service rm prod")?;

    // A build counts although no manager has the earlier image, and the service has changed since.
    let lost = format!("{tag}@sha256:{}", "0".repeat(64));
    update("next", &format!("--image {lost}"))?;
    build(9)?;
    update("next", "--label-add later=1")?;
    let built = release("next")?;
    ensure!(
        built.contains('@') && ![&prod, &next, &lost].contains(&&built),
        "{built}"
    );

    // A digest that no node can get gives way even to an earlier build.
    update("next", &format!("--replicas 1 --image {lost}"))?;
    rejected("next")?;
    ensure!(release("next")? == built);
    lab.ok("m2", "service rm next").map(drop)
}

#[test]
fn a_trial_build_does_not_replace_the_image_of_a_registry() -> anyhow::Result<()> {
    let lab = Lab::up("trial", 1, 1)?;
    let registry = Registry::start_shoal(&lab, "m1", LOCAL, &[])?;
    let tag = format!("{LOCAL}/app:latest");
    let import = |length| {
        let command = lab.docker_command("m1", &["import", "-", &tag]);
        run_with_input(command, &image::large(length)?)?.ok()
    };
    import(1)?;
    let pushed = lab.ok("m1", &format!("push {tag}"))?;
    import(2)?;

    let has_pushed_image = || {
        let format = "{{.Spec.TaskTemplate.ContainerSpec.Image}}";
        let image = lab.ok("m1", &format!("service inspect --format {format} app"))?;
        let (_, digest) = image.split_once('@').context("no digest")?;
        ensure!(pushed.contains(digest), "{image}, but pushed: {pushed}");
        Ok(())
    };
    lab.ok(
        "m1",
        &format!("service create -d --replicas 0 --name app {tag} true"),
    )?;
    has_pushed_image()?;

    lab.ok("m1", "service update -d --force app")?;
    has_pushed_image()?;

    // A registry that wants a login tells no more than a silent one.
    drop(registry);
    let users = format!("{}/users", lab.dir());
    std::fs::write(&users, super::registry::USERS)?;
    let registry = Registry::start_shoal(&lab, "m1", LOCAL, &["--insecure", "--users", &users])?;
    lab.ok("m1", &format!("service update -d --image {tag} app"))?;
    has_pushed_image()?;

    drop(registry);
    for _ in 0..2 {
        lab.ok("m1", &format!("service update -d --image {tag} app"))?;
        has_pushed_image()?;
    }
    lab.down()
}
