//! Commands that send one request for each of their arguments, and continue after a failure.

use futures::{StreamExt as _, TryFutureExt as _};
use shoal_cli_client::Request;
use shoal_render::exit::Failures;
use shoal_render::output;

/// Makes the request for a name.
type MakeRequest<'a> = dyn Fn(&str) -> Request<'a> + Sync + 'a;

/// Sends the request of each name in turn, and prints the names for which it succeeded.
pub(crate) async fn in_turn<'a>(names: &[String], request: &MakeRequest<'a>) -> anyhow::Result<()> {
    let mut failures = Failures::default();
    for name in names {
        let done = request(name).done().await;
        failures.keep(done.and_then(|()| output::line(name)));
    }
    failures.finish()
}

/// Prints the objects that were found as the `inspect` commands do, and fails for the others.
pub(crate) async fn inspect<'a>(
    format: Option<&str>,
    names: &[String],
    request: &MakeRequest<'a>,
) -> anyhow::Result<()> {
    let mut failures = Failures::default();
    let mut objects = Vec::new();
    for name in names {
        objects.extend(failures.keep(request(name).json().await));
    }
    output::inspected(format, &objects)?;
    failures.finish()
}

/// Like [`in_turn`], but sends the requests at the same time.
pub(crate) async fn at_once<'a>(names: &[String], request: &MakeRequest<'a>) -> anyhow::Result<()> {
    found(names, |name| request(&name).done().map_ok(|()| true)).await
}

/// Runs an action for each name, and prints the names for which the action returns true.
pub(crate) async fn found<F: Future<Output = anyhow::Result<bool>>>(
    names: &[String],
    action: impl Fn(String) -> F,
) -> anyhow::Result<()> {
    // As in docker, up to 50 actions run at the same time, and results are printed in the order of
    // the names.
    let mut results = futures::stream::iter(names.iter().map(|name| {
        let run = action(name.clone());
        async move { (name, run.await) }
    }))
    .buffered(50);
    let mut failures = Failures::default();
    while let Some((name, result)) = results.next().await {
        if failures.keep(result) == Some(true) {
            output::line(name)?;
        }
    }

    failures.finish()
}
