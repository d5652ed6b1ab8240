//! Requests of the Dockerfile frontend for lists of software (SBOM).

use bytes::Bytes;
use shoal_buildkit::gateway::{self, AttestationKind};
use shoal_dockerfile::{Sbom, ScannedFiles};

use super::AnswerAttestation;
use crate::statement::{SCAN, SPDX};

/// Returns the request for a list as the gateway's protocol has it. Clients that drive a build send it back with
/// the result.
pub(super) fn attestations(sbom: Sbom) -> Vec<AnswerAttestation> {
    let message = |kind: AttestationKind, metadata: &[(&str, &str)]| gateway::Attestation {
        kind: kind.into(),
        metadata: metadata
            .iter()
            .map(|(name, value)| ((*name).to_owned(), Bytes::copy_from_slice(value.as_bytes())))
            .collect(),
        in_toto_predicate_type: SPDX.to_owned(),
        ..gateway::Attestation::default()
    };
    match sbom {
        Sbom::Generated(definition) => vec![AnswerAttestation {
            message: message(AttestationKind::Bundle, &[("reason", "sbom")]),
            definition,
        }],
        Sbom::Files(files) => {
            let attestation = |ScannedFiles { name, definition }| AnswerAttestation {
                message: message(
                    AttestationKind::InToto,
                    &[("reason", "sbom"), (SCAN, &name)],
                ),
                definition,
            };
            files.into_iter().map(attestation).collect()
        }
    }
}
