//! Writes the files that the engine mounts into a container: host name, hosts file, resolver
//! configuration, secrets and configs.

mod edits;

use std::io::{self, Write};
use std::os::unix::fs::{OpenOptionsExt, chown};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rustix::mount::{MountFlags, UnmountFlags};
use shoal_engine_sys::fs::create_private_dir;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::syntax::text::decode_unchecked;

use self::edits::Edited;
use super::Mode;
use crate::container::instance::Container;
use crate::container::network;
use crate::container::record::{PlacedFile, Record};
use crate::engine::Inner;
use shoal_host::remap::IdMap;
use shoal_model::{HostConfig, InternalFile};

/// The network files: their names in the container's folder, and their paths in the container.
pub(crate) const FILES: [(&str, &str); 3] = [
    ("hostname", "/etc/hostname"),
    ("hosts", "/etc/hosts"),
    ("resolv.conf", "/etc/resolv.conf"),
];

/// Interval at which tasks on the host's network get the host's resolver configuration.
const RESOLVER_INTERVAL: Duration = Duration::from_secs(5);

fn failed(what: &str, path: &Path, error: &io::Error) -> Failure {
    Failure::new(
        ErrorKind::Internal,
        format!("cannot {what} {}: {}", path.display(), chain(error)),
    )
}

/// Overwrites the file in place. The file is bind-mounted into the container, which would not see a
/// new file under the old name.
fn write(path: &Path, text: &str) -> Result<(), Failure> {
    let written = std::fs::File::options()
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o644)
        .open(path)
        .and_then(|mut file| {
            // After a truncation, ext4 writes the file to the disk when it is closed.
            if file.metadata()?.len() > text.len() as u64 {
                file.set_len(0)?;
            }
            file.write_all(text.as_bytes())
        });
    written.map_err(|error| failed("write", path, &error))
}

/// Creates the host name file, the hosts file and the resolver configuration, before the
/// container's process is created. Blocks.
pub(crate) fn prepare(record: &Record, folder: &Path, map: Option<&IdMap>) -> Result<(), Failure> {
    if matches!(network::mode(record), Mode::Shared(_)) {
        return Ok(());
    }
    write(
        &folder.join("hostname"),
        &format!("{}\n", record.config.hostname),
    )?;

    for name in ["hosts", "resolv.conf"] {
        let path = folder.join(name);
        if !path.exists() {
            write(&path, "")?;
        }
    }

    let Some((uid, gid)) = map.map(IdMap::root) else {
        return Ok(());
    };
    for (name, _) in FILES {
        let path = folder.join(name);
        chown(&path, Some(uid), Some(gid))
            .map_err(|error| failed("set the owner of", &path, &error))?;
    }

    Ok(())
}

/// Writes the hosts file and the resolver configuration once the container's addresses are known. Blocks.
pub(crate) fn fill(inner: &Inner, container: &Container) -> Result<(), Failure> {
    let record = container.record().clone();
    fill_folder(inner, &record, &container.folder)
}

/// Writes the files of [`fill`] to a folder.
pub(crate) fn fill_folder(inner: &Inner, record: &Record, folder: &Path) -> Result<(), Failure> {
    let Some((hosts, resolver)) = generate(inner, record) else {
        return Ok(());
    };
    edits::reset(&folder.join("hosts"), &hosts)?;
    edits::reset(&folder.join("resolv.conf"), &resolver)
}

/// Returns the hosts file and the resolver configuration; `None` if the container uses the files of
/// another container.
fn generate(inner: &Inner, record: &Record) -> Option<(String, String)> {
    let mode = network::mode(record);
    if matches!(mode, Mode::Shared(_)) {
        return None;
    }
    let resolver = inner
        .networks
        .resolv_conf(&record.id, &network::sandbox_options(inner, record));
    Some((hosts(inner, record, &mode), resolver))
}

/// Settings that take the address `::1` from a container.
const NO_IPV6: [&str; 2] = [
    "net.ipv6.conf.all.disable_ipv6",
    "net.ipv6.conf.lo.disable_ipv6",
];

/// Removes the IPv6 addresses from a hosts file, so that programs do not try them for `localhost`.
fn without_ipv6(hosts: &str) -> String {
    let lines = hosts.split_inclusive('\n');
    lines.filter(|line| !line.contains(':')).collect()
}

fn hosts(inner: &Inner, record: &Record, mode: &Mode) -> String {
    let mut extra = record.host_config.extra_hosts.clone().unwrap_or_default();
    extra.extend(super::links::hosts(inner, record));
    if *mode != Mode::Host {
        let text = inner.networks.hosts_file(
            &record.id,
            &record.config.hostname,
            &record.config.domainname,
            &extra,
        );
        let mut sysctls = record.host_config.sysctls.iter().flatten();
        let is_off =
            |(name, value): (&String, &String)| NO_IPV6.contains(&name.as_str()) && value == "1";
        return if sysctls.any(is_off) {
            without_ipv6(&text)
        } else {
            text
        };
    }

    let mut text = decode_unchecked(&std::fs::read("/etc/hosts").unwrap_or_default());
    if !text.ends_with('\n') {
        text.push('\n');
    }
    for entry in extra {
        if let Some((name, address)) = entry.split_once([':', '=']) {
            let mut addresses = vec![address.to_owned()];
            if address == "host-gateway" {
                addresses = Vec::from_iter(
                    inner
                        .networks
                        .host_gateways()
                        .iter()
                        .map(ToString::to_string),
                );
            }
            if addresses.is_empty() {
                addresses.push("127.0.0.1".to_owned());
            }
            text.extend(
                addresses
                    .iter()
                    .map(|address| format!("{address}\t{name}\n")),
            );
        }
    }

    text
}

/// Checks that the additional lines of a container's hosts file can be written.
pub(crate) fn check_hosts(inner: &Inner, host: &HostConfig) -> Result<(), Failure> {
    let mut entries = host.extra_hosts.iter().flatten();
    if entries.any(|entry| entry.ends_with("host-gateway"))
        && host.network_mode != "host"
        && inner.networks.host_gateways().is_empty()
    {
        return Err(Failure::invalid(
            "unable to derive the IP value for host-gateway: the daemon has no default bridge; \
             start it with --host-gateway-ip",
        ));
    }
    Ok(())
}

/// Updates the hosts file and the resolver configuration after a running container has joined or left
/// a network. Keeps the container's own changes to them. Logs a failure.
pub(crate) fn rewrite_hosts(inner: &Inner, container: &Container) {
    let record = container.record().clone();
    let Some((hosts, resolver)) = generate(inner, &record) else {
        return;
    };

    let folder = &container.folder;
    let updated = edits::update(&folder.join("hosts"), &hosts, Edited::Merge)
        .and_then(|()| edits::update(&folder.join("resolv.conf"), &resolver, Edited::Keep));
    if let Err(failure) = updated {
        tracing::warn!(
            container = %container.id,
            error = failure.message,
            "cannot update the hosts file"
        );
    }
}

/// Passes changes of the host's resolver configuration on to the tasks on the host's network, which have no DNS server
/// of the daemon. Runs until it is dropped.
pub(crate) async fn follow_host_resolver(inner: Arc<Inner>) {
    loop {
        tokio::time::sleep(RESOLVER_INTERVAL).await;
        for container in inner.containers.all() {
            if let Err(failure) = renew_resolver(&inner, &container) {
                tracing::debug!(container = %container.id, %failure, "cannot update resolv.conf");
            }
        }
    }
}

fn renew_resolver(inner: &Inner, container: &Container) -> Result<(), Failure> {
    let options = {
        let record = container.record();
        let is_running_task = record.internal.task.is_some() && record.state.phase.has_process();
        if !is_running_task || network::mode(&record) != Mode::Host {
            return Ok(());
        }
        network::sandbox_options(inner, &record)
    };

    let path = container.folder.join("resolv.conf");
    let text = inner.networks.resolv_conf(&container.id, &options);
    // The host's file is empty for a moment while a program writes it.
    if text.is_empty() || edits::is_generated_as(&path, &text) {
        return Ok(());
    }
    edits::update(&path, &text, Edited::Keep)
}

/// Returns the network files to mount into a container, as pairs of host path and container path. A
/// container that shares another container's network uses that container's files, unless the start finds
/// a mount of that container in their place. Files are left out if the user has mounted something at their path.
pub(crate) fn mounts(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
) -> Vec<(PathBuf, &'static str)> {
    let folder = network::owner(inner, container).folder.clone();
    let record = container.record();
    let covered = |path: &str| record.mounts.iter().any(|mount| mount.destination == path);
    FILES
        .into_iter()
        .filter(|(_, path)| !covered(path))
        .map(|(name, path)| (folder.join(name), path))
        .collect()
}

/// Writes secrets and configs to a new tmpfs at `folder`. Blocks.
pub(crate) fn write_secrets(
    folder: &Path,
    files: &[InternalFile],
    map: Option<&IdMap>,
) -> Result<Vec<PlacedFile>, Failure> {
    if files.is_empty() {
        return Ok(Vec::new());
    }
    create_private_dir(folder).map_err(|error| failed("make", folder, &error))?;
    // Stacks bring their scripts as configs, so the files may be executed.
    let flags = MountFlags::NOSUID | MountFlags::NODEV;
    let options = c"mode=0700";
    rustix::mount::mount("tmpfs", folder, "tmpfs", flags, options)
        .map_err(|error| failed("mount a memory file system at", folder, &error.into()))?;
    let placed = files
        .iter()
        .enumerate()
        .map(|(index, file)| write_secret(folder, index, file, map))
        .collect();

    if let Err(Failure { .. }) = placed {
        remove(folder);
    }
    placed
}

fn write_secret(
    folder: &Path,
    index: usize,
    file: &InternalFile,
    map: Option<&IdMap>,
) -> Result<PlacedFile, Failure> {
    let owner = map.map_or(Some((file.uid, file.gid)), |map| {
        map.owner_on_host((file.uid, file.gid))
    });
    let Some((uid, gid)) = owner else {
        return Err(Failure::invalid(format!(
            "owner {}:{} of {} is outside the id range of the container's user namespace",
            file.uid, file.gid, file.path
        )));
    };

    if !file.path.starts_with('/') {
        return Err(Failure::invalid(format!(
            "the path of a secret or config must be absolute: {}",
            file.path
        )));
    }

    let name = index.to_string();
    let path = folder.join(&name);
    let written = std::fs::File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(&path)
        .and_then(|mut handle| handle.write_all(&file.data))
        .and_then(|()| chown(&path, Some(uid), Some(gid)))
        // The mode is set after the owner, because a change of owner clears the set-user-id and
        // set-group-id bits.
        .and_then(|()| {
            std::fs::set_permissions(
                &path,
                std::os::unix::fs::PermissionsExt::from_mode(file.mode & 0o7777),
            )
        });

    written.map_err(|error| failed("write", &path, &error))?;
    Ok(PlacedFile {
        name,
        target: crate::container::mounts::clean(&file.path),
    })
}

/// Unmounts and removes the folder with a container's secrets and configs. A missing folder is no
/// error. Blocks.
pub(crate) fn remove(folder: &Path) {
    if !folder.exists() {
        return;
    }
    if let Err(error) = rustix::mount::unmount(folder, UnmountFlags::DETACH)
        && error != rustix::io::Errno::INVAL
    {
        tracing::warn!(
            folder = %folder.display(),
            %error,
            "cannot unmount a container's secrets and configs"
        );
        return;
    }

    if let Err(error) = shoal_engine_sys::fs::remove_tree(folder) {
        tracing::warn!(
            folder = %folder.display(),
            %error,
            "cannot remove a container's secrets and configs"
        );
    }
}
