//! An image registry on a host of a lab: `shoal registry`, or the program of the Debian package
//! docker-registry.

use std::fs::File;
use std::process::Child;

use crate::command::command;
use crate::lab::{Lab, binary};
use crate::wait::until;

/// Address of a registry that only its own host can reach. Daemons accept it without TLS.
pub const LOCAL: &str = "localhost:5000";

/// Running registry. Dropping the value stops it.
#[derive(Debug)]
pub struct Registry {
    /// Address with the port, with which the names of the registry's images begin.
    pub address: String,
    process: Child,
}

impl Registry {
    /// Starts a registry at `address` and waits until it answers. A lab can have one registry.
    /// `settings` are environment variables that add to the registry's configuration, such as
    /// `REGISTRY_HTTP_TLS_KEY` for `http: {tls: {key: …}}`.
    ///
    /// # Errors
    /// Fails if the registry does not answer.
    pub fn start(
        lab: &Lab,
        host: &str,
        address: &str,
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let folder = lab.dir();
        let file = format!("{folder}/registry.yml");
        let text = format!(
            "version: 0.1\nstorage: {{filesystem: {{rootdirectory: {folder}/registry}}}}\nhttp: \
             {{addr: '{address}'}}\n"
        );
        std::fs::write(&file, text)?;
        let has_tls = settings.iter().any(|(name, _)| name.contains("TLS"));
        let serve = ["docker-registry", "serve", &file];
        Self::run(lab, host, address, has_tls, &serve, settings)
    }

    /// Starts `shoal registry` at `address` and waits until it answers. The log is `registry.log` in the
    /// lab's folder.
    ///
    /// # Errors
    /// Fails if the registry does not answer.
    pub fn start_shoal(
        lab: &Lab,
        host: &str,
        address: &str,
        flags: &[&str],
    ) -> anyhow::Result<Self> {
        let program = binary();
        let is_cache = flags.contains(&"--cache-of");
        let folder = lab.dir() + if is_cache { "/cached" } else { "/served" };
        let serve = [
            &program,
            "registry",
            "--listen",
            address,
            "--data-root",
            &folder,
        ];
        let has_tls = flags.contains(&"--tls-cert");
        Self::run(
            lab,
            host,
            address,
            has_tls,
            &[&serve[..], flags].concat(),
            &[],
        )
    }

    fn run(
        lab: &Lab,
        host: &str,
        address: &str,
        has_tls: bool,
        serve: &[&str],
        settings: &[(&str, &str)],
    ) -> anyhow::Result<Self> {
        let log = File::options()
            .create(true)
            .append(true)
            .open(format!("{}/registry.log", lab.dir()))?;
        // `lab run` replaces itself by the registry, so the child process is the registry.
        let words = ["lab", "run", "--name", &lab.name, host, "--"];
        let process = command(&binary(), &[&words[..], serve].concat())
            .envs(settings.iter().copied())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let registry = Self {
            address: address.to_owned(),
            process,
        };

        let scheme = if has_tls { "https" } else { "http" };
        let url = format!("{scheme}://{address}/v2/");
        until(30, "the registry answers", || {
            lab.on(host, &["curl", "-sk", &url])?.ok().map(drop)
        })?;
        Ok(registry)
    }
}

impl Drop for Registry {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
