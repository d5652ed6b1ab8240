//! The process that serves the dashboard on a manager. Its requests come from the internet, so it has no privileges, and
//! no rights at its daemon.

use std::ffi::OsStr;
use std::net::{Ipv4Addr, TcpListener};

use anyhow::Context as _;
use shoal_cli::pass_on;
use shoal_cli_client::{Client, Endpoint};
use shoal_dashboard::{Backend, Call, Dashboard, Edit, Error, Response};
use shoal_proto::spec::dashboard::PORT;
use tokio::runtime::Builder;

pub(crate) const VERB: &str = "dashboard-server";
/// The daemon's socket, in the folder in which the process starts.
pub(crate) const SOCKET: &str = "api.sock";

/// The process must have only one thread.
pub(crate) fn main(host: &OsStr) -> i32 {
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, PORT))
        .with_context(|| format!("cannot listen on 127.0.0.1:{PORT}"));
    let confined = shoal_proxy::drop_privileges().context("cannot drop the privileges");
    let host = host.to_string_lossy();
    shoal_cli::block_on(Builder::new_current_thread(), async {
        shoal_cli::exit_code(async { serve(confined.and(listener)?, &host).await }.await)
    })
}

async fn serve(listener: TcpListener, host: &str) -> anyhow::Result<()> {
    let dashboard = Dashboard::hosted(listener, host, Daemon)?;
    shoal_render::output::line("listening")?;

    let daemon_ended =
        tokio::task::spawn_blocking(|| std::io::stdin().read_line(&mut String::new()));
    tokio::select! {
        result = dashboard.run() => result.context("cannot accept connections"),
        _ = daemon_ended => Ok(()),
    }
}

struct Daemon;

impl Backend for Daemon {
    /// The daemon closes a connection with its session, so each call has its own.
    async fn send(&self, call: Call) -> Result<Response, Error> {
        pass_on(&Client::of_own_release(Endpoint::Unix(SOCKET.into())), call).await
    }

    async fn edit(&self, _: Edit) -> Result<Vec<String>, Error> {
        Err(Error::read_only())
    }
}
