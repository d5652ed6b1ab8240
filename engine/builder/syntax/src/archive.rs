//! Tells archives from Dockerfiles: clients can send either as the context of a build.

/// Returns whether a file begins like an archive, compressed or not.
pub fn is_archive(begin: &[u8]) -> bool {
    const COMPRESSED: [&[u8]; 4] = [
        b"BZh",
        &[0x1f, 0x8b, 0x08],
        &[0xfd, b'7', b'z', b'X', b'Z', 0],
        &[0x28, 0xb5, 0x2f, 0xfd],
    ];
    COMPRESSED.iter().any(|magic| begin.starts_with(magic))
        || begin.get(257..262) == Some(b"ustar")
        || is_old_tar(begin)
}

/// The format of Unix V7 has no mark, so only the checksum of the header tells it from a text.
fn is_old_tar(begin: &[u8]) -> bool {
    let Some(header) = begin.first_chunk::<512>() else {
        return false;
    };
    let field = &header[148..156];
    let sum = |bytes: &[u8]| bytes.iter().copied().map(u32::from).sum::<u32>();
    let digits = String::from_utf8_lossy(field);
    u32::from_str_radix(digits.trim_matches([' ', '\0']), 8)
        .is_ok_and(|stored| stored == sum(header) - sum(field) + sum(&[b' '; 8]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_archive_without_a_mark_needs_a_correct_checksum() {
        let mut header = [0; 512];
        header[0] = b'a';
        header[148..156].copy_from_slice(b"000541\0 ");
        assert!(is_archive(&header));
        header[0] = b'b';
        assert!(!is_archive(&header));
    }
}
