//! Applies the cluster's image policy to new services and containers.
//!
//! ## Design notes
//! - The API checks an image once, when a user asks for it, and pins its digest. Planners and agents never look at the
//!   policy, so neither a new advisory nor a silent registry can keep a task from restarting.
//! - A fact that cannot be established breaks its rule.

pub(crate) mod containers;
mod rules;
pub(crate) mod services;
mod source;

use std::sync::Arc;

use shoal_engine::registry::Credentials;
use shoal_engine::sbom::Software;
use shoal_proto::error::Failure;
use shoal_proto::spec::ImagePolicy;
use shoal_signature::Signature;

use crate::context::Context;
use rules::Verdict;

pub(crate) use rules::Keys;

/// Returns why an image lacks the required signatures. `exact` has the form `NAME@DIGEST`.
async fn check_signatures(
    context: &Context,
    keys: &Keys,
    exact: &str,
    login: Credentials,
) -> Result<(), String> {
    let digest = exact.rsplit('@').next().unwrap_or_default();
    let is_enough = |found: &[Signature]| keys.check(found, digest).is_ok();

    let found = crate::signatures::find(context, exact, login, &is_enough).await;
    let found = found.map_err(|failure| format!("cannot find its signatures: {failure}"))?;
    keys.check(&found, digest)
}

/// Judges the software of each platform of an image.
async fn check_software(
    context: &Context,
    policy: &ImagePolicy,
    lists: Result<Vec<Arc<Software>>, Failure>,
    verdict: &mut Verdict,
) {
    let now = context.engine.options().clock.now();
    let scan = async {
        for software in lists? {
            verdict.add_report(policy, context.advisories.report(software).await?, now);
        }
        Ok::<_, Failure>(())
    };

    let scanned = scan.await;
    verdict.add(scanned.map_err(|failure| format!("cannot scan it: {failure}")));
}
