//! Keys, under which the cache finds the results of steps.
//!
//! The *definition* of a step says how its files come about: what the step does, and the definitions of its
//! inputs. Its *content* is what the files are, and when steps have made them. A step has the same
//! result for inputs with other definitions but equal contents.
//!
//! ## Design notes
//! - The time tells two runs apart that leave equal layers. Later steps must not be shared between
//!   them: a run may have filled a cache mount, or exist only to make the next steps run again.

use shoal_image::Digest;
use shoal_image::digest::Hasher;
use shoal_proto::time::Timestamp;

use crate::Tree;

/// Returns the digest of a list of texts. `domain` separates keys with different meanings.
pub(crate) fn digest_of<'a>(domain: &str, parts: impl IntoIterator<Item = &'a [u8]>) -> Digest {
    let mut hasher = Hasher::new();
    let mut add = |part: &[u8]| {
        hasher.update(&(part.len() as u64).to_le_bytes());
        hasher.update(part);
    };
    add(domain.as_bytes());
    parts.into_iter().for_each(add);
    hasher.finish()
}

/// Returns the key of what a source has now.
pub(crate) fn of_source(resolved: &[u8]) -> Digest {
    digest_of("source", [resolved])
}

/// Returns the definition of an operation. `inputs` are the definitions of the inputs, with the number of
/// the output that is used.
pub(crate) fn of_definition(operation: &[u8], inputs: &[(Digest, usize)]) -> Digest {
    let inputs: Vec<_> = inputs
        .iter()
        .map(|(input, index)| format!("{input} {index}"))
        .collect();
    let inputs = inputs.iter().map(String::as_bytes);
    // Under the first version of this key, caches may have results of other runs.
    digest_of("definition 2", [operation].into_iter().chain(inputs))
}

/// Returns the key of an operation on inputs with these contents.
pub(crate) fn of_contents(operation: &[u8], inputs: &[Digest]) -> Digest {
    let inputs: Vec<_> = inputs.iter().map(Digest::to_string).collect();
    let inputs = inputs.iter().map(String::as_bytes);
    digest_of("contents", [operation].into_iter().chain(inputs))
}

/// Returns the content of some layers, each with the time of its step.
pub(crate) fn of_layers(layers: impl Iterator<Item = (Digest, Option<Timestamp>)>) -> Digest {
    let layers = layers.map(|(layer, time)| format!("{layer} {}", time.map_or(0, |time| time.0)));
    let layers: Vec<_> = layers.collect();
    digest_of("layers", layers.iter().map(String::as_bytes))
}

/// Returns the content of a step's result.
pub(crate) fn of_tree(tree: &Tree) -> Digest {
    match tree {
        Tree::Layers(layers) => of_layers(
            layers
                .iter()
                .map(|layer| layer.record().digest)
                .zip(tree.times()),
        ),
        Tree::Folder(folder) => digest_of("folder", [folder.digest.to_string().as_bytes()]),
    }
}
