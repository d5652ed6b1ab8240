//! The image store of a node: images, their layers, and the root file systems that containers run
//! on.
//!
//! The main type is [`ImageStore`] in `store.rs`; begin reading there. Its operations are in
//! separate files: `import.rs`, `load.rs` and `save.rs` read and write archives, `commit.rs` turns
//! a container into an image, `remove.rs` and `prune.rs` delete images, `verify.rs` repairs them, and
//! `scrub.rs` looks for damage in the background. `show.rs` and `describe.rs` answer questions about
//! images, and `variant.rs` selects an image by its platform. Builds change files in a [`Workspace`].
//! [`sent`] takes the images that deployers send for their stacks.
//! Below the store are four parts:
//!
//! - `catalog.rs` lists the images and their names.
//! - [`content`] stores configurations, manifests and packed layers.
//! - [`layer`] unpacks and verifies layers. [`tar`] reads and writes the archives that layers
//!   arrive in.
//! - [`snapshot`] combines the layers of an image with a writable layer to form a container's root
//!   file system.
//!
//! ## Design notes
//! - `<root>/blobs/sha256/<hex>` holds the configurations and manifests of images, and layers as a
//!   registry sent them. `<root>/layers/<hex>/` holds
//!   an unpacked layer and is named after the digest of the layer's uncompressed tar archive.
//!   Images with the same layer share the directory. A recipe in the same directory allows the
//!   store to rebuild the original tar archive byte for byte.
//! - `<root>/catalog.json` lists the images and their references, and `<root>/catalog.log` those that
//!   were added later. The store replaces the first file atomically. `open.rs` decides what becomes of the
//!   files that neither refers to.
//! - Adding an image does not wait for the disk. The catalog marks new layers as unsynced, and a
//!   background thread syncs the whole file system once and removes the marks. After a crash of the
//!   machine, `ImageStore::open` verifies the unsynced layers against their digests and drops
//!   damaged layers together with their images.
//! - Queries such as `resolve` and `list` read from memory and never block. Methods that change the
//!   store are `async` and run on blocking threads.

pub mod bridge;
mod catalog;
mod changes;
mod cluster_images;
pub mod commit;
mod compress;
pub mod content;
mod describe;
pub mod digest;
pub mod document;
mod dropped;
mod failure;
pub mod folders;
mod import;
mod inner;
pub mod layer;
mod load;
mod manifests;
pub mod oci;
mod offer;
mod open;
pub mod pack;
pub mod packed;
pub mod platform;
mod prune;
pub mod reference;
mod remove;
mod reserve;
mod save;
mod scrub;
pub mod sent;
mod show;
mod signatures;
pub mod snapshot;
mod stand_in;
mod store;
pub mod tar;
mod task_images;
pub mod types;
mod variant;
mod verify;
pub mod workspace;

pub use cluster_images::{ClusterImage, ClusterImageOrigin};
pub use compress::{Compression, LayerForm, OnLayer};
pub use digest::Digest;
pub use scrub::Finding;
pub use signatures::MAX_SIGNATURES;
pub use store::ImageStore;
pub use task_images::TaskImage;
pub use types::{
    ByteStream, ImageEvent, ImageObserver, ImageRecord, ImageRemoveOptions, ImageStoreOptions,
    ImageUser, ImageUsers, ImportRequest, LayersUsage, ProgressStream,
};
pub use verify::{Damage, Depth, Part};
pub use workspace::{
    AddedImage, Annotations, Attestation, BuiltImage, Packing, Statement, StepLayers, Workspace,
};
