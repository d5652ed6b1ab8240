//! System call filters. A profile in Docker's format is resolved for the capabilities of a
//! container and then compiled.
//!
//! ## Design notes
//! - The daemon compiles the filter, so that the start of a container need not wait for the
//!   compilation. The shim gets the compiled program. Containers with the same capabilities share
//!   one program of the default profile.
//! - System calls that are too new to be known to Shoal return `ENOSYS`, as with runc. C libraries
//!   then fall back to an older system call instead of failing.
//! - The default profile refuses to create sockets through `socketcall`. It has to refuse `AF_ALG`
//!   sockets, but a 32-bit program passes the address family in memory, which a filter cannot read.
//!   Docker allows `socketcall` and leaves `AF_ALG` to the Linux security module.

mod bpf;
mod resolve;

use std::collections::HashMap;
use std::sync::{Arc, OnceLock};

use oci_spec::runtime::LinuxSeccomp;
use parking_lot::Mutex;
use serde::Deserialize;
use shoal_model::go_json;

/// Docker's default profile, changed to deny `AF_ALG` sockets in addition to `AF_VSOCK` sockets.
const DEFAULT_PROFILE: &str = include_str!("seccomp-default.json");

/// A profile in Docker's JSON format.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Profile {
    default_action: String,
    #[serde(default)]
    default_errno_ret: Option<u32>,
    #[serde(default)]
    architectures: Option<Vec<String>>,
    #[serde(default)]
    arch_map: Option<Vec<ArchMapEntry>>,
    #[serde(default)]
    flags: Option<Vec<String>>,
    #[serde(default)]
    listener_path: Option<String>,
    #[serde(default)]
    syscalls: Option<Vec<SyscallRule>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct ArchMapEntry {
    architecture: String,
    #[serde(default)]
    sub_architectures: Option<Vec<String>>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct SyscallRule {
    #[serde(default)]
    name: Option<String>,
    #[serde(default)]
    names: Option<Vec<String>>,
    action: String,
    #[serde(default)]
    errno_ret: Option<u32>,
    #[serde(default)]
    args: Option<Vec<Argument>>,
    #[serde(default)]
    includes: Option<Condition>,
    #[serde(default)]
    excludes: Option<Condition>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Argument {
    index: u32,
    value: u64,
    #[serde(default)]
    value_two: u64,
    op: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(default)]
    caps: Option<Vec<String>>,
    #[serde(default)]
    arches: Option<Vec<String>>,
    #[serde(default)]
    min_kernel: Option<String>,
}

#[derive(Debug, thiserror::Error)]
pub enum SeccompError {
    #[error("decoding seccomp profile failed: {0}")]
    Decode(String),
    #[error("unknown {what} {value:?}")]
    Unknown {
        /// Kind of the unknown value, such as "operator".
        what: &'static str,
        value: String,
    },
    #[error(
        "'architectures' and 'archMap' were specified in the seccomp profile, use either \
         'architectures' or 'archMap'"
    )]
    ArchitecturesTwice,
    #[error("{0} is not supported in a seccomp profile")]
    Unsupported(&'static str),
    #[error("the seccomp profile needs {0} instructions, the kernel takes 4096")]
    TooLong(usize),
    #[error("cannot express the seccomp profile as OCI")]
    Oci(#[from] oci_spec::OciSpecError),
}

/// The system call filter of a container, in the forms that the runtimes need.
#[derive(Debug, Clone)]
pub struct Filter {
    /// The OCI profile, for runtime binaries.
    pub oci: LinuxSeccomp,
    /// The compiled program, for the built-in runtime: classic BPF with eight bytes per
    /// instruction.
    pub program: Arc<[u8]>,
}

impl Profile {
    /// Parses a profile in Docker's JSON format.
    pub fn parse(json: &str) -> Result<Self, SeccompError> {
        go_json::from_slice(json.as_bytes())
            .map_err(|error| SeccompError::Decode(error.to_string()))
    }

    /// Returns the default profile. Tests ensure that it can be parsed.
    pub fn docker_default() -> Result<Self, SeccompError> {
        Self::parse(DEFAULT_PROFILE)
    }
}

impl Filter {
    /// Compiles the profile for a container with these capabilities on this machine.
    pub fn compile(profile: &Profile, capabilities: &[String]) -> Result<Self, SeccompError> {
        let oci = resolve::resolve(profile, capabilities)?;
        let program = bpf::compile(&oci)?.into();
        Ok(Self { oci, program })
    }
}

/// Returns the filter of the default profile for a container with these capabilities. The filter is
/// compiled once for each set of capabilities.
pub fn default_filter(capabilities: &[String]) -> Result<Arc<Filter>, SeccompError> {
    static CACHE: OnceLock<Mutex<HashMap<Vec<String>, Arc<Filter>>>> = OnceLock::new();
    /// Number of cached filters. Most containers have one of a few sets of capabilities.
    const MAX_CACHED: usize = 64;
    let lock = || CACHE.get_or_init(Mutex::default).lock();
    if let Some(filter) = lock().get(capabilities) {
        return Ok(Arc::clone(filter));
    }

    // The lock is released while the profile is compiled, so that containers with a cached filter
    // need not wait.
    let filter = Arc::new(Filter::compile(&Profile::docker_default()?, capabilities)?);
    let mut cache = lock();
    if cache.len() >= MAX_CACHED {
        cache.clear();
    }
    cache.insert(capabilities.to_vec(), Arc::clone(&filter));
    Ok(filter)
}
