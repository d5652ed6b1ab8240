//! Backup targets for a lab.

use std::fs;

use anyhow::Context;

use crate::command::run_with_input;
use crate::lab::Lab;
use crate::servers;

/// No registry answers for this name.
pub const RESTIC: &str = "127.0.0.1:9/restic";
pub const PASSWORD: &str = "a-password-of-the-test";

impl Lab {
    /// Gives `m1` the image with restic. Returns the flags that name this image, and a file with the password.
    pub fn prepare_backups(&self) -> anyhow::Result<String> {
        let import = self.docker_command("m1", &["import", "-", RESTIC]);
        run_with_input(import, &servers::restic()?)?.ok()?;
        let file = format!("{}/backup.key", self.dir());
        fs::write(&file, format!("{PASSWORD}\r\n"))?;
        Ok(format!("--image {RESTIC} --password-file {file}"))
    }

    /// Adds the target `shelf`, a folder on `m1`, and returns its path.
    pub fn add_shelf(&self, more_flags: &str) -> anyhow::Result<String> {
        let folder = format!("{}/shelf", self.dir());
        let flags = self.prepare_backups()?;
        let line = format!(
            "backup target add {flags} {more_flags} --password-saved --node m1 shelf {folder}"
        );
        self.own_cli("m1", &line)?.ok().context(line)?;
        Ok(folder)
    }

    /// Returns the folder of a volume's files, with a slash at its end.
    pub fn volume_folder(&self, host: &str, volume: &str) -> anyhow::Result<String> {
        self.ok(
            host,
            &format!("volume inspect -f {{{{.Mountpoint}}}}/ {volume}"),
        )
    }
}
