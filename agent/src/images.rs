//! Questions about images that nodes load from each other.

use std::net::IpAddr;

use shoal_proto::id::NodeId;
use shoal_proto::wire::{
    AllowsImageRequest, AllowsImageResponse, FindImageRequest, RegistryLoginRequest,
};
use tonic::{Code, Status};

use crate::agent::AgentHandle;

/// A node that has an image, or is loading it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ImageSender {
    pub node: NodeId,
    pub addr: IpAddr,
    /// Whether to load layers from this node and from the others with this mark at the same time.
    pub at_once: bool,
}

impl AgentHandle {
    /// Returns the nodes that can send an image that a task on this node needs, in the order in which
    /// to ask them. The list is empty if no manager answers in time.
    pub async fn image_senders(&self, image: &str) -> Vec<ImageSender> {
        let request = FindImageRequest {
            image: image.to_owned(),
        };
        let answer = self.ask_manager(|mut manager| {
            let request = request.clone();
            async move { manager.find_image(request).await }
        });
        let senders = match answer.await {
            Ok(answer) => answer.senders,
            // Managers of older releases do not know the request.
            Err(status) => {
                let reason = status.message();
                tracing::info!(image, reason, "cannot ask for nodes with the image");
                Vec::new()
            }
        };
        let senders = senders.into_iter().filter_map(|sender| {
            Some(ImageSender {
                node: sender.node_id.parse().ok()?,
                addr: sender.addr.parse().ok()?,
                at_once: sender.at_once,
            })
        });
        senders.collect()
    }

    /// Returns new credentials for the image of a task, as the header `X-Registry-Auth`. Returns `None` if no
    /// manager answers in time or knows any.
    pub async fn registry_login(&self, image: &str) -> Option<String> {
        let request = RegistryLoginRequest {
            image: image.to_owned(),
        };
        let answer = self.ask_manager(|mut manager| {
            let request = request.clone();
            async move { manager.registry_login(request).await }
        });
        match answer.await {
            Ok(answer) => answer.credentials,
            Err(status) => {
                let reason = status.message();
                tracing::debug!(image, reason, "no manager has renewed the credentials");
                None
            }
        }
    }

    /// Returns whether another node may load an image from this one. `images` are the references by
    /// which tasks name the image. Returns `None` if no manager answers in time.
    pub async fn allows_image(&self, node: NodeId, images: &[String]) -> Option<bool> {
        let request = AllowsImageRequest {
            node_id: node.to_string(),
            images: images.to_vec(),
        };
        let answer = self.ask_manager(|mut manager| {
            let request = request.clone();
            async move { manager.allows_image(request).await }
        });
        let answer = answer.await;
        if let Err(status) = &answer {
            let reason = status.message();
            tracing::debug!(%node, reason, "cannot ask whether the node may load an image");
        }
        permission(answer)
    }
}

/// Reads the answer to the question whether a node may load an image.
fn permission(answer: Result<AllowsImageResponse, Status>) -> Option<bool> {
    match answer {
        Ok(answer) => Some(answer.allowed),
        // During an upgrade, the manager may be of an older release, which lets every node of the cluster
        // load the images that this node offers. Once all managers are upgraded, this node sends nothing
        // without their permission. The release of the other node does not matter.
        Err(status) if status.code() == Code::Unimplemented => Some(true),
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_manager_of_an_older_release_is_not_needed_for_a_permission() {
        for allowed in [true, false] {
            let answer = AllowsImageResponse { allowed };
            assert_eq!(permission(Ok(answer)), Some(allowed));
        }
        let old = Status::unimplemented("unknown method");
        assert_eq!(permission(Err(old)), Some(true));
        for status in [
            Status::permission_denied("removed"),
            Status::deadline_exceeded("no manager answers"),
        ] {
            assert_eq!(permission(Err(status)), None);
        }
    }
}
