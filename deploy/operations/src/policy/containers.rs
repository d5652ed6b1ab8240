//! The policy for plain containers, whose images are on this node.

use futures::{FutureExt, StreamExt, stream};
use shoal_engine::image::reference::Reference;
use shoal_engine::image::{Digest, ProgressStream};
use shoal_engine::model::{CreateRequest, CreateResponse};
use shoal_engine::registry::{Credentials, PullRequest};
use shoal_proto::error::Failure;
use shoal_proto::spec::ImagePolicy;

use super::rules::{Keys, Verdict, allows_local, allows_repository, wrong_origin};
use super::{Checker, check_signatures, check_software};

/// Creates a container, if the policy allows its image and the images that it mounts.
pub async fn create(
    checker: &Checker,
    name: Option<String>,
    request: CreateRequest,
) -> Result<CreateResponse, Failure> {
    let containers = checker.engine.containers();
    let policy = checker.node.image_policy()?;
    if !policy.is_active() {
        return containers.create(name, request).await;
    }

    let mut warnings = Vec::new();
    let mut checked = Vec::new();
    for (image, id) in containers.images_for(&request)? {
        let verdict = Box::pin(judge(checker, &policy, &id)).await?;
        warnings.extend(verdict.enforce(&policy, &image)?);
        checked.push(id);
    }

    let mut created = containers.create_from(name, request, &checked).await?;
    created.warnings.extend(warnings);
    Ok(created)
}

/// Pulls an image, and then the signatures that the policy demands. Clients send their login only with the pull, so the
/// later check of a container could not ask a private registry.
pub async fn pull(checker: Checker, request: PullRequest) -> Result<ProgressStream, Failure> {
    let name = match request.tag.as_str() {
        "" => request.name.clone(),
        digest if digest.contains(':') => format!("{}@{digest}", request.name),
        tag => format!("{}:{tag}", request.name),
    };
    let login = request.credentials.clone();
    let messages = checker.engine.registry().pull(request).await?;

    // The check of the container reports missing signatures.
    let signatures = async move {
        let policy = checker
            .node
            .image_policy()
            .ok()
            .filter(ImagePolicy::is_active)?;
        let name = Reference::parse(&name).ok()?.for_lookup();
        let digest = name
            .digest()
            .copied()
            .or(checker.engine.images().digest_of_tag(&name))?;
        let exact = name.with_digest(digest).to_string();
        check_signatures(&checker, &Keys::of(&policy).ok()?, &exact, login)
            .await
            .ok()
    };
    Ok(messages
        .chain(signatures.map(|_| stream::empty()).flatten_stream())
        .boxed())
}

async fn judge(checker: &Checker, policy: &ImagePolicy, id: &Digest) -> Result<Verdict, Failure> {
    let mut verdict = Verdict::default();
    if !policy.registries.is_empty() {
        verdict.add(check_origin(checker, policy, id));
    }
    if !policy.keys.is_empty() && verdict.is_open(policy) {
        verdict.add(check_any_digest(checker, &Keys::of(policy)?, id).await);
    }
    if policy.max_severity.is_some() && verdict.is_open(policy) {
        let software = checker.engine.software(&id.to_string()).await;
        check_software(checker, policy, software.map(|one| vec![one]), &mut verdict).await;
    }
    Ok(verdict)
}

/// Anyone can give an image a tag, so only the digests from pulls and pushes count.
fn check_origin(checker: &Checker, policy: &ImagePolicy, id: &Digest) -> Result<(), String> {
    let images = checker.engine.images();
    let origins: Vec<_> = images
        .names_of(id)
        .iter()
        .filter_map(|name| Reference::parse(name).ok())
        .filter(|name| name.digest().is_some() && !images.is_pinned(name))
        .collect();

    let is_allowed = match origins.as_slice() {
        [] => allows_local(policy),
        origins => origins.iter().any(|name| allows_repository(policy, name)),
    };
    is_allowed.then_some(()).ok_or_else(|| wrong_origin(policy))
}

async fn check_any_digest(checker: &Checker, keys: &Keys, id: &Digest) -> Result<(), String> {
    let mut checked = Err("it is not signed".to_owned());
    for exact in checker.engine.images().digests_of(id) {
        checked = check_signatures(checker, keys, &exact.familiar(), Credentials::default()).await;
        if checked.is_ok() {
            break;
        }
    }
    checked.map_err(|reason| {
        format!("{reason} (a new pull fetches the signatures of a private image)")
    })
}
