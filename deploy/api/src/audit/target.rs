//! Names the action and the object of a request. Both follow from the route, so a new route needs no line here.

use http::Method;
use shoal_manager_core::store::Store;

use crate::access::Action;
use crate::context::Context;
use crate::swarm::find;

/// The route of a request.
pub(crate) struct Target<'a> {
    pub method: &'a Method,
    pub pattern: &'static str,
    pub action: Action,
    pub params: &'a mut [String],
}

impl Target<'_> {
    /// Returns a name such as `service.update`.
    pub(super) fn action_name(&self) -> String {
        action_name(self.method, self.pattern)
    }

    /// Returns the name of the object in the first parameter, or the parameter itself if there is no such object.
    pub(super) async fn object_name(&self, context: &Context) -> String {
        let Some(text) = self.params.first() else {
            return String::new();
        };

        let kind = words(self.pattern).next().unwrap_or("");
        let in_cluster = || cluster_name(&context.node.manager()?.local(), kind, text);
        let name = local_name(context, kind, text).await.or_else(in_cluster);
        name.unwrap_or_else(|| text.clone())
    }
}

fn words(pattern: &str) -> impl Iterator<Item = &str> {
    let segments = pattern.trim_start_matches("/shoal/v1").split('/');
    segments.filter(|word| !word.is_empty() && !word.starts_with('{') && *word != "json")
}

fn action_name(method: &Method, pattern: &str) -> String {
    let mut words = words(pattern);
    let kind = words.next().unwrap_or("").trim_matches('_');
    let kind = match kind {
        "advisories" => "advisory",
        _ => kind.strip_suffix('s').unwrap_or(kind),
    };
    let rest = Vec::from_iter(words).join(".");

    match (method.as_str(), kind, rest.as_str()) {
        (_, "auth", _) => "registry.login".to_owned(),
        (_, "commit", _) => "container.commit".to_owned(),
        (_, "grpc" | "session", _) => format!("build.{kind}"),
        (_, "task", "connect") => "task.port-forward".to_owned(),
        ("GET", _, "archive") => format!("{kind}.copy-from"),
        ("PUT", _, "archive") => format!("{kind}.copy-to"),
        ("POST", _, "") => format!("{kind}.create"),
        ("DELETE", _, "") => format!("{kind}.remove"),
        ("DELETE", _, _) => format!("{kind}.{rest}.remove"),
        (_, _, "") => format!("{kind}.read"),
        _ => format!("{kind}.{rest}"),
    }
}

async fn local_name(context: &Context, kind: &str, text: &str) -> Option<String> {
    let containers = context.engine.containers();

    match kind {
        "containers" => containers.name(text),
        "exec" => containers.name(&containers.exec_inspect(text).await.ok()?.container_id),
        "networks" => Some(context.engine.networks().inspect(text).ok()?.name),
        _ => None,
    }
}

fn cluster_name(store: &Store, kind: &str, text: &str) -> Option<String> {
    Some(match kind {
        "services" => find::service(store, text).ok()?.spec.name.clone(),
        "tasks" => find::task(store, text).ok()?.name(),
        "nodes" => store.node_name(find::node(store, text).ok()?.id),
        "networks" => find::network(store, text).ok()?.spec.name.clone(),
        "secrets" => find::secret(store, text).ok()?.spec.name.clone(),
        "configs" => find::config(store, text).ok()?.spec.name.clone(),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_recorded_route_has_its_own_name() {
        let mut names = BTreeSet::new();
        for route in crate::routes::router().routes() {
            let name = action_name(&route.method, route.pattern);

            // One image and several images are saved by two routes.
            if route.action.is_audited() && name != "image.get" {
                assert!(names.insert(name), "{} {}", route.method, route.pattern);
            }
        }

        let expected = "service.update stack.deploy user.create user.remove join-token.create swarm.read \
            swarm.unlockkey swarm.backup container.exec container.attach container.copy-from container.copy-to \
            volume.move volume.use volume.forget";
        for name in expected.split(' ') {
            assert!(names.contains(name), "{name} is not in {names:?}");
        }
    }
}
