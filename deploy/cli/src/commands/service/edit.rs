//! Changes of a service that return their warnings instead of printing them, for the dashboard.

use shoal_cli_client::context::Context;

use super::create::with_tag;
use super::scale::scaled;
use super::update::submit;

pub(crate) async fn scale(
    context: &Context,
    name: &str,
    replicas: u64,
) -> anyhow::Result<Vec<String>> {
    let service = context.service(name).await?;
    let spec = scaled(&service.spec, name, replicas)?;
    submit(context, &service, spec, Default::default()).await
}

pub(crate) async fn set_image(
    context: &Context,
    name: &str,
    image: &str,
) -> anyhow::Result<Vec<String>> {
    let service = context.service(name).await?;
    let mut spec = service.spec.clone();
    spec.container_mut().image = with_tag(image);
    let unresolved = super::resolve_image(context, &mut spec).await;

    let mut warnings = submit(context, &service, spec, Default::default()).await?;
    warnings.extend(unresolved);
    Ok(warnings)
}
