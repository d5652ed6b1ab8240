//! [`Link`], a step that another running build performs.
//!
//! `buildx bake` and `compose build` pass the graph of one build to another one as a named context. Only the first
//! build has the folders, secrets and rights for these steps, and its client can leave as soon as that build has
//! ended. So the second build takes the results of the first one.

use std::sync::Arc;

use super::node::Node;
use super::steps::Steps;
use crate::BuildError;
use crate::cache::StepResult;

#[derive(Debug)]
pub(crate) struct Link {
    /// All steps of the other build. They keep their results after its end.
    pub(super) steps: Arc<Steps>,
    pub(super) node: Arc<Node>,
}

impl Link {
    /// Passes the state of the other build's step on to `own`. Returns `None` if the other build has ended
    /// without the result.
    pub(super) async fn follow(&self, own: &Node) -> Option<Result<StepResult, BuildError>> {
        self.steps.start(std::slice::from_ref(&self.node));
        let followed = async {
            let probe = self.node.probe().await;
            own.publish(probe.or_else(|error| self.node.last_probe().ok_or(error))?);
            own.until_needed().await;

            let found = self.node.result().await?;
            own.publish(self.node.probe().await?);
            Ok::<_, BuildError>(found)
        };
        match followed.await {
            Err(error) if error.is_cancelled => None,
            result => Some(result),
        }
    }
}
