//! Reloads the configuration file after SIGHUP and applies the options that can change without a
//! restart.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, MutexGuard};
use serde_json::json;
use shoal_api::DaemonFacts;
use shoal_engine::{Engine, EngineOptions};

use super::log::LogLevel;
use super::options::{Listen, Options, Settings};

/// Reloads the configuration and applies changed options to the engine, the API and the log.
#[derive(Debug)]
pub(crate) struct Reloader {
    options: Mutex<Options>,
    /// Serialises reloads. Separate from `options`, so that reading the settings does not wait for
    /// the disk.
    turn: Mutex<()>,
    engine: Engine,
    facts: Arc<ArcSwap<DaemonFacts>>,
    log_level: LogLevel,
}

impl Reloader {
    pub(crate) fn new(
        options: Options,
        engine: Engine,
        facts: Arc<ArcSwap<DaemonFacts>>,
        log_level: LogLevel,
    ) -> Self {
        Self {
            options: Mutex::new(options),
            turn: Mutex::default(),
            engine,
            facts,
            log_level,
        }
    }

    fn options(&self) -> MutexGuard<'_, Options> {
        self.options.lock()
    }

    /// Returns the settings that are in effect.
    pub(crate) fn settings(&self) -> Settings {
        self.options().settings.clone()
    }

    /// Starts a thread that reloads the configuration whenever it receives a message from the
    /// returned sender. The file is read on this thread, so that neither the caller that sends a
    /// message nor the exit of the process waits for the disk. Messages that arrive during a reload
    /// cause one more reload. Must be called in the context of a Tokio runtime.
    pub(crate) fn on_thread(self: &Arc<Self>) -> std::io::Result<SyncSender<()>> {
        let (tell, hear) = sync_channel(1);
        let reloader = Arc::clone(self);
        let runtime = tokio::runtime::Handle::current();
        std::thread::Builder::new()
            .name("reload".to_owned())
            .spawn(move || {
                let _runtime = runtime.enter();
                while hear.recv().is_ok() {
                    reloader.reload();
                }
            })?;
        Ok(tell)
    }

    /// Reads the configuration file again and applies it. If the file is invalid, all settings stay
    /// as they are. Blocks.
    fn reload(&self) {
        let _turn = self.turn.lock();
        let options = self.options().clone();
        tracing::info!(file = %options.file().display(), "got signal to reload configuration");
        let (next, late) = match options.reload() {
            Ok(reloaded) => reloaded,
            Err(error) => {
                let error = format!("{error:#}");
                tracing::error!(
                    error,
                    "cannot reload the configuration; the previous settings stay in effect"
                );
                return;
            }
        };
        let current = self.engine.options();
        let wanted = &next.settings.engine;
        let engine = EngineOptions {
            labels: wanted.labels.clone(),
            runtimes: wanted.runtimes.clone(),
            default_runtime: wanted.default_runtime.clone(),
            debug: wanted.debug,
            containers: wanted.containers.clone(),
            build_steps: wanted.build_steps.clone(),
            map_docker_paths: wanted.map_docker_paths,
            live_restore: wanted.live_restore,
            ..(*current).clone()
        };
        if let Err(failure) = self.engine.reconfigure(engine) {
            tracing::error!(
                error = failure.message,
                "cannot reload the configuration; the previous settings stay in effect"
            );
            return;
        }
        for key in &late {
            tracing::warn!(
                key,
                "this option has changed; restart the daemon to apply it"
            );
        }
        let registry = next.settings.registry_options();
        self.engine.registry().configure(registry);
        let builder = self.engine.builder().services();
        builder.cache.set_rules(next.settings.cache_rules.clone());
        builder.history.set_limits(next.settings.history_limits);
        self.facts.store(Arc::new(facts(&next.settings)));
        self.log_level.set(&next.settings.log_level);
        let attributes = attributes(&next.settings, &self.engine.options());
        tracing::info!(configuration = ?attributes, "reloaded configuration");
        *self.options() = next;
        self.engine
            .events()
            .publish("daemon", "reload", self.engine.id(), attributes);
    }
}

/// Returns the settings that `info` shows.
pub(crate) fn facts(settings: &Settings) -> DaemonFacts {
    let of_options = settings.warnings.iter();
    let mut warnings = Vec::from_iter(of_options.map(|text| format!("WARNING: {text}")));
    for listen in &settings.listen {
        let Listen::Tcp(addr) = listen else { continue };
        if !settings.guard.verifies {
            let (scheme, lack) = if settings.guard.tls {
                ("https", "TLS client verification")
            } else {
                ("http", "encryption")
            };
            warnings.push(format!(
                "WARNING: API is accessible on {scheme}://{addr} without {lack}. Access to the \
                 remote API is equivalent to root access on the host."
            ));
        }
    }
    DaemonFacts {
        debug: settings.engine.debug,
        experimental: settings.experimental,
        mirrors: settings.registries.mirrors.clone(),
        insecure_hosts: settings.registries.insecure_hosts().cloned().collect(),
        insecure_subnets: settings.registries.insecure_subnets(),
        proxies: settings.proxies.shown(),
        warnings,
    }
}

/// Returns the attributes of the `reload` event, with dockerd's names.
fn attributes(settings: &Settings, engine: &EngineOptions) -> BTreeMap<String, String> {
    let list = |items: &[String]| json!(items).to_string();
    let labels: Vec<String> = engine
        .labels
        .iter()
        .map(|(key, value)| format!("{key}={value}"))
        .collect();
    let or = |text: &str, default: &str| {
        if text.is_empty() {
            default.to_owned()
        } else {
            text.to_owned()
        }
    };
    let features: Vec<String> = settings
        .features
        .iter()
        .map(|(name, on)| format!("{name}:{on}"))
        .collect();
    let runtimes: Vec<String> = engine
        .runtimes
        .iter()
        .map(|(name, path)| format!("{name}:{}", path.display()))
        .collect();
    let defaults = &engine.containers;
    let registries = &settings.registries;
    let shm_size = if defaults.shm_size_bytes == 0 {
        64 << 20
    } else {
        defaults.shm_size_bytes
    };
    let timeout = settings
        .shutdown_timeout
        .map_or_else(|| "-1".to_owned(), |timeout| timeout.as_secs().to_string());
    [
        ("allow-nondistributable-artifacts", "[]".to_owned()),
        ("debug", engine.debug.to_string()),
        ("default-cgroupns-mode", or(&defaults.cgroupns_mode, "host")),
        ("default-ipc-mode", or(&defaults.ipc_mode, "private")),
        ("default-runtime", engine.default_runtime.clone()),
        ("default-shm-size", shm_size.to_string()),
        ("features", format!("map[{}]", features.join(" "))),
        ("insecure-registries", list(&registries.insecure)),
        ("labels", list(&labels)),
        ("live-restore", engine.live_restore.to_string()),
        ("log-level", settings.log_level.clone()),
        (
            "max-concurrent-downloads",
            registries.max_downloads.to_string(),
        ),
        ("max-concurrent-uploads", registries.max_uploads.to_string()),
        ("max-download-attempts", registries.max_attempts.to_string()),
        ("name", shoal_engine::options::host_name()),
        ("registry-mirrors", list(&registries.mirrors)),
        ("runtimes", runtimes.join(" ")),
        ("shutdown-timeout", timeout),
    ]
    .into_iter()
    .map(|(name, value)| (name.to_owned(), value))
    .collect()
}
