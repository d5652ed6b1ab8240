//! Demands a deployer's own login for a private image. Nodes run an image that they have, and load it from each
//! other, without asking its registry.

use std::collections::BTreeSet;

use shoal_engine::Engine;
use shoal_engine::image::reference::Reference;
use shoal_manager::ManagerHandle;
use shoal_manager_core::cluster::images::in_use;
use shoal_manager_core::store::Store;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::image::KeptImage;
use shoal_proto::spec::ServiceSpec;

use crate::policy::services::login_of;
use crate::rights::ownership::stack_of;
use crate::tags;

/// Fails if a spec begins to use a private image, and its registry does not show the image to the spec's login.
pub(super) async fn check(
    engine: &Engine,
    manager: &ManagerHandle,
    specs: &[&ServiceSpec],
) -> Result<(), Failure> {
    let store = manager.local();
    let mut shown = BTreeSet::new();
    for spec in specs {
        let image = &spec.task.container.image;
        if !needs_login(&store, spec) || !shown.insert(image.clone()) {
            continue;
        }

        if let Err(failure) = tags::ask(engine, image, login_of(spec)).await {
            let message = format!(
                "service {} needs a login of its own for the private image {image}: log in, and deploy with \
                 --with-registry-auth ({failure})",
                spec.name
            );
            return Err(Failure::new(ErrorKind::PermissionDenied, message));
        }
    }
    Ok(())
}

/// Returns whether a spec names a private image that its stack does not have yet.
fn needs_login(store: &Store, spec: &ServiceSpec) -> bool {
    let image = spec.task.container.image.as_str();
    let mut kept = store.kept_images();
    if !kept.any(|kept| kept.image.needs_login && may_name(image, kept)) {
        return false;
    }

    let stack = stack_of(&spec.labels);
    let users = in_use(store).remove(image).unwrap_or_default();
    !users
        .iter()
        .any(|user| user.name == spec.name || stack.is_some() && stack_of(&user.labels) == stack)
}

/// Returns whether a name may lead to a kept image by its ID, or to any image of its repository: nodes also have
/// earlier versions.
fn may_name(name: &str, kept: &KeptImage) -> bool {
    let repository = |name: &str| Some(Reference::parse(name).ok()?.name());
    let digits = name.trim_start_matches("sha256:");
    let mut ids = kept.digest.iter().chain([&kept.image.id]);
    ids.any(|id| id.trim_start_matches("sha256:").starts_with(digits))
        || repository(name) == repository(&kept.image.name)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager_core::store::change::Change;
    use shoal_proto::id::ServiceId;
    use shoal_proto::object::Service;
    use shoal_proto::object::stack::NAMESPACE_LABEL;
    use shoal_proto::time::Timestamp;

    use super::*;

    fn spec(stack: &str, service: &str, image: &str) -> ServiceSpec {
        let mut spec = ServiceSpec {
            name: format!("{stack}_{service}"),
            labels: [(NAMESPACE_LABEL.to_owned(), stack.to_owned())].into(),
            ..ServiceSpec::default()
        };
        Arc::make_mut(&mut spec.task).container.image = image.to_owned();
        spec
    }

    fn kept(name: &str, id: &str, needs_login: bool) -> Change {
        let mut kept = KeptImage::default();
        kept.image.name = name.to_owned();
        kept.image.id = id.to_owned();
        kept.image.needs_login = needs_login;
        Change::put(kept)
    }

    #[test]
    fn only_the_first_use_of_a_private_image_in_a_stack_needs_a_login() {
        let service = Service {
            id: ServiceId::from_bits(1),
            spec: spec("shop", "web", "team/shop:2"),
            ..Service::default()
        };
        let changes = [
            Change::put(service),
            kept("team/shop:2", "sha256:abcdef01", true),
            kept("built:1", "sha256:12345678", false),
        ];
        let mut store = Store::new();
        store.apply(1, Timestamp::ZERO, &changes).unwrap();

        for (stack, service, image, expected) in [
            ("shop", "web", "team/shop:2", false),
            ("shop", "worker", "team/shop:2", false),
            ("shop", "web", "team/shop:3", true),
            ("blog", "web", "team/shop:2", true),
            ("blog", "web", "docker.io/team/shop:1", true),
            ("blog", "web", "abcdef", true),
            ("blog", "web", "team/blog:2", false),
            ("blog", "web", "built:1", false),
        ] {
            let spec = spec(stack, service, image);
            assert_eq!(needs_login(&store, &spec), expected, "{stack} {image}");
        }
    }
}
