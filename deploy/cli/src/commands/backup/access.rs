//! Reads the keys of a target from a file, so that no command line has them.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use clap::Args;
use shoal_api_types::BackupAccess;
use shoal_proto::object::backup::{DEFAULT_IMAGE, Hidden};
use shoal_proto::syntax::text;

#[derive(Debug, Args)]
pub(crate) struct AccessFlags {
    /// Image that has restic 0.18 or later [default: restic/restic:0.18.1]
    #[arg(long)]
    image: Option<String>,
    /// File with the lines AWS_ACCESS_KEY_ID=… and AWS_SECRET_ACCESS_KEY=…, and perhaps AWS_DEFAULT_REGION=…
    #[arg(long, value_name = "FILE")]
    keys_file: Option<PathBuf>,
    /// Extended option of restic (e.g., s3.bucket-lookup=path)
    #[arg(long, value_name = "KEY=VALUE")]
    option: Vec<String>,
}

impl AccessFlags {
    pub(crate) fn read(&self, location: &str, password: Hidden) -> anyhow::Result<BackupAccess> {
        let mut access = BackupAccess {
            location: location.to_owned(),
            password,
            options: self.option.clone(),
            image: self.image.as_deref().unwrap_or(DEFAULT_IMAGE).to_owned(),
            ..BackupAccess::default()
        };
        read_keys(&mut access, self.keys_file.as_deref())?;
        Ok(access)
    }
}

pub(super) fn read_keys(access: &mut BackupAccess, file: Option<&Path>) -> anyhow::Result<()> {
    let Some(file) = file else { return Ok(()) };
    let unusable = || format!("cannot use the keys in {}", file.display());
    add_keys(access, &text::read(file).with_context(unusable)?).with_context(unusable)
}

/// Reads the form of env files and shell scripts, and that of `~/.aws/credentials` with one profile.
fn add_keys(access: &mut BackupAccess, file: &str) -> anyhow::Result<()> {
    let value = |names: &[&str]| {
        let pairs = file
            .lines()
            .filter_map(|line| line.trim().trim_start_matches("export ").split_once('='));
        let mut found = pairs.filter(|(key, _)| {
            names
                .iter()
                .any(|name| key.trim().eq_ignore_ascii_case(name))
        });
        let first = found.next().map_or("", |(_, value)| value);
        anyhow::ensure!(
            found.next().is_none(),
            "{} is there twice: keep only one set of keys",
            names[0]
        );
        shoal_compose::env_value(first).map_err(|reason| anyhow::anyhow!("{}: {reason}", names[0]))
    };
    let required = |name| {
        let found = value(&[name])?;
        anyhow::ensure!(!found.is_empty(), "it has no line {name}=…");
        Ok(Hidden::new(found))
    };
    access.access_key_id = required("AWS_ACCESS_KEY_ID")?;
    access.secret_access_key = required("AWS_SECRET_ACCESS_KEY")?;
    access.region = value(&["AWS_DEFAULT_REGION", "AWS_REGION", "region"])?;
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn keys(file: &str) -> anyhow::Result<[String; 3]> {
        let mut access = BackupAccess::default();
        add_keys(&mut access, file)?;
        let [id, key] =
            [access.access_key_id, access.secret_access_key].map(|one| one.reveal().to_owned());
        Ok([id, key, access.region])
    }

    #[test]
    fn keys_are_read_as_people_save_them() {
        for file in [
            "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY=b/c=\nAWS_DEFAULT_REGION=r",
            "# S3\r\nexport AWS_ACCESS_KEY_ID=\"a\"\r\nexport AWS_SECRET_ACCESS_KEY='b/c=' \r\nAWS_REGION=r\r\n",
            "[default]\naws_access_key_id = a\naws_secret_access_key = b/c=\nregion = r\n",
        ] {
            assert_eq!(keys(file).unwrap(), ["a", "b/c=", "r"], "{file}");
        }
    }

    #[test]
    fn values_have_the_quotes_and_comments_of_an_env_file_but_no_variables() {
        let secret = |written: &str| {
            keys(&format!(
                "AWS_ACCESS_KEY_ID=a\nAWS_SECRET_ACCESS_KEY={written}\r\n"
            ))
        };
        for (written, expected) in [
            ("a#b;c # note", "a#b;c"),
            ("'a # b' # note", "a # b"),
            (r#""'a\"\\""#, r#"'a"\"#),
            (r#"'"a"'"#, r#""a""#),
            ("a'", "a'"),
            ("$HOME$$${", "$HOME$$${"),
            ("'$a'", "$a"),
            (r#""\$a$b""#, "$a$b"),
        ] {
            assert_eq!(secret(written).unwrap()[1], expected, "{written}");
        }
        for (written, cause) in [
            ("'hunter2", "the value has no closing quote"),
            ("'hunter'2", "the value goes on after its closing quote"),
        ] {
            let refusal = secret(written).unwrap_err().to_string();
            assert_eq!(refusal, format!("AWS_SECRET_ACCESS_KEY: {cause}"));
        }
    }

    #[test]
    fn missing_and_doubled_keys_are_named_without_their_values() {
        let error = |file| keys(file).unwrap_err().to_string();
        assert_eq!(
            error("AWS_ACCESS_KEY_ID=a"),
            "it has no line AWS_SECRET_ACCESS_KEY=…"
        );
        let twice = "[a]\naws_access_key_id=a\n[b]\naws_access_key_id=b";
        assert_eq!(
            error(twice),
            "AWS_ACCESS_KEY_ID is there twice: keep only one set of keys"
        );
    }
}
