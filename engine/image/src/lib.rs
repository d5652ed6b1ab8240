//! The image store of a node: images, their layers, and the root file systems that containers run
//! on.
//!
//! The main type is [`ImageStore`] in `store.rs`; begin reading there. Its operations are in
//! `store/`: `import.rs`, `load.rs` and `save.rs` read and write archives, `commit.rs` turns a container
//! into an image, `remove.rs` deletes images, and `verify.rs` repairs them. `show.rs` answers questions
//! about images, and `variant.rs` selects an image by its platform. Builds change files in a [`Workspace`].
//! [`store::sent`] takes the images that deployers send for their stacks.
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
//!   were added later. The store replaces the first file atomically. `store/open.rs` decides what becomes of the
//!   files that neither refers to.
//! - Adding an image does not wait for the disk. The catalog marks new layers as unsynced, and a
//!   background thread syncs the whole file system once and removes the marks. After a crash of the
//!   machine, `ImageStore::open` verifies the unsynced layers against their digests and drops
//!   damaged layers together with their images.
//! - Queries such as `resolve` and `list` read from memory and never block. Methods that change the
//!   store are `async` and run on blocking threads.

mod catalog;
mod cluster;
pub mod content;
pub mod digest;
mod failure;
pub mod folders;
pub mod layer;
pub mod oci;
pub mod reference;
pub mod snapshot;
pub mod store;
pub mod tar;
pub mod types;

pub use cluster::images::{ClusterImage, ClusterImageOrigin};
pub use cluster::task_images::TaskImage;
pub use digest::Digest;
pub use store::ImageStore;
pub use store::packed::compress::{Compression, LayerForm, OnLayer};
pub use store::signatures::MAX_SIGNATURES;
pub use store::verify::scrub::Finding;
pub use store::verify::{Damage, Depth, Part};
pub use store::workspace::{
    AddedImage, Annotations, Attestation, BuiltImage, Packing, Statement, StepLayers, Workspace,
};
pub use types::{
    ByteStream, ImageEvent, ImageObserver, ImageRecord, ImageRemoveOptions, ImageStoreOptions,
    ImageUser, ImageUsers, ImportRequest, LayersUsage, ProgressStream,
};
