//! The only way from a caller to the leader: rights, digest, policy, leader.
//!
//! Every request takes this way, with or without a spec, so no handler decides whether the policy applies.

mod digest;
mod external;
mod own_certificates;
mod plain_writers;
mod private_images;
mod rollback;
mod survey;
mod volume_options;

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_engine::Engine;
use shoal_manager::ManagerHandle;
use shoal_node::control::NodeControl;
use shoal_proto::control::{ControlRequest, ControlResponse, StackRequest};
use shoal_proto::error::Failure;
use shoal_proto::object::rollout::note::Note;
use shoal_proto::spec::ServiceSpec;

use crate::policy::Checker;
use crate::policy::services::Check;
use crate::rights::{Caller, check_change};
use crate::tags::Answers;
use digest::stack;

pub use digest::stack::{IMAGE_LABEL, Lookup, prepare as prepare_image};
pub use plain_writers::{PlainWriter, look_up_writers};
pub use survey::look_up_volumes;

pub struct Admission {
    pub engine: Engine,
    pub node: Arc<dyn NodeControl>,
    pub policy: Checker,
    pub answers: Answers,
}

/// The sources of a request's digests. By default, its images count as the caller's own choice.
#[derive(Default)]
pub struct Digests {
    /// Whether the client may have taken the digest of a service from one of the [`Answers`].
    pub is_answered: bool,
    /// The results of [`prepare_image`], in the order of a stack's services.
    pub lookups: Vec<Option<Lookup>>,
}

/// A request that may reach the leader. Only [`Admission::admit`] makes one, and nobody can change it afterwards.
#[must_use]
pub struct Admitted<'a> {
    manager: &'a ManagerHandle,
    caller: &'a Caller,
    request: ControlRequest,
    warnings: Vec<String>,
    policy_warnings: Vec<String>,
    note: Note,
}

impl Admission {
    /// Checks the caller's rights, settles the digests of new specs, and applies the image policy to them.
    pub async fn admit<'a>(
        &self,
        manager: &'a ManagerHandle,
        caller: &'a Caller,
        mut request: ControlRequest,
        digests: Digests,
    ) -> Result<Admitted<'a>, Failure> {
        // A caller without the right must not make the manager load images. Nor may it get a plan, which would tell
        // whether a guess matches the secret of another stack.
        check_change(caller, &manager.local(), &mut request)?;
        let of_certificates = own_certificates::check(&manager.local(), &request, manager.now())?;
        Box::pin(rollback::check_images(&self.engine, manager, &request)).await?;
        let mut warnings = Box::pin(self.settle(manager, &mut request, digests)).await?;
        let policy_warnings = Box::pin(self.apply_policy(manager, caller, &mut request)).await?;

        let is_import = matches!(request, ControlRequest::ImportService { .. });
        let specs = Vec::from_iter(new_specs(&mut request).into_iter().map(|spec| &*spec));
        if caller.limits().is_some() {
            Box::pin(private_images::check(&self.engine, manager, &specs)).await?;
        }
        if !is_import {
            Box::pin(plain_writers::check(manager, &specs)).await?;
        }
        warnings.extend(of_certificates);
        warnings.extend(Box::pin(volume_options::warnings(manager, &specs)).await);

        Ok(Admitted {
            manager,
            caller,
            request,
            warnings,
            policy_warnings,
            note: Note::default(),
        })
    }

    /// Pins the image of a backup target, and applies the image policy to it. Returns warnings.
    pub(crate) async fn admit_tool(
        &self,
        manager: &ManagerHandle,
        spec: &mut ServiceSpec,
    ) -> Result<Vec<String>, Failure> {
        if !spec.task.container.image.contains('@') {
            digest::require(&self.engine, &*self.node, spec).await?;
        }
        let Some(mut check) = Check::begin(&self.policy, manager) else {
            return Ok(Vec::new());
        };
        check.new_spec(spec).await?;
        Ok(check.warnings)
    }

    async fn settle(
        &self,
        manager: &ManagerHandle,
        request: &mut ControlRequest,
        digests: Digests,
    ) -> Result<Vec<String>, Failure> {
        let (spec, service) = match request {
            ControlRequest::CreateService(spec) | ControlRequest::ImportService { spec, .. } => {
                (spec, None)
            }
            ControlRequest::UpdateService { id, spec, .. } => {
                (spec, manager.local().service(*id).cloned())
            }
            ControlRequest::DeployStack(stack) => {
                let Self { engine, node, .. } = self;
                let all = &mut stack.services;
                return stack::resolve(engine, &**node, manager, all, &digests.lookups).await;
            }
            _ => return Ok(Vec::new()),
        };

        let answers = digests.is_answered.then_some(&self.answers);
        let answer = answers.and_then(|all| all.take(&spec.task.container.image, manager.now()));
        let warning = digest::settle(manager, answer, spec, service.as_deref()).await?;
        Ok(Vec::from_iter(warning))
    }

    async fn apply_policy(
        &self,
        manager: &ManagerHandle,
        caller: &Caller,
        request: &mut ControlRequest,
    ) -> Result<Vec<String>, Failure> {
        let Some(mut check) = Check::begin(&self.policy, manager) else {
            return Ok(Vec::new());
        };

        for spec in new_specs(request) {
            if check.needs_digest(spec)
                && let Err(failure) = digest::require(&self.engine, &*self.node, spec).await
            {
                check.no_digest(spec, &failure)?;
            } else {
                check.new_spec(spec).await?;
            }
        }
        if caller.limits().is_some() {
            let restored = rollback::restored_specs(&manager.local(), request, manager.now());
            check.rollback(&restored).await?;
        }
        Ok(check.warnings)
    }
}

/// Sends a request of the manager's own work, which brings no spec of a service.
pub(crate) async fn send_own(
    manager: &ManagerHandle,
    mut request: ControlRequest,
) -> Result<(), Failure> {
    assert!(
        new_specs(&mut request).is_empty(),
        "a spec needs its admission"
    );
    let admitted = Admitted {
        manager,
        caller: &Caller::Manager,
        request,
        warnings: Vec::new(),
        policy_warnings: Vec::new(),
        note: Note::default(),
    };
    admitted.send().await.map(drop)
}

fn new_specs(request: &mut ControlRequest) -> Vec<&mut ServiceSpec> {
    match request {
        ControlRequest::CreateService(spec)
        | ControlRequest::ImportService { spec, .. }
        | ControlRequest::UpdateService { spec, .. } => {
            vec![spec]
        }
        ControlRequest::DeployStack(stack) => {
            stack.services.iter_mut().map(|one| &mut one.spec).collect()
        }
        _ => Vec::new(),
    }
}

impl Admitted<'_> {
    /// Gives the revisions that the request makes a note.
    pub fn with_note(self, note: Note) -> Self {
        Self { note, ..self }
    }

    /// Fails if the request mounts one of these volumes, and no node has it.
    pub async fn expect_volumes(&mut self, names: &BTreeSet<String>) -> Result<(), Failure> {
        let specs = Vec::from_iter(new_specs(&mut self.request).into_iter().map(|spec| &*spec));
        self.warnings
            .extend(Box::pin(external::check(self.manager, &specs, names)).await?);
        Ok(())
    }

    /// Returns when the change is committed. The response includes the warnings of the admission.
    pub async fn send(mut self) -> Result<ControlResponse, Failure> {
        for warning in &self.policy_warnings {
            tracing::warn!("{warning}");
        }

        // A registry can delay its answer, and the objects may have changed since the first check.
        check_change(self.caller, &self.manager.local(), &mut self.request)?;
        let author = self.caller.name();
        let mut response = self
            .manager
            .control_as(author, self.note, self.request)
            .await?;
        if let ControlResponse::Service(_, warnings) | ControlResponse::Stack { warnings, .. } =
            &mut response
        {
            warnings.extend(self.policy_warnings);
            warnings.extend(self.warnings);
        }
        Ok(response)
    }

    /// Returns a deployment and its warnings, for a plan. Fails for other requests.
    pub fn into_stack(self) -> Result<(StackRequest, Vec<String>), Failure> {
        let warnings = [self.warnings, self.policy_warnings].concat();
        match self.request {
            ControlRequest::DeployStack(stack) => Ok((*stack, warnings)),
            _ => Err(Failure::invalid("only a deployment has a plan")),
        }
    }
}
