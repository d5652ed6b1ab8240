//! Refuses a service whose own certificate no client would accept. The leader cannot read certificates.

use shoal_acme::{Flaw, inspect};
use shoal_manager_core::routes::secret_named;
use shoal_manager_core::store::Store;
use shoal_proto::certificate::{KeyPair, Private};
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::route::Route;
use shoal_proto::spec::{SecretReference, SecretSpec, ServiceSpec};
use shoal_proto::time::Timestamp;

pub(super) fn check(
    store: &Store,
    request: &ControlRequest,
    now: Timestamp,
) -> Result<(), Failure> {
    match request {
        ControlRequest::CreateService(spec) | ControlRequest::UpdateService { spec, .. } => {
            check_spec(store, spec, None, now)
        }
        ControlRequest::DeployStack(stack) => (stack.services.iter())
            .try_for_each(|service| check_spec(store, &service.spec, Some(&stack.secrets), now)),
        _ => Ok(()),
    }
}

/// `of_stack` has the secrets of a deployment; `None` for a single service.
fn check_spec(
    store: &Store,
    spec: &ServiceSpec,
    of_stack: Option<&[SecretSpec]>,
    now: Timestamp,
) -> Result<(), Failure> {
    for route in &spec.routes {
        // The leader refuses a route whose secrets are missing.
        let Some(pair) = pair_of(store, spec, route, of_stack) else {
            continue;
        };

        // An expired certificate must not keep its service from being scaled or mended.
        let is_in_use = store.routes_of_host(&route.host).any(|(service, old)| {
            service.spec.name == spec.name
                && pair_of(store, &service.spec, old, None).as_ref() == Some(&pair)
        });
        let refuse = |flaw: Flaw| {
            let name = &spec.name;
            Failure::invalid(format!(
                "service {name}: cannot use the certificate of {route}: {flaw}"
            ))
        };
        let facts = inspect(&pair, route.hosts()).map_err(refuse)?;
        if !is_in_use {
            facts.check_period(now).map_err(refuse)?;
        }
    }
    Ok(())
}

fn pair_of(
    store: &Store,
    spec: &ServiceSpec,
    route: &Route,
    of_stack: Option<&[SecretSpec]>,
) -> Option<KeyPair> {
    let text = |name: &str| {
        let secret = resolve(store, secret_named(spec, name)?, of_stack)?;
        Some(Private(String::from_utf8_lossy(&secret.data).into()))
    };
    let own = route.certificate.as_ref()?;
    Some(KeyPair {
        chain: text(&own.chain)?,
        key: text(&own.key)?,
    })
}

/// The specs of a deployment refer to secrets by name alone.
fn resolve<'a>(
    store: &'a Store,
    reference: &SecretReference,
    of_stack: Option<&'a [SecretSpec]>,
) -> Option<&'a SecretSpec> {
    let Some(new) = of_stack else {
        return Some(&store.secret(reference.id)?.spec);
    };
    let new = new.iter().find(|secret| secret.name == reference.name);
    new.or_else(|| Some(&store.secret_by_name(&reference.name)?.spec))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_acme::local;
    use shoal_manager_core::change::Change;
    use shoal_proto::id::SecretId;
    use shoal_proto::object::{Secret, Service};
    use shoal_proto::route::parse_routes;

    use super::*;

    const NOW: Timestamp = Timestamp::from_seconds(1_800_000_000);

    fn secret(host: &str) -> SecretSpec {
        let (pair, _) = local::issue(&local::authority(NOW).unwrap(), host, NOW).unwrap();
        SecretSpec {
            name: "tls".to_owned(),
            data: (pair.chain.0 + &pair.key.0).into(),
            ..SecretSpec::default()
        }
    }

    fn spec(options: &str) -> ServiceSpec {
        let mut spec = ServiceSpec {
            name: "web".to_owned(),
            routes: parse_routes(&format!("a.test:80,certificate=tls,{options}")).unwrap(),
            ..ServiceSpec::default()
        };
        let secrets = &mut std::sync::Arc::make_mut(&mut spec.task).container.secrets;
        secrets.push(SecretReference {
            id: SecretId::from_bits(1),
            name: "tls".to_owned(),
            ..SecretReference::default()
        });
        spec
    }

    #[test]
    fn the_new_secret_of_a_stack_must_cover_redirected_hosts_too() {
        let store = Store::default();
        let new = [secret("a.test")];
        assert!(check_spec(&store, &spec(""), Some(&new), NOW).is_ok());
        let refusal = check_spec(&store, &spec("redirect-from=b.test"), Some(&new), NOW);
        assert!(
            refusal
                .unwrap_err()
                .to_string()
                .contains("not valid for b.test")
        );
    }

    #[test]
    fn only_a_certificate_in_use_may_have_expired() {
        let late = NOW.after(Duration::from_hours(100 * 24));
        let stored = Secret {
            id: SecretId::from_bits(1),
            spec: secret("a.test"),
            ..Secret::default()
        };
        let mut store = Store::default();
        store.apply(1, NOW, &[Change::create(stored)]).unwrap();
        let refusal = check_spec(&store, &spec(""), None, late).unwrap_err();
        assert!(refusal.to_string().contains("has expired"));

        let service = Service {
            spec: spec(""),
            ..Service::default()
        };
        store.apply(2, NOW, &[Change::create(service)]).unwrap();
        assert!(check_spec(&store, &spec(""), None, late).is_ok());
        assert!(check_spec(&store, &spec(""), Some(&[secret("a.test")]), late).is_err());
    }
}
