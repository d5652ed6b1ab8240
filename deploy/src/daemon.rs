//! `shoal daemon`: runs one node. Only this module connects the engine, the agent, the manager and
//! the HTTP API with each other.

mod access;
mod backups;
pub(crate) mod doctor;
mod dump;
mod files;
mod foreign;
pub(crate) mod log;
mod machine;
mod metrics;
mod operations;
mod options;
mod reboot;
mod reload;
mod roots;
mod signals;
mod sockets;
mod systemd;
mod tls;

pub(crate) use options::{AS_DOCKERD, DaemonOptions, lost_defaults, size};
pub(crate) use tls::TlsFiles;

use std::sync::Arc;

use anyhow::Context;
use arc_swap::ArcSwap;
use futures::future::OptionFuture;
use nix::unistd::{Gid, Uid, setgid};
use shoal_api::{Dump, Listener};
use shoal_engine::{Engine, EngineOptions};
use shoal_executor::Servers;
use shoal_kit::clock::SystemClock;
use shoal_kit::entropy::Entropy;
use shoal_kit::transport::Transport;
use shoal_node::{Node, NodeOptions};
use shoal_operations::advisories::AdvisoryStore;
use shoal_proxy::Proxy;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use files::{FolderLock, PidFile};
use machine::RealMachine;
use options::Settings;
use reload::Reloader;
use signals::Signals;

use crate::registry::{ClusterAccess, RegistryConfig};

const VERSION: &str = env!("CARGO_PKG_VERSION");

/// Runs a node until SIGTERM or SIGINT. Containers keep running afterwards, except with
/// `--live-restore=false`.
///
/// # Errors
/// Fails if an option is invalid or a part of the node cannot start. No part keeps running then.
pub(crate) async fn run(given: DaemonOptions) -> anyhow::Result<()> {
    if given.version {
        println!("Shoal version {VERSION}");
        return Ok(());
    }
    let options = options::settle(&given)?;
    foreign::check(&options.settings)?;
    if given.validate {
        return validate(&options.settings);
    }
    // Users in containers have to read files that the daemon writes, such as `resolv.conf`.
    rustix::process::umask(rustix::fs::Mode::from_raw_mode(0o022));
    let settings = options.settings.clone();
    let log_level = log::start(&settings.log_level, settings.log_json)?;
    options.log_idle();
    let signals = Signals::listen().context("cannot listen for signals")?;
    adjust_oom_score(&settings)?;
    let _claims = claim_folders(&settings).await?;
    if given.teardown {
        return tear_down(&settings).await;
    }
    roots::pair(&settings.engine.data_root, &settings.engine.exec_root)?;
    check_registry(&settings)?;
    let metrics = OptionFuture::from(settings.metrics_addr.map(metrics::bind));
    let metrics = metrics.await.transpose()?;
    let node_cell = tls::policy::NodeCell::default();
    let listeners = sockets::bind(&settings, &node_cell).await?;
    let user_endpoint = tls::endpoint::for_users(&settings, &listeners)?;
    let shutdown = CancellationToken::new();
    let engine = open_engine(&settings, &listeners).await?;
    let facts = Arc::new(ArcSwap::from_pointee(reload::facts(&settings)));
    let reloader = Arc::new(Reloader::new(
        options,
        engine.clone(),
        Arc::clone(&facts),
        log_level,
    ));
    let signals = obey(signals, &reloader, &engine, &shutdown)?;
    tokio::spawn(check_images(engine.clone(), shutdown.clone()));
    let (registry, access) = start_registry(&settings, &engine, &shutdown).await?;
    let worker = shoal_backup::Worker::new(engine.clone());
    let (servers, manager_streams) = Servers::new(settings.metrics_addr, worker, proxy(&settings));
    let advisories = AdvisoryStore::new(&settings.engine.data_root, settings.advisories.clone());
    let node = open_node(&settings, &engine, &servers, &advisories, access, &shutdown).await;
    node_cell.get_or_init(|| node.clone());
    let operations = operations::start(&engine, &node, advisories, &servers, &shutdown);
    let audit_log = Arc::clone(&operations.audit_log);
    metrics::start(metrics, &engine, &node, &operations, &shutdown);
    let (late_listeners, user_endpoint) = access::start(
        &node_cell,
        &settings,
        user_endpoint,
        &servers.findings,
        &shutdown,
    );
    let api = shoal_api::serve(shoal_api::ApiOptions {
        engine: engine.clone(),
        node: Arc::new(node.clone()),
        operations,
        listeners,
        late_listeners,
        manager_streams,
        user_endpoint,
        shutdown: shutdown.clone(),
        version: version_info(),
        facts,
        dump: describer(engine.clone()),
        examine_host: doctor::examiner(given, &reloader, &engine, &node, &servers),
        entropy: Entropy::from_system(),
    });
    tracing::info!(version = VERSION, pid = std::process::id(), "ready");
    tokio::spawn(systemd::report_ready(engine.clone()));
    audit_log.write_during(api).await;
    stop(&node, &engine, &servers.proxy, &reloader.settings()).await;
    drop(registry.await);
    signals.abort();
    Ok(())
}

fn obey(
    signals: Signals,
    reloader: &Arc<Reloader>,
    engine: &Engine,
    shutdown: &CancellationToken,
) -> anyhow::Result<tokio::task::JoinHandle<()>> {
    let reload = reloader
        .on_thread()
        .context("cannot start the thread for reloads")?;
    let folder = engine.options().exec_root.clone();
    let describe = describer(engine.clone());
    Ok(tokio::spawn(signals.obey(
        shutdown.clone(),
        reload,
        describe,
        folder,
    )))
}

fn describer(engine: Engine) -> Dump {
    let runtime = tokio::runtime::Handle::current();
    Arc::new(move || dump::describe(&engine, &runtime))
}

/// Checks everything that the options name, and prints that it is valid.
fn validate(settings: &Settings) -> anyhow::Result<()> {
    check_options(settings)?;
    let bridge = shoal_engine::network::check_existing_bridge(&settings.engine.local_networks)?;
    for text in settings.warnings.iter().copied().chain(bridge.as_deref()) {
        eprintln!("WARNING: {text}");
    }
    println!("configuration OK");
    Ok(())
}

fn check_options(settings: &Settings) -> anyhow::Result<()> {
    Engine::check(&settings.engine).context("cannot open the engine")?;
    sockets::check(settings)?;
    check_registry(settings)?;
    if let Some(backups) = &settings.backups
        && let Some(file) = &backups.passphrase_file
    {
        backups::passphrase(file)?;
    }
    Ok(())
}

/// Checks the files of the registry that the configuration file asks for.
fn check_registry(settings: &Settings) -> anyhow::Result<()> {
    let registry = settings.registry.as_ref();
    let checked = registry.map_or(Ok(()), RegistryConfig::check_files);
    checked.context("cannot open the registry")
}

/// Looks for damaged images until `shutdown` is cancelled.
async fn check_images(engine: Engine, shutdown: CancellationToken) {
    engine.registry().check_regularly(&shutdown).await;
}

/// Starts the registry that the configuration file asks for. It serves until `shutdown` is cancelled.
/// Also returns the files whose contents come from the cluster.
async fn start_registry(
    settings: &Settings,
    engine: &Engine,
    shutdown: &CancellationToken,
) -> anyhow::Result<(JoinHandle<()>, ClusterAccess)> {
    let Some(mut config) = settings.registry.clone() else {
        return Ok((tokio::spawn(async {}), ClusterAccess::default()));
    };
    let folder = settings.engine.exec_root.join("registry");
    let access = config.take_from_cluster(&folder)?;
    let root = settings.engine.data_root.join("registry");
    let service = config.open(root).await;
    let mut service = service.context("cannot open the registry")?;
    service.share_with(Arc::clone(engine.images().content()));
    Ok((tokio::spawn(service.run(shutdown.clone())), access))
}

/// Opens the node. Until `shutdown` is cancelled, sweeps its logs, backs up its cluster, and gives the registry the
/// users and rights of the cluster.
async fn open_node(
    settings: &Settings,
    engine: &Engine,
    servers: &Servers,
    advisories: &Arc<AdvisoryStore>,
    access: ClusterAccess,
    shutdown: &CancellationToken,
) -> Node {
    let sweeping = shoal_executor::keep_sweeping_logs(engine.clone(), settings.min_free_disk);
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(sweeping));

    let node = Node::open(node_options(
        settings, engine, servers, advisories, shutdown,
    ))
    .await;
    if let Some(options) = settings.backups.clone() {
        tokio::spawn(backups::run(options, node.clone(), shutdown.clone()));
    }
    reboot::await_reports(&node, engine).await;
    let member = node.clone();
    let stop = shutdown.clone();
    tokio::spawn(async move { access.follow(|| member.registry_access(), stop).await });
    node
}

async fn open_engine(settings: &Settings, listeners: &[Listener]) -> anyhow::Result<Engine> {
    // After `Group=docker` in a unit, or `newgrp`, new files in images and containers would belong
    // to that group. The sockets exist by now, and keep it.
    if Uid::effective().is_root() && Gid::effective().as_raw() != 0 {
        setgid(Gid::from_raw(0)).context("cannot change to the group root")?;
    }
    let options = EngineOptions {
        api_sockets: listeners.iter().filter_map(sockets::path).collect(),
        ..settings.engine.clone()
    };
    let engine = Engine::open(options)
        .await
        .context("cannot open the engine")?;
    if let Err(error) = sockets::check_addresses(settings) {
        engine.shutdown().await;
        return Err(error);
    }
    engine.registry().configure(settings.registry_options());
    let builder = engine.builder().services();
    builder.cache.set_rules(settings.cache_rules.clone());
    builder.history.set_limits(settings.history_limits);
    Ok(engine)
}

fn adjust_oom_score(settings: &Settings) -> anyhow::Result<()> {
    let Some(score) = settings.oom_score_adjust else {
        return Ok(());
    };
    std::fs::write("/proc/self/oom_score_adj", score.to_string())
        .context("cannot set oom_score_adj")
}

/// The locks come before the pidfile. A daemon that was killed a moment ago may still be exiting, and its pidfile
/// cannot be replaced before its process has exited. Taking a lock waits for that exit.
async fn claim_folders(settings: &Settings) -> anyhow::Result<(PidFile, FolderLock, FolderLock)> {
    let data = FolderLock::take(&settings.engine.data_root).await?;
    let state = FolderLock::take(&settings.engine.exec_root).await?;
    Ok((PidFile::write(&settings.pidfile)?, state, data))
}

/// Removes all containers, networks and mounts of this daemon from the machine and keeps the data
/// folder.
async fn tear_down(settings: &Settings) -> anyhow::Result<()> {
    let options = EngineOptions {
        starts_containers: false,
        joins_cluster: false,
        ..settings.engine.clone()
    };
    let engine = Engine::open(options)
        .await
        .context("cannot open the engine")?;
    let has_stopped = proxy(settings).stop().await;
    let torn_down = engine.tear_down(settings.shutdown_timeout).await;
    engine.shutdown().await;
    torn_down.context("cannot remove all containers, networks and mounts")?;
    has_stopped.context("cannot stop the proxy of the routes")
}

fn proxy(settings: &Settings) -> Arc<Proxy> {
    Arc::new(Proxy::new(shoal_proxy::Options {
        program: "/proc/self/exe".into(),
        folder: settings.engine.exec_root.join("proxy"),
        log_folder: settings.engine.data_root.join("proxy"),
    }))
}

fn node_options(
    settings: &Settings,
    engine: &Engine,
    servers: &Servers,
    advisories: &Arc<AdvisoryStore>,
    shutdown: &CancellationToken,
) -> NodeOptions {
    NodeOptions {
        data_dir: settings.engine.data_root.join("cluster"),
        default_advertise_addr: settings.default_advertise_addr.clone(),
        machine: Arc::new(RealMachine {
            engine: engine.clone(),
            servers: servers.clone(),
            advisories: Arc::clone(advisories),
            shutdown: shutdown.clone(),
            min_free_disk: settings.min_free_disk,
        }),
        transport: Transport::Tcp,
        clock: Arc::new(SystemClock),
        entropy: Entropy::from_system(),
    }
}

async fn stop(node: &Node, engine: &Engine, proxy: &Proxy, settings: &Settings) {
    let ends_containers = !settings.engine.live_restore || systemd::is_shutting_down().await;
    if ends_containers {
        tracing::info!("stopping the daemon and all containers");
        // The agent reports each exit, so a task is replaced exactly then.
        let stop_all = || engine.stop_containers(settings.shutdown_timeout);
        systemd::asking_for_time(async {
            proxy.announce_shutdown().await;
            node.leave_service().await;
            stop_all().await;
            node.stop_for_long().await;
            // The start of a task may have been under way.
            stop_all().await;
            if let Err(failure) = proxy.stop().await {
                tracing::warn!(%failure, "cannot stop the proxy of the routes");
            }
        })
        .await;
    } else {
        tracing::info!("stopping; containers keep running");
        node.stop().await;
    }
    engine.shutdown().await;
}

fn version_info() -> shoal_api::VersionInfo {
    shoal_api::VersionInfo {
        version: VERSION.to_owned(),
        git_commit: env!("SHOAL_GIT_COMMIT").to_owned(),
        build_time: build_time(env!("SHOAL_BUILD_TIME")).unwrap_or_default(),
    }
}

/// Formats the build time as dockerd does. Returns `None` if `seconds`, the time since 1970, is
/// empty or 0.
fn build_time(seconds: &str) -> Option<String> {
    let time =
        jiff::Timestamp::from_second(seconds.parse().ok().filter(|seconds| *seconds > 0)?).ok()?;
    Some(
        time.strftime("%Y-%m-%dT%H:%M:%S.000000000+00:00")
            .to_string(),
    )
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_time_of_the_build_is_shown_as_dockerd_does() {
        assert_eq!(
            super::build_time("1700000000").as_deref(),
            Some("2023-11-14T22:13:20.000000000+00:00")
        );
        assert_eq!(
            (super::build_time(""), super::build_time("0")),
            (None, None)
        );
        assert!(env!("SHOAL_GIT_COMMIT").len() <= 7);
    }
}
