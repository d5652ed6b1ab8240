//! Signs images and checks their signatures: together with cosign, and in a cluster without a registry.

use anyhow::{Context, ensure};
use shoal_tests::command::CommandOutput;
use shoal_tests::lab::{Lab, binary};
use shoal_tests::registry::{LOCAL, Registry};

use super::registry::import;
use super::service::converged;

/// A root without any service, so that cosign asks no other machine.
const EMPTY_ROOT: &str =
    r#"{"mediaType":"application/vnd.dev.sigstore.trustedroot+json;version=0.1"}"#;
const SIGN_OFFLINE: &str =
    "--yes --trusted-root root.json --use-signing-config=false --tlog-upload=false";
const VERIFY_OFFLINE: &str = "--trusted-root root.json --insecure-ignore-tlog";

/// A user on one host, whose keys are in the lab's folder.
struct User<'a> {
    lab: &'a Lab,
    host: &'a str,
}

impl User<'_> {
    fn run(&self, program: &str, line: &str) -> anyhow::Result<CommandOutput> {
        let folder = self.lab.dir();
        let mut words = vec!["env", "-C", &folder, "COSIGN_PASSWORD=secret", program];
        words.extend(line.split(' '));
        self.lab.on(self.host, &words)
    }

    fn image(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let socket = self.lab.socket(self.host);
        self.run(&binary(), &format!("-H {socket} image {line}"))
    }

    fn cosign(&self, line: &str) -> anyhow::Result<CommandOutput> {
        self.run(
            &std::env::var("SHOAL_COSIGN").context("SHOAL_COSIGN")?,
            line,
        )
    }

    fn sign(&self, key: &str, rest: &str) -> anyhow::Result<CommandOutput> {
        self.image(&format!("sign --key {key}.key {rest}"))
    }

    fn check(&self, key: &str, image: &str) -> anyhow::Result<CommandOutput> {
        self.image(&format!("check-signature -q --key {key}.pub {image}"))
    }

    /// Pushes a new image, and removes it here, so that the node keeps no signatures.
    fn publish(&self, image: &str) -> anyhow::Result<()> {
        import(self.lab, self.host, image)?;
        self.image(&format!("push {image}"))?.ok()?;
        self.image(&format!("rm {image}"))?.ok().map(drop)
    }
}

fn fails(output: CommandOutput, reason: &str) -> anyhow::Result<()> {
    let said = output.refused()?;
    ensure!(said.contains(reason), "no {reason:?} in {said}");
    Ok(())
}

/// Lets each tool sign with the key that the other has generated, and verify both signatures.
fn exchange(user: &User<'_>, image: &str, form: &str) -> anyhow::Result<()> {
    let target = format!("--new-bundle-format={} {image}", form == "bundle");
    let verify = |key| user.cosign(&format!("verify {VERIFY_OFFLINE} --key {key}.pub {target}"));
    user.publish(image)?;

    let sign = format!("sign {SIGN_OFFLINE} --key shoal.key {target}");
    user.cosign(&sign)?.ok()?;
    fails(user.check("cosign", image)?, "do not match this key")?;
    verify("cosign")?.refused()?;

    user.sign("cosign", &format!("--form {form} {image}"))?
        .ok()?;
    for key in ["shoal", "cosign"] {
        user.check(key, image)?.ok()?;
        verify(key)?.ok()?;
    }
    Ok(())
}

#[test]
fn with_cosign_each_tool_verifies_the_signatures_of_the_other() -> anyhow::Result<()> {
    let lab = Lab::up_with("cosign", 1, 0, &["--no-cluster"])?;
    let user = User {
        lab: &lab,
        host: "m1",
    };
    std::fs::write(format!("{}/root.json", lab.dir()), EMPTY_ROOT)?;
    user.cosign("generate-key-pair")?.ok()?;
    fails(user.image("generate-key")?, "cosign.key exists")?;
    user.image("generate-key shoal")?.ok()?;

    // Only the second registry has the referrers API.
    let registries = [
        Registry::start(&lab, "m1", LOCAL, &[])?,
        Registry::start_shoal(&lab, "m1", "127.0.0.1:5001", &[])?,
    ];
    let origins = ["--cache-of", LOCAL, "--cache-of", &registries[1].address];
    let cache = Registry::start_shoal(&lab, "m1", "127.0.0.1:5002", &origins)?;
    let mut copies = Vec::new();
    for Registry { address, .. } in &registries {
        for form in ["bundle", "tag"] {
            let image = format!("{address}/app:{form}");
            exchange(&user, &image, form).with_context(|| image.clone())?;

            let copy = format!("{}/{}", cache.address, image.replacen(':', "_", 1));
            copies.push(user.check("shoal", &copy)?.ok()?);
        }
    }

    // Neither an attestation nor the signature of another image counts.
    let other = format!("{LOCAL}/app:other");
    user.publish(&other)?;
    let attest = format!("attest {SIGN_OFFLINE} --key cosign.key --predicate root.json {other}");
    user.cosign(&attest)?.ok()?;
    let from = user.cosign(&format!("triangulate {LOCAL}/app:tag"))?.ok()?;
    let to = user.cosign(&format!("triangulate {other}"))?.ok()?;
    user.cosign(&format!("copy {from} {to}"))?.ok()?;
    fails(user.check("cosign", &other)?, "the image is unsigned")?;

    drop(registries);
    for copy in copies {
        user.check("cosign", &copy)?.ok()?;
    }
    drop(cache);
    lab.down()
}

#[test]
fn signatures_follow_a_local_image_to_workers_and_to_a_registry() -> anyhow::Result<()> {
    let lab = Lab::up("signatures", 2, 1)?;
    let [builder, manager, worker] = ["m1", "m2", "w1"].map(|host| User { lab: &lab, host });
    let image = &format!("{LOCAL}/app:1");
    import(&lab, "m1", image)?;
    for key in ["early", "late"] {
        builder.image(&format!("generate-key {key}"))?.ok()?;
    }

    // No registry runs yet, and this manager lacks the image.
    manager.sign("early", image)?.ok()?;
    let signed = manager.check("early", image)?.ok()?;
    let create = "service create -d --name app --constraint node.role==worker";
    lab.ok("m2", &format!("{create} {image} sleep 600"))?;
    converged(&lab, "m1", "app", "1/1")?;
    worker.check("early", &signed)?.ok()?;

    fails(worker.check("late", &signed)?, "the search has failed")?;
    builder.sign("late", &format!("--form tag {image}"))?.ok()?;
    worker.check("late", &signed)?.ok()?;

    let registry = Registry::start(&lab, "m1", LOCAL, &[])?;
    builder.image(&format!("push {image}"))?.ok()?;
    let (_, hex) = signed.split_once("@sha256:").context("no digest")?;
    let tags = builder
        .run("curl", &format!("-s {LOCAL}/v2/app/tags/list"))?
        .ok()?;
    ensure!(tags.matches(hex).count() == 2, "{tags}");

    import(&lab, "m1", image)?;
    fails(builder.sign("early", image)?, "means two images")?;
    builder.sign("early", &signed)?.ok()?;
    drop(registry);
    fails(builder.sign("early", &signed)?, "cannot reach the registry")?;
    lab.down()
}
