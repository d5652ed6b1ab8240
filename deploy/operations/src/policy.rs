//! Applies the cluster's image policy to new services and containers.
//!
//! ## Design notes
//! - Admission checks an image once, when a user asks for it, and pins its digest. Planners and agents never look at the
//!   policy, so neither a new advisory nor a silent registry can keep a task from restarting.
//! - A fact that cannot be established breaks its rule.

pub mod containers;
mod rules;
pub(crate) mod services;
mod source;

use std::sync::Arc;

use shoal_engine::Engine;
use shoal_engine::registry::Credentials;
use shoal_engine::sbom::Software;
use shoal_node::control::NodeControl;
use shoal_proto::error::Failure;
use shoal_proto::spec::ImagePolicy;
use shoal_signature::Signature;

use crate::advisories::Advisories;
use crate::signatures;
use rules::Verdict;

pub use rules::Keys;
pub use source::software_of_platforms;

/// Gathers the facts that the policy asks for.
#[derive(Clone)]
pub struct Checker {
    pub engine: Engine,
    pub node: Arc<dyn NodeControl>,
    pub advisories: Arc<Advisories>,
}

/// Returns why an image lacks the required signatures. `exact` has the form `NAME@DIGEST`.
async fn check_signatures(
    checker: &Checker,
    keys: &Keys,
    exact: &str,
    login: Credentials,
) -> Result<(), String> {
    let (_, parsed) = signatures::exact(exact).map_err(|failure| failure.message)?;
    let verifier = keys.verifier(parsed.to_string());
    let is_enough = |found: &[Signature]| verifier.check(found).is_ok();

    let found = signatures::find(&checker.engine, &*checker.node, exact, login, &is_enough).await;
    let mut found = found.map_err(|failure| {
        format!("no valid signature is known, and its registry cannot be asked: {failure}")
    })?;
    verifier.check(&found)?;

    // The next check needs no other machine. A node keeps few signatures, so foreign ones must not displace these.
    found.retain(|signature| !verifier.groups_of(signature).is_empty());
    if let Err(failure) = checker.engine.images().add_signatures(parsed, found).await {
        tracing::warn!(image = exact, %failure, "cannot keep signatures");
    }
    Ok(())
}

/// Judges the software of each platform of an image.
async fn check_software(
    checker: &Checker,
    policy: &ImagePolicy,
    lists: Result<Vec<Arc<Software>>, Failure>,
    verdict: &mut Verdict,
) {
    let now = checker.engine.options().clock.now();
    let scan = async {
        for software in lists? {
            verdict.add_report(policy, checker.advisories.report(software).await?, now);
        }
        Ok::<_, Failure>(())
    };

    let scanned = scan.await;
    verdict.add(scanned.map_err(|failure| format!("cannot scan it: {failure}")));
}
