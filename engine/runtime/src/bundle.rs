//! The OCI bundle in the shim's directory: the files that describe a container to its runtime.

use std::collections::HashMap;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use oci_spec::runtime::{
    Hooks, LinuxNamespace, LinuxNamespaceType, Mount, PosixRlimitType, Process, Spec,
};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use shoal_engine_sys::fs::if_present;

use crate::shim::client::{ShimError, write_file, write_json};
use crate::shim::config::{RuntimeKind, SECCOMP_FILE, SPEC_FILE, ShimConfig};
use crate::shim::protocol::{FailureKind, RuntimeFailure};
use crate::spec::{BuiltSpec, INIT_PATH, THIS_PROGRAM};

/// Annotation that makes the built-in runtime start an init process, which runs the container's
/// program as its child.
pub(crate) const INIT_ANNOTATION: &str = "io.shoal.init";

/// Writes the specification and the system call filter into `dir`.
///
/// A runtime binary reads the filter from the specification (`config.json`). The built-in runtime
/// reads the compiled filter from a separate file, because the daemon compiles a filter once and
/// not for every container.
///
/// # Errors
/// Fails if the specification contains a seccomp profile that was not compiled, if this process
/// lacks the rights for a resource limit, or if a file cannot be written.
pub(crate) fn write(dir: &Path, config: &ShimConfig, built: BuiltSpec) -> Result<(), ShimError> {
    let BuiltSpec { mut spec, filter } = built;
    if let Some(process) = spec.process() {
        check_rlimits(process)?;
    }

    let path = dir.join(SPEC_FILE);
    if matches!(config.runtime, RuntimeKind::Binary { .. }) {
        if let (Some(linux), Some(filter)) = (spec.linux_mut(), filter) {
            linux.set_seccomp(Some(filter.oci.clone()));
        }
        return write_json(&path, &spec);
    }

    let linux = spec.linux().as_ref();
    if linux.is_some_and(|linux| linux.seccomp().is_some()) {
        return Err(refuse(
            "the specification has a seccomp profile, but it was not compiled",
        ));
    }
    if let Some(filter) = filter {
        write_file(&dir.join(SECCOMP_FILE), &filter.program)?;
    }
    use_built_in_init(&mut spec);
    write_json(&path, &spec)
}

/// Returns whether a path leads to the program of this process.
fn is_this_program(path: &Path) -> bool {
    let id = |path: &Path| path.metadata().ok().map(|file| (file.dev(), file.ino()));
    id(path).is_some_and(|found| Some(found) == id(Path::new(THIS_PROGRAM)))
}

/// Replaces the init program in the specification by [`INIT_ANNOTATION`], if it is this program. It would
/// not find its libraries in the container, so the built-in runtime acts as the init process itself.
fn use_built_in_init(spec: &mut Spec) {
    let args = spec
        .process()
        .as_ref()
        .and_then(|process| process.args().clone())
        .unwrap_or_default();
    let [first, second, rest @ ..] = args.as_slice() else {
        return;
    };
    let is_init = |mount: &Mount| {
        mount.destination() == Path::new(INIT_PATH)
            && mount.source().as_deref().is_some_and(is_this_program)
    };
    if first != INIT_PATH || second != "--" || !spec.mounts().iter().flatten().any(is_init) {
        return;
    }

    if let Some(process) = spec.process_mut() {
        process.set_args(Some(rest.to_vec()));
    }
    if let Some(mounts) = spec.mounts_mut() {
        mounts.retain(|mount| !is_init(mount));
    }
    let mut annotations = spec.annotations().clone().unwrap_or_default();
    annotations.insert(INIT_ANNOTATION.to_owned(), "true".to_owned());
    spec.set_annotations(Some(annotations));
}

/// Checks whether this process may set the resource limits of `process`. Returns an error that
/// names the first limit that is too high; the kernel's error would not name it.
fn check_rlimits(process: &Process) -> Result<(), ShimError> {
    if has_sys_resource() {
        return Ok(());
    }
    for rlimit in process.rlimits().iter().flatten() {
        let own = shoal_engine_sys::process::hard_resource_limit(resource_number(rlimit.typ()))
            .unwrap_or(u64::MAX);
        if rlimit.hard() > own {
            let name = rlimit
                .typ()
                .to_string()
                .trim_start_matches("RLIMIT_")
                .to_lowercase();
            return Err(refuse(&format!(
                "ulimit {name}: {} is above this daemon's own limit of {own}, and raising it \
                 needs CAP_SYS_RESOURCE",
                rlimit.hard()
            )));
        }
    }
    Ok(())
}

fn has_sys_resource() -> bool {
    let capabilities = rustix::thread::capabilities(None);
    capabilities.is_ok_and(|sets| {
        sets.effective
            .contains(rustix::thread::CapabilitySet::SYS_RESOURCE)
    })
}

/// Returns the kernel's number of a resource limit. The numbers are equal on all architectures that
/// Shoal is built for.
pub(crate) fn resource_number(resource: PosixRlimitType) -> u32 {
    match resource {
        PosixRlimitType::RlimitCpu => 0,
        PosixRlimitType::RlimitFsize => 1,
        PosixRlimitType::RlimitData => 2,
        PosixRlimitType::RlimitStack => 3,
        PosixRlimitType::RlimitCore => 4,
        PosixRlimitType::RlimitRss => 5,
        PosixRlimitType::RlimitNproc => 6,
        PosixRlimitType::RlimitNofile => 7,
        PosixRlimitType::RlimitMemlock => 8,
        PosixRlimitType::RlimitAs => 9,
        PosixRlimitType::RlimitLocks => 10,
        PosixRlimitType::RlimitSigpending => 11,
        PosixRlimitType::RlimitMsgqueue => 12,
        PosixRlimitType::RlimitNice => 13,
        PosixRlimitType::RlimitRtprio => 14,
        PosixRlimitType::RlimitRttime => 15,
    }
}

fn refuse(message: &str) -> ShimError {
    ShimError::Runtime(RuntimeFailure::new(FailureKind::CannotApply, message))
}

/// Reads the complete OCI specification from the shim's directory `dir`.
pub(crate) fn read_spec(dir: &Path) -> Result<Spec, RuntimeFailure> {
    read(dir)
}

/// The parts of a specification that the shim itself needs. Parsing the whole specification would
/// enlarge the memory of the shim, which lives as long as the container.
#[derive(Debug, Deserialize)]
pub(crate) struct SpecPart {
    pub(crate) linux: LinuxPart,
    #[serde(default)]
    pub(crate) hooks: Option<Hooks>,
    #[serde(default)]
    pub(crate) annotations: Option<HashMap<String, String>>,
}

#[derive(Debug, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct LinuxPart {
    #[serde(default)]
    pub(crate) namespaces: Vec<LinuxNamespace>,
    #[serde(default)]
    pub(crate) rootfs_propagation: Option<String>,
}

impl SpecPart {
    /// Reads the OCI specification in the shim's directory `dir`, and keeps only the parts that the
    /// shim needs.
    pub(crate) fn read(dir: &Path) -> Result<Self, RuntimeFailure> {
        read(dir)
    }
}

impl LinuxPart {
    /// Returns the path of the existing namespace of this kind that the container joins. Returns
    /// `None` if the container joins none.
    pub(crate) fn namespace_path(&self, kind: LinuxNamespaceType) -> Option<&Path> {
        self.namespaces
            .iter()
            .find(|namespace| namespace.typ() == kind)
            .and_then(|namespace| namespace.path().as_deref())
    }
}

/// Reads the compiled system call filter from the shim's directory `dir`. Returns `None` if the
/// container has no filter.
pub(crate) fn read_filter(dir: &Path) -> Result<Option<Vec<u8>>, RuntimeFailure> {
    if_present(std::fs::read(dir.join(SECCOMP_FILE)))
        .map_err(|error| RuntimeFailure::other(format!("cannot read the seccomp filter: {error}")))
}

fn read<T: DeserializeOwned>(dir: &Path) -> Result<T, RuntimeFailure> {
    let path = dir.join(SPEC_FILE);
    let bytes = std::fs::read(&path).map_err(|error| {
        RuntimeFailure::other(format!("cannot read the specification {path:?}: {error}"))
    })?;
    serde_json::from_slice(&bytes)
        .map_err(|error| RuntimeFailure::other(format!("invalid specification {path:?}: {error}")))
}
