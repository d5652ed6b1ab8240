//! Sets the scheduling policy, the I/O priority and the execution domain of this process.

#![expect(unsafe_code, reason = "system calls that no safe wrapper covers")]

use std::io;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// Scheduling settings, as `sched_setattr(2)` takes them.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Scheduler {
    /// Scheduling policy, a `SCHED_*` constant.
    pub policy: u32,
    /// Combination of `SCHED_FLAG_*` constants.
    pub flags: u64,
    /// Nice value from -20 to 19. Used by the policies for ordinary processes.
    pub nice: i32,
    /// Priority from 1 to 99. Used by the real-time policies.
    pub priority: u32,
    /// CPU time in nanoseconds that the process gets in each period. Used by the deadline policy.
    pub runtime_ns: u64,
    /// Time in nanoseconds from the start of a period until the work must be done. Used by the
    /// deadline policy.
    pub deadline_ns: u64,
    /// Length of a period in nanoseconds. Used by the deadline policy.
    pub period_ns: u64,
}

impl Scheduler {
    /// Applies the settings to this process.
    pub fn apply(&self) -> io::Result<()> {
        /// First version of the kernel's `struct sched_attr`, which all kernels accept.
        #[repr(C)]
        struct Attributes {
            size: u32,
            policy: u32,
            flags: u64,
            nice: i32,
            priority: u32,
            runtime: u64,
            deadline: u64,
            period: u64,
        }
        let attributes = Attributes {
            size: size_of::<Attributes>() as u32,
            policy: self.policy,
            flags: self.flags,
            nice: self.nice,
            priority: self.priority,
            runtime: self.runtime_ns,
            deadline: self.deadline_ns,
            period: self.period_ns,
        };

        // SAFETY: the structure lives until the call returns, and its first field holds its size.
        check(unsafe { libc::syscall(libc::SYS_sched_setattr, 0, &raw const attributes, 0) })
    }
}

/// Sets the I/O scheduling class of this process (1: real time, 2: best effort, 3: idle), and the
/// priority `level` from 0 (highest) to 7.
pub fn set_io_priority(class: u16, level: u16) -> io::Result<()> {
    const WHO_PROCESS: libc::c_long = 1;
    const CLASS_SHIFT: u32 = 13;
    const MAX_LEVEL: u16 = 7;
    // The level must fit into three bits. Newer kernels give the higher bits another meaning.
    if level > MAX_LEVEL {
        return Err(io::Error::from_raw_os_error(libc::EINVAL));
    }

    let value = libc::c_long::from(class) << CLASS_SHIFT | libc::c_long::from(level);
    // SAFETY: the call takes only numbers.
    check(unsafe { libc::syscall(libc::SYS_ioprio_set, WHO_PROCESS, 0, value) })
}

/// Makes the calling thread use the processor and the disk only while no other thread needs them.
pub fn make_thread_idle() -> io::Result<()> {
    const IDLE_CLASS: u16 = 3;
    let idle = Scheduler {
        policy: libc::SCHED_IDLE as u32,
        ..Scheduler::default()
    };
    idle.apply()?;
    set_io_priority(IDLE_CLASS, 0)
}

/// Sets the execution domain of this process, a `PER_*` constant.
pub fn set_personality(domain: u32) -> io::Result<()> {
    // SAFETY: the call takes only a number.
    check(unsafe { libc::syscall(libc::SYS_personality, libc::c_ulong::from(domain)) })
}

fn check(result: libc::c_long) -> io::Result<()> {
    if result < 0 {
        Err(io::Error::last_os_error())
    } else {
        Ok(())
    }
}

/// Lets this thread run on all processors that its cgroup allows.
///
/// # Errors
/// Changes nothing on a machine with more processors than a [`CpuSet`] holds.
pub fn reset_affinity() -> io::Result<()> {
    let mut all = sched_getaffinity(None)?;
    (0..CpuSet::MAX_CPU).for_each(|processor| all.set(processor));
    Ok(sched_setaffinity(None, &all)?)
}
