//! The options for regular backups of the cluster.

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, bail};
use shoal_proto::syntax::{duration, text};

use super::settings::Reader;

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct BackupOptions {
    pub(crate) folder: PathBuf,
    pub(crate) every: Duration,
    /// Number of backups to keep.
    pub(crate) keep: usize,
    /// File whose first line is the passphrase; `None` selects the cluster's unlock key.
    pub(crate) passphrase_file: Option<PathBuf>,
}

pub(super) fn read(reader: &Reader<'_>) -> anyhow::Result<Option<BackupOptions>> {
    let every = reader.text("backup-every");
    let every = every.as_deref().unwrap_or("24h");
    let keep = reader.number("backup-keep").unwrap_or(7);
    let passphrase_file = reader.text("backup-passphrase-file");
    let uses_unlock_key = reader.switch("backup-with-unlock-key") == Some(true);
    let Some(folder) = reader.text("backup-to") else {
        return Ok(None);
    };
    if passphrase_file.is_some() == uses_unlock_key {
        bail!(
            "backup-to needs either backup-passphrase-file or backup-with-unlock-key, because backups contain \
             the cluster's keys"
        );
    }
    // A file that cannot be read fails later, with its cause.
    let content = passphrase_file
        .as_ref()
        .and_then(|file| std::fs::read(file).ok());
    if content.is_some_and(|content| text::has_further_lines(&content)) {
        reader.warn(
            "only the first line of backup-passphrase-file is the passphrase; its further lines protect nothing",
        );
    }
    let every = duration::positive(every)
        .ok()
        .with_context(|| format!("invalid backup-every {every:?}: expected a time such as 24h"))?;
    let keep = usize::try_from(keep).ok().filter(|keep| *keep > 0);
    Ok(Some(BackupOptions {
        folder: PathBuf::from(folder),
        every,
        keep: keep.context("invalid backup-keep: must be at least 1")?,
        passphrase_file: passphrase_file.map(PathBuf::from),
    }))
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read_from(options: serde_json::Value) -> anyhow::Result<Option<BackupOptions>> {
        read(&Reader::new(options.as_object().unwrap()))
    }

    #[test]
    fn a_folder_and_a_passphrase_are_enough() {
        assert_eq!(read_from(json!({})).unwrap(), None);
        let given = json!({"backup-to": "/b", "backup-passphrase-file": "/key"});
        let options = read_from(given).unwrap().unwrap();
        assert_eq!(
            (options.every, options.keep),
            (Duration::from_secs(86_400), 7)
        );
    }

    #[test]
    fn unusable_options_are_refused() {
        for (key, value) in [
            ("backup-passphrase-file", json!("")),
            ("backup-every", json!("daily")),
            ("backup-every", json!("0s")),
            ("backup-with-unlock-key", json!(true)),
            ("backup-keep", json!(0)),
        ] {
            let mut given = json!({"backup-to": "/b", "backup-passphrase-file": "/key"});
            given[key] = value;
            let error = read_from(given).unwrap_err().to_string();
            assert!(error.contains(key), "{error}");
        }
    }
}
