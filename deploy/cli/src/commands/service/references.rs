//! Looks up the ids of the networks, secrets and configs that flags name, because a service's spec
//! contains their ids.

use anyhow::{Context as _, bail};
use shoal_api_types::{
    ConfigReference, FileTarget, NetworkAttachmentConfig, NetworkSummary, Payload, SecretReference,
    ServiceSpec,
};
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;

use crate::parse::csv;

/// Reference of a service to a secret or config, before the id is known.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct FileReference {
    /// Name of the secret or config.
    pub(super) source: String,
    /// Name of the file in the container.
    pub(super) target: String,
    /// User id of the file's owner in the container.
    pub(super) uid: String,
    /// Group id of the file in the container.
    pub(super) gid: String,
    /// Permission bits of the file.
    pub(super) mode: u32,
}

impl FileReference {
    /// Parses `name` or `source=name,target=file,uid=0,gid=0,mode=0444`.
    pub(super) fn parse(text: &str) -> anyhow::Result<Self> {
        let mut reference = Self {
            source: String::new(),
            target: String::new(),
            uid: "0".to_owned(),
            gid: "0".to_owned(),
            mode: 0o444,
        };

        let pairs = csv::pairs(text).map_err(anyhow::Error::msg)?;
        if let [(_, None)] = pairs.as_slice() {
            text.clone_into(&mut reference.source);
        } else {
            for (key, value) in pairs {
                let value = value
                    .with_context(|| format!("invalid field '{key}' must be a key=value pair"))?;
                match key.as_str() {
                    "source" | "src" => reference.source = value,
                    "target" => reference.target = value,
                    "uid" => reference.uid = value,
                    "gid" => reference.gid = value,
                    "mode" => {
                        let octal = value.trim_start_matches("0o");
                        reference.mode = u32::from_str_radix(octal, 8)
                            .with_context(|| format!("invalid mode specified: {value} (octal)"))?;
                    }
                    _ => bail!(
                        "invalid field in secret or config request: {key} (source, target, uid, \
                         gid, mode)"
                    ),
                }
            }
        }

        if reference.source.is_empty() {
            bail!("source is required in '{text}'");
        }

        if reference.target.is_empty() {
            reference.target.clone_from(&reference.source);
        }

        Ok(reference)
    }

    fn file(&self) -> FileTarget {
        FileTarget {
            name: self.target.clone(),
            uid: self.uid.clone(),
            gid: self.gid.clone(),
            mode: self.mode,
        }
    }

    pub(super) fn secret(&self, id: &str) -> SecretReference {
        SecretReference {
            file: Some(self.file()),
            secret_id: id.to_owned(),
            secret_name: self.source.clone(),
        }
    }

    pub(super) fn config(&self, id: &str) -> ConfigReference {
        ConfigReference {
            file: Some(self.file()),
            runtime: None,
            config_id: id.to_owned(),
            config_name: self.source.clone(),
        }
    }
}

/// Resolves `--secret` flags into the API's references.
pub(super) async fn secrets(
    context: &Context,
    flags: &[String],
) -> anyhow::Result<Vec<SecretReference>> {
    let files = files(context, "secret", flags).await?;
    Ok(files.iter().map(|(file, id)| file.secret(id)).collect())
}

/// Resolves `--config` flags into the API's references.
pub(super) async fn configs(
    context: &Context,
    flags: &[String],
) -> anyhow::Result<Vec<ConfigReference>> {
    let files = files(context, "config", flags).await?;
    Ok(files.iter().map(|(file, id)| file.config(id)).collect())
}

/// Parses the flags, and returns each reference with the id of its secret or config.
async fn files(
    context: &Context,
    kind: &str,
    flags: &[String],
) -> anyhow::Result<Vec<(FileReference, String)>> {
    let references: Vec<FileReference> = flags
        .iter()
        .map(|flag| FileReference::parse(flag))
        .collect::<anyhow::Result<_>>()?;
    if references.is_empty() {
        return Ok(Vec::new());
    }

    for (index, reference) in references.iter().enumerate() {
        if references
            .iter()
            .take(index)
            .any(|other| other.target == reference.target)
        {
            bail!(
                "duplicate {kind} target for {} not allowed",
                reference.source
            );
        }
    }

    let filters = references
        .iter()
        .fold(Filters::default(), |filters, reference| {
            filters.with("names", &reference.source)
        });
    let found: Vec<Payload> = context
        .client
        .get(format!("/{kind}s"))
        .filters(&filters)
        .decode()
        .await?;
    let resolve = |reference: &FileReference| {
        let object = found
            .iter()
            .find(|object| object.spec.name == reference.source)
            .with_context(|| format!("{kind} not found: {}", reference.source))?;
        Ok((reference.clone(), object.id.clone()))
    };

    references.iter().map(resolve).collect()
}

/// Resolves `--network` flags, such as `name` or `name=web,alias=www,driver-opt=k=v`, into the
/// API's network attachments.
pub(super) async fn networks(
    context: &Context,
    flags: &[String],
) -> anyhow::Result<Vec<NetworkAttachmentConfig>> {
    let mut attachments: Vec<NetworkAttachmentConfig> = Vec::new();
    for flag in flags {
        let mut attachment = network(flag).map_err(anyhow::Error::msg)?;
        let name = attachment.target.clone();
        attachment.target = cluster_network(context, &name).await?.id;
        if attachments
            .iter()
            .any(|other| other.target == attachment.target)
        {
            bail!("service is already attached to network {name}");
        }
        attachments.push(attachment);
    }

    Ok(attachments)
}

/// Looks up a network of the cluster. `host` and `bridge` have other ids there than on the node.
async fn cluster_network(context: &Context, name: &str) -> anyhow::Result<NetworkSummary> {
    let path = format!("/networks/{}", shoal_cli_client::escape(name));
    context
        .client
        .get(path)
        .query("scope", "swarm")
        .decode()
        .await
}

/// Returns the given names together with the ids of these networks, because a spec may refer to a
/// network by its name or by its id.
///
/// # Errors
/// Fails for a name that neither the daemon nor `spec` knows.
pub(super) async fn ids_of_networks(
    context: &Context,
    names: &[String],
    spec: &ServiceSpec,
) -> anyhow::Result<Vec<String>> {
    let attached = [spec.task_template.networks.as_slice(), &spec.networks].concat();
    let mut ids = names.to_vec();
    for name in names {
        match cluster_network(context, name).await {
            Ok(found) => ids.push(found.id),
            Err(_) if attached.iter().any(|one| one.target == *name) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(ids)
}

/// Parses a `--network` flag into the API's `NetworkAttachmentConfig`. `Target` holds the network's
/// name until the id is known.
pub(super) fn network(text: &str) -> Result<NetworkAttachmentConfig, String> {
    let pairs = if text.contains('=') {
        csv::pairs(text)?
    } else {
        vec![("name".to_owned(), Some(text.to_owned()))]
    };

    let mut attachment = NetworkAttachmentConfig::default();
    for (key, value) in pairs {
        let value = value
            .ok_or_else(|| format!("invalid key value pair format in driver options: {key}"))?;
        match key.as_str() {
            "name" => attachment.target = value,
            "alias" => attachment.aliases.push(value.to_lowercase()),
            "driver-opt" => {
                let (key, value) = value
                    .split_once('=')
                    .ok_or_else(|| format!("driver-opt '{value}' must be key=value"))?;
                attachment
                    .driver_opts
                    .insert(key.to_lowercase(), value.to_owned());
            }
            _ => return Err(format!("invalid field key {key} (name, alias, driver-opt)")),
        }
    }

    if attachment.target.is_empty() {
        Err("network name is required".to_owned())
    } else {
        Ok(attachment)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::testing::typed;

    #[test]
    fn file_references() {
        let short = FileReference::parse("key").unwrap();
        assert_eq!(
            (short.source.as_str(), short.target.as_str(), short.mode),
            ("key", "key", 0o444)
        );
        let long =
            FileReference::parse("source=key,target=/etc/key,uid=1,gid=2,mode=0400").unwrap();
        assert_eq!(
            json!(long.secret("id1")),
            json!({"File": {"Name": "/etc/key", "UID": "1", "GID": "2", "Mode": 0o400}, "SecretID": "id1", "SecretName": "key"})
        );
        for text in [
            "",
            "target=x",
            "source=k,mode=9",
            "source=k,what=1",
            "source=k,x",
        ] {
            assert!(FileReference::parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn network_attachments() {
        assert_eq!(network("web"), Ok(typed(json!({"Target": "web"}))));
        assert_eq!(
            network("name=web,alias=WWW,driver-opt=a=b"),
            Ok(typed(
                json!({"Target": "web", "Aliases": ["www"], "DriverOpts": {"a": "b"}})
            ))
        );
        assert!(
            network("alias=x").is_err()
                && network("name=web,what=1").is_err()
                && network("").is_err()
        );
    }
}
