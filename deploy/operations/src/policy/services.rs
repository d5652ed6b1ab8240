//! The policy for services and stacks.

use std::collections::BTreeSet;

use shoal_engine::registry::Credentials;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::spec::{ImagePolicy, ServiceSpec};

use super::rules::{Keys, Verdict};
use super::source::Source;
use super::{Checker, check_signatures, check_software};

/// The check of one request.
pub(crate) struct Check<'a> {
    checker: &'a Checker,
    manager: &'a ManagerHandle,
    store: Store,
    policy: ImagePolicy,
    /// Images that have passed. The services of a stack often share one.
    passed: BTreeSet<String>,
    pub(crate) warnings: Vec<String>,
}

impl<'a> Check<'a> {
    /// Returns `None` if the cluster has no policy.
    pub(crate) fn begin(checker: &'a Checker, manager: &'a ManagerHandle) -> Option<Self> {
        let store = manager.local();
        let policy = store.cluster()?.spec.image_policy.clone();
        policy.is_active().then(|| Self {
            checker,
            manager,
            store,
            policy,
            passed: BTreeSet::new(),
            warnings: Vec::new(),
        })
    }

    /// Checks the specs to which a deployer's rollback returns.
    ///
    /// A rollback ends an outage, so no advisory may block it, and an admin could change the policy anyway. But a
    /// deployer must not bring back an image whose key or registry has lost the trust.
    pub(crate) async fn rollback(&mut self, restored: &[ServiceSpec]) -> Result<(), Failure> {
        for spec in restored {
            self.policy.max_severity = None;
            if self.policy.has_rules() && !is_deployed(&self.store, spec) {
                self.image_of(spec).await?;
            }
        }
        Ok(())
    }

    pub(crate) fn needs_digest(&self, spec: &ServiceSpec) -> bool {
        !has_digest(spec) && !is_deployed(&self.store, spec)
    }

    pub(crate) fn no_digest(&mut self, spec: &ServiceSpec, why: &Failure) -> Result<(), Failure> {
        let mut verdict = Verdict::default();
        verdict.add(Err(format!("cannot find its digest: {why}")));
        self.enforce(verdict, spec)
    }

    pub(crate) async fn new_spec(&mut self, spec: &ServiceSpec) -> Result<(), Failure> {
        if is_deployed(&self.store, spec) {
            return Ok(());
        }
        self.image_of(spec).await
    }

    async fn image_of(&mut self, spec: &ServiceSpec) -> Result<(), Failure> {
        let image = &spec.task.container.image;
        if !self.passed.insert(image.clone()) {
            return Ok(());
        }

        let mut verdict = Verdict::default();
        if !has_digest(spec) {
            verdict.add(Err("it has no digest".to_owned()));
            return self.enforce(verdict, spec);
        }

        let (checker, policy) = (self.checker, &self.policy);
        let source = Source::of(&checker.engine, self.manager, image, login_of(spec)).await?;
        if !policy.registries.is_empty() {
            verdict.add(source.check_origin(policy).await);
        }
        if !policy.keys.is_empty() && verdict.is_open(policy) {
            let keys = Keys::of(policy)?;
            verdict.add(check_signatures(checker, &keys, image, login_of(spec)).await);
        }
        if policy.max_severity.is_some() && verdict.is_open(policy) {
            check_software(checker, policy, source.software().await, &mut verdict).await;
        }
        self.enforce(verdict, spec)
    }

    fn enforce(&mut self, verdict: Verdict, spec: &ServiceSpec) -> Result<(), Failure> {
        let warnings = verdict.enforce(&self.policy, &spec.task.container.image)?;
        self.warnings.extend(warnings);
        Ok(())
    }
}

fn has_digest(spec: &ServiceSpec) -> bool {
    spec.task.container.image.contains('@')
}

pub(crate) fn login_of(spec: &ServiceSpec) -> Credentials {
    Credentials::from_header(spec.task.container.registry_auth.header())
}

/// Returns whether the service has this image already. A tag may have moved, so it counts only while the tasks stay.
/// The leader refuses to rename a service, so the name identifies it.
fn is_deployed(store: &Store, spec: &ServiceSpec) -> bool {
    let present = store.service_by_name(&spec.name);
    present
        .filter(|one| !one.pending_delete)
        .is_some_and(|present| {
            let task = &present.spec.task;
            *task == spec.task
                || (has_digest(spec) && task.container.image == spec.task.container.image)
        })
}
