//! `RUN`: processes in containers.
//!
//! Begin with [`ExecOperation`]. [`mounts`] turns the mounts of a step into those of a container,
//! [`cache_mounts`] keeps the folders of `RUN --mount=type=cache`, and [`secrets`] gets secrets and SSH
//! agents from the client.

use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::pb;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::syntax::platform::host_architecture;

use super::{Operation, Reads, Selector, StepContext};
use crate::error::FailedStep;
use crate::worker::{ContainerRequest, LackOfMemory, ProcessRequest, Worker, WorkerContainer};
use crate::{BuildError, Tree};

pub mod cache_mounts;
pub mod mounts;
mod output;
pub mod secrets;
#[cfg(test)]
mod tests;

use mounts::{Mounts, MountsRequest};
use output::Output;

/// Path of the mount that is the root file system.
const ROOT: &str = "/";

/// A step that runs a process.
#[derive(Debug, Clone)]
pub struct ExecOperation {
    exec: pb::ExecOp,
    meta: pb::Meta,
    platform: Option<pb::Platform>,
    network: pb::NetMode,
    security: pb::SecurityMode,
    /// Mounts whose files are outputs, by the number of the output.
    outputs: Vec<usize>,
}

impl ExecOperation {
    /// Reads and checks the step. `inputs` is the number of its inputs.
    ///
    /// # Errors
    /// Fails if the step contradicts itself, or needs something that this builder does not have.
    pub fn new(
        exec: pb::ExecOp,
        platform: Option<pb::Platform>,
        inputs: usize,
    ) -> Result<Self, BuildError> {
        let invalid = |text: String| BuildError::invalid(format!("invalid step: {text}"));
        let meta = exec.meta.clone().unwrap_or_default();
        if meta.args.is_empty() {
            return Err(invalid("it has no command".to_owned()));
        }
        let network = pb::NetMode::try_from(exec.network)
            .map_err(|_| BuildError::unsupported("this network mode is not supported"))?;
        let security = pb::SecurityMode::try_from(exec.security)
            .map_err(|_| BuildError::unsupported("this security mode is not supported"))?;

        if !exec.mounts.iter().any(|mount| mount.dest == ROOT) {
            return Err(invalid("it has no root file system".to_owned()));
        }
        let unknown = exec
            .mounts
            .iter()
            .find(|mount| input(mount).is_some_and(|input| input >= inputs));
        if let Some(mount) = unknown {
            let text = format!("the mount at {} needs input {}", mount.dest, mount.input);
            return Err(invalid(text));
        }

        Ok(Self {
            outputs: outputs(&exec.mounts)?,
            exec,
            meta,
            platform,
            network,
            security,
        })
    }

    /// Checks that the client and the daemon allow what the step asks for. `entitlements` are those that
    /// the client allows.
    ///
    /// # Errors
    /// Fails and says who has to allow what.
    pub fn check_rights(
        &self,
        entitlements: &[String],
        worker: &dyn Worker,
    ) -> Result<(), BuildError> {
        if self.network == pb::NetMode::Host {
            check_right("network.host", entitlements, worker)?;
        }
        if self.security == pb::SecurityMode::Insecure {
            check_right("security.insecure", entitlements, worker)?;
        }
        for device in &self.exec.cdi_devices {
            let named = format!("device={}", device.name);
            if !entitlements.contains(&named) || !worker.allows("device") {
                check_right("device", entitlements, worker)?;
            }
        }
        Ok(())
    }

    fn container(&self, context: &StepContext, mounts: &Mounts) -> ContainerRequest {
        ContainerRequest {
            mounts: mounts.list.clone(),
            network: self.network,
            network_name: context.job.network.clone(),
            security: self.security,
            hostname: self.meta.hostname.clone(),
            extra_hosts: self.meta.extra_hosts.clone(),
            ulimits: self.meta.ulimit.clone(),
            cgroup_parent: self.meta.cgroup_parent.clone(),
            resources: context.resources.clone(),
            devices: self.exec.cdi_devices.clone(),
            removes_stub_parents: self.meta.remove_mount_stubs_recursive,
        }
    }

    /// Runs the process and shows its output. Fails if its exit status means a failure.
    async fn run_process(
        &self,
        context: &StepContext,
        container: &dyn WorkerContainer,
    ) -> Result<(), BuildError> {
        let mut meta = self.meta.clone();
        meta.env.extend(proxy_variables(meta.proxy_env.take()));
        let [stdout, stderr] = Output::both(context);
        let request = ProcessRequest {
            meta,
            secret_env: secrets::variables(&context.services, &context.job, &self.exec.secretenv)
                .await?,
            has_terminal: false,
            stdin: None,
            stdout: Box::new(stdout),
            stderr: Box::new(stderr),
        };

        let started = container.start(request).await;
        let process = started.map_err(|failure| self.start_failure(&failure))?;
        let code = process.wait().await?;
        let is_valid = match self.meta.valid_exit_codes.as_slice() {
            [] => code == 0,
            valid => valid.contains(&code),
        };
        if is_valid {
            return Ok(());
        }
        let mut reason = format!("exit code: {code}");
        reason.push_str(match process.lack_of_memory() {
            Some(LackOfMemory::OfStep) => {
                ": the kernel killed a process, because the step reached its memory limit"
            }
            Some(LackOfMemory::OfMachine) => {
                ": the kernel killed a process, because the machine had no memory left"
            }
            None => "",
        });
        Err(BuildError {
            exit_code: Some(code),
            ..self.failure(&reason)
        })
    }

    /// Returns the tree of a mount after the process has ended.
    async fn changed(
        &self,
        container: &dyn WorkerContainer,
        mounts: &Mounts,
        mount: usize,
    ) -> Result<Tree, BuildError> {
        match mounts.unchanged(mount) {
            Some(tree) => Ok(tree),
            None => Ok(container.changes(mounts.position(mount)?).await?),
        }
    }

    /// Collects the files of the failed step. Files that cannot be had are left out, because the failure of
    /// the step matters more.
    async fn failed_step(
        &self,
        container: &dyn WorkerContainer,
        mounts: &Mounts,
        inputs: Vec<Tree>,
    ) -> FailedStep {
        let mut trees = Vec::with_capacity(self.exec.mounts.len());
        for (index, mount) in self.exec.mounts.iter().enumerate() {
            let is_tree = mount.mount_type == pb::MountType::Bind as i32;
            let tree = match is_tree {
                true => self.changed(container, mounts, index).await.ok(),
                false => None,
            };
            trees.push(tree);
        }
        FailedStep {
            op: self.operation(self.exec.clone()),
            inputs,
            mounts: trees,
        }
    }

    async fn perform(
        &self,
        context: &StepContext,
        inputs: Vec<Tree>,
    ) -> Result<Vec<Tree>, BuildError> {
        self.check_rights(&context.job.entitlements, &*context.services.worker)?;
        let tree_of = |mount: &pb::Mount| {
            let input = input(mount)?;
            inputs.get(input).cloned()
        };
        let request = MountsRequest {
            mounts: &self.exec.mounts,
            cwd: &self.meta.cwd,
            command: &self.meta.args.join(" "),
        };
        let mounts = mounts::prepare(&context.services, &context.job, request, tree_of).await?;

        let request = self.container(context, &mounts);
        let container = context.services.worker.create(request).await;
        let container = container.map_err(|failure| self.failure(&failure.message))?;
        if let Err(error) = self.run_process(context, &*container).await {
            let step = self.failed_step(&*container, &mounts, inputs).await;
            return Err(BuildError {
                failed_step: Some(Arc::new(step)),
                ..error
            });
        }

        let mut outputs = Vec::with_capacity(self.outputs.len());
        for mount in &self.outputs {
            outputs.push(self.changed(&*container, &mounts, *mount).await?);
        }
        // The next step would get another folder for a private cache mount that is still in use.
        if self
            .exec
            .mounts
            .iter()
            .any(|mount| mount.cache_opt.is_some())
        {
            container.remove().await?;
        }
        Ok(outputs)
    }

    /// Returns the error of a process that did not start. A program for another processor needs an emulator.
    fn start_failure(&self, failure: &Failure) -> BuildError {
        let of_host = host_architecture();
        let foreign = self.platform.as_ref();
        let foreign = foreign.filter(|platform| platform.architecture != of_host);
        match foreign {
            Some(platform) if failure.message.contains("exec format error") => {
                let wanted = &platform.architecture;
                self.failure(&format!(
                    "{}: this {of_host} host has no emulator for {wanted}: install one for binfmt_misc, such as \
                     qemu-user-static",
                    failure.message
                ))
            }
            _ => self.failure(&failure.message),
        }
    }

    fn operation(&self, exec: pb::ExecOp) -> pb::Op {
        pb::Op {
            op: Some(pb::op::Op::Exec(exec)),
            platform: self.platform.clone(),
            ..pb::Op::default()
        }
    }

    /// Names the process in error messages, as BuildKit does.
    fn failure(&self, reason: &str) -> BuildError {
        let command = self.meta.args.join(" ");
        BuildError::invalid(format!(
            "process {command:?} did not complete successfully: {reason}"
        ))
    }
}

impl Operation for ExecOperation {
    fn key(&self) -> Vec<u8> {
        let mut exec = self.exec.clone();
        if let Some(meta) = &mut exec.meta {
            meta.proxy_env = None;
            meta.cgroup_parent.clear();
            meta.extra_hosts.iter_mut().for_each(|host| host.ip.clear());
        }
        for mount in &mut exec.mounts {
            mount.tmpfs_opt = None;
            mount.result_id.clear();
            mount.content_cache = 0;
        }

        self.operation(exec).encode_to_vec()
    }

    fn reads(&self, input: usize) -> Reads {
        let mut selectors = Vec::new();
        let of_input = |mount: &&pb::Mount| self::input(mount) == Some(input);
        for mount in self.exec.mounts.iter().filter(of_input) {
            let is_by_content = match pb::MountContentCache::try_from(mount.content_cache) {
                Ok(pb::MountContentCache::On) => true,
                Ok(pb::MountContentCache::Off) => false,
                _ => mount.output < 0 || (mount.readonly && mount.dest != ROOT),
            };
            if !is_by_content {
                return Reads::All;
            }
            let selector = Selector {
                path: format!("/{}", mount.selector.trim_start_matches('/')),
                has_wildcard: false,
                follows_links: true,
                include: Vec::new(),
                exclude: Vec::new(),
            };
            if !selectors.contains(&selector) {
                selectors.push(selector);
            }
        }
        Reads::Paths(selectors)
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        async move {
            tokio::select! {
                // Dropping the work ends the container and its processes.
                () = context.cancel.cancelled() => Err(BuildError::cancelled()),
                done = self.perform(context, inputs) => done,
            }
        }
        .boxed()
    }
}

fn check_right(name: &str, given: &[String], worker: &dyn Worker) -> Result<(), BuildError> {
    if !worker.allows(name) {
        return Err(refused(format!(
            "{name} is not allowed: the daemon's configuration has to allow it (builder.entitlements)"
        )));
    }
    if !given.iter().any(|given| given == name) {
        return Err(refused(format!(
            "{name} is not allowed: the build has to allow it (--allow {name})"
        )));
    }
    Ok(())
}

/// Returns the variables for the proxies of the client, with the names that programs look for.
fn proxy_variables(proxy: Option<pb::ProxyEnv>) -> Vec<String> {
    let proxy = proxy.unwrap_or_default();
    let variables = [
        ("HTTP_PROXY", proxy.http_proxy),
        ("HTTPS_PROXY", proxy.https_proxy),
        ("FTP_PROXY", proxy.ftp_proxy),
        ("NO_PROXY", proxy.no_proxy),
        ("ALL_PROXY", proxy.all_proxy),
    ];
    let given = variables.into_iter().filter(|(_, value)| !value.is_empty());
    given
        .flat_map(|(name, value)| {
            [
                format!("{name}={value}"),
                format!("{}={value}", name.to_lowercase()),
            ]
        })
        .collect()
}

fn refused(text: String) -> BuildError {
    Failure::new(ErrorKind::PermissionDenied, text).into()
}

/// Returns the number of the input whose files a mount has. Clients send 0 for secrets and sockets, which have
/// none.
fn input(mount: &pb::Mount) -> Option<usize> {
    let has_files = matches!(
        mount.mount_type(),
        pb::MountType::Bind | pb::MountType::Cache
    );
    usize::try_from(mount.input).ok().filter(|_| has_files)
}

/// Returns the position of the mount for each output.
fn outputs(mounts: &[pb::Mount]) -> Result<Vec<usize>, BuildError> {
    let mut outputs: Vec<(usize, usize)> = mounts
        .iter()
        .enumerate()
        .filter(|(_, mount)| mount.mount_type() == pb::MountType::Bind)
        .filter_map(|(index, mount)| Some((usize::try_from(mount.output).ok()?, index)))
        .collect();
    outputs.sort_unstable();

    let is_complete = outputs
        .iter()
        .enumerate()
        .all(|(expected, (output, _))| expected == *output);
    if !is_complete {
        return Err(BuildError::invalid(
            "invalid step: its outputs are not numbered from 0",
        ));
    }
    Ok(outputs.into_iter().map(|(_, index)| index).collect())
}
