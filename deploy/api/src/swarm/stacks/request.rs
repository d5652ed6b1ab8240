//! Converts the JSON of a stack, with the functions that convert single services, networks, secrets and configs.

use std::collections::BTreeMap;

use shoal_manager_core::services::revision::Logins;
use shoal_manager_core::store::Store;
use shoal_operations::admission::{Admitted, Digests, Lookup, prepare_image};
use shoal_operations::rights::{Caller, inherits_login};
use shoal_proto::control::{ControlRequest, StackRequest};
use shoal_proto::error::Failure;
use shoal_proto::id::{ConfigId, NetworkId, SecretId};
use shoal_proto::object::stack::{Condition, Dependency, StackService};
use shoal_proto::spec::{NetworkSpec, ServiceSpec};

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::swarm::access::Cluster;
use crate::swarm::convert::{self, Resolve};
use crate::swarm::{model, networks, services};

/// Resolves the names in the services of a request, whose own objects may not exist yet.
struct Names<'a> {
    store: &'a Store,
    networks: &'a BTreeMap<NetworkId, NetworkSpec>,
}

impl Resolve for Names<'_> {
    fn network(&self, target: &str) -> Result<NetworkId, ApiError> {
        match self.networks.iter().find(|(_, own)| own.name == target) {
            Some((provisional, _)) => Ok(*provisional),
            None => Resolve::network(self.store, target),
        }
    }

    /// The leader finds secrets and configs by their names.
    fn secret(&self, _: &str, _: &str) -> Result<SecretId, ApiError> {
        Ok(SecretId::default())
    }

    fn config(&self, _: &str, _: &str) -> Result<ConfigId, ApiError> {
        Ok(ConfigId::default())
    }
}

/// Reads a deployment and admits it.
pub(super) async fn read<'a>(
    context: &Context,
    cluster: &'a Cluster,
    request: &'a mut Request,
) -> Result<Admitted<'a>, ApiError> {
    let limit_bytes = model::StackRequest::LIMIT_BYTES;
    let mut body: model::StackRequest = request.json_without_nulls_up_to(limit_bytes).await?;
    let external_volumes = std::mem::take(&mut body.external_volumes);
    let (wanted, lookups) = stack(context, &request.caller, cluster, request.id(), body)?;
    let own_networks = wanted.networks.clone();

    let change = ControlRequest::DeployStack(Box::new(wanted));
    let digests = Digests {
        lookups,
        ..Digests::default()
    };
    let mut admitted = cluster.admit(&request.caller, change, digests).await?;
    admitted.expect_volumes(&external_volumes).await?;
    for network in own_networks.values() {
        networks::await_removal(cluster, network).await;
    }
    Ok(admitted)
}

/// Returns the request, and for each of its services the lookup that its image still needs.
fn stack(
    context: &Context,
    caller: &Caller,
    store: &Store,
    name: &str,
    body: model::StackRequest,
) -> Result<(StackRequest, Vec<Option<Lookup>>), ApiError> {
    let mut wanted = StackRequest {
        name: name.to_owned(),
        prune: body.prune && body.prune_except.is_empty(),
        prune_except: body.prune_except,
        ..StackRequest::default()
    };
    let mut ids = context.entropy.clone();
    for given in body.networks {
        let subject = format!("network {}", given.name);
        let spec = network(context, store, given).map_err(|error| error.about(&subject))?;
        wanted.networks.insert(NetworkId::generate(&mut ids), spec);
    }
    for given in body.secrets {
        let subject = format!("secret {}", given.name);
        let spec =
            convert::payload_spec("SecretSpec", given).map_err(|error| error.about(&subject))?;
        add_once(&mut wanted.secrets, convert::secret_spec(spec));
    }
    for given in body.configs {
        let subject = format!("config {}", given.name);
        let spec =
            convert::payload_spec("ConfigSpec", given).map_err(|error| error.about(&subject))?;
        add_once(&mut wanted.configs, spec);
    }

    let names = Names {
        store,
        networks: &wanted.networks,
    };
    let stored = store.stack_by_name(name);
    let logins = stored.map(|stack| Logins::of_stack(store, stack));
    let mut lookups = Vec::new();
    for given in &body.services {
        let subject = format!("service {}", given.spec.name);
        let known = known_spec(store, name, &given.spec.name);
        let mut converted =
            service(context, caller, &names, given).map_err(|error| error.about(&subject))?;
        let with_login = known.filter(|known| inherits_login(caller, &converted.spec, known));
        let header = match &logins {
            Some(logins) => services::or_stored(&given.registry_auth, logins, &converted.spec),
            None => given.registry_auth.as_str(),
        };
        services::add_credentials(&mut converted.spec, header, with_login);
        lookups.push(prepare_image(
            &mut converted.spec,
            known,
            given,
            body.resolve_image,
        ));
        wanted.services.push(converted);
    }
    Ok((wanted, lookups))
}

/// Several keys of a file may define one object. The leader refuses definitions that disagree.
fn add_once<T: PartialEq>(all: &mut Vec<T>, spec: T) {
    if !all.contains(&spec) {
        all.push(spec);
    }
}

/// Returns the present spec of a service, or the planned one if the last deployment has not created the service.
fn known_spec<'a>(store: &'a Store, stack: &str, name: &str) -> Option<&'a ServiceSpec> {
    match store.service_by_name(name) {
        Some(service) => Some(&service.spec),
        None => Some(
            &store
                .stack_by_name(stack)?
                .revision
                .spec
                .service(name)?
                .spec,
        ),
    }
}

fn network(
    context: &Context,
    store: &Store,
    given: model::NetworkCreate,
) -> Result<NetworkSpec, ApiError> {
    let local = context.engine.networks().inspect(&given.name);
    let is_taken = local.is_ok_and(|found| found.scope == "local" && found.name == given.name);
    if is_taken && store.network_by_name(&given.name).is_none() {
        let advice = "a local network of this node has the name: remove it, for example with 'shoal compose down'";
        return Err(Failure::conflict(advice).into());
    }
    convert::network_spec(given)
}

fn service(
    context: &Context,
    caller: &Caller,
    names: &Names<'_>,
    given: &model::StackService,
) -> Result<StackService, ApiError> {
    let present = names
        .store
        .service_by_name(&given.spec.name)
        .map(|service| &**service);
    let depends_on = given
        .depends_on
        .iter()
        .map(|(name, given)| (name.clone(), dependency(*given)));
    Ok(StackService {
        spec: services::converted(
            context,
            caller,
            names.store,
            names,
            given.spec.clone(),
            present,
        )?,
        keeps_replicas: given.spec.mode.replicas().is_none(),
        depends_on: depends_on.collect(),
    })
}

const fn dependency(given: model::StackDependency) -> Dependency {
    Dependency {
        condition: match given.condition {
            model::StackCondition::Started => Condition::Started,
            model::StackCondition::Healthy => Condition::Healthy,
            model::StackCondition::Completed => Condition::Completed,
        },
        is_optional: given.is_optional,
        restarts: given.restarts,
    }
}
