//! The command `image generate-key`, and the files of keys.

use std::fs::File;
use std::io::{Read as _, Write as _};
use std::os::unix::ffi::OsStringExt as _;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use anyhow::{Context as _, ensure};
use clap::Args;
use shoal_render::exit::silent;
use shoal_render::prompt::Prompt;
use shoal_render::{output, terminal};
use shoal_signature::{PrivateKey, PublicKey};

const PASSWORD_VARIABLE: &str = "COSIGN_PASSWORD";
/// A key has less than 1 KiB. The rest of a wrong file is not read.
const MAX_FILE_BYTES: u64 = 64 << 10;

/// Create a pair of keys for signing images
///
/// Writes PREFIX.key and PREFIX.pub in the formats of cosign. The password of the private key comes
/// from COSIGN_PASSWORD, or else from the terminal.
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image generate-key
  shoal image generate-key release")]
pub(crate) struct GenerateKeyArgs {
    /// Path of both files without their endings
    #[arg(default_value = "cosign")]
    prefix: String,
}

impl GenerateKeyArgs {
    pub(crate) async fn run(self) -> anyhow::Result<()> {
        let private = format!("{}.key", self.prefix);
        let public = format!("{}.pub", self.prefix);
        for path in [&private, &public] {
            let is_free = std::fs::symlink_metadata(path).is_err();
            ensure!(is_free, "{path} exists: move it, or choose another prefix");
        }

        let mut prompt = Prompt::default();
        let chosen = password(&mut prompt, "Password for the private key: ").await?;
        let repeated = password(&mut prompt, "Repeat the password: ").await?;
        ensure!(chosen == repeated, "the passwords differ");

        let key = PrivateKey::generate()?;
        for (path, text, mode) in [
            (&private, key.to_pem(&chosen)?, 0o600),
            (&public, key.public().to_pem(), 0o644),
        ] {
            create(path, &text, mode).with_context(|| format!("cannot write {path}"))?;
        }
        let name = key.public().fingerprint();
        output::line(format!(
            "Wrote key {name} to {private} (private) and {public} (public)"
        ))
    }
}

fn create(path: &str, text: &str, mode: u32) -> std::io::Result<()> {
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(mode)
        .open(path)?;
    file.write_all(text.as_bytes())?;
    file.sync_all()
}

pub(crate) fn read_public(path: &Path) -> anyhow::Result<PublicKey> {
    PublicKey::from_pem(&read(path)?).with_context(|| unreadable(path))
}

pub(super) async fn read_private(path: &Path) -> anyhow::Result<PrivateKey> {
    let text = read(path)?;
    let password = password(&mut Prompt::default(), "Password of the private key: ").await?;
    PrivateKey::from_pem(&text, &password).with_context(|| unreadable(path))
}

fn read(path: &Path) -> anyhow::Result<String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES).read_to_end(&mut bytes))
        .with_context(|| unreadable(path))?;
    Ok(shoal_proto::syntax::text::decode_unchecked(&bytes))
}

fn unreadable(path: &Path) -> String {
    format!("cannot read the key {}", path.display())
}

async fn password(prompt: &mut Prompt, question: &str) -> anyhow::Result<Vec<u8>> {
    if let Some(password) = std::env::var_os(PASSWORD_VARIABLE) {
        return Ok(password.into_vec());
    }
    ensure!(
        terminal::stdin_is_terminal(),
        "cannot ask for the key's password without a terminal: set {PASSWORD_VARIABLE}"
    );
    let answer = interruptible(prompt.ask_hidden(question)).await?;
    Ok(answer.into_bytes())
}

/// Drops `work` at Ctrl-C, which restores the terminal's echo. After the first call, the signal no longer ends the
/// process by itself.
pub(super) async fn interruptible<T>(
    work: impl Future<Output = anyhow::Result<T>>,
) -> anyhow::Result<T> {
    tokio::select! {
        result = work => result,
        _ = tokio::signal::ctrl_c() => Err(silent(130)),
    }
}
