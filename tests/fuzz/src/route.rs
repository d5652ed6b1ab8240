//! Routed requests: no reading of a path may lead to another route, and no client's claim about
//! itself may reach a task.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|text: &str| {
    for has_tls in [false, true] {
        shoal_proxy::check_request(text, has_tls);
    }
});
