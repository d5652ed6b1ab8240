//! Questions about images that nodes load from each other.

use std::net::IpAddr;
use std::time::Duration;

use shoal_kit::call_format::FormatChannel;
use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::image::{ImageAssignments, ImageNames, ImageNeed, ImageReport};
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::{
    AllowsImageRequest, ControlMessage, FindImageRequest, FindImageResponse, RegistryLoginRequest,
    WatchImagesRequest,
};
use tokio::sync::watch;
use tonic::Status;

use crate::agent::AgentHandle;

/// Pause before a manager is asked again for the images to keep.
const PAUSE: Duration = Duration::from_secs(5);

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
        let senders = match self.find_image(image).await {
            Ok(answer) => answer.senders,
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

    async fn find_image(&self, image: &str) -> Result<FindImageResponse, Status> {
        let answer = self.ask_manager(|mut manager| {
            let image = image.to_owned();
            async move { manager.find_image(FindImageRequest { image }).await }
        });
        answer.await
    }

    /// Returns the name with a digest under which nodes keep the image of a task. Returns `None` if they keep no
    /// copies, or no manager answers in time.
    pub async fn kept_name(&self, image: &str) -> Option<String> {
        self.find_image(image).await.ok()?.kept_as
    }

    /// Passes this node's image assignments to `latest` until the agent stops.
    pub async fn watch_images(&self, latest: &watch::Sender<Option<ImageAssignments>>) {
        let mut current = self.current_manager();
        loop {
            let manager = current.borrow_and_update().clone();
            let following = async {
                if let Some(manager) = manager
                    && let Err(status) = follow(manager, latest).await
                {
                    tracing::debug!(
                        reason = status.message(),
                        "cannot ask for the images to keep"
                    );
                }
                tokio::time::sleep(PAUSE).await;
            };
            tokio::select! {
                () = following => {}
                changed = current.changed() => if changed.is_err() { return },
            }
        }
    }

    /// Reports on images of this node.
    ///
    /// # Errors
    /// Fails if no manager stores the reports in time.
    pub async fn report_images(&self, reports: &[ImageReport]) -> Result<(), Failure> {
        let answer = self.ask_manager(|mut manager| {
            let body = codec::encode(&reports).into();
            async move { manager.report_images(ControlMessage { body }).await }
        });
        answer
            .await
            .map(drop)
            .map_err(|status| Failure::unavailable(status.message()))
    }

    /// Returns the cluster's need for each image, in the same order. `None` means that no kept revision names it.
    ///
    /// # Errors
    /// Fails if no manager answers in time.
    pub async fn image_needs(
        &self,
        images: &[ImageNames],
    ) -> Result<Vec<Option<ImageNeed>>, Failure> {
        let answer = self.ask_manager(|mut manager| {
            let body = codec::encode(&images).into();
            async move { manager.image_needs(ControlMessage { body }).await }
        });
        let answer = answer
            .await
            .map_err(|status| Failure::unavailable(status.message()))?;
        codec::decode(&answer.body).map_err(|error| Failure::internal(&error))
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
        answer.ok().map(|answer| answer.allowed)
    }
}

async fn follow(
    mut manager: DispatcherClient<FormatChannel>,
    latest: &watch::Sender<Option<ImageAssignments>>,
) -> Result<(), Status> {
    let mut stream = manager
        .watch_images(WatchImagesRequest {})
        .await?
        .into_inner();
    while let Some(message) = stream.message().await? {
        let assignments =
            codec::decode(&message.body).map_err(|error| Status::internal(error.to_string()))?;
        latest.send_replace(Some(assignments));
    }
    Ok(())
}
