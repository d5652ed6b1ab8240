//! Launches the process of an exec or a health check in a running container.

use std::path::Path;
use std::sync::Arc;

use shoal_model::ExecCreate;
use shoal_proto::error::{Failure, chain};
use shoal_runtime::shim::client::{Shim, ShimError};
use shoal_runtime::shim::config::{ExecConfig, SPEC_FILE, WindowSize};
use shoal_runtime::shim::protocol::{FailureKind, RuntimeFailure};
use shoal_runtime::spec::{self, ExecBasis};

use crate::apparmor;
use crate::container::config::environment::Environment;
use crate::container::instance::Container;
use crate::container::launch::exec_user;
use crate::container::network::links;
use crate::container::record::Record;
use crate::engine::Inner;

/// Starts the shim of an exec. The command does not run yet.
pub(super) async fn spawn(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    id: &str,
    config: &ExecCreate,
    console_size: Option<WindowSize>,
) -> Result<Shim, ShimError> {
    let refuse =
        |message: String| ShimError::Runtime(RuntimeFailure::new(FailureKind::Other, message));
    let record = container.record().clone();
    let folder = inner.shim_folder(&record.id);
    let reader = folder.clone();
    let wanted = config.clone();
    // If a linked container has stopped since the start, run the exec without the environment
    // variables of links.
    let of_links = links::environment(inner, &record).unwrap_or_default();
    let executed = Arc::clone(container);
    let prepared = tokio::task::spawn_blocking(move || {
        apparmor::load_for(&record.host_config).map_err(|failure| failure.message)?;
        let basis = exec_basis(&executed, &reader).map_err(|error| chain(&error))?;
        exec_process(&basis, &record, &wanted, &of_links)
            .map(|process| (process, basis.personality()))
    })
    .await;

    // As in dockerd, a user who is unknown by now is reported as a command that cannot be executed.
    let unfit = |message| {
        ShimError::Runtime(RuntimeFailure::new(
            FailureKind::CommandNotExecutable,
            message,
        ))
    };

    let (mut process, personality) = prepared
        .map_err(|error| refuse(error.to_string()))?
        .map_err(unfit)?;
    process.set_console_size(console_size.and_then(oci_size));
    let config = ExecConfig {
        id: id.to_owned(),
        container_dir: folder,
        process,
        personality,
        console_size,
        open_stdin: config.attach_stdin,
    };

    Shim::spawn_exec(&inner.shim_program, &inner.exec_folder(id), &config).await
}

/// Returns the settings that an exec inherits from its container. They are read from the OCI
/// specification once and then cached. Blocks.
fn exec_basis(container: &Container, folder: &Path) -> std::io::Result<Arc<ExecBasis>> {
    if let Some(known) = container.exec_basis() {
        return Ok(known);
    }
    let read = Arc::new(ExecBasis::read(&folder.join(SPEC_FILE))?);
    container.set_exec_basis(Arc::clone(&read));
    Ok(read)
}

/// Fails if a running container does not know the user of an exec.
pub(super) async fn check_user(container: &Container, name: &str) -> Result<(), Failure> {
    let pid = container.record().state.pid.into();
    let name = name.to_owned();
    let resolved = tokio::task::spawn_blocking(move || exec_user::resolve(pid, &name, &[])).await;
    let resolved = resolved.map_err(|error| Failure::internal(&error))?;
    resolved
        .map(drop)
        .map_err(|error| Failure::invalid(chain(&error)))
}

/// Builds the OCI process of an exec. Blocks.
fn exec_process(
    basis: &ExecBasis,
    record: &Record,
    config: &ExecCreate,
    of_links: &[String],
) -> Result<oci_spec::runtime::Process, String> {
    let name = if config.user.is_empty() {
        &record.config.user
    } else {
        &config.user
    };

    let groups = record.host_config.group_add.clone().unwrap_or_default();
    let user = exec_user::resolve(record.state.pid.into(), name, &groups)
        .map_err(|error| chain(&error))?;
    let mut seen = record.clone();
    seen.config.tty = config.tty;
    let mut environment = Environment::of(&seen, of_links);
    environment.apply(config.env.iter().flatten());
    let directory = if config.working_dir.is_empty() {
        &record.config.working_dir
    } else {
        &config.working_dir
    };

    let command = config.cmd.as_deref().unwrap_or_default();
    let privileged = config.privileged || record.host_config.privileged;
    spec::exec_process(
        basis,
        command,
        &environment.into_entries(),
        directory,
        &user,
        (config.tty, privileged),
    )
    .map_err(|error| chain(&error))
}

/// Returns the size for an OCI process. All fields of the type have defaults, so building it cannot
/// fail.
fn oci_size(size: WindowSize) -> Option<oci_spec::runtime::Box> {
    let sized = oci_spec::runtime::BoxBuilder::default()
        .height(size.rows)
        .width(size.columns);
    sized.build().ok()
}
