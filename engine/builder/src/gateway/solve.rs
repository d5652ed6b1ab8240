//! `LLBBridge/Solve`: makes results from build graphs and frontends.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::json;
use shoal_buildkit::gateway::result::Result as Outcome;
use shoal_buildkit::{control, gateway, pb};
use shoal_proto::syntax::boolean;

use super::{Bridge, RUN_IMAGE, Reference};
use crate::BuildError;
use crate::frontend::{self, Answer, AnswerTarget};
use crate::remote_cache::options::{sources, sources_of_frontend};

/// Option of frontends that asks for one result for each platform, even if there is only one.
const MULTI_PLATFORM: &str = "multi-platform";

impl Bridge {
    /// Answers a graph or the request to a frontend with references. Their steps run when somebody needs the
    /// files.
    pub(crate) async fn solve(
        &self,
        request: gateway::SolveRequest,
    ) -> Result<gateway::Result, BuildError> {
        if request
            .source_policies
            .iter()
            .any(|policy| !policy.rules.is_empty())
        {
            return Err(BuildError::unsupported(
                "source policies for a single graph are not supported: set them for the whole build",
            ));
        }
        let imports = request.cache_imports.into_iter();
        let imports = imports.map(|gateway::CacheOptionsEntry { r#type, attrs }| {
            control::CacheOptionsEntry { r#type, attrs }
        });
        self.job.caches.add(sources(&control::CacheOptions {
            imports: imports.collect(),
            ..control::CacheOptions::default()
        })?);
        let result = if request.frontend.is_empty() {
            let definition = request.definition.unwrap_or_default();
            gateway::Result {
                result: Some(Outcome::Ref(self.load(definition)?)),
                ..gateway::Result::default()
            }
        } else {
            let options = &request.frontend_opt;
            let answer = self
                .ask_frontend(&request.frontend, options, &request.frontend_inputs)
                .await?;
            let is_multi_platform = answer.targets.len() > 1
                || options.get(MULTI_PLATFORM).is_some_and(boolean::is_true);
            self.keep_answer(answer, is_multi_platform)?
        };
        if request.evaluate {
            self.evaluate(&result).await?;
        }
        Ok(result)
    }

    async fn ask_frontend(
        &self,
        name: &str,
        options: &BTreeMap<String, String>,
        inputs: &BTreeMap<String, pb::Definition>,
    ) -> Result<Answer, BuildError> {
        let services = self.services()?;
        *self.frontend.lock() = name.to_owned();
        self.job.caches.add(sources_of_frontend(options)?);
        let contexts = options
            .iter()
            .filter(|(name, _)| name.starts_with("context:"));
        let linked = contexts.filter_map(|(_, place)| inputs.get(place.strip_prefix("input:")?));
        for graph in linked {
            let solution = services
                .solver
                .load_linked(&services, &self.job, graph.clone())?;
            self.keep(Reference::Solution(Box::new(solution)));
        }
        frontend::solve(&services, &self.job, name, options, inputs, RUN_IMAGE).await
    }

    /// Reads a graph, and keeps its output for the client.
    fn load(&self, definition: pb::Definition) -> Result<gateway::Ref, BuildError> {
        let services = self.services()?;
        let solution = services.solver.load(&services, &self.job, definition)?;
        let mut def = solution.definition.clone();
        drop_empty_locations(&mut def);
        Ok(gateway::Ref {
            id: self.keep(Reference::Solution(Box::new(solution))),
            def: Some(def),
        })
    }

    fn keep_answer(
        &self,
        answer: Answer,
        is_multi_platform: bool,
    ) -> Result<gateway::Result, BuildError> {
        let mut metadata = answer.metadata;
        if !answer.targets.is_empty() {
            let platforms = platforms_json(&answer.targets);
            metadata
                .entry("refs.platforms".to_owned())
                .or_insert(platforms);
        }
        let mut references = BTreeMap::new();
        let mut attestations = BTreeMap::new();
        for target in answer.targets {
            let suffix = if is_multi_platform {
                format!("/{}", target.id)
            } else {
                String::new()
            };
            let mut add = |name: &str, value| metadata.insert(format!("{name}{suffix}"), value);
            if !target.config.is_empty() {
                add("containerimage.config", target.config);
            }
            for (name, value) in target.metadata {
                add(&name, value);
            }
            let attested = target.attestations.into_iter().map(|attestation| {
                Ok::<_, BuildError>(gateway::Attestation {
                    r#ref: Some(self.load(attestation.definition)?),
                    ..attestation.message
                })
            });
            let attestation = attested.collect::<Result<Vec<_>, _>>()?;
            if !attestation.is_empty() {
                let list = gateway::Attestations { attestation };
                attestations.insert(target.id.clone(), list);
            }
            references.insert(target.id, self.load(target.definition)?);
        }
        let outcome = if is_multi_platform {
            Outcome::Refs(gateway::RefMap { refs: references })
        } else {
            let reference = references.into_values().next();
            Outcome::Ref(reference.unwrap_or_default())
        };
        Ok(gateway::Result {
            result: Some(outcome),
            metadata,
            attestations,
        })
    }
}

/// Returns the platforms of a result as BuildKit's exporters and clients read them.
fn platforms_json(targets: &[AnswerTarget]) -> Bytes {
    let platforms: Vec<_> = targets
        .iter()
        .map(|target| json!({ "ID": target.id, "Platform": target.platform }))
        .collect();
    json!({ "Platforms": platforms }).to_string().into()
}

/// Prepares a graph for a client. The encoder leaves out empty values of maps, and BuildKit's library crashes on
/// a location without a value.
pub(super) fn drop_empty_locations(graph: &mut pb::Definition) {
    let Some(source) = &mut graph.source else {
        return;
    };
    source
        .locations
        .retain(|_, lines| !lines.locations.is_empty());
    let origins = source
        .infos
        .iter_mut()
        .filter_map(|info| info.definition.as_mut());
    origins.for_each(drop_empty_locations);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_get_no_empty_locations() {
        let lines = |count| pb::Locations {
            locations: vec![pb::Location::default(); count],
        };
        let source = pb::Source {
            locations: [
                ("empty".to_owned(), lines(0)),
                ("known".to_owned(), lines(1)),
            ]
            .into(),
            infos: Vec::new(),
        };
        let mut graph = pb::Definition {
            source: Some(source),
            ..pb::Definition::default()
        };
        drop_empty_locations(&mut graph);
        assert!(graph.source.unwrap().locations.keys().eq(["known"]));
    }
}
