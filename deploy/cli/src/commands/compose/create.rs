//! Creates one container of a service.

use anyhow::Context as _;
use bytes::Bytes;
use serde_json::{Value, json};
use shoal_cli_client::look::{Look as _, set, set_list};
use shoal_compose::Project;
use shoal_compose::machine::{InlineFile, Template, inline_files, own_files};
use shoal_render::output;

use super::Compose;
use crate::commands::container::body::{restart_policy, security_option};
use crate::commands::container::inspect;
use crate::parse::port;

/// Returns the template of a service, with the keys that have the syntax of flags of `run`.
pub(super) fn template<'a>(project: &'a Project, name: &'a str) -> anyhow::Result<Template<'a>> {
    let mut template = Template::new(project, name)?;
    crate::commands::project::warn(&template.warnings);
    let invalid = |key: &str, why: String| project.diagnostic(&["services", name, key], why);

    let policy = restart_policy(&template.restart_policy()?);
    let policy = policy.map_err(|error| invalid("restart", error.to_string()))?;
    set(&mut template.request, "HostConfig.RestartPolicy", policy);

    for entry in &template.service.expose {
        for port in port::exposed(entry).map_err(|why| invalid("expose", why))? {
            template.request["ExposedPorts"][port] = json!({});
        }
    }

    let mut options = Vec::new();
    for option in &template.service.security_opt {
        let option = security_option(&with_absolute_profile(project, option));
        options.push(option.map_err(|error| invalid("security_opt", format!("{error:#}")))?);
    }
    set_list(&mut template.request, "HostConfig.SecurityOpt", options);
    Ok(template)
}

/// Resolves the path of a seccomp profile against the folder of the project.
fn with_absolute_profile(project: &Project, option: &str) -> String {
    match option.split_once(['=', ':']) {
        Some(("seccomp", file)) if !["unconfined", "builtin"].contains(&file) => {
            format!("seccomp={}", project.directory.join(file).display())
        }
        _ => option.to_owned(),
    }
}

/// Creates a container with its secrets and configs, and returns its id.
pub(super) async fn container(
    compose: &Compose<'_>,
    project: &Project,
    service: &str,
    name: &str,
    mut body: Value,
) -> anyhow::Result<String> {
    let context = compose.context;
    crate::commands::proxies::add(context, &mut body);
    let files = own_files(project, service)?;
    if !files.is_empty() {
        body["Files"] = files.into();
    }
    let platform = crate::parse::host::platform(project.service(service)?.platform.as_deref());
    let request = context
        .client
        .post("/containers/create")
        .query("name", name);
    let request = request.query_some("platform", platform).body(body);

    let permit = compose.permits.acquire().await?;
    let created = request.json().await;
    drop(permit);
    let created = created.with_context(|| format!("cannot create a container of {service}"))?;
    output::warnings(&shoal_cli_client::look::warnings(&created));

    let id = created.text("Id");
    if let Err(error) = copy_files(compose, project, service, id).await {
        // The container must not start without its files. The user needs to know the first error.
        let _ = compose.delete(id, true).await;
        return Err(error);
    }
    Ok(id.to_owned())
}

/// Copies the secrets and configs into a container that have no file on the host, unless the daemon mounts them.
pub(super) async fn copy_files(
    compose: &Compose<'_>,
    project: &Project,
    service: &str,
    id: &str,
) -> anyhow::Result<()> {
    let is_ignored = !own_files(project, service)?.is_empty() && lacks_files(compose, id).await?;
    if is_ignored {
        output::note(format!(
            "WARNING: only a daemon of Shoal mounts the secrets and configs of {service} \
             from memory: files keep their owner and mode, and other content is copied into the container"
        ));
    }

    for file in inline_files(project, service)? {
        if file.is_mounted && !is_ignored {
            continue;
        }
        let _permit = compose.permits.acquire().await?;
        let request = compose
            .context
            .client
            .put(format!("/containers/{id}/archive"));
        let request = request
            .query("path", "/")
            .query_if("noOverwriteDirNonDir", true)
            .tar(futures::stream::iter([Ok(archive(&file)?)]));
        let result = Box::pin(request.done()).await;
        result.with_context(|| format!("cannot copy {} into {service}", file.path))?;
    }
    Ok(())
}

/// Returns whether the daemon has ignored the member `Files`, as dockerd does.
async fn lacks_files(compose: &Compose<'_>, id: &str) -> anyhow::Result<bool> {
    let _permit = compose.permits.acquire().await?;
    let container = Box::pin(inspect(compose.context, id)).await?;
    Ok(container.items("Files").is_empty())
}

fn archive(file: &InlineFile) -> std::io::Result<Bytes> {
    let (user, group) = file.owner;
    let mut header = tar::Header::new_gnu();
    header.set_entry_type(tar::EntryType::Regular);
    header.set_size(file.content.len() as u64);
    header.set_mode(file.mode);
    header.set_mtime(jiff::Timestamp::now().as_second().unsigned_abs());
    header.set_uid(user.into());
    header.set_gid(group.into());

    let mut builder = tar::Builder::new(Vec::new());
    let path = file.path.trim_start_matches('/');
    builder.append_data(&mut header, path, file.content.as_bytes())?;
    builder.into_inner().map(Bytes::from)
}
