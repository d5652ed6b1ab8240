//! Finds the secrets and configs that Shoal lacks for a service.

use shoal_api_types::{Payload, ServiceSpec};

use super::{Group, Options, Survey};

pub(super) fn plan(survey: &Survey, spec: &ServiceSpec, options: &Options, group: &mut Group) {
    let Some(container) = &spec.task_template.container_spec else {
        return;
    };

    for config in &survey.docker.configs {
        let mut references = container.configs.iter();
        if references.any(|one| one.config_id == config.id) {
            plan_config(survey, config, group);
        }
    }
    for secret in &survey.docker.secrets {
        let mut references = container.secrets.iter();
        if references.any(|one| one.secret_id == secret.id) {
            plan_secret(survey, secret, options, group);
        }
    }
}

fn plan_config(survey: &Survey, config: &Payload, group: &mut Group) {
    let spec = &config.spec;
    let mut present = survey.shoal.configs.iter().map(|one| &one.spec);
    match present.find(|one| one.name == spec.name) {
        Some(present) if (&present.data, &present.templating) == (&spec.data, &spec.templating) => {
        }
        Some(_) => group.refuse(format!(
            "Shoal has a config {} with other contents: remove it",
            spec.name
        )),
        None if group.configs.contains(spec) => {}
        None => group.configs.push(spec.clone()),
    }
}

fn plan_secret(survey: &Survey, secret: &Payload, options: &Options, group: &mut Group) {
    let name = &secret.spec.name;
    let mut present = survey.shoal.secrets.iter();
    if present.any(|one| one.spec.name == *name) {
        group.note(format!("Shoal already has a secret {name}, which is used"));
        return;
    }
    if group.secrets.contains(secret) {
        return;
    }
    group.secrets.push(secret.clone());

    // A container sees such a secret only as it is made for its own service.
    if secret.spec.templating.is_some() || secret.spec.driver.is_some() {
        group.refuse(format!(
            "the secret {name} is a template or has a driver: create it from its source with \
             `shoal secret create`"
        ));
    } else if !options.reads_secrets {
        group.refuse(format!(
            "Shoal lacks the secret {name}: add --secrets, or create it with `shoal secret create`"
        ));
    }
}
