//! Begins a deployment, after a rehearsal of all its steps.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::IdSource;
use shoal_proto::object::stack::{Stack, StackRevision, StackService, StackSpec, StackState, Step};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use super::advance::is_at_work;
use super::difference::{Action, difference};
use super::leftovers::{leftovers, stale_users};
use super::restore::{restored, vain_rollback};
use super::{dependencies, history, removal};
use crate::cluster::lifted;
use crate::network::allocator;
use crate::services::revision::Logins;
use crate::store::Store;
use crate::store::change::{Change, Object};
use crate::store::draft::Draft;
use crate::volumes::names;

pub(crate) enum Target {
    /// The networks, secrets and configs of `spec` have to exist, and its services need the label of the stack.
    File {
        spec: StackSpec,
        prune: bool,
        /// The services that stay as orphans despite `prune`.
        spared: BTreeSet<String>,
    },
    Rollback {
        /// The number of the revision; `None` selects the last one that has worked.
        to: Option<u64>,
        /// Whether secrets get their old contents, too.
        with_secrets: bool,
    },
}

pub(crate) struct Begun {
    /// The changes that begin the deployment, for one entry.
    pub(crate) changes: Vec<Change>,
    pub(crate) revision: u64,
    /// The action for each service of the stack, in the order of the deployment.
    pub(crate) actions: Vec<(String, Action)>,
    /// The networks, secrets and configs that the revision lacks.
    pub(crate) leftovers: Vec<(Object, Action)>,
    pub(crate) warnings: Vec<String>,
    /// The store with the new specs of all services, before any planner has seen them.
    pub(crate) after: Store,
}

/// Begins a deployment, which supersedes a running one. Fails if any of its steps would be refused.
pub(crate) fn begin(
    store: &Store,
    name: &str,
    target: Target,
    now: Timestamp,
    ids: &mut dyn IdSource,
) -> Result<Begun, Failure> {
    let stored = store.stack_by_name(name).map(Arc::as_ref);
    let mut warnings = Vec::new();
    let mut kept_secrets = BTreeSet::new();
    let mut stack = match target {
        Target::File {
            mut spec,
            prune,
            spared,
        } => {
            dependencies::check(&spec)?;
            warnings = dependencies::make_jobs(&mut spec)?;
            with_file(store, name, spec, prune, &spared, now)?
        }
        Target::Rollback { to, with_secrets } => {
            let (stack, kept) = rolled_back(store, name, to, with_secrets, now)?;
            kept_secrets = kept;
            stack
        }
    };

    let mut begun = Begun {
        changes: Vec::new(),
        revision: stack.revision.number,
        actions: Vec::new(),
        leftovers: Vec::new(),
        warnings,
        after: store.clone(),
    };
    begun.remove_services(store, &stack, now)?;
    stack.steps = begun.rehearse(&stack, now, ids)?;
    begun.leftovers = leftovers(&begun.after, &stack);
    begun.warnings.extend(stale_users(&begun.after, &stack));
    begun.name_kept_secrets(stored, &stack, &kept_secrets)?;

    let mut finished = stack.clone();
    finished.revision.state = StackState::Deployed;
    begun.after.apply_scratch(now, &Change::put(finished))?;
    // The stack comes first, so that it keeps the homes of the services that a takeover removes.
    let change = match stored {
        Some(_) => Change::update(stack),
        None => Change::create(stack),
    };
    begun.changes.insert(0, change);
    Ok(begun)
}

fn with_file(
    store: &Store,
    name: &str,
    mut spec: StackSpec,
    prune: bool,
    spared: &BTreeSet<String>,
    now: Timestamp,
) -> Result<Stack, Failure> {
    let orphans = store
        .stack_services(name)
        .filter(|service| !spec.services.contains_key(&service.spec.name))
        .filter(|service| !prune || spared.contains(&service.spec.name));
    spec.orphans = orphans
        .map(|service| history::captured(&service, true))
        .collect();

    let stored = store.stack_by_name(name).map(|stack| Stack::clone(stack));
    let known = stored.or_else(|| history::take_over(store, name));
    let is_new = known.is_none();
    let mut stack = known.unwrap_or_else(|| Stack {
        name: name.to_owned(),
        ..Stack::default()
    });

    let mut logins = Logins::of_stack(store, &stack);
    logins.add(spec.services.values().map(|service| &service.spec));
    logins.renew_file(&mut spec);
    logins.renew_stack(&mut stack, now);
    history::check_size(&spec)?;

    let revision = StackRevision {
        number: 1,
        created_at: now,
        images_since: now,
        spec: Arc::new(spec),
        ..StackRevision::default()
    };
    if is_new {
        stack.revision = revision;
    } else {
        history::record(store, &mut stack, revision);
    }
    stack.prunes = prune;
    Ok(stack)
}

/// Also returns the names of the secrets that do not return.
fn rolled_back(
    store: &Store,
    name: &str,
    number: Option<u64>,
    with_secrets: bool,
    now: Timestamp,
) -> Result<(Stack, BTreeSet<String>), Failure> {
    let stored = store.stack_by_name(name).ok_or_else(|| {
        Failure::not_found(format!(
            "stack {name} has no revisions: `shoal stack deploy` has not deployed it"
        ))
    })?;
    let mut stack = Stack {
        prunes: false,
        ..Stack::clone(stored)
    };
    Logins::of_stack(store, stored).renew_stack(&mut stack, now);

    let target = history::rollback_target(stored, number)?;
    let contents = restored(store, stored, target, with_secrets);
    let revision = StackRevision {
        created_at: now,
        images_since: target.images_since,
        spec: Arc::new(contents.spec),
        rollback_to: Some(target.number),
        ..StackRevision::default()
    };
    history::record(store, &mut stack, revision);
    Ok((stack, contents.kept_secrets))
}

/// Returns whether the actions for its dependencies make a service start again.
fn is_forced(stack: &Stack, wanted: &StackService, actions: &BTreeMap<&str, Action>) -> bool {
    let name = &wanted.spec.name;
    // The deployment before may have updated the dependency, and ended before the turn of this service.
    let is_owed = stack.steps.get(name).is_some_and(|step| step.is_forced);
    is_owed
        || wanted.depends_on.iter().any(|(awaited, dependency)| {
            match actions.get(awaited.as_str()) {
                // A new database has not seen the migration.
                Some(Action::Create | Action::Replace) => {
                    dependency.restarts || dependencies::runs_once(&stack.revision.spec, name)
                }
                Some(Action::Restart) => dependency.restarts,
                _ => false,
            }
        })
}

/// Returns a warning if a route of a removed service has no tasks until another service has started.
fn interruption(removed: &ServiceSpec, wanted: &StackSpec) -> Option<String> {
    let specs = wanted.services.values().map(|one| &one.spec);
    let mut routes = specs.flat_map(|spec| spec.routes.iter().map(move |route| (spec, route)));
    let (heir, route) =
        routes.find(|(_, route)| removed.routes.iter().any(|old| old.has_place_of(route)))?;
    Some(format!(
        "service {} is removed first, so {route} fails until service {} runs: to lose no request, \
         deploy the new service without the route, then move the route, then prune",
        removed.name, heir.name
    ))
}

impl Begun {
    /// Adds a warning for each secret that a rollback leaves as it is. Fails if they were all that it would change.
    fn name_kept_secrets(
        &mut self,
        stored: Option<&Stack>,
        stack: &Stack,
        kept: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let lines = Vec::from_iter(kept.iter().map(|name| {
            format!("secret {name} keeps its newer content: --with-secrets takes it back, too")
        }));
        let is_idle = |action: &Action| matches!(action, Action::Unchanged | Action::Orphan);
        let is_vain = self.actions.iter().all(|(_, action)| is_idle(action))
            && stored.is_some_and(|old| {
                let (old, new) = (&old.revision.spec, &stack.revision.spec);
                old.secrets == new.secrets && old.configs == new.configs
            });
        if is_vain && !lines.is_empty() {
            return Err(vain_rollback(&lines));
        }

        self.warnings.extend(lines);
        Ok(())
    }

    /// Removes services before all steps, because a renamed service needs the ports and volumes of its former self.
    /// A rollback spares the services that no revision knows, because nothing could bring them back.
    fn remove_services(
        &mut self,
        store: &Store,
        stack: &Stack,
        now: Timestamp,
    ) -> Result<(), Failure> {
        let spec = &stack.revision.spec;
        let is_rollback = stack.revision.rollback_to.is_some();
        let mut removed = Vec::new();
        for service in store.stack_services(&stack.name) {
            let name = &service.spec.name;
            if spec.services.contains_key(name) || is_rollback && spec.orphans.contains_key(name) {
                continue;
            }

            let is_known = stack
                .revisions()
                .any(|revision| revision.spec.service(name).is_some());
            let is_pruned = stack.prunes && !spec.orphans.contains_key(name);
            if is_pruned || is_rollback && is_known {
                if store
                    .stack(stack.id())
                    .is_some_and(|stored| is_at_work(store, stored, &service))
                {
                    return Err(Failure::conflict(format!(
                        "service {name} would be removed in the middle of its run: wait for its end, or stop it \
                         with `shoal service rm {name}`"
                    )));
                }
                self.warnings.extend(interruption(&service.spec, spec));
                self.actions.push((name.clone(), Action::Remove));
                removed.push(service);
            } else {
                self.actions.push((name.clone(), Action::Orphan));
            }
        }

        let specs = spec.services.values().map(|one| &one.spec);
        let created =
            Vec::from_iter(specs.filter(|one| store.service_by_name(&one.name).is_none()));
        let mut changes = removal::remove_services(store, &stack.name, &removed);
        for (warning, marks) in removed
            .iter()
            .filter_map(|one| names::of_renamed(store, one, &created))
        {
            self.warnings.push(warning);
            // Two services may share a volume.
            for mark in marks {
                if !changes.contains(&mark) {
                    changes.push(mark);
                }
            }
        }
        for change in changes {
            self.after.apply_scratch(now, &change)?;
            self.changes.push(change);
        }
        self.actions.sort_by(|one, other| one.0.cmp(&other.0));
        Ok(())
    }

    /// Takes all steps in the scratch store, and returns them for the real deployment. A refused step is tried
    /// again after the others, because one of them may release its port.
    fn rehearse(
        &mut self,
        stack: &Stack,
        now: Timestamp,
        ids: &mut dyn IdSource,
    ) -> Result<BTreeMap<String, Step>, Failure> {
        let order = dependencies::ordered(&stack.revision);
        let mut actions = BTreeMap::<&str, Action>::new();
        let mut steps = BTreeMap::<String, Step>::new();
        loop {
            let taken = steps.len();
            let mut refusal = None;
            for wanted in &order {
                let name = &wanted.spec.name;
                if steps.contains_key(name)
                    || !wanted
                        .depends_on
                        .keys()
                        .all(|awaited| steps.contains_key(awaited))
                {
                    continue;
                }

                let service = self.after.service_by_name(name).map(|service| service.id);
                let is_forced = service.is_some() && is_forced(stack, wanted, &actions);
                match self.take_step(stack, wanted, is_forced, now, ids) {
                    Ok(action) => {
                        actions.insert(name, action);
                        steps.insert(
                            name.clone(),
                            Step {
                                service,
                                is_forced,
                                ..Step::default()
                            },
                        );
                    }
                    Err(failure) => {
                        refusal.get_or_insert(Failure::new(
                            failure.kind,
                            format!("service {name}: {failure}"),
                        ));
                    }
                }
            }

            match refusal {
                None => return Ok(steps),
                Some(failure) if steps.len() == taken => return Err(failure),
                Some(_) => {}
            }
        }
    }

    fn take_step(
        &mut self,
        stack: &Stack,
        wanted: &StackService,
        is_forced: bool,
        now: Timestamp,
        ids: &mut dyn IdSource,
    ) -> Result<Action, Failure> {
        let name = &wanted.spec.name;
        let present = self.after.service_by_name(name).cloned();
        let was_global = present
            .as_ref()
            .is_some_and(|one| one.spec.mode.is_global());
        let difference = difference(&self.after, stack, wanted, is_forced, now, ids)?;
        difference.apply(&mut self.after, now)?;
        if difference.action == Action::Restart {
            // Only the allocator releases the ports of the old spec.
            let before = self.after.clone();
            let mut draft = Draft::new(&before, now, ids);
            allocator::allocate_service(&mut draft, difference.service.id);
            self.after = draft.store;
        }

        if let Some(present) = present {
            let new = &difference.service.spec;
            let all = [
                lifted::warnings(&present.spec, new, self.after.level()),
                names::warnings(&present.spec, new),
            ];
            for warning in all.concat() {
                self.warnings.push(format!("service {name}: {warning}"));
            }
        }
        if was_global && wanted.spec.follows_volumes() && !wanted.spec.is_single() {
            self.warnings.push(format!(
                "service {name} is no longer global, so its tasks may start on nodes without their volumes: \
                 add a placement constraint"
            ));
        }
        self.actions.push((name.clone(), difference.action));
        Ok(difference.action)
    }
}
