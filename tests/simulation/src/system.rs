//! Replaces two functions of the C library, through which chance would enter a run.
//!
//! Hash tables and tokio's `select!` take their order from `getrandom`, and the HTTP/2 library reads the
//! clock by itself. Neither has a setting for this. The replacements cannot be in `engine/sys`, because
//! they would then be part of the daemon.
#![expect(unsafe_code, reason = "defines functions of the C library")]

use std::cell::RefCell;
use std::ffi::{c_int, c_uint};
use std::time::Duration;

use rand::rngs::SmallRng;
use rand::{RngExt, SeedableRng};

use crate::clock;

thread_local! {
    /// `None` on threads that run no simulation.
    static RANDOM: RefCell<Option<SmallRng>> = const { RefCell::new(None) };
}

/// Gives this thread the simulated time, and random numbers that follow from the seed.
pub(crate) fn simulate(seed: u64) {
    RANDOM.set(Some(SmallRng::seed_from_u64(seed)));
}

/// Returns the processor time that this process has used. The calling thread must run no simulation.
pub(crate) fn processor_time() -> Duration {
    let mut time = libc::timespec {
        tv_sec: 0,
        tv_nsec: 0,
    };
    // SAFETY: The pointer is valid.
    unsafe { clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    Duration::from_secs(time.tv_sec.unsigned_abs())
        + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// # Safety
/// `buffer` must have room for `length` bytes.
#[unsafe(no_mangle)]
unsafe extern "C" fn getrandom(buffer: *mut u8, length: usize, flags: c_uint) -> isize {
    RANDOM.with_borrow_mut(|random| {
        let Some(random) = random else {
            // SAFETY: The system call has the same conditions as this function.
            return unsafe { libc::syscall(libc::SYS_getrandom, buffer, length, flags) } as isize;
        };
        for position in 0..length {
            // SAFETY: The position is inside the caller's buffer.
            unsafe { buffer.add(position).write(random.random()) };
        }
        length.cast_signed()
    })
}

/// # Safety
/// `time` must be valid for a write.
#[unsafe(no_mangle)]
unsafe extern "C" fn clock_gettime(id: libc::clockid_t, time: *mut libc::timespec) -> c_int {
    if RANDOM.with_borrow(Option::is_none) {
        // SAFETY: The system call has the same conditions as this function.
        return unsafe { libc::syscall(libc::SYS_clock_gettime, id, time) } as c_int;
    }

    let now = clock::START + clock::elapsed();
    let now = libc::timespec {
        tv_sec: now.as_secs().cast_signed(),
        tv_nsec: now.subsec_nanos().into(),
    };
    // SAFETY: The caller has passed a valid pointer.
    unsafe { time.write(now) };
    0
}
