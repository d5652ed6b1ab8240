//! Commands and flags of docker that Shoal does not support. They are parsed, and fail with a
//! message that says what to use instead.

use clap::Args;
use shoal_render::exit::fail;

/// Arguments of an unsupported command, which are ignored.
#[derive(Debug, Args)]
#[command(disable_help_flag = true, after_help = "Example: there is none yet.")]
pub(crate) struct RefusedArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    _rest: Vec<String>,
}

impl RefusedArgs {
    /// Fails with `message`.
    pub(crate) fn run(self, message: &str) -> anyhow::Result<()> {
        Err(fail(1, message))
    }
}

pub(crate) const CLUSTER_VOLUME: &str =
    "cluster volumes are not supported: use a local volume of the type nfs or cifs";
pub(crate) const PLUGIN: &str =
    "Shoal does not support this command: use the built-in drivers that 'shoal info' lists";
pub(crate) const TRUST: &str =
    "Shoal does not support this command: name images by their digests, as NAME@sha256:...";

/// Fails if an unsupported flag was given. Each entry holds the flag's name, whether the flag was
/// given, and the reason why it is not supported.
pub(crate) fn check(flags: &[(&str, bool, &str)]) -> anyhow::Result<()> {
    match flags.iter().find(|(_, given, _)| *given) {
        Some((flag, _, why)) => Err(fail(1, format!("{flag} is not available: {why}"))),
        None => Ok(()),
    }
}

/// Flags of `run` and `create` that have no effect or are not supported
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct RunFlags {
    /// CPU count (Windows only)
    #[arg(long, hide = true)]
    cpu_count: Option<String>,
    /// CPU percent (Windows only)
    #[arg(long, hide = true)]
    cpu_percent: Option<String>,
    /// Maximum IO bandwidth limit for the system drive (Windows only)
    #[arg(long, hide = true)]
    io_maxbandwidth: Option<String>,
    /// Maximum IOps limit for the system drive (Windows only)
    #[arg(long, hide = true)]
    io_maxiops: Option<String>,
    /// Container isolation technology
    #[arg(long, hide = true)]
    isolation: Option<String>,
    /// Kernel memory limit
    #[arg(long, hide = true)]
    kernel_memory: Option<String>,
    /// Bind mount Docker API socket and required auth
    #[arg(long, hide = true)]
    use_api_socket: bool,
    /// Skip image verification (Shoal never verifies images)
    #[arg(long, hide = true)]
    disable_content_trust: bool,
}

impl RunFlags {
    /// Fails if an unsupported flag was given.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        let windows = "it applies only to Windows containers";
        let isolation = self
            .isolation
            .as_deref()
            .is_some_and(|kind| !matches!(kind, "" | "default"));
        // These flags are accepted without an effect: no image is verified, and kernels lack the limit.
        let _ = (self.disable_content_trust, &self.kernel_memory);
        check(&[
            ("--cpu-count", self.cpu_count.is_some(), windows),
            ("--cpu-percent", self.cpu_percent.is_some(), windows),
            ("--io-maxbandwidth", self.io_maxbandwidth.is_some(), windows),
            ("--io-maxiops", self.io_maxiops.is_some(), windows),
            ("--isolation", isolation, windows),
            (
                "--use-api-socket",
                self.use_api_socket,
                "mount the socket with -v /run/shoal/shoal.sock:/run/shoal.sock",
            ),
        ])
    }
}

/// Flags of `volume create` for cluster volumes, which are not supported
#[derive(Debug, Clone, Default, Args)]
pub(crate) struct ClusterVolumeFlags {
    #[arg(long, hide = true)]
    availability: Option<String>,
    #[arg(long, hide = true)]
    group: Option<String>,
    #[arg(long, hide = true)]
    limit_bytes: Option<String>,
    #[arg(long, hide = true)]
    required_bytes: Option<String>,
    #[arg(long, hide = true)]
    scope: Option<String>,
    #[arg(long, hide = true)]
    secret: Vec<String>,
    #[arg(long, hide = true)]
    sharing: Option<String>,
    #[arg(long, hide = true)]
    topology_preferred: Vec<String>,
    #[arg(long, hide = true)]
    topology_required: Vec<String>,
    #[arg(long = "type", hide = true)]
    access_type: Option<String>,
}

impl ClusterVolumeFlags {
    /// Fails if any of the flags was given.
    pub(crate) fn check(&self) -> anyhow::Result<()> {
        check(&[
            (
                "--availability",
                self.availability.is_some(),
                CLUSTER_VOLUME,
            ),
            ("--group", self.group.is_some(), CLUSTER_VOLUME),
            ("--limit-bytes", self.limit_bytes.is_some(), CLUSTER_VOLUME),
            (
                "--required-bytes",
                self.required_bytes.is_some(),
                CLUSTER_VOLUME,
            ),
            ("--scope", self.scope.is_some(), CLUSTER_VOLUME),
            ("--secret", !self.secret.is_empty(), CLUSTER_VOLUME),
            ("--sharing", self.sharing.is_some(), CLUSTER_VOLUME),
            (
                "--topology-preferred",
                !self.topology_preferred.is_empty(),
                CLUSTER_VOLUME,
            ),
            (
                "--topology-required",
                !self.topology_required.is_empty(),
                CLUSTER_VOLUME,
            ),
            ("--type", self.access_type.is_some(), CLUSTER_VOLUME),
        ])
    }
}
