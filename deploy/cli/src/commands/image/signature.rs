//! The commands `image sign` and `image check-signature`. Both compute in the client, and the daemon sees only
//! public keys.

use std::path::PathBuf;

use anyhow::{bail, ensure};
use clap::{Args, ValueEnum};
use shoal_api_types::{ImageSignatures, SignatureStored};
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::{AUTH_HEADER, Login};
use shoal_cli_client::image_name::Name;
use shoal_render::exit::with_remark;
use shoal_render::human::printable;
use shoal_render::output;
use shoal_signature::{Form, PrivateKey, PublicKey, Signature};

use super::key::{interruptible, read_private, read_public};

const ROUTE: &str = "/shoal/v1/signatures";

#[derive(Debug, Clone, Copy, ValueEnum)]
enum FormArg {
    /// The default of cosign 3
    Bundle,
    /// The default of cosign 2
    Tag,
}

/// Sign an image
///
/// Signs the digest that a service would get. The signature is stored wherever the image is: in its
/// registry and on nodes. The key's password comes from COSIGN_PASSWORD, or else from the terminal.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image sign --key cosign.key web:1
  shoal image sign --key cosign.key --form tag registry.example:5000/web:1")]
pub(crate) struct SignArgs {
    /// Form in which registries store the signature
    #[arg(long, value_enum, default_value = "bundle")]
    form: FormArg,
    /// File with the private key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Name of the image, with a tag or digest
    image: String,
}

impl SignArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let key = read_private(&self.key).await?;
        interruptible(self.sign(context, &key)).await
    }

    async fn sign(&self, context: &Context, key: &PrivateKey) -> anyhow::Result<()> {
        let (found, login) = search(context, &self.image, key.public()).await?;
        let form = match self.form {
            FormArg::Bundle => Form::Bundle,
            FormArg::Tag => Form::Tag,
        };
        // Each new signature differs, so repeated commands would pile them up.
        let signature = match valid(&found, key.public()).find(|known| known.form() == form) {
            Some(known) => known.clone(),
            None => Signature::new(key, form, &found.repository, &found.digest)?,
        };

        let image = exact_name(&found);
        let request = context
            .client
            .post(ROUTE)
            .query("image", &image)
            .header(AUTH_HEADER, login.header())
            .body(serde_json::to_value(signature)?);
        let stored = request.decode::<SignatureStored>().await;
        let stored = stored.map_err(|error| with_remark(error, login.remark()))?;

        for warning in &stored.warnings {
            output::note(format!("WARNING: {}", printable(warning)));
        }
        let name = key.public().fingerprint();
        output::line(format!("Signed {image} with key {name}"))?;
        output::line(format!("The signature is {}", places(&stored)))
    }
}

fn places(stored: &SignatureStored) -> String {
    let nodes = match stored.nodes {
        0 => return "in the registry".to_owned(),
        1 => "1 node".to_owned(),
        count => format!("{count} nodes"),
    };
    if stored.in_registry {
        format!("in the registry and on {nodes}")
    } else {
        format!("on {nodes}, and a push takes it along")
    }
}

/// Check that a key has signed an image
///
/// Looks for signatures on the node, on the other managers and in the image's registry. Fails unless
/// one of them is valid.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image check-signature --key cosign.pub web:1")]
pub(crate) struct CheckSignatureArgs {
    /// File with the public key
    #[arg(long, value_name = "FILE")]
    key: PathBuf,
    /// Only print the signed NAME@DIGEST
    #[arg(short, long)]
    quiet: bool,
    /// Name of the image, with a tag or digest
    image: String,
}

impl CheckSignatureArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let key = read_public(&self.key)?;
        let (found, _) = search(context, &self.image, &key).await?;
        let image = exact_name(&found);
        let name = key.fingerprint();

        if valid(&found, &key).next().is_none() {
            let detail = match &found.error {
                Some(error) => format!("the search has failed: {}", printable(error)),
                None if found.signatures.is_empty() => "the image is unsigned".to_owned(),
                None => "its signatures do not match this key".to_owned(),
            };
            bail!("found no signature of key {name} for {image}: {detail}");
        }

        if self.quiet {
            return output::line(image);
        }
        output::line(format!("{image} is signed with key {name}"))
    }
}

/// Asks the daemon for the digest and the signatures of an image. Also returns the login for its registry.
async fn search(
    context: &Context,
    image: &str,
    key: &PublicKey,
) -> anyhow::Result<(ImageSignatures, Login)> {
    let login = context
        .logins
        .for_image(Name::parse(image).repository)
        .await;
    let request = context
        .client
        .get(ROUTE)
        .query("image", image)
        .query("key", key.to_base64())
        .header(AUTH_HEADER, login.header());
    let found = request.decode::<ImageSignatures>().await;
    let found = found.map_err(|error| with_remark(error, login.remark()))?;

    if let Some((_, wanted)) = image.split_once('@') {
        ensure!(
            found.digest == wanted,
            "the daemon has answered for another digest than {wanted}"
        );
    }
    Ok((found, login))
}

fn valid<'a>(found: &'a ImageSignatures, key: &PublicKey) -> impl Iterator<Item = &'a Signature> {
    let signatures = found.signatures.iter();
    signatures.filter(move |signature| signature.is_valid(key, &found.digest))
}

fn exact_name(found: &ImageSignatures) -> String {
    printable(&format!("{}@{}", found.repository, found.digest))
}
