//! Names of images: a name that is accepted must mean the same after it was written and read again.

#![no_main]

use libfuzzer_sys::fuzz_target;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::{AnyReference, Reference};

fuzz_target!(|text: &str| {
    if let Ok(reference) = Reference::parse(text) {
        assert_eq!(
            Reference::parse(&reference.to_string()).as_ref(),
            Ok(&reference)
        );
        assert_eq!(
            Reference::parse(&reference.familiar()).as_ref(),
            Ok(&reference)
        );
        assert!(AnyReference::parse(text).is_ok());
    }
    let platform = Platform::parse(text);
    assert_eq!(Platform::parse(&platform.to_string()), platform);
});
