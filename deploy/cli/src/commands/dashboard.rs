//! The `dashboard` command, and the dashboard's connection to the current context.

use anyhow::Context as _;
use clap::Args;
use http::StatusCode;
use shoal_cli_client::context::Context;
use shoal_cli_client::contexts;
use shoal_cli_client::{ApiError, Client, Request, is_not_found};
use shoal_dashboard::{Backend, Call, Dashboard, Edit, Error, Response};
use shoal_proto::spec::dashboard::SECRET_HEADER;
use shoal_render::{output, terminal};

use crate::commands::{node, service};

/// Serve a web interface for the cluster on this machine
#[derive(Debug, Args)]
#[command(
    after_help = "The dashboard listens on 127.0.0.1, and has the rights of the current context.
For an address that colleagues can read, see 'shoal swarm update --dashboard'.

Example:
  shoal dashboard
  shoal -H ssh://me@manager dashboard --port 8800"
)]
pub(crate) struct DashboardArgs {
    /// Port to listen on (default a free one)
    #[arg(short, long)]
    port: Option<u16>,
}

impl DashboardArgs {
    pub(crate) async fn run(self, context: &Context, context_name: String) -> anyhow::Result<()> {
        let endpoint = context.client.endpoint();
        match context.client.fetch("/shoal/v1/summary").await {
            Err(error) if is_not_found(&error) => {
                anyhow::bail!("the daemon at {endpoint} does not support the dashboard: use Shoal")
            }
            result => result?,
        };

        let name = match context_name == contexts::DEFAULT {
            true => context.info().await?.name,
            false => context_name,
        };
        let port = self.port.unwrap_or(0);
        let dashboard = Dashboard::bind(port, &name, Current(context))
            .await
            .with_context(|| format!("cannot listen on 127.0.0.1:{port}"))?;
        output::note(format!(
            "Serving the dashboard of {endpoint}\n\
             This link works once. Press Enter for another link, or Ctrl-C to stop.\n"
        ));

        let serve = async { dashboard.run().await.context("cannot accept connections") };
        tokio::try_join!(serve, print_links(&dashboard)).map(drop)
    }
}

/// Prints a link, and another one for each line of input.
async fn print_links(dashboard: &Dashboard<Current<'_>>) -> anyhow::Result<()> {
    output::line(dashboard.new_link())?;

    // The kernel stops a background job that reads from its terminal.
    let foreground = rustix::termios::tcgetpgrp(std::io::stdin());
    if foreground.is_ok_and(|group| group != rustix::process::getpgrp()) {
        return Ok(());
    }

    let mut input = terminal::stdin_chunks();
    while let Some(chunk) = input.recv().await {
        if chunk.contains(&b'\n') {
            output::line(dashboard.new_link())?;
        }
    }
    Ok(())
}

struct Current<'a>(&'a Context);

impl Backend for Current<'_> {
    async fn send(&self, call: Call) -> Result<Response, Error> {
        pass_on(&self.0.client, call).await.map_err(without_sign_in)
    }

    async fn edit(&self, edit: Edit) -> Result<Vec<String>, Error> {
        let warnings = match edit {
            Edit::Scale { service, replicas } => {
                service::edit::scale(self.0, &service, replicas).await
            }
            Edit::SetImage { service, image } => {
                service::edit::set_image(self.0, &service, &image).await
            }
            Edit::Activate { node } => node::activate(self.0, &node).await.map(|()| Vec::new()),
        };
        warnings.map_err(for_browser).map_err(without_sign_in)
    }
}

/// Sends a call of the pages to a daemon.
pub async fn pass_on(client: &Client, call: Call) -> Result<Response, Error> {
    let mut request =
        Request::new(client, call.method, call.target).header(SECRET_HEADER, call.secret);
    if let Some(body) = call.body {
        request = request.body(body);
    }
    if call.is_upgrade {
        request = request
            .header("connection", "Upgrade".to_owned())
            .header("upgrade", "tcp".to_owned());
    }
    request.send().await.map_err(for_browser)
}

fn for_browser(error: anyhow::Error) -> Error {
    let Some(answer) = error.downcast_ref::<ApiError>() else {
        return Error::new(StatusCode::BAD_GATEWAY, format!("{error:#}"));
    };
    let status = StatusCode::from_u16(answer.status);
    Error::new(status.unwrap_or(StatusCode::BAD_GATEWAY), &answer.message)
}

/// The pages would ask for a new link, which does not help a user whose context the daemon refuses.
fn without_sign_in(mut error: Error) -> Error {
    if error.status == StatusCode::UNAUTHORIZED {
        error.status = StatusCode::FORBIDDEN;
    }
    error
}
