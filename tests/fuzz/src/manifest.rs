//! Documents of images: manifests, indexes and configurations.

#![no_main]

use libfuzzer_sys::fuzz_target;
use shoal_image::oci::document::Document;
use shoal_image::oci::{Node, media_type_of};

fuzz_target!(|bytes: &[u8]| {
    let is_configuration = Document::parse(bytes).is_ok();
    if let Ok(node) = Node::parse(bytes, "") {
        assert!(media_type_of(bytes).is_ok(), "{node:?}");
        // A document with two meanings would let one digest stand for two images.
        assert!(!is_configuration, "{node:?}");
    }
});
