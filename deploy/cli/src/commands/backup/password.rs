//! Reads and creates the files with passwords of backups.

use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use clap::Args;
use shoal_api_types::NewBackupPassword;
use shoal_kit::entropy::Entropy;
use shoal_proto::object::backup::Hidden;
use shoal_proto::syntax::text;
use shoal_render::exit::fail;
use shoal_render::output;
use shoal_render::prompt::confirm_text;

#[derive(Debug)]
pub(crate) struct PasswordFile<'a> {
    path: &'a Path,
    first_line: Hidden,
    pub(super) has_further_lines: bool,
}

impl<'a> PasswordFile<'a> {
    pub(crate) fn read(path: &'a Path) -> anyhow::Result<Self> {
        let unusable = || format!("cannot use the passphrase file {}", path.display());
        let content = std::fs::read(path).with_context(unusable)?;
        let line = text::passphrase(&content)
            .map_err(|reason| fail(1, format!("{}: {reason}", unusable())))?;
        Ok(Self {
            path,
            first_line: Hidden::new(line),
            has_further_lines: text::has_further_lines(&content),
        })
    }

    /// Returns the first line, and warns of further ones.
    pub(crate) fn password(self) -> Hidden {
        if self.has_further_lines {
            output::note(format!(
                "WARNING: Only the first line of {} is the password. Its further lines protect nothing.",
                self.path.display()
            ));
        }
        self.first_line
    }

    /// Fails if the file has further lines.
    pub(super) fn new_password(self) -> anyhow::Result<NewBackupPassword> {
        anyhow::ensure!(
            !self.has_further_lines,
            "{} has further lines, but only the first one would be the password; {}",
            self.path.display(),
            NewBackupPassword::CURE
        );
        Ok(NewBackupPassword {
            password: self.first_line,
        })
    }
}

#[derive(Debug, Args)]
pub(super) struct PasswordFlags {
    /// File whose only line is the password; a missing file is created with a new one
    #[arg(long, value_name = "FILE")]
    password_file: PathBuf,
    /// State that a copy of the password is kept away from the cluster, instead of being asked
    #[arg(long)]
    password_saved: bool,
}

impl PasswordFlags {
    pub(super) fn read_or_create(&self) -> anyhow::Result<PasswordFile<'_>> {
        let file = self.password_file.display();
        if !self.password_file.exists() {
            anyhow::ensure!(
                !self.password_saved,
                "{file} does not exist, so nobody has saved its password: without --password-saved, it is created"
            );
            create(&self.password_file).with_context(|| format!("cannot create {file}"))?;
            output::note(format!("Wrote a new password to {file}."));
        }
        PasswordFile::read(&self.password_file)
    }

    /// Fails with `consequence` unless the user has a copy of the password.
    pub(super) fn confirm_saved(&self, consequence: &str) -> anyhow::Result<()> {
        let warning = format!(
            "Without the password in {}, nobody can restore these backups.\n\
             Continue only if you have a copy of it away from the cluster, for example in a password manager.\n",
            self.password_file.display()
        );
        if self.password_saved || confirm_text(&warning)? {
            return Ok(());
        }
        let cure = "save the password, and answer y or add --password-saved";
        Err(fail(1, format!("{consequence}: {cure}")))
    }
}

fn create(path: &Path) -> std::io::Result<()> {
    let mut bytes = [0; 24];
    Entropy::from_system().fill(&mut bytes);
    let mut file = std::fs::OpenOptions::new()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    writeln!(file, "{}", URL_SAFE_NO_PAD.encode(bytes))?;
    file.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_with_further_lines_gives_no_new_password() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let read = |content: &str| {
            std::fs::write(&file, content).unwrap();
            PasswordFile::read(file.path()).unwrap()
        };
        let new = read("\u{feff}one\r\n\r\n").new_password().unwrap();
        assert_eq!(new.password.reveal(), "one");

        assert_eq!(read("one\ntwo").password().reveal(), "one");
        let refusal = read("one\ntwo").new_password().unwrap_err().to_string();
        assert!(refusal.contains("has further lines"), "{refusal}");
        assert!(refusal.contains("--password-file"), "{refusal}");
    }
}
