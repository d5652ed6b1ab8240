//! Lists of the software in a result (SBOM). The builder makes them itself from the files, or reads what a
//! generator has written.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use shoal_buildkit::gateway;
use shoal_proto::syntax::boolean;
use shoal_sbom::{DocumentInfo, Inventory};

use super::bundle;
use crate::export::{Steps, Target, epoch};
use crate::statement::{AttestedFiles, SCAN, SPDX, Statement};
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// Lets the builder list the software in a result if the client wants a list, and the frontend has made none.
///
/// # Errors
/// Fails if the client names a generator, which only a frontend can run.
pub(super) fn add_missing(
    options: &BTreeMap<String, String>,
    target: &mut Target,
) -> Result<(), BuildError> {
    let Some(option) = options.get("attest:sbom") else {
        return Ok(());
    };
    let has = |beginning: &str| option.split(',').any(|field| field.starts_with(beginning));
    let mut attested = target.attested.iter();
    if boolean::is_true_in(option, "disabled")
        || attested.any(|files| files.message.in_toto_predicate_type == SPDX)
    {
        return Ok(());
    }
    if has("generator=") {
        return Err(BuildError::unsupported(
            "the frontend of this build does not support generators of SBOMs: use --sbom=true",
        ));
    }

    let message = gateway::Attestation {
        metadata: [(SCAN.to_owned(), Bytes::from_static(b"sbom"))].into(),
        ..gateway::Attestation::default()
    };
    let tree = target.tree.clone();
    target.attested.push(AttestedFiles { message, tree });
    Ok(())
}

/// Makes the statements that a frontend wants for a result.
pub(super) async fn read(
    services: &Arc<Services>,
    job: &Arc<Job>,
    target: &Target,
    source: AttestedFiles,
) -> Result<Vec<Statement>, BuildError> {
    let Some(name) = source.message.metadata.get(SCAN) else {
        let images = services.images.clone();
        return blocking(move || {
            let view = source.tree.open(&images)?;
            bundle::read(view.directory(), &source.message)
        })
        .await;
    };
    let name = String::from_utf8_lossy(name).into_owned();
    let title = format!("[{}] listing the software in {}", target.id, place(&name));
    let steps = Steps::begin(&job.progress, 0, &title);
    let listed = list(services, target, source.tree, name).await;
    if let Ok((_, warnings)) = &listed {
        for warning in warnings {
            steps.warn(warning);
        }
    }
    steps.end(&listed);
    Ok(vec![listed?.0])
}

/// Names the files for people. The file name of the list has the short name.
fn place(name: &str) -> String {
    match name {
        "sbom" => "the image".to_owned(),
        "context" => "the build context".to_owned(),
        stage => format!("the stage {stage}"),
    }
}

/// Lists the software in some files. Returns a warning for each file that cannot be read.
async fn list(
    services: &Arc<Services>,
    target: &Target,
    tree: Tree,
    name: String,
) -> Result<(Statement, Vec<String>), BuildError> {
    let now = services.options.clock.now();
    let created = epoch(target).map_or(now, shoal_proto::time::Timestamp::from_seconds);
    let describe = move |inventory: Inventory| {
        let warning = |omission| format!("the SBOM leaves out {omission}");
        let warnings = inventory.software().omissions().map(warning).collect();
        let document = inventory.document(&DocumentInfo {
            name: &place(&name),
            created,
            tool: concat!("shoal-", env!("CARGO_PKG_VERSION")),
        });
        let file_name = match name.as_str() {
            "sbom" => "sbom.spdx.json".to_owned(),
            other => format!("sbom-{}.spdx.json", other.replace('/', "-")),
        };
        Ok((Statement::new(SPDX, &document, file_name)?, warnings))
    };
    services.scanner.scan(tree, describe).await?
}
