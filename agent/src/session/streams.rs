//! Opens the byte streams that a manager asks for, and passes them to the executor.
//!
//! ## Design notes
//! The agent dials, so streams work wherever sessions do. Each stream has a connection of its own: on the
//! session's connection, a large copy over a slow link would stand in front of the heartbeats. A stream
//! therefore also outlasts its session, which each renewal of the certificate replaces.

use std::sync::Arc;

use shoal_kit::byte_stream::{self, Carrier};
use shoal_kit::call_format::CallFormat;
use shoal_kit::reason;
use shoal_proto::wire::dispatcher_client::DispatcherClient;

use crate::executor::Executor;
use crate::options::AgentOptions;
use crate::session::Context;

/// Opens a stream in the background. It ends with the agent at the latest.
pub(crate) fn open<E: Executor>(context: &Context<'_, E>, id: String) {
    let options = context.options.clone();
    let executor = Arc::clone(context.executor);
    let manager = context.manager.to_owned();
    let stream = async move {
        if let Err(reason) = carry(&options, &*executor, &manager, id).await {
            tracing::info!(manager, reason, "cannot open a stream to the manager");
        }
    };
    tokio::spawn(context.shutdown.clone().run_until_cancelled_owned(stream));
}

async fn carry(
    options: &AgentOptions,
    executor: &impl Executor,
    manager: &str,
    id: String,
) -> Result<(), String> {
    let channel = (options.dialer)(manager).map_err(|failure| failure.message)?;
    let mut client = DispatcherClient::new(CallFormat::oldest(options.level).on(channel));
    let (carrier, request) = Carrier::calling(id);
    let answer = client.accept_stream(request).await;
    let answer = answer.map_err(|status| reason::describe(&status))?;

    let (served, carried) = byte_stream::pair();
    executor.serve_stream(served).await;
    carrier.carry(carried, answer.into_inner()).await;
    Ok(())
}
