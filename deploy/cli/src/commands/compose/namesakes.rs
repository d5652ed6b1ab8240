//! Notices that the name of a project belongs to another folder, as with `shop/docker` and `blog/docker`.
//!
//! ## Design notes
//! Stopped containers count as running ones do: a reboot must not open a project to its namesake. Volumes alone give
//! only a warning, because they keep their label for ever, also after an intended change of the folder.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::bail;
use shoal_api_types::VolumeList;
use shoal_compose::Project;
use shoal_compose::machine::{Container, label};
use shoal_render::output;

use super::Compose;
use super::scope::{Scope, of_project};

/// Refuses to change the containers of another folder's project, unless the user has given its name.
pub(super) async fn check(compose: &Compose<'_>, project: &Project) -> anyhow::Result<()> {
    let containers = compose.containers(&project.name).await?;
    check_containers(project, containers.iter())
}

fn check_containers<'a>(
    project: &Project,
    containers: impl Iterator<Item = &'a Container>,
) -> anyhow::Result<()> {
    // `down` leaves the ended containers of `run` behind.
    let members = containers.filter(|one| !one.is_one_off || one.is_running());
    let folders = BTreeSet::from_iter(members.map(|one| Path::new(one.label(label::WORKING_DIR))));

    // A takeover replaces only the changed containers, so the others still name the former folder.
    let own = &project.directory;
    if project.has_given_name || folders.iter().any(|folder| is_same(folder, own)) {
        return Ok(());
    }

    if let Some(folder) = folders.iter().find(|folder| is_other(folder, own)) {
        bail!(
            "nothing was changed, because the project {0} belongs to the folder {1}: choose another name with \
             \"-p NAME\" to keep the projects apart, or give \"-p {0}\" to take that project over",
            project.name,
            folder.display()
        );
    }
    Ok(())
}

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

/// Refuses to remove the containers or volumes of another folder's project, unless the user has given its name.
pub(super) async fn protect(
    compose: &Compose<'_>,
    scope: &Scope,
    removes_volumes: bool,
) -> anyhow::Result<()> {
    let Some(project) = &scope.project else {
        return Ok(());
    };
    let containers = scope.containers.iter().chain(&scope.others);
    check_containers(project, containers.clone())?;

    if removes_volumes
        && !project.has_given_name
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

fn is_same(folder: &Path, own: &Path) -> bool {
    let real = folder.canonicalize();
    real.is_ok_and(|real| own.canonicalize().ok() == Some(real))
}

/// A folder that is gone was probably moved. One that is closed to this user has the project of another user.
fn is_other(folder: &Path, own: &Path) -> bool {
    match folder.canonicalize() {
        Ok(_) => !is_same(folder, own),
        Err(error) => folder != own && error.kind() == std::io::ErrorKind::PermissionDenied,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn only_the_containers_of_another_existing_folder_cause_a_refusal() {
        let root = tempfile::tempdir().unwrap();
        for folder in ["shop", "blog"] {
            std::fs::create_dir(root.path().join(folder)).unwrap();
        }
        let from = |folder: &str| {
            let labels = json!({(label::WORKING_DIR): root.path().join(folder)});
            Container::new(json!({"State": "exited", "Labels": labels}))
        };
        let mut project = Project::from_text("docker", "services: {db: {image: db}}").unwrap();
        project.directory = root.path().join("blog");

        let shop = [from("gone"), from("shop")];
        let refusal = check_containers(&project, shop.iter()).unwrap_err();
        for words in ["shop: ", "-p NAME", "-p docker"] {
            assert!(refusal.to_string().contains(words), "{refusal}");
        }

        let ended_run = Container {
            is_one_off: true,
            ..from("shop")
        };
        for containers in [
            vec![from("blog")],
            vec![from("gone")],
            vec![from("shop"), from("blog")],
            vec![ended_run],
        ] {
            check_containers(&project, containers.iter()).unwrap();
        }

        project.has_given_name = true;
        check_containers(&project, shop.iter()).unwrap();
    }
}
