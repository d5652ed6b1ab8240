//! Finds the secret values in a spec, so that hiding and restoring them cannot disagree.
//!
//! Specs are destructured without `..`, so a new member does not compile until it is judged here. The rows of
//! `shoal_proto::extension` judge the labels.

use shoal_api_types::{ClusterSpec, ContainerSpec, Labels, ServiceSpec, TaskSpec};
use shoal_proto::extension::{Extended, HIDDEN};
use shoal_proto::spec as stored;

use crate::error::ApiError;

pub(super) struct Secret<'a> {
    /// Names the value for users, and finds it in another version of the spec.
    place: String,
    text: &'a mut String,
    /// Length of the part of `text` that is no secret, such as the name of a variable.
    shown_bytes: usize,
}

impl<'a> Secret<'a> {
    const fn whole(place: String, text: &'a mut String) -> Self {
        Self {
            place,
            text,
            shown_bytes: 0,
        }
    }
}

pub(super) fn hide(all: Vec<Secret<'_>>) {
    for secret in all {
        secret.text.replace_range(secret.shown_bytes.., HIDDEN);
    }
}

/// Replaces each hidden value by the `known` one in the same place. Fails if there is none.
pub(super) fn restore(given: Vec<Secret<'_>>, mut known: Vec<Secret<'_>>) -> Result<(), ApiError> {
    let is_hidden = |secret: &Secret<'_>| secret.text[secret.shown_bytes..] == *HIDDEN;
    for Secret { place, text, .. } in given.into_iter().filter(is_hidden) {
        let index = known.iter().position(|one| one.place == place).ok_or_else(|| {
            ApiError::invalid(format!(
                "{place} is {HIDDEN}, as viewers see it, and no stored value can take its place: send the real value"
            ))
        })?;
        // A variable may be given twice.
        text.clone_from(known.remove(index).text);
    }
    Ok(())
}

pub(super) fn of_service(spec: &mut ServiceSpec) -> Vec<Secret<'_>> {
    let ServiceSpec {
        labels,
        task_template,
        name: _,
        mode: _,
        update_config: _,
        rollback_config: _,
        networks: _,
        endpoint_spec: _,
    } = spec;
    let mut all = of_service_labels("Labels", labels);
    all.extend(of_task(task_template));
    all
}

pub(super) fn of_service_labels<'a>(member: &str, labels: &'a mut Labels) -> Vec<Secret<'a>> {
    of_entries(member, labels, stored::ServiceSpec::is_secret)
}

pub(super) fn of_cluster(spec: &mut ClusterSpec) -> Vec<Secret<'_>> {
    let ClusterSpec {
        labels,
        task_defaults,
        ca_config,
        name: _,
        orchestration: _,
        raft: _,
        dispatcher: _,
        encryption_config: _,
    } = spec;
    let mut all = of_entries("Labels", labels, stored::ClusterSpec::is_secret);
    // The address of an external CA may be all that is needed to get a certificate.
    for (number, ca) in (1..).zip(&mut ca_config.external_cas) {
        let place = format!("external CA {number}");
        all.extend(of_entries(&place, &mut ca.options, |_| true));
        all.push(Secret::whole(place, &mut ca.url));
    }
    if let Some(driver) = &mut task_defaults.log_driver {
        all.extend(of_entries("LogDriver.Options", &mut driver.options, |_| {
            true
        }));
    }
    all
}

pub(super) fn of_task(spec: &mut TaskSpec) -> Vec<Secret<'_>> {
    let TaskSpec {
        container_spec,
        log_driver,
        plugin_spec: _,
        network_attachment_spec: _,
        resources: _,
        restart_policy: _,
        placement: _,
        networks: _,
        force_update: _,
        runtime: _,
    } = spec;
    let mut all = Vec::from_iter(container_spec.iter_mut().flat_map(of_container));
    if let Some(driver) = log_driver {
        all.extend(of_entries("LogDriver.Options", &mut driver.options, |_| {
            true
        }));
    }
    all
}

fn of_container(spec: &mut ContainerSpec) -> Vec<Secret<'_>> {
    let ContainerSpec {
        env,
        command,
        args,
        healthcheck,
        mounts,
        labels,
        image: _,
        hostname: _,
        dir: _,
        user: _,
        groups: _,
        privileges: _,
        init: _,
        stop_signal: _,
        tty: _,
        open_stdin: _,
        read_only: _,
        stop_grace_period: _,
        hosts: _,
        dns_config: _,
        secrets: _,
        configs: _,
        isolation: _,
        sysctls: _,
        capability_add: _,
        capability_drop: _,
        ulimits: _,
        oom_score_adj: _,
    } = spec;

    // A misplaced setting has no effect, but its password is real.
    let mut all = of_service_labels("ContainerSpec.Labels", labels);
    all.extend(env.iter_mut().filter_map(of_variable));
    all.extend(of_words("Command", command));
    all.extend(of_words("Args", args));
    if let Some(test) = healthcheck.as_mut().and_then(|check| check.test.as_mut()) {
        // The first word is the kind of the check, such as `CMD`.
        all.extend(of_words("Healthcheck.Test", test).into_iter().skip(1));
    }

    for mount in mounts {
        let volume = mount.volume_options.as_mut();
        if let Some(options) = volume.and_then(|one| one.driver_config.as_mut()?.options.as_mut()) {
            all.extend(of_entries(
                &format!("Mounts.{}", mount.target),
                options,
                |_| true,
            ));
        }
    }
    all
}

fn of_variable(text: &mut String) -> Option<Secret<'_>> {
    let (name, _) = text.split_once('=')?;
    Some(Secret {
        place: format!("Env.{name}"),
        shown_bytes: name.len() + 1,
        text,
    })
}

/// The place includes the number of words, because the positions in a list of another length may have shifted.
fn of_words<'a>(member: &str, words: &'a mut [String]) -> Vec<Secret<'a>> {
    let count = words.len();
    let numbered = (1..).zip(words);
    numbered
        .map(|(number, word)| Secret::whole(format!("word {number} of {count} in {member}"), word))
        .collect()
}

fn of_entries<'a>(
    member: &str,
    entries: &'a mut Labels,
    is_secret: fn(&str) -> bool,
) -> Vec<Secret<'a>> {
    let secret = entries.iter_mut().filter(|(key, _)| is_secret(key));
    secret
        .map(|(key, value)| Secret::whole(format!("{member}.{key}"), value))
        .collect()
}
