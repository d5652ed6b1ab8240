//! Names of processor architectures.
//!
//! Images, the Docker API and placement constraints use Go's names (`amd64`). The kernel, Rust and
//! Debian have their own (`x86_64`). This table is the only place that translates them.

/// Returns Go's name of an architecture, given any common spelling in lower case. A name that is
/// not in the table is returned as it is.
pub fn go_architecture(name: &str) -> &str {
    match name {
        "x86_64" | "x86-64" => "amd64",
        "x86" | "i386" | "i686" => "386",
        "aarch64" => "arm64",
        "armel" | "armhf" | "armv7l" => "arm",
        // Rust uses this name for both byte orders. Images exist only for little-endian machines.
        "powerpc64" => "ppc64le",
        other => other,
    }
}

/// Go's name of the architecture that this program was built for.
pub fn host_architecture() -> &'static str {
    go_architecture(std::env::consts::ARCH)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spellings_of_kernel_and_debian_become_those_of_go() {
        let pairs = [
            ("x86_64", "amd64"),
            ("aarch64", "arm64"),
            ("armv7l", "arm"),
            ("i386", "386"),
            ("riscv64", "riscv64"),
            ("amd64", "amd64"),
        ];
        for (given, expected) in pairs {
            assert_eq!(go_architecture(given), expected, "{given}");
        }
    }
}
