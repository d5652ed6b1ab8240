//! [`Worker`], through which the builder runs processes in containers of the engine.

use std::fmt::Debug;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_buildkit::pb;
use shoal_proto::error::Failure;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use crate::Tree;
use crate::tree::Lease;

#[cfg(test)]
pub(crate) mod absent;

/// Creates containers for the steps of builds. The engine implements this trait.
pub trait Worker: Debug + Send + Sync + 'static {
    /// Creates a container without a process. It is confined, limited and connected like one that
    /// `docker run` creates, but no list shows it.
    fn create(
        &self,
        request: ContainerRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerContainer>, Failure>>;

    /// Returns the address of this host for `host-gateway`.
    fn host_gateway(&self) -> Option<IpAddr>;

    /// Returns whether the daemon's configuration allows builds a right such as `network.host` or
    /// `security.insecure`. A client has to allow it, too.
    fn allows(&self, entitlement: &str) -> bool;
}

/// Container for one step, or for several processes that a client starts.
#[derive(Debug, Clone, Default)]
pub struct ContainerRequest {
    /// The root file system is the mount at `/`.
    pub mounts: Vec<ContainerMount>,
    pub network: pb::NetMode,
    /// Network for the mode `Unset`; `None` for the default one.
    pub network_name: Option<String>,
    pub security: pb::SecurityMode,
    pub hostname: String,
    pub extra_hosts: Vec<pb::HostIp>,
    pub ulimits: Vec<pb::Ulimit>,
    pub cgroup_parent: String,
    pub resources: Option<pb::LinuxResources>,
    pub devices: Vec<pb::CdiDevice>,
    /// Whether the changes of the container contain neither the mount points that were made for it, nor
    /// their parent directories. Otherwise they only lack the mount points themselves.
    pub removes_stub_parents: bool,
}

#[derive(Debug, Clone)]
pub struct ContainerMount {
    /// Absolute path in the container.
    pub target: String,
    pub source: MountSource,
    /// Path in the source that is mounted; empty for all of it.
    pub selector: String,
    pub is_read_only: bool,
}

#[derive(Debug, Clone)]
pub enum MountSource {
    /// Files of a step. What the container writes becomes a new layer, which
    /// [`WorkerContainer::changes`] returns.
    Tree(Tree),
    /// A folder or file of this host that keeps what the container writes, such as a cache mount. The
    /// lease ends when no process of the container can use the folder any more.
    Path {
        path: PathBuf,
        lease: Arc<dyn Lease>,
    },
    /// A file in memory, such as a secret.
    File {
        data: Arc<[u8]>,
        uid: u32,
        gid: u32,
        mode: u32,
    },
    /// An empty file system in memory. A size of 0 means the default.
    Memory { size: u64 },
    /// A Unix socket. Its connections are sent to `connections`.
    Socket {
        connections: mpsc::Sender<UnixStream>,
        uid: u32,
        gid: u32,
        mode: u32,
    },
}

/// One process of a container. Without `PATH` and `HOME` in `meta.env`, it gets those of
/// `docker run`.
pub struct ProcessRequest {
    pub meta: pb::Meta,
    /// Variables with the values of secrets, which appear in no record.
    pub secret_env: Vec<(String, String)>,
    pub has_terminal: bool,
    pub stdin: Option<Box<dyn AsyncRead + Send + Unpin>>,
    pub stdout: Box<dyn AsyncWrite + Send + Unpin>,
    /// With a terminal, everything goes to `stdout`.
    pub stderr: Box<dyn AsyncWrite + Send + Unpin>,
}

/// A container that runs processes of a build.
pub trait WorkerContainer: Debug + Send + Sync {
    /// Starts a process. The first one is the container's main process.
    fn start(
        &self,
        process: ProcessRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerProcess>, Failure>>;

    /// Ends all processes, and returns the files of the mount number `mount` with the changes of the
    /// container. Fails if this is no writable tree.
    fn changes(&self, mount: usize) -> BoxFuture<'_, Result<Tree, Failure>>;

    /// Ends all processes and removes the container. Dropping the last reference does the same in the
    /// background.
    fn remove(&self) -> BoxFuture<'_, Result<(), Failure>>;
}

/// A process in a container of a build.
pub trait WorkerProcess: Debug + Send + Sync {
    /// Waits for the end of the process and of its output. Returns the exit status.
    fn wait(&self) -> BoxFuture<'_, Result<i32, Failure>>;
    /// Returns `None` unless the process has ended, and the kernel has killed it or a child for lack of memory.
    fn lack_of_memory(&self) -> Option<LackOfMemory>;
    fn signal<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<(), Failure>>;
    fn resize(&self, rows: u32, columns: u32) -> BoxFuture<'_, Result<(), Failure>>;
}

/// The memory that has run out.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LackOfMemory {
    OfStep,
    OfMachine,
}
