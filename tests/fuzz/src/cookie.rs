//! The cookie of sticky routes: only its exact form names a task, and no other cookie hides it.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &[u8]| {
    shoal_proxy::check_cookie(text);
});
