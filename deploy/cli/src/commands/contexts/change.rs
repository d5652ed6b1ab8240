//! The commands `context create` and `context update`.

use std::path::Path;

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_cli_client::Endpoint;
use shoal_cli_client::contexts::{DEFAULT, DOCKER, Entry, TlsFile};
use shoal_cli_client::endpoint::tls;
use shoal_cli_client::look::Look as _;
use shoal_proto::syntax::boolean;
use shoal_render::output;

use super::Contexts;
use crate::parse::csv;

/// Create a context
#[derive(Debug, Args)]
#[command(
    after_help = "Keys of --docker: host, ca, cert, key, skip-tls-verify, from

Example:
  shoal context create prod --docker host=ssh://me@server
  shoal context create prod --manager ssh://me@m1 --manager ssh://me@m2 --manager ssh://me@m3
  shoal context create lab --docker host=tcp://lab:2376,ca=ca.pem,cert=cert.pem,key=key.pem"
)]
pub(super) struct CreateArgs {
    /// Description of the context
    #[arg(long)]
    description: Option<String>,
    /// Address of the daemon and the files for TLS
    #[arg(long, value_name = "KEY=VALUE,...")]
    docker: Vec<String>,
    /// Copy another context
    #[arg(long, value_name = "CONTEXT")]
    from: Option<String>,
    /// Address of a manager; repeat it for those that shoal takes if the first one fails
    #[arg(long = "manager", value_name = "ADDRESS")]
    managers: Vec<String>,
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    name: String,
}

impl CreateArgs {
    pub(super) fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let name = &self.name;
        contexts.store.check_new(name)?;
        let mut entry = if !self.docker.is_empty() {
            if self.from.is_some() {
                bail!("cannot use --docker flag when --from is set");
            }
            let mut entry = Entry::new(name);
            set_docker(contexts, &mut entry, &self.docker)?;
            entry
        } else if self.from.is_none() && !self.managers.is_empty() {
            let mut entry = Entry::new(name);
            entry.set_docker("", false, Vec::new());
            entry
        } else {
            let source = match &self.from {
                Some(source) => source.clone(),
                None => contexts.current()?,
            };
            contexts.get(&source)?.renamed(name)
        };
        set_managers(&mut entry, &self.docker, &self.managers)?;
        if let Some(description) = &self.description {
            entry.set_description(description);
        }
        contexts.store.save(&entry)?;
        output::line(name)?;
        output::note(format!("Successfully created context \"{name}\""));
        Ok(())
    }
}

/// Change a context
#[derive(Debug, Args)]
#[command(
    after_help = "Keys of --docker: host, ca, cert, key, skip-tls-verify, from

Example:
  shoal context update prod --description 'The shop'
  shoal context update prod --docker host=ssh://me@other
  shoal context update prod --manager ssh://me@m2 --manager ssh://me@m3"
)]
pub(super) struct UpdateArgs {
    /// Description of the context
    #[arg(long)]
    description: Option<String>,
    /// Address of the daemon and the files for TLS; replaces all of them
    #[arg(long, value_name = "KEY=VALUE,...")]
    docker: Vec<String>,
    /// Address of a manager; repeat it for those that shoal takes if the first one fails; replaces all
    #[arg(long = "manager", value_name = "ADDRESS")]
    managers: Vec<String>,
    /// Name of the context
    #[arg(value_name = "CONTEXT")]
    name: String,
}

impl UpdateArgs {
    pub(super) fn run(self, contexts: &Contexts<'_>) -> anyhow::Result<()> {
        let name = &self.name;
        if name == DEFAULT {
            bail!("context \"{DEFAULT}\" cannot be changed: it follows the environment");
        }
        let mut entry = contexts.store.get(name)?;
        if let Some(description) = &self.description {
            entry.set_description(description);
        }
        if !self.docker.is_empty() {
            set_docker(contexts, &mut entry, &self.docker)?;
        }
        set_managers(&mut entry, &self.docker, &self.managers)?;
        contexts.store.save(&entry)?;
        if !self.docker.is_empty() || !self.managers.is_empty() {
            contexts.store.forget(name)?;
        }
        output::line(name)?;
        output::note(format!("Successfully updated context \"{name}\""));
        Ok(())
    }
}

/// Applies the values of `--manager`. A host that `--docker` has just set precedes them.
fn set_managers(entry: &mut Entry, docker: &[String], managers: &[String]) -> anyhow::Result<()> {
    if managers.is_empty() {
        return Ok(());
    }

    let mut addresses = managers.to_vec();
    if !docker.is_empty() && !entry.host().is_empty() {
        addresses.insert(0, entry.host().to_owned());
    }
    entry.set_managers(&addresses, None)
}

/// Replaces the address of the daemon by the values of `--docker`.
pub(super) fn set_docker(
    contexts: &Contexts<'_>,
    entry: &mut Entry,
    flags: &[String],
) -> anyhow::Result<()> {
    let mut host = String::new();
    let mut skip_verify = false;
    let mut settings = tls::Settings::default();
    let mut source = None;
    for flag in flags {
        for (key, value) in csv::pairs(flag).map_err(anyhow::Error::msg)? {
            let value = value.with_context(|| format!("{key} must be formatted as key=value"))?;
            match key.as_str() {
                "host" => host = value,
                "ca" => settings.authority = Some(value.into()),
                "cert" => settings.certificate = Some(value.into()),
                "key" => settings.key = Some(value.into()),
                "skip-tls-verify" => {
                    skip_verify = boolean::parse(&value)
                        .with_context(|| format!("skip-tls-verify is not a boolean: {value}"))?;
                }
                "from" => source = Some(value),
                _ => {
                    bail!("unable to create docker endpoint config: unrecognized config key: {key}")
                }
            }
        }
    }

    if let Some(source) = source {
        let source = contexts.get(&source)?;
        let skip_verify = source.metadata.truth("Endpoints.docker.SkipTLSVerify");
        let files = source.files.iter().filter(|file| file.endpoint == DOCKER);
        entry.set_docker(source.host(), skip_verify, files.cloned().collect());

        let managers = source.managers();
        if !managers.is_empty() {
            entry.set_managers(&managers, source.cluster())?;
        }
        return Ok(());
    }

    // Parsing also reads the certificates, so invalid files are found now and not at the first use.
    settings.verify = !skip_verify;
    let uses_tls = settings
        != tls::Settings {
            verify: true,
            ..tls::Settings::default()
        };
    if !host.is_empty() {
        Endpoint::parse(&host, uses_tls.then_some(&settings))?;
    }
    let files = [
        ("ca.pem", settings.authority.as_deref()),
        ("cert.pem", settings.certificate.as_deref()),
        ("key.pem", settings.key.as_deref()),
    ];
    let files = files
        .into_iter()
        .filter_map(|(name, path)| path.map(|path| tls_file(name, path)));
    entry.set_docker(&host, skip_verify, files.collect::<anyhow::Result<_>>()?);
    Ok(())
}

fn tls_file(name: &str, path: &Path) -> anyhow::Result<TlsFile> {
    Ok(TlsFile {
        endpoint: DOCKER.to_owned(),
        name: name.to_owned(),
        content: std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?,
    })
}
