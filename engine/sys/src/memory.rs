//! Reduces the memory use of this process.

#![expect(unsafe_code, reason = "system calls that no safe wrapper covers")]

use std::ffi::{c_int, c_void};
use std::io;

/// Releases the free pages inside the heap. By itself, glibc releases only those at its end.
pub fn release_heap() {
    #[cfg(target_env = "gnu")]
    // SAFETY: the call takes the locks of the heap, and leaves allocated memory as it is.
    unsafe {
        libc::malloc_trim(0);
    }
}

/// Releases the memory pages that hold code and constants of the program and its libraries.
///
/// When the process needs a released page again, the kernel takes the page from the page cache. A
/// process that sleeps most of the time needs only a few pages. If releasing one library fails, the
/// others are still released, and the last error is returned.
pub fn release_program() -> io::Result<()> {
    let mut result = Ok(());
    // SAFETY: `dl_iterate_phdr` calls the callback with the pointer given here, before it returns.
    // The callback does not unwind.
    unsafe { libc::dl_iterate_phdr(Some(release_object), (&raw mut result).cast()) };
    result
}

/// Releases the read-only segments of one object: the program or a library. Nothing writes to these
/// segments, so the kernel can read their pages from the file again.
unsafe extern "C" fn release_object(
    info: *mut libc::dl_phdr_info,
    _size: usize,
    result: *mut c_void,
) -> c_int {
    // SAFETY: `dl_iterate_phdr` passes a valid object and the pointer that `release_program` gave
    // it.
    let (info, result) = unsafe { (&*info, &mut *result.cast::<io::Result<()>>()) };
    // SAFETY: the name is either null or a C string.
    let is_virtual = !info.dlpi_name.is_null()
        && unsafe { std::ffi::CStr::from_ptr(info.dlpi_name) }
            .to_bytes()
            .starts_with(b"linux-");

    if is_virtual {
        return 0;
    }

    // SAFETY: `dlpi_phdr` points to `dlpi_phnum` headers.
    let headers =
        unsafe { std::slice::from_raw_parts(info.dlpi_phdr, usize::from(info.dlpi_phnum)) };
    for header in headers
        .iter()
        .filter(|header| header.p_type == libc::PT_LOAD && header.p_flags & libc::PF_W == 0)
    {
        if let Err(error) = release(info.dlpi_addr, header) {
            *result = Err(error);
        }
    }

    0
}

fn release(base: u64, segment: &libc::Elf64_Phdr) -> io::Result<()> {
    let page = rustix::param::page_size() as u64;
    let begin = (base + segment.p_vaddr) / page * page;
    let length = base + segment.p_vaddr + segment.p_memsz - begin;
    // SAFETY: these pages belong to a private mapping of a file and were never changed, because
    // relocations affect writable segments only. The next access reads the same bytes from the
    // file.
    match unsafe { libc::madvise(begin as *mut c_void, length as usize, libc::MADV_DONTNEED) } {
        0 => Ok(()),
        _ => Err(io::Error::last_os_error()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A constant, which the compiler places in a read-only segment.
    static TABLE: [u8; 1 << 16] = [7; 1 << 16];

    fn resident_of_files() -> u64 {
        let status = std::fs::read_to_string("/proc/self/status").unwrap();
        let line = status
            .lines()
            .find(|line| line.starts_with("RssFile:"))
            .unwrap();

        line.split_whitespace().nth(1).unwrap().parse().unwrap()
    }

    #[test]
    fn the_program_runs_on_with_fewer_pages() {
        let touched: u64 = TABLE
            .iter()
            .step_by(4096)
            .map(|byte| u64::from(std::hint::black_box(*byte)))
            .sum();

        let before = resident_of_files();
        release_program().unwrap();
        let after = resident_of_files();
        assert!(after < before, "{after} KiB, before {before} KiB");
        assert_eq!(
            touched,
            TABLE
                .iter()
                .step_by(4096)
                .map(|byte| u64::from(std::hint::black_box(*byte)))
                .sum()
        );
    }
}
