//! The images that a stack builds.
//!
//! ## Design notes
//! A service gets a built image by a tag that follows from the image's id, such as
//! `app:3f2a9c0d71be`. The name in the file would not do: a registry may have an older image of
//! that name, and a cluster of one node adds no digest to a tag. A new build would then replace no
//! task, and a rollback would not return to the old image.

use std::collections::BTreeSet;

use shoal_api_types::StackRequest;
use shoal_compose::Project;

use crate::client::{escape, is_not_found};
use crate::compose::build;
use crate::context::Context;
use crate::human::short_id;
use crate::look::Look as _;
use crate::service::with_tag;

/// Returns the services that have the key `build`.
pub(super) fn built_services(project: &Project) -> Vec<&str> {
    let built = project
        .services
        .iter()
        .filter(|(_, one)| one.build.is_some());
    built.map(|(key, _)| key.as_str()).collect()
}

fn built_images(project: &Project) -> BTreeSet<String> {
    let services = built_services(project).into_iter();
    services
        .map(|key| with_tag(&project.image_of(key)))
        .collect()
}

/// Builds the images on the daemon, and gives each one the tag of its id.
pub(super) async fn build(context: &Context, project: &Project, quiet: bool) -> anyhow::Result<()> {
    let services = built_services(project);
    if services.is_empty() {
        return Ok(());
    }
    let options = build::Options {
        quiet,
        ..build::Options::default()
    };
    Box::pin(build::build(context, project, &services, &options)).await?;

    for name in built_images(project) {
        let image = context
            .client
            .fetch(format!("/images/{}/json", escape(&name)))
            .await?;
        let id = image.text("Id");
        let call = context.client.post(format!("/images/{}/tag", escape(id)));
        call.query("repo", repository(&name))
            .query("tag", short_id(id))
            .done()
            .await?;
    }
    Ok(())
}

/// Gives the tag from [`build()`] to all services with a built image, also to those that only name
/// it. If the image has not been built for a stack, they keep the name in the file.
pub(super) async fn pin(
    context: &Context,
    project: &Project,
    request: &mut StackRequest,
) -> anyhow::Result<()> {
    for name in built_images(project) {
        let image = match context
            .client
            .fetch(format!("/images/{}/json", escape(&name)))
            .await
        {
            Err(error) if is_not_found(&error) => continue,
            image => image?,
        };
        let pinned = format!("{}:{}", repository(&name), short_id(image.text("Id")));
        if !image.texts("RepoTags").contains(&pinned) {
            continue;
        }

        for service in &mut request.services {
            if with_tag(service.spec.task_template.image()) == name {
                service.spec.container_mut().image.clone_from(&pinned);
                // The login is for the registry of the name in the file.
                service.registry_auth.clear();
            }
        }
    }
    Ok(())
}

/// Returns a name without registry, owner and tag. The cluster asks no registry for a built image
/// with such a name.
fn repository(image: &str) -> &str {
    let last = image.rsplit_once('/').map_or(image, |(_, last)| last);
    last.split_once([':', '@']).map_or(last, |(name, _)| name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_built_image_names_no_registry() {
        let names = ["app", "app:1", "reg.test:5000/team/app:1"];
        assert_eq!(names.map(repository), ["app"; 3]);
    }
}
