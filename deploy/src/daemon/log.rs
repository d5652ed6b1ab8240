//! Log of the daemon: text or JSON on standard error, with a level that can change at run time.

use anyhow::Context;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Layer, Registry, reload};

/// Handle that changes the log level at run time.
#[derive(Debug, Clone)]
pub(crate) struct LogLevel(reload::Handle<EnvFilter, Registry>);

impl LogLevel {
    pub(crate) fn set(&self, level: &str) {
        if let Err(error) =
            filter(level).and_then(|filter| self.0.reload(filter).context("log filter"))
        {
            tracing::error!(error = format!("{error:#}"), "cannot change the log level");
        }
    }
}

/// Builds the log filter. Libraries log only warnings, unless the environment variable `SHOAL_LOG`
/// sets another filter. The consensus library warns at each message to a manager that is away, and the
/// daemon itself says this once.
fn filter(level: &str) -> anyhow::Result<EnvFilter> {
    let consensus = if level == "debug" { "warn" } else { "error" };
    // Two modules of openraft take each stop for an error. The manager logs an unplanned one.
    let stops = if level == "debug" { "warn" } else { "off" };
    let default = format!(
        "{level},openraft={consensus},openraft::raft::raft_inner={stops},\
         openraft::core::heartbeat={stops},h2=warn,hyper=warn,tonic=warn,tower=warn,rustls=warn"
    );
    EnvFilter::try_from_env("SHOAL_LOG")
        .or_else(|_| EnvFilter::try_new(default))
        .context("log filter")
}

/// Sets up the log. Fails if the process has set it up already.
pub(crate) fn start(level: &str, is_json: bool) -> anyhow::Result<LogLevel> {
    let (filter, handle) = reload::Layer::new(filter(level)?);
    // Writing a log line to standard error fails if the disk is full. With `log_internal_errors`,
    // the library would report this failure to standard error too, fail again and panic. Without
    // `log_internal_errors`, only the log line is lost.
    let lines = tracing_subscriber::fmt::layer()
        .with_writer(std::io::stderr)
        .with_ansi(false)
        .log_internal_errors(false);
    let lines = if is_json {
        lines.json().flatten_event(true).boxed()
    } else {
        lines.boxed()
    };
    tracing_subscriber::registry()
        .with(filter)
        .with(lines)
        .try_init()
        .map_err(|error| anyhow::anyhow!("cannot set up the log: {error}"))?;
    Ok(LogLevel(handle))
}
