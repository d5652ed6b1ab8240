//! The `login` command.

use std::io::Read as _;

use anyhow::{Context as _, bail};
use clap::Args;
use shoal_cli_client::context::Context;
use shoal_cli_client::credentials::{Credentials, Logins, Registry, Stored};
use shoal_cli_client::look::Look as _;
use shoal_cli_client::status_of;
use shoal_render::exit::silent;
use shoal_render::prompt::Prompt;
use shoal_render::{output, terminal};

/// Authenticate to a registry
#[derive(Debug, Args)]
#[command(
    after_help = "Without a server, logs in to Docker Hub. The login is stored in docker's
configuration file, or by the credential helper that the file names.

Example:
  shoal login registry.example:5000
  shoal login -u me --password-stdin registry.example:5000 < token"
)]
pub(crate) struct LoginArgs {
    /// Password or Personal Access Token (PAT)
    #[arg(short, long)]
    password: Option<String>,
    /// Take the Password or Personal Access Token (PAT) from stdin
    #[arg(long)]
    password_stdin: bool,
    /// Username
    #[arg(short, long)]
    username: Option<String>,
    /// Address of the registry
    server: Option<String>,
}

impl LoginArgs {
    pub(crate) async fn run(self, context: &Context) -> anyhow::Result<()> {
        // Reading standard input blocks, so do it while Ctrl-C still ends the process.
        let password = self.password()?;
        // Ctrl-C must not leave the terminal without an echo, so the signal ends the login here.
        tokio::select! {
            result = self.login(context, password) => result,
            _ = tokio::signal::ctrl_c() => {
                output::line("")?;
                Err(silent(130))
            }
        }
    }

    async fn login(self, context: &Context, password: String) -> anyhow::Result<()> {
        let username = self.username.as_deref().unwrap_or_default().trim();
        output::warnings(Logins::variable_warning().as_slice());
        let registry = Registry::chosen(self.server.as_deref());

        let mut known = String::new();
        if username.is_empty() && password.is_empty() {
            let stored = context.logins.find(registry.clone()).await.credentials;
            if !stored.username.is_empty() && !stored.password.is_empty() {
                output::note(format!(
                    "Authenticating with existing credentials... [Username: {}]\n\nTo login with \
                     a different account, run 'shoal logout' followed by 'shoal login'\n",
                    stored.username
                ));
                match authenticate(context, &registry, &stored).await {
                    Ok(()) => return Ok(()),
                    Err(error) if status_of(&error) == Some(401) => {
                        output::note("Stored credentials invalid or expired");
                    }
                    Err(error) => {
                        output::note(format!("Login did not succeed, error: {error:#}"));
                    }
                }
            }
            known = stored.username;
        }

        let credentials = ask(username, password, &known).await?;
        authenticate(context, &registry, &credentials).await
    }

    /// Returns the password from the flags or from standard input, or an empty text if the user has
    /// to be asked.
    fn password(&self) -> anyhow::Result<String> {
        if !self.password_stdin {
            if self.password.is_some() {
                output::note(
                    "WARNING! Using --password via the CLI is insecure. Use --password-stdin.",
                );
            }
            return Ok(self.password.clone().unwrap_or_default());
        }

        if self.password.is_some() {
            bail!("conflicting options: cannot specify both --password and --password-stdin");
        }
        if self.username.as_deref().unwrap_or_default().is_empty() {
            bail!("the --password-stdin option requires --username to be set");
        }

        let mut text = String::new();
        std::io::stdin()
            .lock()
            .read_to_string(&mut text)
            .context("cannot read the password from standard input")?;
        // Only the line end is removed, because a password may contain spaces.
        let text = text.strip_suffix('\n').unwrap_or(&text);
        Ok(text.strip_suffix('\r').unwrap_or(text).to_owned())
    }
}

/// Asks the user for the name and the password if they are empty. `known` is the name of the last
/// login, which an empty answer selects.
async fn ask(username: &str, password: String, known: &str) -> anyhow::Result<Credentials> {
    if (username.is_empty() || password.is_empty()) && !terminal::stdin_is_terminal() {
        bail!("Error: Cannot perform an interactive login from a non TTY device");
    }

    let mut prompt = Prompt::default();
    let mut username = username.to_owned();
    if username.is_empty() {
        let question = match known {
            "" => "Username: ".to_owned(),
            known => format!("Username ({known}): "),
        };
        username = prompt.ask(&question).await?.trim().to_owned();
        if username.is_empty() {
            username = known.to_owned();
        }
        if username.is_empty() {
            bail!("Error: Non-null Username Required");
        }
    }

    let mut password = password;
    if password.is_empty() {
        password = prompt.ask_hidden("Password: ").await?;
        if password.is_empty() {
            bail!("Error: Password Required");
        }
    }

    Ok(Credentials {
        username,
        password,
        ..Credentials::default()
    })
}

/// Lets the daemon check credentials at the registry, and stores them if they are valid.
async fn authenticate(
    context: &Context,
    registry: &Registry,
    credentials: &Credentials,
) -> anyhow::Result<()> {
    let answer = context
        .client
        .post("/auth")
        .body(credentials.document(registry))
        .json()
        .await?;
    let mut credentials = credentials.clone();
    let token = answer.text("IdentityToken");
    if !token.is_empty() {
        credentials.password.clear();
        credentials.identity_token = token.to_owned();
    }

    let stored = context.logins.store(registry, &credentials).await;
    let stored = stored.context("error saving credentials")?;
    if let Stored::File(path) = stored
        && !credentials.password.is_empty()
    {
        output::note(format!(
            "\nWARNING! Your credentials are stored unencrypted in '{}'.\nConfigure a credential \
             helper to remove this warning. See\n\
             https://docs.docker.com/go/credential-store/\n",
            path.display()
        ));
    }

    match answer.text("Status") {
        "" => Ok(()),
        status => output::line(status),
    }
}
