//! Attestations of built images: in archives, in files, in a registry and on the node.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::Read;
use std::path::Path;

use anyhow::{Context, ensure};
use serde_json::{Value, json};
use shoal_tests::builds::BuildClient;
use shoal_tests::command::run_with_input;
use shoal_tests::image;
use shoal_tests::lab::Lab;
use shoal_tests::registry::{LOCAL, Registry};

const FILE: &str = r#"
FROM base AS tools
ARG BUILDKIT_SBOM_SCAN_STAGE=true
COPY <<EOF /app/go.sum
example.com/tool v1.0.0 h1:x=
EOF
FROM base
ARG TOKEN
COPY --from=tools /app/go.sum /tmp/
COPY <<EOF /app/Cargo.lock
[[package]]
name = "serde"
version = "1.0.200"
EOF
COPY <<EOF /old/Cargo.lock
[[package]
EOF
"#;

/// The blobs of an OCI archive by their path.
struct Layout(BTreeMap<String, Vec<u8>>);

impl Layout {
    fn read(path: &Path) -> anyhow::Result<Self> {
        let mut archive = tar::Archive::new(File::open(path)?);
        let mut files = BTreeMap::new();
        for entry in archive.entries()? {
            let mut entry = entry?;
            let name = entry.path()?.to_string_lossy().into_owned();
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            files.insert(name, content);
        }
        Ok(Self(files))
    }

    fn json(&self, path: &str) -> anyhow::Result<Value> {
        let content = self
            .0
            .get(path)
            .with_context(|| format!("no file {path}"))?;
        Ok(serde_json::from_slice(content)?)
    }

    fn blob(&self, descriptor: &Value) -> anyhow::Result<Value> {
        let digest = descriptor["digest"].as_str().context("no digest")?;
        self.json(&format!("blobs/{}", digest.replace(':', "/")))
    }

    /// Returns the statements about the only image, in the order of the attestation.
    fn statements(&self) -> anyhow::Result<Vec<Value>> {
        let index = self.blob(&self.json("index.json")?["manifests"][0])?;
        let [image, attestation] = &index["manifests"].as_array().context("no index")?[..] else {
            anyhow::bail!("the index has other entries: {index}");
        };
        let annotations = json!({
            "vnd.docker.reference.type": "attestation-manifest",
            "vnd.docker.reference.digest": image["digest"],
        });
        ensure!(attestation["annotations"] == annotations, "{index}");
        let platform = json!({ "architecture": "unknown", "os": "unknown" });
        ensure!(attestation["platform"] == platform, "{index}");
        let layers = self.blob(attestation)?["layers"].take();
        let layers = layers.as_array().context("no layers")?;
        layers.iter().map(|layer| self.blob(layer)).collect()
    }
}

fn packages(statement: &Value) -> Vec<&str> {
    let packages = statement["predicate"]["packages"].as_array();
    let packages = packages.into_iter().flatten();
    packages
        .filter_map(|package| package["externalRefs"][0]["referenceLocator"].as_str())
        .collect()
}

#[test]
fn with_plugins_images_carry_true_attestations() -> anyhow::Result<()> {
    let lab = Lab::up_with("attest", 1, 0, &["--no-cluster"])?;
    let client = BuildClient::find(&lab.socket("m1"))?;
    run_with_input(client.command(&["import", "-", "base"]), &image::busybox()?)?.ok()?;
    let build = |line: &str| {
        let line = format!("buildx build {line} -");
        let args: Vec<&str> = line.split_whitespace().collect();
        run_with_input(client.command(&args), FILE.as_bytes())
    };

    // An archive has everything, and a damaged file gives a warning with its name.
    let folder = lab.dir();
    let path = format!("{folder}/app.tar");
    let options = "--provenance=mode=max --sbom=true --build-arg TOKEN=t0p -t app:1";
    let output = build(&format!("{options} --output type=oci,dest={path}"))?;
    ensure!(output.err.contains("/old/Cargo.lock"), "{output:?}");
    output.ok()?;
    let archive = Layout::read(Path::new(&path))?;
    let statements = archive.statements()?;
    let [sbom, of_stage, provenance] = &statements[..] else {
        anyhow::bail!("other statements: {statements:#?}");
    };
    ensure!(
        packages(sbom).contains(&"pkg:cargo/serde@1.0.200"),
        "{sbom}"
    );
    ensure!(
        packages(of_stage) == ["pkg:golang/example.com/tool@v1.0.0"],
        "{of_stage}"
    );
    ensure!(provenance["predicateType"] == "https://slsa.dev/provenance/v0.2");
    let predicate = &provenance["predicate"];
    let arguments = &predicate["invocation"]["parameters"]["args"];
    ensure!(arguments["build-arg:TOKEN"] == "t0p", "{predicate}");
    ensure!(
        !predicate["buildConfig"]["llbDefinition"].is_null(),
        "{predicate}"
    );

    // The mode `min` keeps the arguments to itself.
    build(&format!(
        "--provenance=mode=min --build-arg TOKEN=t0p --output type=oci,dest={path}"
    ))?
    .ok()?;
    let archive = Layout::read(Path::new(&path))?;
    let provenance = archive.statements()?.remove(0);
    ensure!(!provenance.to_string().contains("t0p"), "{provenance}");

    // Plain files get the statements as files.
    build(&format!(
        "{options} --output type=local,dest={folder}/files"
    ))?
    .ok()?;
    let written = std::fs::read(format!("{folder}/files/sbom.spdx.json"))?;
    let written: Value = serde_json::from_slice(&written)?;
    ensure!(packages(&written) == packages(sbom), "{written}");
    let names = written["subject"].as_array().context("no subjects")?;
    ensure!(
        names
            .iter()
            .any(|subject| subject["name"] == "app/Cargo.lock"),
        "{names:?}"
    );
    ensure!(Path::new(&folder).join("files/provenance.json").exists());

    // The node keeps the attestations, and the registry gets them.
    let _registry = Registry::start_shoal(&lab, "m1", LOCAL, &[])?;
    let name = format!("{LOCAL}/app:1");
    build(&format!("--sbom=true -t {name}"))?.ok()?;
    client.ok("image prune -f")?;
    client.ok(&format!("run --rm {name} cat /app/Cargo.lock"))?;
    client.ok(&format!("save -o {path} {name}"))?;
    ensure!(Layout::read(Path::new(&path))?.statements()?.len() == 3);
    client.ok(&format!("push {name}"))?;
    let url = format!("http://{LOCAL}/v2/app/manifests/1");
    let index = "Accept: application/vnd.oci.image.index.v1+json";
    let pushed = || -> anyhow::Result<Value> {
        let pushed = lab.on("m1", &["curl", "-sS", "-H", index, &url])?.ok()?;
        Ok(serde_json::from_str(&pushed)?)
    };
    let kept = pushed()?;
    ensure!(
        kept["manifests"]
            .as_array()
            .is_some_and(|all| all.len() == 2),
        "{kept}"
    );
    build(&format!("--push -t {name}"))?.ok()?;
    let plain = pushed()?;
    ensure!(plain["layers"].is_array(), "{plain}");
    build(&format!("--push --annotation index:a=b -t {name}"))?.ok()?;
    let annotated = pushed()?;
    ensure!(
        annotated["annotations"] == json!({ "a": "b" }),
        "{annotated}"
    );
    client.ok(&format!("rmi {name}"))?;
    lab.down()
}
