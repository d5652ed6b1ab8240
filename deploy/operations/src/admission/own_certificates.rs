//! Refuses a service whose own certificate no client would accept. The leader cannot read certificates.

use std::collections::BTreeSet;

use shoal_acme::{Flaw, inspect, missing_issuer};
use shoal_manager_core::network::routes::secret_named;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::network::route::{KeyPair, Private, Route};
use shoal_proto::spec::{SecretReference, SecretSpec, ServiceSpec};
use shoal_proto::time::Timestamp;

/// Returns warnings about the certificates that only some clients would accept.
pub(super) fn check(
    store: &Store,
    request: &ControlRequest,
    now: Timestamp,
) -> Result<BTreeSet<String>, Failure> {
    let mut warnings = BTreeSet::new();
    match request {
        ControlRequest::CreateService(spec)
        | ControlRequest::ImportService { spec, .. }
        | ControlRequest::UpdateService { spec, .. } => {
            warnings = check_spec(store, spec, None, now)?;
        }
        ControlRequest::DeployStack(stack) => {
            for service in &stack.services {
                warnings.extend(check_spec(store, &service.spec, Some(&stack.secrets), now)?);
            }
        }
        _ => {}
    }
    Ok(warnings)
}

/// `of_stack` has the secrets of a deployment; `None` for a single service.
fn check_spec(
    store: &Store,
    spec: &ServiceSpec,
    of_stack: Option<&[SecretSpec]>,
    now: Timestamp,
) -> Result<BTreeSet<String>, Failure> {
    let mut warnings = BTreeSet::new();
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
        if let Some(issuer) = missing_issuer(&pair.chain.0) {
            warnings.insert(format!(
                "service {}: the certificate of {} lacks its chain, so clients fail unless they know \
                 its issuer {issuer:?}: append the issuer's certificates, as in fullchain.pem",
                spec.name, route.host
            ));
        }
    }
    Ok(warnings)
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
    new.or_else(|| Some(&store.secret_meant_by(&reference.name)?.spec))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_acme::local;
    use shoal_manager_core::store::change::Change;
    use shoal_proto::id::SecretId;
    use shoal_proto::network::route::parse_routes;
    use shoal_proto::object::{Secret, Service};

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
    fn a_leaf_without_its_chain_gets_a_warning() {
        let authority = local::authority(NOW).unwrap();
        let (pair, _) = local::issue(&authority, "a.test", NOW).unwrap();
        let warnings = |issuer: &str| {
            let parts = [&*pair.chain.0, issuer, &*pair.key.0];
            let new = [SecretSpec {
                data: parts.map(str::trim_end).concat().into(),
                ..secret("a.test")
            }];
            String::from_iter(check_spec(&Store::default(), &spec(""), Some(&new), NOW).unwrap())
        };
        assert_eq!(warnings(&authority.chain.0), "");
        let warning = warnings("");
        assert!(warning.contains("a.test lacks its chain"), "{warning}");
        assert!(warning.contains("Shoal local CA"), "{warning}");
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
