//! The header of the PROXY protocol: its visitor and its end must not depend on the packets in
//! which it arrives, and its length is bounded.

#![no_main]

use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| shoal_proxy::check_proxy_header(bytes));
