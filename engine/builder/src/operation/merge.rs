//! [`MergeOperation`]: several trees on top of each other, as `COPY --link` needs them.
//!
//! ## Design notes
//! - The result is a stack of all layers, so nothing is copied. A file of an upper tree hides that of a lower one.
//! - A [`LinkedCopy`] is the exception.

use futures::future::BoxFuture;
use prost::Message;
use shoal_buildkit::pb;
use shoal_image::ImageStore;
use tokio_util::sync::CancellationToken;

use super::file::LinkedCopy;
use super::{Operation, StepContext};
use crate::cache::key;
use crate::tree::blocking;
use crate::{BuildError, Tree};

#[derive(Debug)]
pub(crate) struct MergeOperation {
    operation: pb::MergeOp,
    /// Positions of the trees in the list of inputs, starting with the lowest. `None` is an empty root directory.
    order: Vec<Option<usize>>,
    /// For each input, the linked copy that makes it.
    copies: Vec<Option<LinkedCopy>>,
}

impl MergeOperation {
    /// # Errors
    /// Fails if the step refers to an input that does not exist.
    pub(crate) fn new(operation: pb::MergeOp, inputs: &[&pb::Op]) -> Result<Self, BuildError> {
        let order = operation
            .inputs
            .iter()
            .map(|input| position(input.input, inputs.len()));
        Ok(Self {
            order: order.collect::<Result<_, _>>()?,
            operation,
            copies: inputs.iter().copied().map(LinkedCopy::of).collect(),
        })
    }
}

/// Checks the number of an input. Negative numbers mean an empty root directory.
pub(super) fn position(input: i64, inputs: usize) -> Result<Option<usize>, BuildError> {
    if input < 0 {
        return Ok(None);
    }
    let position = usize::try_from(input).ok().filter(|input| *input < inputs);
    let missing = || BuildError::invalid(format!("a step refers to the missing input {input}"));
    position.map(Some).ok_or_else(missing)
}

impl Operation for MergeOperation {
    fn key(&self) -> Vec<u8> {
        let copies = self.copies.iter();
        let copies = copies.map(|copy| copy.as_ref().map(LinkedCopy::key).unwrap_or_default());
        let parts: Vec<_> = copies.chain([self.operation.encode_to_vec()]).collect();
        let digest = key::digest_of("merge", parts.iter().map(Vec::as_slice));
        format!("merge {digest}").into_bytes()
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        let order = self.order.iter().flatten();
        let trees: Vec<_> = order
            .filter_map(|input| Some((inputs.get(*input)?.clone(), self.copies[*input].clone())))
            .collect();
        let images = context.services.images.clone();
        let cancel = context.cancel.clone();
        Box::pin(blocking(move || {
            let mut merged = Tree::empty();
            for (tree, copy) in trees {
                let tree = tree.into_layers(&images)?;
                merged = stack(&images, &merged, &tree, copy.as_ref(), &cancel)?;
            }
            Ok(vec![merged])
        }))
    }
}

/// Puts layers on top of others. `copy` is the step that has made them.
pub(super) fn stack(
    images: &ImageStore,
    below: &Tree,
    above: &Tree,
    copy: Option<&LinkedCopy>,
    cancel: &CancellationToken,
) -> Result<Tree, BuildError> {
    let (Tree::Layers(lower), Tree::Layers(upper)) = (below, above) else {
        return Err(BuildError::invalid("only layers can be merged"));
    };
    if let Some(copy) = copy
        && let Some(copied) = copy.repeat_if_needed(images, below, above, cancel)?
    {
        return Ok(copied);
    }
    Ok(lower.iter().chain(upper.iter()).cloned().collect())
}
