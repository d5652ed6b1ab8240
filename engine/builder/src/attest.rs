//! Statements about the result of a build: how it was made ([`provenance`]), and which software it contains
//! ([`software`]). Exporters put them beside the image, or into files.
//!
//! The client asks for them with the options `attest:provenance` and `attest:sbom` of the frontend.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_buildkit::pb;

use crate::export::BuildResult;
use crate::job::Build;
use crate::{BuildError, Services};

mod bundle;
pub(crate) mod provenance;
mod software;
mod steps;

/// Makes the statements that the client wants. `definitions` has the graph for each platform.
///
/// # Errors
/// Fails if an option is invalid, or if a frontend has returned an invalid statement.
pub(crate) async fn attest(
    services: &Arc<Services>,
    build: &Build,
    result: &mut BuildResult,
    definitions: &BTreeMap<String, pb::Definition>,
) -> Result<(), BuildError> {
    if build.request.exports.is_empty() && !build.request.has_late_exports {
        return Ok(());
    }
    let provenance = provenance::Options::parse(&build.request.options)?;
    for target in &mut result.targets {
        software::add_missing(&build.request.options, target)?;
        for source in std::mem::take(&mut target.attested) {
            target
                .statements
                .extend(software::read(services, &build.job, target, source).await?);
        }
    }
    // The provenance says when the build has ended.
    let Some(options) = provenance else {
        return Ok(());
    };
    let ended = services.options.clock.now();
    let outputs = services.solver.outputs(services, &build.job);
    for target in &mut result.targets {
        if let Some(definition) = definitions.get(&target.id) {
            let made = provenance::Made {
                services,
                build,
                platform: &target.id,
                definition,
                ended,
            };
            let mut statement = made.statement(&options)?;
            statement.attestation.layers = made.layers(&options, &target.tree, &outputs);
            target.statements.push(statement);
        }
    }
    Ok(())
}
