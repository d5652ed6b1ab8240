//! Notices that the name of a project belongs to another folder, as with `shop/docker` and `blog/docker`.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;
use shoal_api_types::VolumeList;
use shoal_compose::Project;
use shoal_compose::machine::{Container, label};
use shoal_render::output;

use super::Compose;
use super::scope::{Scope, of_project};

pub(super) async fn warn(
    compose: &Compose<'_>,
    project: &Project,
    containers: &[Container],
) -> anyhow::Result<()> {
    if let Some(folder) = other_folder(compose, project, containers.iter()).await? {
        output::note(format!(
            "WARNING: the project {} belongs to the folder {folder}, so this command uses its volumes and may \
             replace its containers: for a separate project, choose another name with -p or the key \"name\"",
            project.name
        ));
    }
    Ok(())
}

/// Refuses to delete the data of another folder's project, unless the user has given its name.
pub(super) async fn protect(compose: &Compose<'_>, scope: &Scope) -> anyhow::Result<()> {
    let containers = scope.containers.iter().chain(&scope.others);
    if let Some(project) = scope
        .project
        .as_ref()
        .filter(|project| !project.has_given_name)
        && let Some(folder) = other_folder(compose, project, containers).await?
    {
        bail!(
            "nothing was removed, because the project {0} belongs to the folder {folder}: leave out --volumes, or \
             give the name with \"-p {0}\" to delete its data",
            project.name
        );
    }
    Ok(())
}

async fn other_folder(
    compose: &Compose<'_>,
    project: &Project,
    containers: impl Iterator<Item = &Container>,
) -> anyhow::Result<Option<String>> {
    let request = compose.context.client.get("/volumes");
    let list: VolumeList = request.filters(&of_project(&project.name)).decode().await?;
    let labels = list
        .volumes
        .iter()
        .filter_map(|one| one.labels.as_ref()?.get(label::WORKING_DIR));

    let mut folders = BTreeSet::from_iter(containers.map(|one| one.label(label::WORKING_DIR)));
    folders.extend(labels.map(String::as_str));
    let other = folders
        .into_iter()
        .find(|folder| is_other(Path::new(folder), &project.directory));
    Ok(other.map(str::to_owned))
}

/// A folder that is gone was probably moved. One that is closed to this user has the project of another user.
fn is_other(folder: &Path, own: &Path) -> bool {
    match folder.canonicalize() {
        Ok(real) => own.canonicalize().ok() != Some(real),
        Err(error) => folder != own && error.kind() == std::io::ErrorKind::PermissionDenied,
    }
}
