//! Benchmarks of large clusters. They use the API on open connections, because the start of a command line would hide
//! most of these times.

mod api;
mod beside;
mod containers;
mod endpoints;
mod networks;
mod plane;
mod plot;
mod size;
mod upheaval;
mod writes;

fn run(work: impl Future<Output = anyhow::Result<()>>) -> anyhow::Result<()> {
    let mut runtime = tokio::runtime::Builder::new_current_thread();
    runtime.enable_all().build()?.block_on(work)
}

pub(crate) fn networks() -> anyhow::Result<()> {
    run(networks::compare())
}

pub(crate) fn wide() -> anyhow::Result<()> {
    run(networks::wide())
}

pub(crate) fn endpoints() -> anyhow::Result<()> {
    run(endpoints::measure())
}

pub(crate) fn tasks() -> anyhow::Result<()> {
    run(size::compare())
}

pub(crate) fn million() -> anyhow::Result<()> {
    run(size::million())
}

pub(crate) fn upheaval() -> anyhow::Result<()> {
    run(upheaval::measure())
}

pub(crate) fn beside() -> anyhow::Result<()> {
    run(beside::measure())
}

pub(crate) fn writes() -> anyhow::Result<()> {
    run(writes::measure())
}

pub(crate) fn containers() -> anyhow::Result<()> {
    run(containers::measure())
}
