//! The `manifest` command: shows images of registries without pulling them, and creates lists of images
//! for several platforms.

mod lists;

use anyhow::{anyhow, bail};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use clap::{Args, Subcommand};
use serde_json::{Value, json};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::AUTH_HEADER;
use shoal_cli_client::image_name::Name;
use shoal_cli_client::look::{self, Look as _};
use shoal_cli_client::status_of;
use shoal_render::exit::Failures;
use shoal_render::exit::with_remark;
use shoal_render::output;

use super::image::path;
use super::image::progress::{self, To};
use lists::{Lists, document};

/// Systems and architectures that images can have, as Go names them.
const SYSTEMS: [&str; 14] = [
    "aix",
    "android",
    "darwin",
    "dragonfly",
    "freebsd",
    "illumos",
    "ios",
    "linux",
    "netbsd",
    "openbsd",
    "plan9",
    "solaris",
    "wasip1",
    "windows",
];
const ARCHITECTURES: [&str; 14] = [
    "386", "amd64", "arm", "arm64", "loong64", "mips", "mips64", "mips64le", "mipsle", "ppc64",
    "ppc64le", "riscv64", "s390x", "wasm",
];

/// Show images of registries, and create lists of images for several platforms
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal manifest create reg.example/app:1 reg.example/app:1-amd64 reg.example/app:1-arm64
  shoal manifest push --purge reg.example/app:1")]
pub(crate) struct ManifestArgs {
    #[command(subcommand)]
    command: ManifestCommand,
}

#[derive(Debug, Subcommand)]
enum ManifestCommand {
    Annotate(AnnotateArgs),
    Create(CreateArgs),
    Inspect(InspectArgs),
    Push(PushArgs),
    Rm(RmArgs),
}

/// Add additional information to a local image manifest
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal manifest annotate --arch arm64 --variant v8 reg.example/app:1 reg.example/app:1-arm64")]
struct AnnotateArgs {
    /// Set architecture
    #[arg(long)]
    arch: Option<String>,
    /// Set operating system
    #[arg(long)]
    os: Option<String>,
    /// Set operating system feature
    #[arg(long, value_delimiter = ',', value_name = "FEATURE")]
    os_features: Vec<String>,
    /// Set operating system version
    #[arg(long, value_name = "VERSION")]
    os_version: Option<String>,
    /// Set architecture variant
    #[arg(long)]
    variant: Option<String>,
    /// Name of the manifest list
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
    /// Name of the image
    #[arg(value_name = "MANIFEST")]
    image: String,
}

/// Create a local manifest list for annotating and pushing to a registry
#[derive(Debug, Args)]
#[command(after_help = "The images must be in the registry that gets the list.

Example:
  shoal manifest create reg.example/app:1 reg.example/app:1-amd64 reg.example/app:1-arm64")]
struct CreateArgs {
    /// Amend an existing manifest list
    #[arg(short, long)]
    amend: bool,
    /// Allow communication with an insecure registry (no effect: the daemon's options decide)
    #[arg(long, hide = true)]
    insecure: bool,
    /// Name of the manifest list
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
    /// Names of the images
    #[arg(required = true, value_name = "MANIFEST")]
    images: Vec<String>,
}

/// Display an image manifest, or manifest list
#[derive(Debug, Args)]
#[command(
    after_help = "The command fails if the registry does not have the image.

Example:
  shoal manifest inspect busybox:1.36"
)]
struct InspectArgs {
    /// Allow communication with an insecure registry (no effect: the daemon's options decide)
    #[arg(long, hide = true)]
    insecure: bool,
    /// Output additional info including layers and platform
    #[arg(short, long)]
    verbose: bool,
    /// Name of the image, after the name of the local manifest list that contains it
    #[arg(required = true, num_args = 1..=2, value_name = "[MANIFEST_LIST] MANIFEST")]
    names: Vec<String>,
}

/// Push a manifest list to a repository
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal manifest push --purge reg.example/app:1")]
struct PushArgs {
    /// Allow push to an insecure registry (no effect: the daemon's options decide)
    #[arg(long, hide = true)]
    insecure: bool,
    /// Remove the local manifest list after push
    #[arg(short, long)]
    purge: bool,
    /// Name of the manifest list
    #[arg(value_name = "MANIFEST_LIST")]
    list: String,
}

/// Delete one or more manifest lists from local storage
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal manifest rm reg.example/app:1")]
struct RmArgs {
    /// Names of the manifest lists
    #[arg(required = true, value_name = "MANIFEST_LIST")]
    lists: Vec<String>,
}

impl ManifestArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let lists = Lists::new(&context.folder);
        match self.command {
            ManifestCommand::Annotate(args) => args.run(&lists),
            ManifestCommand::Create(args) => args.run(context, &lists).await,
            ManifestCommand::Inspect(args) => args.run(context, &lists).await,
            ManifestCommand::Push(args) => args.run(context, &lists).await,
            ManifestCommand::Rm(args) => args.run(&lists),
        }
    }
}

/// The manifest that a registry has for a name.
struct RemoteManifest {
    descriptor: Value,
    manifest: Value,
    /// The manifest, byte by byte.
    text: String,
    /// Platform of a single image; null if it has none.
    platform: Value,
}

/// Asks the registry for the manifest or the index of an image.
async fn find(context: &Context, name: Name<'_>) -> anyhow::Result<RemoteManifest> {
    let login = context.logins.for_image(name.repository).await;
    let found = context
        .client
        .get(format!("/distribution/{}/json", path(&name.familiar())))
        .query("registry-only", "true")
        .header(AUTH_HEADER, login.header())
        .json()
        .await
        .map_err(|error| with_remark(error, login.remark()))?;
    let manifest = found.text("Manifest");
    if manifest.is_empty() {
        bail!("the daemon does not return manifests: update it");
    }
    Ok(RemoteManifest {
        descriptor: found.at("Descriptor").clone(),
        manifest: serde_json::from_str(manifest)?,
        text: manifest.to_owned(),
        platform: found
            .items("Platforms")
            .first()
            .cloned()
            .unwrap_or_default(),
    })
}

impl AnnotateArgs {
    fn run(self, lists: &Lists) -> anyhow::Result<()> {
        let list = Name::parse(&self.list).or_latest();
        let image = Name::parse(&self.image).or_latest();
        let mut entry = lists.image(&list, &image)?;
        self.change(&mut entry)?;
        lists.set(&list, &image, &entry)
    }

    /// Changes the platform of an image in a list.
    fn change(&self, entry: &mut Value) -> anyhow::Result<()> {
        for (name, value) in [
            ("architecture", self.arch.as_deref()),
            ("os", self.os.as_deref()),
            ("variant", self.variant.as_deref()),
        ] {
            look::set_some(entry, &format!("Descriptor.platform.{name}"), value);
        }
        // The names of these fields contain dots.
        let platform = look::object_at(entry, "Descriptor.platform");
        if let Some(version) = &self.os_version {
            platform.insert("os.version".to_owned(), version.as_str().into());
        }
        if !self.os_features.is_empty() {
            platform.insert("os.features".to_owned(), self.os_features.clone().into());
        }
        let platform = entry.at("Descriptor.platform");
        let (system, architecture) = (platform.text("os"), platform.text("architecture"));
        if SYSTEMS.contains(&system) && ARCHITECTURES.contains(&architecture) {
            return Ok(());
        }
        let text = "manifest entry for image has unsupported os/arch combination";
        bail!("{text}: {system}/{architecture}")
    }
}

impl CreateArgs {
    async fn run(self, context: &Context, lists: &Lists) -> anyhow::Result<()> {
        let list = Name::parse(&self.list).or_latest();
        let is_known = lists.has(&list);
        if is_known && !self.amend {
            bail!("refusing to amend an existing manifest list with no --amend flag");
        }

        // A failure for one image must not leave a list with the others.
        let mut entries = Vec::new();
        for image in &self.images {
            let name = Name::parse(image).or_latest();
            // An image that is in the list already keeps its annotations.
            if !is_known || lists.image(&list, &name).is_err() {
                let found = find(context, name).await?;
                if !found.manifest.at("manifests").is_null() {
                    bail!("{} is a manifest list", name.familiar());
                }
                entries.push((name, entry(name.full(), found)));
            }
        }
        for (name, entry) in &entries {
            lists.set(&list, name, entry)?;
        }
        output::line(format!("Created manifest list {}", list.full()))
    }
}

/// Returns the entry of an image in a local manifest list.
fn entry(name: String, found: RemoteManifest) -> Value {
    let raw = STANDARD.encode(&found.text);
    let mut descriptor = found.descriptor;
    if !found.platform.is_null() {
        look::set(&mut descriptor, "platform", found.platform);
    }
    let mut entry = describe(name, descriptor, found.manifest);
    look::set(&mut entry, "Raw", raw);
    entry
}

impl PushArgs {
    async fn run(self, context: &Context, lists: &Lists) -> anyhow::Result<()> {
        let list = Name::parse(&self.list).or_latest();
        let images = lists.images(&list)?;
        let login = context.logins.for_image(list.repository).await;
        let request = context
            .client
            .post(format!(
                "/distribution/{}/platforms",
                path(&list.familiar())
            ))
            .header(AUTH_HEADER, login.header())
            .body(Value::Array(images));
        let response = request
            .send()
            .await
            .map_err(|error| match status_of(&error) {
                Some(404) => anyhow!("this daemon cannot push manifest lists: use Shoal"),
                _ => error,
            })?;
        let pushed = progress::follow(response, To::Stdout).await;
        pushed.map_err(|error| with_remark(error, login.remark()))?;
        if self.purge {
            lists.remove(&list)?;
        }
        Ok(())
    }
}

impl RmArgs {
    fn run(self, lists: &Lists) -> anyhow::Result<()> {
        let mut failures = Failures::default();
        for list in &self.lists {
            failures.keep(lists.remove(&Name::parse(list).or_latest()));
        }
        failures.finish()
    }
}

impl InspectArgs {
    async fn run(self, context: &Context, lists: &Lists) -> anyhow::Result<()> {
        let names: Vec<_> = self
            .names
            .iter()
            .map(|name| Name::parse(name).or_latest())
            .collect();
        match names.as_slice() {
            [list, image] => self.show_local(&lists.image(list, image)?),
            [list] if lists.has(list) => {
                let images = lists.images(list)?;
                let shown = if self.verbose {
                    Value::Array(images)
                } else {
                    document(&images)
                };
                output::exact_line(output::indented(&shown)?)
            }
            [name, ..] => self.show_remote(context, *name).await,
            [] => Ok(()),
        }
    }

    /// Shows an image of a local manifest list.
    fn show_local(&self, entry: &Value) -> anyhow::Result<()> {
        let manifests = ["OCIManifest", "SchemaV2Manifest"].map(|kind| entry.at(kind));
        let manifest = manifests.into_iter().find(|manifest| !manifest.is_null());
        let shown = manifest.filter(|_| !self.verbose).unwrap_or(entry);
        output::exact_line(output::indented(shown)?)
    }

    async fn show_remote(&self, context: &Context, name: Name<'_>) -> anyhow::Result<()> {
        let found = find(context, name).await?;
        if !self.verbose {
            return output::exact_line(output::indented(&found.manifest)?);
        }
        let children = found.manifest.items("manifests").to_vec();
        if children.is_empty() {
            let described = entry(name.full(), found);
            return output::exact_line(output::indented(&described)?);
        }
        let mut all = Vec::new();
        for child in children {
            let one = format!("{}@{}", name.repository, child.text("digest"));
            let manifest = find(context, Name::parse(&one)).await?.manifest;
            all.push(describe(
                format!("{}@{}", name.full(), child.text("digest")),
                child,
                manifest,
            ));
        }
        output::exact_line(output::indented(&Value::Array(all))?)
    }
}

/// Returns the description of a manifest that `docker manifest inspect -v` prints.
fn describe(name: String, descriptor: Value, manifest: Value) -> Value {
    let kind = match descriptor.text("mediaType") {
        kind if kind.contains("vnd.oci.") => "OCIManifest",
        _ => "SchemaV2Manifest",
    };
    json!({ "Ref": name, "Descriptor": descriptor, kind: manifest })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn annotate(words: &str) -> AnnotateArgs {
        #[derive(clap::Parser)]
        struct Line {
            #[command(flatten)]
            args: AnnotateArgs,
        }
        let words = format!("annotate {words} list image");
        <Line as clap::Parser>::parse_from(words.split_whitespace()).args
    }

    #[test]
    fn annotations_change_only_what_they_name() {
        let descriptor = json!({"mediaType": "application/vnd.oci.image.manifest.v1+json"});
        let found = RemoteManifest {
            descriptor,
            manifest: json!({"schemaVersion": 2}),
            text: "{}".to_owned(),
            platform: json!({"os": "linux", "architecture": "amd64"}),
        };
        let mut entry = entry("reg.test/app:1".to_owned(), found);
        assert_eq!(entry.text("Raw"), "e30=");
        assert_eq!(entry.number("OCIManifest.schemaVersion"), 2);
        annotate("--variant v2 --os-features a,b --os-version 10")
            .change(&mut entry)
            .unwrap();
        let expected = json!({
            "os": "linux",
            "architecture": "amd64",
            "variant": "v2",
            "os.version": "10",
            "os.features": ["a", "b"],
        });
        assert_eq!(*entry.at("Descriptor.platform"), expected);
        let error = annotate("--arch arm46").change(&mut entry).unwrap_err();
        assert!(error.to_string().ends_with(": linux/arm46"), "{error}");
    }
}
