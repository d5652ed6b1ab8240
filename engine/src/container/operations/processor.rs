//! Tells whether the processor of this host can run an image, by itself or through an emulator.

use std::path::Path;

use shoal_image::oci::platform::Platform;
use shoal_proto::error::Failure;

use crate::engine::Inner;

/// The kernel lists its emulators here, one in each file.
const EMULATORS: &str = "/proc/sys/fs/binfmt_misc";

/// Returns whether a host needs no emulator for an image.
pub(super) fn runs_natively(host: &Platform, image: &Platform) -> bool {
    // These processors also run programs with 32 bits.
    let runs_too = [("amd64", "386"), ("arm64", "arm")];
    host.fits(image) || runs_too.contains(&(host.go_architecture(), image.go_architecture()))
}

/// See [`Containers::check_processor`](crate::container::Containers::check_processor).
pub(crate) fn check(inner: &Inner, name: &str, is_new_name: bool) -> Result<(), Failure> {
    let image = inner.images.resolve(name)?;
    let host = Platform::host();
    let platform = image.platform();
    if runs_natively(&host, &platform)
        || has_emulator(Path::new(EMULATORS), platform.go_architecture())
    {
        return Ok(());
    }

    let mut is_new = is_new_name;
    let containers = inner.containers.all();
    for container in containers.iter().filter(|one| one.phase().is_running()) {
        let record = container.record();
        // A cross-compiled image may name the platform of its builder.
        if record.image == image.id {
            return Ok(());
        }
        is_new |= record.config.image == name;
    }
    match is_new {
        false => Ok(()),
        true => Err(Failure::invalid(format!(
            "the image {name} is for {platform}, but this node is {host} and has no emulator for it: \
             build the image with --platform {host}"
        ))),
    }
}

/// Returns whether an enabled entry of binfmt_misc takes the programs of an architecture.
fn has_emulator(folder: &Path, architecture: &str) -> bool {
    // A host that has not mounted the folder has registered no emulator.
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let mut texts = entries.filter_map(|entry| std::fs::read_to_string(entry.path()).ok());
    texts.any(|text| emulates(&text, architecture))
}

fn emulates(entry: &str, architecture: &str) -> bool {
    // The field `e_machine`, which begins 14 bytes after the ELF signature.
    let machine = match architecture {
        "386" => "0300",
        "amd64" => "3e00",
        "arm" => "2800",
        "arm64" => "b700",
        "ppc64le" => "1500",
        "riscv64" => "f300",
        "s390x" => "0016",
        // Any emulator may be the right one.
        _ => "",
    };
    let mut lines = entry.lines();
    let header = lines.find_map(|line| line.strip_prefix("magic 7f454c46")?.get(28..));
    entry.starts_with("enabled") && header.is_some_and(|rest| rest.starts_with(machine))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_processor_also_runs_its_programs_with_32_bits() {
        for (host, image, expected) in [
            ("linux/amd64", "linux/x86_64", true),
            ("linux/amd64", "linux/386", true),
            ("linux/arm64", "linux/arm/v7", true),
            ("linux/amd64", "linux/arm64", false),
            ("linux/arm", "linux/arm64", false),
        ] {
            let found = runs_natively(&Platform::parse(host), &Platform::parse(image));
            assert_eq!(found, expected, "{image} on {host}");
        }
    }

    #[test]
    fn an_emulator_counts_for_its_own_architecture_while_it_is_enabled() {
        let folder = tempfile::tempdir().unwrap();
        assert!(!has_emulator(&folder.path().join("missing"), "arm64"));

        let rule = "interpreter /usr/bin/qemu-aarch64\nflags: F\noffset 0\n\
                    magic 7f454c460201010000000000000000000200b700\n";
        std::fs::write(folder.path().join("status"), "enabled\n").unwrap();
        for state in ["enabled", "disabled"] {
            std::fs::write(folder.path().join("qemu"), format!("{state}\n{rule}")).unwrap();
            assert_eq!(has_emulator(folder.path(), "arm64"), state == "enabled");
            assert!(!has_emulator(folder.path(), "s390x"));
        }
    }
}
