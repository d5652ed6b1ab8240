//! The labels by which a project's objects are found.

pub const PROJECT: &str = "com.docker.compose.project";
pub const SERVICE: &str = "com.docker.compose.service";
/// The number of a replica, from 1.
pub const NUMBER: &str = "com.docker.compose.container-number";
/// `True` for a container of `compose run`, otherwise `False`.
pub const ONE_OFF: &str = "com.docker.compose.oneoff";
/// Built images pass [`PROJECT`] on to all their containers, so only a container that also has this
/// label belongs to the project.
pub const CONFIG_HASH: &str = "com.docker.compose.config-hash";
/// The id of the image.
pub const IMAGE: &str = "com.docker.compose.image";
/// `SERVICE:CONDITION:RESTART` for each dependency. Commas separate the items of all lists.
pub const DEPENDS_ON: &str = "com.docker.compose.depends_on";
/// The folder of the project. Unlike Docker, Shoal also sets it on volumes, which outlive the containers.
pub const WORKING_DIR: &str = "com.docker.compose.project.working_dir";
pub const CONFIG_FILES: &str = "com.docker.compose.project.config_files";
/// The key of a network in the file.
pub const NETWORK: &str = "com.docker.compose.network";
/// The key of a volume in the file.
pub const VOLUME: &str = "com.docker.compose.volume";
/// The hash of the request that created a network.
pub const NETWORK_HASH: &str = "shoal-compose.config-hash";
/// The volumes that a container took over from its predecessor. The request names them, so the
/// daemon does not remove them together with the container.
pub const INHERITED_VOLUMES: &str = "shoal-compose.inherited-volumes";
/// The daemon sets this label on a volume whose name it has chosen.
pub const ANONYMOUS: &str = "com.docker.volume.anonymous";
