//! BuildKit's format for lists of results, and the fields that this builder adds.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::sync::LazyLock;

use serde::{Deserialize, Serialize};
use shoal_image::Digest;
use shoal_image::tar::write::END;
use shoal_proto::time::Timestamp;

/// Media type of a list.
pub(super) const CONFIG: &str = "application/vnd.buildkit.cacheconfig.v0";

/// Annotations of packed layers: the digest of the uncompressed archive, and the time of the step.
pub(super) const UNPACKED: &str = "containerd.io/uncompressed";
pub(super) const CREATED: &str = "buildkit/createdat";

/// Field in the configuration of an image that contains records as base64.
pub(super) const INLINE: &str = "moby.buildkit.cache.v0";

/// Digest of a layer without files. Images leave such layers out.
pub(crate) static EMPTY_LAYER: LazyLock<Digest> = LazyLock::new(|| Digest::of(&END));

/// A layer of a result, with what its archive does not tell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedLayer {
    /// Digest of the uncompressed archive.
    pub(crate) digest: Digest,
    pub(crate) created: Option<Timestamp>,
}

/// The result of a step, and how steps find it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct CachedStep {
    pub(crate) definition: Digest,
    /// Further keys of the result.
    pub(crate) keys: Vec<Digest>,
    /// Definitions of the step's inputs.
    pub(crate) inputs: Vec<Digest>,
    /// All layers, starting with the lowest. Empty if the result is not known.
    pub(crate) layers: Vec<CachedLayer>,
}

impl CachedStep {
    /// Returns the layers that have files.
    pub(super) fn filled(&self) -> impl Iterator<Item = &CachedLayer> {
        let layers = self.layers.iter();
        layers.filter(|layer| layer.digest != *EMPTY_LAYER)
    }
}

/// A list in a registry or a folder.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Config {
    #[serde(default)]
    pub(super) layers: Vec<ChainLayer>,
    #[serde(default)]
    pub(super) records: Vec<Record>,
}

/// A layer on top of another one.
#[derive(Debug, Clone, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct ChainLayer {
    /// Digest of the packed layer.
    pub(super) blob: Digest,
    /// Position of the layer below; negative for the lowest layer.
    #[serde(default, skip_serializing_if = "shoal_model::is_zero")]
    pub(super) parent: i64,
}

/// What a step has made.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Record {
    /// Results that steps find by this record. Empty if they only lead to other records.
    #[serde(default, rename = "layers", skip_serializing_if = "Vec::is_empty")]
    results: Vec<CachedResult>,
    digest: String,
    /// For each input of the step, the records that lead from it to this one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    inputs: Vec<Vec<Link>>,
    /// Missing in records of BuildKit.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    shoal: Option<Addition>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct CachedResult {
    /// Position of the highest layer.
    layer: usize,
    #[serde(default, rename = "createdAt", skip_serializing_if = "Option::is_none")]
    created: Option<String>,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
struct Link {
    #[serde(default, skip_serializing_if = "String::is_empty")]
    selector: String,
    /// Position of the other record.
    link: usize,
}

/// What BuildKit has no fields for.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Addition {
    #[serde(default)]
    keys: Vec<Digest>,
    /// Positions of empty layers among all layers.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    empty: Vec<usize>,
    /// Times of the layers above the base. Steps at different times can make the same layer.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    times: Vec<Option<Timestamp>>,
}

/// Returns the records for steps, without those that lead to no result. `registry_ref` returns the position of the highest
/// layer of a result; `None` if the list does not contain the layers.
pub(super) fn records(
    steps: &[CachedStep],
    mut registry_ref: impl FnMut(&CachedStep) -> Option<usize>,
) -> Vec<Record> {
    let known: HashMap<_, _> = steps.iter().map(|step| (step.definition, step)).collect();
    let mut results = HashMap::new();
    for step in steps {
        if let Some(layer) = registry_ref(step) {
            results.insert(step.definition, layer);
        }
    }
    let mut digests = BTreeSet::new();
    let mut waiting: Vec<_> = results.keys().copied().collect();
    while let Some(digest) = waiting.pop() {
        if digests.insert(digest)
            && let Some(step) = known.get(&digest)
        {
            waiting.extend(&step.inputs);
        }
    }
    let positions: HashMap<_, _> = digests.iter().copied().zip(0..).collect();
    let record = |digest: &Digest| match known.get(digest) {
        Some(step) => record_of(step, results.get(digest).copied(), &positions),
        // A source.
        None => Record {
            digest: digest.to_string(),
            ..Record::default()
        },
    };
    digests.iter().map(record).collect()
}

fn record_of(
    step: &CachedStep,
    layer: Option<usize>,
    positions: &HashMap<Digest, usize>,
) -> Record {
    let last = step.layers.last();
    let created = last.and_then(|last| last.created);
    let link = |input: &Digest| {
        let link = positions.get(input).copied()?;
        let selector = String::new();
        Some(vec![Link { selector, link }])
    };
    let result = layer.map(|layer| CachedResult {
        layer,
        created: created.map(|created| created.to_string()),
    });
    let layers = step.layers.iter().enumerate();
    let empty = layers.filter(|(_, layer)| layer.digest == *EMPTY_LAYER);
    let times = step.layers.iter().map(|layer| layer.created);
    let addition = || Addition {
        times: times.skip_while(Option::is_none).collect(),
        keys: step.keys.clone(),
        empty: empty.map(|(position, _)| position).collect(),
    };
    Record {
        digest: step.definition.to_string(),
        inputs: step.inputs.iter().filter_map(link).collect(),
        shoal: result.is_some().then(addition),
        results: result.into_iter().collect(),
    }
}

/// Returns the definitions of all steps that lead to others.
pub(super) fn followed(records: &[Record]) -> HashSet<Digest> {
    let links = records.iter().flat_map(|record| &record.inputs).flatten();
    let digests = links.filter_map(|link| records.get(link.link)?.digest.parse().ok());
    digests.collect()
}

/// Maximum number of layers of a result. Images cannot have more than half of it.
pub(super) const MAX_LAYERS: usize = 500;

/// Maximum number of layers that all steps of a list have together.
const MAX_LAYERS_OF_LIST: usize = 1 << 20;

/// Returns the steps of records that this builder has written. `chain` returns the digests of a layer and of
/// those below it, starting with the lowest; `None` if they are unknown.
pub(super) fn steps(
    records: &[Record],
    chain: impl Fn(usize) -> Option<Vec<Digest>>,
) -> Vec<CachedStep> {
    // A damaged list could name more layers than fit into memory.
    let mut left = MAX_LAYERS_OF_LIST;
    let step = |record: &Record| {
        let addition = record.shoal.as_ref()?;
        let result = record.results.first()?;
        let mut layers = chain(result.layer)?;
        let count = layers.len() + addition.empty.len();
        left = left.checked_sub(count)?;
        (count <= MAX_LAYERS).then_some(())?;
        for position in &addition.empty {
            (*position <= layers.len()).then(|| layers.insert(*position, *EMPTY_LAYER))?;
        }
        let plain = |digest| CachedLayer {
            digest,
            created: None,
        };
        let mut layers: Vec<_> = layers.into_iter().map(plain).collect();
        for (layer, time) in layers.iter_mut().rev().zip(addition.times.iter().rev()) {
            layer.created = *time;
        }
        if let Some(last) = layers.last_mut() {
            let created = result.created.as_deref();
            last.created = created.and_then(|created| Timestamp::parse(created).ok());
        }
        let links = record.inputs.iter().flatten();
        let inputs = links.map(|link| records.get(link.link)?.digest.parse().ok());
        Some(CachedStep {
            definition: record.digest.parse().ok()?,
            keys: addition.keys.clone(),
            inputs: inputs.collect::<Option<_>>()?,
            layers,
        })
    };
    records.iter().filter_map(step).collect()
}

/// Gives each stack of packed layers a position in a list.
#[derive(Debug, Default)]
pub(super) struct Chains {
    pub(super) layers: Vec<ChainLayer>,
    positions: HashMap<ChainLayer, usize>,
}

impl Chains {
    /// Returns the position of the highest layer; `None` if there is none.
    pub(super) fn add(&mut self, blobs: impl Iterator<Item = Digest>) -> Option<usize> {
        let mut last = None;
        for blob in blobs {
            let parent = last.map_or(-1, |last| i64::try_from(last).unwrap_or(-1));
            let layer = ChainLayer { blob, parent };
            last = Some(*self.positions.entry(layer.clone()).or_insert_with(|| {
                self.layers.push(layer);
                self.layers.len() - 1
            }));
        }
        last
    }
}

impl Config {
    /// Returns the packed layers up to a position, starting with the lowest.
    pub(super) fn chain(&self, top: usize) -> Option<Vec<Digest>> {
        let mut blobs = Vec::new();
        let mut next = i64::try_from(top).ok()?;
        while let Ok(position) = usize::try_from(next) {
            let layer = self.layers.get(position)?;
            blobs.push(layer.blob);
            // A list that leads in a circle is damaged.
            (blobs.len() <= self.layers.len().min(MAX_LAYERS)).then_some(())?;
            next = layer.parent;
        }
        blobs.reverse();
        Some(blobs)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn layer(text: &str, seconds: i64) -> CachedLayer {
        CachedLayer {
            digest: Digest::of(text.as_bytes()),
            created: (seconds > 0).then(|| Timestamp::from_seconds(seconds)),
        }
    }

    fn step(name: &str, input: &str, layers: &[CachedLayer]) -> CachedStep {
        CachedStep {
            definition: Digest::of(name.as_bytes()),
            keys: vec![Digest::of(format!("{name} contents").as_bytes())],
            inputs: vec![Digest::of(input.as_bytes())],
            layers: layers.to_vec(),
        }
    }

    /// Three steps on a base: the second one changes no file.
    fn example() -> Vec<CachedStep> {
        let empty = CachedLayer {
            digest: *EMPTY_LAYER,
            ..layer("", 2)
        };
        let copy = layer("three", 3);
        let layers = [layer("base", 0), layer("one", 1), empty, copy];
        vec![
            step("1", "source", &layers[..2]),
            step("2", "1", &layers[..3]),
            step("3", "2", &layers),
        ]
    }

    fn sorted(mut steps: Vec<CachedStep>) -> Vec<CachedStep> {
        steps.sort_by_key(|step| step.definition);
        steps
    }

    #[test]
    fn a_list_gives_back_the_steps_with_their_empty_layers() {
        let mut chains = Chains::default();
        let records = records(&example(), |step| {
            chains.add(step.filled().map(|layer| layer.digest))
        });
        assert_eq!(records.len(), 4, "three steps and their source");
        assert_eq!(chains.layers.len(), 3, "equal layers come once");
        let config = Config {
            layers: chains.layers,
            records,
        };
        let text = serde_json::to_string(&config).unwrap();
        let read: Config = serde_json::from_str(&text).unwrap();
        assert_eq!(read, config);
        let steps = steps(&read.records, |top| read.chain(top));
        assert_eq!(sorted(steps), sorted(example()));
    }

    #[test]
    fn a_result_keeps_its_times_if_an_earlier_step_has_run_again() {
        let mut example = example();
        example[0].layers[1].created = Some(Timestamp::from_seconds(8));
        example[1].layers[2].created = Some(Timestamp::from_seconds(9));
        let mut chains = Chains::default();
        let records = records(&example, |step| {
            chains.add(step.filled().map(|layer| layer.digest))
        });
        let config = Config {
            layers: chains.layers,
            records,
        };
        assert_eq!(
            sorted(steps(&config.records, |top| config.chain(top))),
            sorted(example)
        );
    }

    #[test]
    fn results_that_a_list_cannot_name_are_left_out() {
        let steps = example();
        let records = records(&steps, |step| (step.layers.len() == 2).then_some(1));
        let digests: Vec<_> = records.iter().map(|record| record.digest.clone()).collect();
        let wanted = [&steps[0].definition, &steps[0].inputs[0]];
        assert_eq!(digests.len(), 2);
        assert!(
            wanted
                .iter()
                .all(|digest| digests.contains(&digest.to_string()))
        );
    }

    #[test]
    fn lists_of_buildkit_are_read_and_have_no_steps() {
        let text = r#"{
            "layers": [{"blob": "sha256:BLOB", "parent": -1}, {"blob": "sha256:BLOB"}],
            "records": [
                {"digest": "sha256:BLOB"},
                {"digest": "random:x", "layers": [{"layer": 1, "createdAt": "2026-12-24T17:52:31.27Z"}],
                 "inputs": [[{"selector": "sha256:BLOB", "link": 0}], [{"link": 0}]],
                 "chains": [{"layers": [0, 1]}]}
            ]
        }"#;
        let text = text.replace("BLOB", &Digest::of(b"x").hex());
        let config: Config = serde_json::from_str(&text).unwrap();
        assert_eq!(config.chain(1).unwrap().len(), 2);
        assert!(steps(&config.records, |top| config.chain(top)).is_empty());
    }

    #[test]
    fn damaged_lists_do_no_harm() {
        let blob = Digest::of(b"x");
        let circle = [1, 0].map(|parent| ChainLayer { blob, parent });
        let mut config = Config {
            layers: circle.to_vec(),
            records: Vec::new(),
        };
        assert_eq!(config.chain(0), None);
        assert_eq!(config.chain(7), None);
        config.records = records(&example(), |_| Some(7));
        assert!(steps(&config.records, |top| config.chain(top)).is_empty());
        for record in &mut config.records {
            record
                .inputs
                .iter_mut()
                .flatten()
                .for_each(|link| link.link = 99);
        }
        assert!(steps(&config.records, |_| Some(vec![blob])).is_empty());
    }
}
