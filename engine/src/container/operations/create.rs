//! Creates containers: validates the request, merges it with the image's configuration, prepares
//! the snapshot and the volumes, and stores the record.

use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use shoal_proto::error::{ErrorKind, Failure, chain};

use super::processor::runs_natively;
use crate::container::config::{defaults, merge};
use crate::container::instance::Container;
use crate::container::launch::own_files;
use crate::container::lifecycle::State;
use crate::container::mounts::{self, fills, image_mounts, unnamed};
use crate::container::network::{self, files, links};
use crate::container::record::{MountKind, MountRecord, Record, names};
use crate::container::{record, tell, validate};
use crate::engine::{Inner, volumes};
use crate::volume::LOCAL;
use shoal_host::options::EngineOptions;
use shoal_image::oci::platform::Platform;
use shoal_image::snapshot::PrepareOptions;
use shoal_image::{Digest, ImageRecord};
use shoal_model::{CreateRequest, CreateResponse, HostConfig, VolumeCreate};

/// Number of generated names to try before falling back to a name that contains the id.
const NAME_TRIES: u32 = 12;

#[tracing::instrument(level = "debug", skip_all)]
pub(crate) async fn create(
    inner: &Arc<Inner>,
    name: Option<String>,
    request: CreateRequest,
    allowed_images: Option<&[Digest]>,
) -> Result<CreateResponse, Failure> {
    if request.config.image.is_empty() {
        return Err(Failure::invalid(
            "no image was given: config cannot be empty in order to create a container",
        ));
    }

    let image = find_image(inner, &request)?;
    inner.images.note_use(&image.id);
    let id = format!(
        "{}{}",
        request.id_prefix,
        &inner.new_id()[request.id_prefix.len()..]
    );
    let is_any_platform = request.platform.is_empty();
    let (record, mut warnings) = plan(inner, &id, request, &image)?;
    let mounted = record.mounts.iter().filter_map(|mount| mount.image);
    if allowed_images
        .is_some_and(|allowed| !mounted.chain([image.id]).all(|id| allowed.contains(&id)))
    {
        return Err(Failure::conflict(
            "the container would get an image that was not checked: a tag has moved, or --volumes-from names a mounted image",
        ));
    }
    if is_any_platform {
        warnings.extend(foreign_platform(&image.platform()));
    }
    let name = reserve(inner, name.filter(|name| !name.is_empty()), &id)?;
    let record = Record {
        name: name.clone(),
        ..record
    };

    let made = {
        let inner = Arc::clone(inner);
        tokio::task::spawn_blocking(move || make(&inner, record)).await
    };

    match made
        .map_err(|error| Failure::internal(&error))
        .and_then(|made| made)
    {
        Ok((container, of_volumes)) => {
            warnings.extend(of_volumes);
            inner.containers.insert(&id, Arc::clone(&container));
            inner.volumes.release(&id);
            tell(inner, &container, "create", &[]);
            Ok(CreateResponse { id, warnings })
        }
        Err(failure) => {
            inner.containers.release(&name, &id);
            Err(failure)
        }
    }
}

pub(crate) fn images_for(
    inner: &Inner,
    request: &CreateRequest,
) -> Result<Vec<(String, Digest)>, Failure> {
    let mut images = vec![(request.config.image.clone(), find_image(inner, request)?.id)];
    let mounts = request.host_config.mounts.iter().flatten();
    for mount in mounts.filter(|mount| mount.kind == "image") {
        images.push((
            mount.source.clone(),
            inner.images.resolve(&mount.source)?.id,
        ));
    }
    Ok(images)
}

/// Returns the image of a new container. One name may stand for images of several platforms.
fn find_image(inner: &Inner, request: &CreateRequest) -> Result<Arc<ImageRecord>, Failure> {
    let name = &request.config.image;
    let image = inner.images.resolve(name)?;
    let checked = check_platform(request, &image);
    let is_invalid = checked
        .as_ref()
        .is_err_and(|failure| failure.kind != ErrorKind::NotFound);
    if request.platform.is_empty() || is_invalid {
        return checked.map(|()| image);
    }
    let best = inner
        .images
        .resolve_for(name, &Platform::parse(&request.platform));
    best.or_else(|_| checked.map(|()| image))
}

/// Returns whether `text` has the form `os[/architecture[/variant]]`.
fn is_platform(text: &str) -> bool {
    let is_word = |byte: u8| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte);
    let parts: Vec<&str> = text.split('/').collect();
    parts.len() <= 3
        && parts
            .iter()
            .all(|part| !part.is_empty() && part.bytes().all(is_word))
}

/// Fails with "not found" if the image is for another platform than the requested one. dockerd does
/// the same, because clients react to "not found" by pulling the image for the right platform.
fn check_platform(request: &CreateRequest, image: &ImageRecord) -> Result<(), Failure> {
    let wanted = &request.platform;
    if !wanted.is_empty() && !is_platform(wanted) {
        return Err(Failure::invalid(format!(
            "{wanted:?}: cannot parse platform specifier: invalid argument"
        )));
    }

    let actual = image.platform();
    let mut needed = Platform::parse(wanted);
    // As in dockerd, an image that names no variant serves for all.
    if actual.variant.is_empty() {
        needed.variant.clear();
    }
    if needed.runs(&actual) {
        return Ok(());
    }
    Err(Failure::not_found(format!(
        "image with reference {} was found but does not match the specified platform: wanted \
         {wanted}, actual: {actual}",
        request.config.image
    )))
}

/// Returns dockerd's warning about an image for another processor. Its programs start only if the kernel has
/// an emulator for them (binfmt_misc).
fn foreign_platform(actual: &Platform) -> Option<String> {
    let host = Platform::host();
    if runs_natively(&host, actual) {
        return None;
    }
    Some(format!(
        "The requested image's platform ({actual}) does not match the detected host platform ({host}) and \
         no specific platform was requested"
    ))
}

/// Replaces the names of other containers whose namespaces the container joins. The ID still means the
/// same container after it was renamed.
fn name_by_id(inner: &Inner, host: &mut HostConfig) -> Result<(), Failure> {
    for mode in [&mut host.ipc_mode, &mut host.pid_mode] {
        if let Some(other) = mode.strip_prefix("container:") {
            let other = inner.containers.find(other).map_err(of_request)?;
            *mode = format!("container:{}", other.id);
        }
    }
    // A missing container is reported later.
    if let Some(other) = host.network_mode.strip_prefix("container:")
        && let Ok(other) = inner.containers.find(other)
    {
        host.network_mode = format!("container:{}", other.id);
    }
    Ok(())
}

/// Builds the record of the new container, without its name. Changes no state, but reads other
/// containers and the host's file system.
fn plan(
    inner: &Arc<Inner>,
    id: &str,
    request: CreateRequest,
    image: &ImageRecord,
) -> Result<(Record, Vec<String>), Failure> {
    let CreateRequest {
        config,
        mut host_config,
        networking_config,
        mut internal,
        own_files,
        writable_below,
        ..
    } = request;

    validate::config(&config)?;
    let options = inner.current();
    defaults::fill_in(&options.containers, &mut host_config);
    internal.has_log_budget = inner.task_logs.has_budget();
    let mut warnings = validate::supported(&mut host_config)?;
    warnings.extend(validate::host_config(&options, &config, &host_config)?);
    warnings.extend(validate::ignored(&config, &host_config));
    let mut config = merge::merge(config, &image.config)?;
    let link_ids = links::resolve(inner, &host_config)?;
    files::check_hosts(inner, &host_config)?;
    name_by_id(inner, &mut host_config)?;

    validate::fill_in(&options, &mut host_config);
    let inherited = inherited(
        inner,
        host_config.volumes_from.as_deref().unwrap_or_default(),
    )?;

    let mut mounts = mounts::plan(&config, &host_config, &options, writable_below, inherited)?;
    warnings.extend(docker_warnings(&options, id, &mounts));
    image_mounts::resolve(inner, id, &mut mounts)?;
    choose_hostname(inner, id, &host_config, &mut config);

    let on_cluster: Vec<_> = internal
        .attachments
        .iter()
        .map(|one| one.network_name.clone())
        .collect();

    let networks = network::initial(
        &host_config.network_mode,
        config.network_disabled,
        &networking_config,
        &on_cluster,
    )?;
    network::check_addresses(inner, &networks)?;

    let (path, args) = merge::command_line(&config);
    let mut record = Record {
        id: id.to_owned(),
        name: String::new(),
        created: inner.now(),
        image: image.id,
        layers: image.layers.clone(),
        path,
        args,
        config,
        host_config,
        asked_macs: networks
            .iter()
            .map(|(name, settings)| (name.clone(), settings.mac_address.clone()))
            .collect(),
        networks,
        places: Default::default(),
        former_addresses: Default::default(),
        network_ids: Default::default(),
        link_ids,
        networks_before: None,
        ports: Default::default(),
        mounts,
        internal,
        files: Vec::new(),
        own_files,
        state: State::default(),
        thaws_at_start: false,
        health: Default::default(),
    };
    network::replace_ids(inner, &mut record);
    record.former_addresses = network::former::of_same_replica(inner, &record);
    warnings.extend(network::port_warning(inner, &record));

    Ok((record, warnings))
}

/// Returns the warnings about mounts of Docker's paths. Logs them, too, because a task has no client.
fn docker_warnings(options: &EngineOptions, id: &str, all: &[MountRecord]) -> Vec<String> {
    all.iter()
        .filter_map(|mount| mounts::docker_paths::warning(options, mount))
        .inspect(|warning| tracing::warn!(container = id, "{warning}"))
        .collect()
}

fn choose_hostname(
    inner: &Inner,
    id: &str,
    host_config: &HostConfig,
    config: &mut shoal_model::ContainerConfig,
) {
    if let Some(other) = host_config.network_mode.strip_prefix("container:") {
        // A container that joins another container's network uses the hosts file of the other
        // container, so it needs the same host name.
        if let Ok(other) = inner.containers.find(other) {
            let shared = other.record().config.clone();
            config.hostname = shared.hostname;
            config.domainname = shared.domainname;
        }
    } else if config.hostname.is_empty() {
        let of_host = host_config.network_mode == "host" || host_config.uts_mode == "host";
        config.hostname = if of_host {
            shoal_host::options::host_name()
        } else {
            id[..12].to_owned()
        };
    }
}

/// Turns a "not found" failure about another container into "invalid argument", as dockerd does.
/// Clients take "not found" from a create request to mean that the image is missing.
pub(crate) fn of_request(failure: Failure) -> Failure {
    Failure::new(ErrorKind::InvalidArgument, failure.message)
}

fn inherited(inner: &Arc<Inner>, from: &[String]) -> Result<Vec<MountRecord>, Failure> {
    let mut all = Vec::new();
    for entry in from {
        let (reference, read_only) = mounts::parse_volumes_from(entry)?;
        let other = inner.containers.find(reference).map_err(of_request)?;
        let mounts = other.record().mounts.clone();
        all.extend(mounts::inherit(&mounts, read_only));
    }
    Ok(all)
}

fn reserve(inner: &Arc<Inner>, name: Option<String>, id: &str) -> Result<String, Failure> {
    if let Some(name) = name {
        let name = name.strip_prefix('/').unwrap_or(&name).to_owned();
        return inner.containers.reserve(&name, id).map(|()| name);
    }
    for tries in 0..NAME_TRIES {
        let name = names::generate(&inner.entropy, tries);
        if inner.containers.reserve(&name, id).is_ok() {
            return Ok(name);
        }
    }
    // No generated name was free. Use a name with the container's unique id, which is free unless a
    // user has chosen it on purpose.
    let name = format!("container_{}", &id[..12]);
    inner.containers.reserve(&name, id).map(|()| name)
}

/// Performs all steps of a creation that write to the disk, and undoes them on failure. Also returns warnings. Blocks.
#[tracing::instrument(level = "debug", skip_all)]
fn make(inner: &Arc<Inner>, mut record: Record) -> Result<(Arc<Container>, Vec<String>), Failure> {
    let mut undo = Undo {
        inner,
        id: record.id.clone(),
        volumes: Vec::new(),
        armed: true,
    };

    let folder = inner.container_folder(&record.id);
    std::fs::DirBuilder::new()
        .mode(0o710)
        .create(&folder)
        .and_then(|()| {
            let mut mark = std::fs::File::options();
            mark.write(true)
                .create_new(true)
                .mode(0o600)
                .open(folder.join(record::NEW_FILE))
        })
        .map_err(|error| {
            Failure::new(
                ErrorKind::Internal,
                format!(
                    "cannot create folder {}: {}",
                    folder.display(),
                    chain(&error)
                ),
            )
        })?;

    prepare_snapshots(inner, &record)?;
    let mut warnings = make_volumes(inner, &mut record, &mut undo.volumes)?;
    warnings.extend(own_files::check(inner, &record)?);
    let files = std::mem::take(&mut record.internal.files);
    record.files = files::write_secrets(
        &inner.files_folder(&record.id),
        &files,
        inner.id_map(&record.host_config),
    )?;

    record
        .save(&folder)
        .map_err(|error| Failure::internal(&error))?;
    undo.armed = false;
    drop(undo);

    let container = Container::new(record, folder);
    container.is_pristine.store(true, Ordering::SeqCst);
    Ok((container, warnings))
}

/// Creates the root file system and the mounted images of a container, unless they exist. Blocks.
pub(crate) fn prepare_snapshots(inner: &Inner, record: &Record) -> Result<(), Failure> {
    let options = PrepareOptions {
        volatile: record.host_config.auto_remove,
        id_map: inner.id_map(&record.host_config).cloned(),
    };
    let snapshots = &inner.snapshots;
    snapshots.prepare(&record.id, &record.layers, options)?;
    image_mounts::make(inner, record)
}

/// Undoes the steps of a failed creation when dropped, unless `armed` is false.
struct Undo<'a> {
    inner: &'a Arc<Inner>,
    id: String,
    volumes: Vec<String>,
    armed: bool,
}

impl Drop for Undo<'_> {
    fn drop(&mut self) {
        if !self.armed {
            return;
        }
        files::remove(&self.inner.files_folder(&self.id));
        image_mounts::remove(self.inner, &self.id);
        if let Err(failure) = self.inner.snapshots.remove(&self.id) {
            tracing::warn!(
                container = self.id,
                error = failure.message,
                "cannot remove the snapshot of a container that could not be created"
            );
        }

        self.inner.volumes.release(&self.id);
        for volume in &self.volumes {
            if let Err(failure) = volumes::remove(self.inner, volume, true) {
                tracing::warn!(
                    container = self.id,
                    volume,
                    error = failure.message,
                    "cannot remove a volume of a container that could not be created"
                );
            }
        }

        record::remove_folder(&self.inner.container_folder(&self.id));
    }
}

/// Creates missing volumes, and copies the image's files into volumes that are empty. Adds the
/// names of the volumes that it creates to `made`, and returns warnings.
fn make_volumes(
    inner: &Arc<Inner>,
    record: &mut Record,
    made: &mut Vec<String>,
) -> Result<Vec<String>, Failure> {
    let mut warnings = Vec::new();
    let id = record.id.clone();
    let offers = record.internal.slot_volumes.take();
    if let Some(offers) = &offers {
        unnamed::adopt(inner, record, offers)?;
    }

    for mount in record
        .mounts
        .iter_mut()
        .filter(|mount| mount.kind == MountKind::Volume)
    {
        let request = inner.volumes.named(VolumeCreate {
            name: mount.volume.clone(),
            driver: mount.driver.clone(),
            driver_opts: mount.volume_options.clone(),
            labels: mount.volume_labels.clone(),
        });
        // A prune may run at any time.
        inner.volumes.hold(&request.name, &id);
        let existed = inner.volumes.driver_of(&request.name).is_some();
        let volume = volumes::create(inner, request)?;
        // The named volume of a plugin may be new only to this node, and have the data of others.
        if !existed && (volume.driver == LOCAL || mount.anonymous) {
            made.push(volume.name.clone());
        }
        if let Some(options) = mount.volume_options.as_ref().filter(|all| !all.is_empty()) {
            warnings.extend(volume.ignored_options(options));
        }
        mount.volume = volume.name;
        mount.source = volume.mountpoint;
        mount.driver = volume.driver;
        if mount.is_of_plugin() {
            continue;
        }

        // A share that is away must not fail the creation if there is nothing to copy.
        let is_local = volume.options.is_none_or(|options| options.is_empty());
        let destination = Path::new(&mount.destination);
        let copies = !mount.no_copy && !mounts::is_covered(mount, &record.host_config);
        if copies && (is_local || inner.snapshots.image_has_folder(&id, destination)?) {
            // After a power cut, a partly filled volume would count as changed, and its slot would keep it.
            let is_durable = !mount.anonymous || offers.is_some() && unnamed::may_keep(mount);
            fill_volume(inner, &id, mount, is_durable)?;
        }
    }

    Ok(warnings)
}

fn fill_volume(
    inner: &Arc<Inner>,
    id: &str,
    mount: &MountRecord,
    is_durable: bool,
) -> Result<(), Failure> {
    let directory = inner.volumes.mount(&mount.volume, id)?;
    let filled = fills::fill(inner, id, mount, &directory, is_durable);
    let unmounted = inner.volumes.unmount(&mount.volume, id);
    filled.and(unmounted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn images_for_other_processors_get_a_warning() {
        let host = Platform::host();
        for architecture in [&*host.architecture, ""] {
            assert_eq!(
                foreign_platform(&Platform::parse(&format!("linux/{architecture}"))),
                None
            );
        }
        let warning = foreign_platform(&Platform::parse("linux/s390x/z15")).expect("a warning");
        let expected = format!(
            "The requested image's platform (linux/s390x/z15) does not match the detected host platform \
             ({host}) and no specific platform was requested"
        );
        assert_eq!(warning, expected);
    }

    #[test]
    fn platforms_have_three_parts_at_most() {
        for good in ["linux", "linux/amd64", "linux/arm/v7"] {
            assert!(is_platform(good), "{good}");
        }
        for bad in ["", "/", "linux/", "bad/x/y/z", "linux /amd64"] {
            assert!(!is_platform(bad), "{bad}");
        }
    }
}
