//! Selects the daemon from the global flags and the environment.

use std::ffi::OsString;
use std::path::{Path, PathBuf};

use clap::Args;
use clap::builder::BoolishValueParser;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::config_file::ConfigFile;
use shoal_cli_client::endpoint::default_host;
use shoal_cli_client::endpoint::tls;
use shoal_cli_client::{Client, Endpoint, Scope, contexts};
use shoal_render::exit::fail;
use shoal_render::output;

use super::flags::Switch as _;

/// Flags that select the daemon
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct HostFlags {
    /// Daemon to connect to: unix:///run/shoal/shoal.sock, tcp://10.0.0.1:2375 or ssh://me@host
    /// [env: SHOAL_HOST, DOCKER_HOST]
    #[arg(short = 'H', long)]
    host: Option<String>,
    /// Context to use; see 'shoal context' [env: SHOAL_CONTEXT, DOCKER_CONTEXT]
    #[arg(short, long, value_name = "NAME")]
    context: Option<String>,
    /// Use TLS; implied by --tlsverify [env: DOCKER_TLS]
    #[arg(long, value_parser = BoolishValueParser::new(), true_or_false())]
    tls: Option<bool>,
    /// Use TLS and verify the daemon's certificate [env: DOCKER_TLS_VERIFY]
    #[arg(long, value_parser = BoolishValueParser::new(), true_or_false())]
    tlsverify: Option<bool>,
    /// Trust only certificates that this authority has signed [default: ca.pem in DOCKER_CERT_PATH
    /// or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlscacert: Option<OsString>,
    /// Certificate of this client [default: cert.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlscert: Option<OsString>,
    /// Private key of this client [default: key.pem in DOCKER_CERT_PATH or ~/.docker]
    #[arg(long, value_name = "FILE")]
    tlskey: Option<OsString>,
}

/// Variables with the address of the daemon. The first one that is set takes precedence.
const HOST_VARIABLES: [&str; 2] = ["SHOAL_HOST", "DOCKER_HOST"];

/// Returns the name of the variable that selects the daemon, if one is set.
pub(crate) fn host_variable() -> Option<&'static str> {
    HOST_VARIABLES
        .into_iter()
        .find(|name| variable(name).is_some())
}

/// The environment variables of this process. An empty variable counts as unset.
fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

/// Returns the platform that a flag names, or else the variable `DOCKER_DEFAULT_PLATFORM`.
pub(crate) fn platform(flag: Option<&str>) -> Option<String> {
    flag.map(str::to_owned)
        .or_else(|| variable("DOCKER_DEFAULT_PLATFORM"))
}

/// Returns the folder with the client's configuration: `flag`, then the variable `DOCKER_CONFIG`,
/// then `.docker` in the home folder.
pub(crate) fn config_folder(flag: Option<PathBuf>) -> PathBuf {
    flag.or_else(|| variable("DOCKER_CONFIG").map(PathBuf::from))
        .unwrap_or_else(|| std::env::home_dir().unwrap_or_default().join(".docker"))
}

impl HostFlags {
    /// Returns the flags for an address, or for the name of a context.
    pub(crate) fn naming(daemon: &str) -> Self {
        let is_address = daemon.contains([':', '/']);
        Self {
            host: is_address.then(|| daemon.to_owned()),
            context: (!is_address).then(|| daemon.to_owned()),
            ..Self::default()
        }
    }

    /// Returns a client of the selected daemon. `folder` is the folder with the client's
    /// configuration.
    pub(crate) fn client(&self, folder: &Path, scope: Scope) -> anyhow::Result<Client> {
        match self.context_name(folder)?.as_str() {
            contexts::DEFAULT => Endpoint::parse(
                &self.default_host(),
                self.tls_settings(folder, variable).as_ref(),
            )
            .map(Client::new),
            name => {
                if let Some(flag) = self.tls_flag() {
                    return Err(fail(
                        1,
                        format!(
                            "{flag} has no effect on the context \"{name}\", which has certificates of its \
                             own: set them with 'shoal context update {name} --docker host=…,ca=…'"
                        ),
                    ));
                }
                contexts::Store::new(folder).client(name, scope, |text| output::note(text))
            }
        }
    }

    /// Returns the context of a command, without connecting.
    pub(crate) fn context(&self, folder: &Path, scope: Scope) -> anyhow::Result<Context> {
        Ok(Context::of_client(self.client(folder, scope)?, folder))
    }

    /// Returns the first flag for TLS that the user has given.
    fn tls_flag(&self) -> Option<&'static str> {
        let given = [
            ("--tlsverify", self.tlsverify.is_some()),
            ("--tls", self.tls.is_some()),
            ("--tlscacert", self.tlscacert.is_some()),
            ("--tlscert", self.tlscert.is_some()),
            ("--tlskey", self.tlskey.is_some()),
        ];
        given
            .into_iter()
            .find_map(|(flag, is_given)| is_given.then_some(flag))
    }

    /// Returns the settings for TLS that the default context has for a TCP address.
    pub(crate) fn default_tls(&self, folder: &Path) -> Option<tls::Settings> {
        self.tls_settings(folder, variable)
            .filter(|_| self.default_host().starts_with("tcp://"))
    }

    /// Returns the address of the default context: the flag `-H`, then the variables `SHOAL_HOST`
    /// and `DOCKER_HOST`, then the default sockets.
    pub(crate) fn default_host(&self) -> String {
        let host = self.host.clone();
        host.or_else(|| HOST_VARIABLES.into_iter().find_map(variable))
            .filter(|host| host != "unix://")
            .unwrap_or_else(default_host)
    }

    /// Returns the name of the selected context.
    pub(crate) fn context_name(&self, folder: &Path) -> anyhow::Result<String> {
        self.choose_context(variable, || {
            let path = folder.join("config.json");
            ConfigFile::read(&path).map_or_else(
                |error| {
                    output::note(format!("WARNING: {error:#}"));
                    None
                },
                |file| file.current_context().map(str::to_owned),
            )
        })
    }

    /// Selects a context in docker's order: the flags, then an address in the environment, then
    /// `SHOAL_CONTEXT` or `DOCKER_CONTEXT`, then the context that `context use` has stored.
    fn choose_context(
        &self,
        variable: impl Fn(&str) -> Option<String>,
        stored: impl FnOnce() -> Option<String>,
    ) -> anyhow::Result<String> {
        let has_variable = || {
            HOST_VARIABLES
                .into_iter()
                .any(|name| variable(name).is_some())
        };
        let name = match (&self.context, &self.host) {
            (Some(_), Some(_)) => {
                return Err(fail(
                    1,
                    "conflicting options: cannot specify both --host and --context",
                ));
            }
            (Some(name), None) => Some(name.clone()),
            (None, Some(_)) => None,
            (None, None) if has_variable() => None,
            (None, None) => variable("SHOAL_CONTEXT")
                .or_else(|| variable("DOCKER_CONTEXT"))
                .or_else(stored),
        };
        Ok(name.unwrap_or_else(|| contexts::DEFAULT.to_owned()))
    }

    /// Returns the files for TLS, or `None` without TLS. As with docker, `--tlsverify=false` selects
    /// TLS without a check of the daemon's certificate.
    fn tls_settings(
        &self,
        folder: &Path,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Option<tls::Settings> {
        let verify = self
            .tlsverify
            .unwrap_or_else(|| variable("DOCKER_TLS_VERIFY").is_some());
        let uses_tls = self.tls.unwrap_or_else(|| variable("DOCKER_TLS").is_some());
        if !(uses_tls || verify || self.tlsverify.is_some()) {
            return None;
        }

        let folder = variable("DOCKER_CERT_PATH").map_or_else(|| folder.to_owned(), PathBuf::from);
        let default = |name| Some(folder.join(name));
        // The files of the client are optional, because a daemon may accept clients without a
        // certificate.
        let existing = |name| default(name).filter(|path| path.exists());
        // An empty name means no file.
        let named = |flag: &Option<OsString>, unset: Option<PathBuf>| match flag {
            Some(path) => (!path.is_empty()).then(|| path.into()),
            None => unset,
        };
        Some(tls::Settings {
            verify,
            authority: named(&self.tlscacert, default("ca.pem")),
            certificate: named(&self.tlscert, existing("cert.pem")),
            key: named(&self.tlskey, existing("key.pem")),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(flags: &HostFlags, folder: &Path, set: &[(&str, &str)]) -> Option<tls::Settings> {
        flags.tls_settings(folder, |name| {
            let found = set.iter().find(|(known, _)| *known == name);
            found.map(|(_, value)| (*value).to_owned())
        })
    }

    #[test]
    fn flags_and_variables_select_tls_as_dockers_do() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let none = HostFlags::default();
        let verify = |value| HostFlags {
            tlsverify: Some(value),
            ..HostFlags::default()
        };
        assert_eq!(settings(&none, folder, &[]), None);
        assert!(
            !settings(&none, folder, &[("DOCKER_TLS", "1")])
                .unwrap()
                .verify
        );
        assert!(
            settings(&none, folder, &[("DOCKER_TLS_VERIFY", "1")])
                .unwrap()
                .verify
        );
        assert!(settings(&verify(true), folder, &[]).unwrap().verify);
        assert!(!settings(&verify(false), folder, &[]).unwrap().verify);
    }

    #[test]
    fn contexts_have_the_precedence_of_dockers() {
        let choose = |host: Option<&str>, context: Option<&str>, set: &[(&str, &str)]| {
            let flags = HostFlags {
                host: host.map(str::to_owned),
                context: context.map(str::to_owned),
                ..HostFlags::default()
            };
            let variable = |name: &str| {
                let found = set.iter().find(|(known, _)| *known == name);
                found.map(|(_, value)| (*value).to_owned())
            };
            flags
                .choose_context(variable, || Some("stored".to_owned()))
                .ok()
        };
        let host = ("DOCKER_HOST", "tcp://x");
        let context = ("SHOAL_CONTEXT", "variable");
        let chosen = |name: &str| Some(name.to_owned());
        assert_eq!(choose(None, None, &[]), chosen("stored"));
        assert_eq!(choose(None, None, &[context]), chosen("variable"));
        assert_eq!(choose(None, None, &[context, host]), chosen("default"));
        assert_eq!(
            choose(None, None, &[("SHOAL_HOST", "tcp://x")]),
            chosen("default")
        );
        assert_eq!(choose(Some("tcp://x"), None, &[context]), chosen("default"));
        assert_eq!(choose(None, Some("flag"), &[context, host]), chosen("flag"));
        assert_eq!(choose(Some("tcp://x"), Some("flag"), &[]), None);
    }

    #[test]
    fn files_come_from_the_folder_of_certificates() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        let on = [("DOCKER_TLS_VERIFY", "1")];
        let found = settings(&HostFlags::default(), folder, &on).unwrap();
        assert_eq!(found.authority, Some(folder.join("ca.pem")));
        assert_eq!(found.certificate, None);

        std::fs::write(folder.join("cert.pem"), "").unwrap();
        let variables = [("DOCKER_CERT_PATH", folder.to_str().unwrap()), on[0]];
        let flags = HostFlags {
            tlskey: Some("/my/key.pem".into()),
            ..HostFlags::default()
        };
        let found = settings(&flags, Path::new("/elsewhere"), &variables).unwrap();
        assert_eq!(found.certificate, Some(folder.join("cert.pem")));
        assert_eq!(found.key, Some("/my/key.pem".into()));
    }
}
