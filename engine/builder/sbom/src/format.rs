//! The files that name packages.

/// Format of a file that names packages, or describes the distribution.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Format {
    /// Alpine's list of installed packages.
    Apk,
    CargoLock,
    /// `composer.lock`, and the list of installed packages beside them.
    Composer,
    /// Licences of one of Debian's packages.
    DebianCopyright,
    /// Debian's list of installed packages. Images without a package manager have a file for each package.
    Dpkg,
    /// The files of one of Debian's packages, with or without checksums.
    DpkgFiles,
    GemfileLock,
    GoMod,
    GoSum,
    JavaArchive,
    NpmLock,
    /// `package.json` of an installed package.
    NpmPackage,
    OsRelease,
    PnpmLock,
    /// Any executable file, which may be a Go program.
    Program,
    /// `poetry.lock` and `uv.lock`.
    PythonLock,
    /// Metadata of an installed package.
    PythonMetadata,
    PythonRequirements,
    /// A database that is only detected, with the name of its package manager.
    Unsupported(&'static str),
    YarnLock,
}

impl Format {
    fn is_lock_file(self) -> bool {
        matches!(
            self,
            Self::CargoLock
                | Self::GemfileLock
                | Self::GoMod
                | Self::GoSum
                | Self::NpmLock
                | Self::PnpmLock
                | Self::PythonLock
                | Self::PythonRequirements
                | Self::YarnLock
        )
    }

    /// Returns whether the file tells which files belong to a package.
    pub fn names_owners(self) -> bool {
        matches!(self, Self::Apk | Self::DpkgFiles)
    }
}

/// Returns the format of a file by its path, which is relative to the root of the image.
pub fn format_of(path: &str, is_executable: bool) -> Option<Format> {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    let format = match name {
        "status" if folder == "var/lib/dpkg" => Format::Dpkg,
        _ if folder == "var/lib/dpkg/status.d" && name.ends_with(".md5sums") => Format::DpkgFiles,
        _ if folder == "var/lib/dpkg/status.d" => Format::Dpkg,
        _ if folder == "var/lib/dpkg/info" && name.ends_with(".list") => Format::DpkgFiles,
        "copyright" if folder.starts_with("usr/share/doc/") => Format::DebianCopyright,
        "installed" if matches!(folder, "lib/apk/db" | "usr/lib/apk/db") => Format::Apk,
        "os-release" if matches!(folder, "etc" | "usr/lib") => Format::OsRelease,
        "Cargo.lock" => Format::CargoLock,
        "composer.lock" => Format::Composer,
        "installed.json" if folder.ends_with("vendor/composer") => Format::Composer,
        "Gemfile.lock" => Format::GemfileLock,
        "go.mod" => Format::GoMod,
        "go.sum" => Format::GoSum,
        "package-lock.json" | "npm-shrinkwrap.json" => Format::NpmLock,
        "package.json" if is_npm_package(folder) => Format::NpmPackage,
        "pnpm-lock.yaml" => Format::PnpmLock,
        "yarn.lock" => Format::YarnLock,
        "poetry.lock" | "uv.lock" => Format::PythonLock,
        "METADATA" if folder.ends_with(".dist-info") => Format::PythonMetadata,
        "PKG-INFO" if folder.ends_with(".egg-info") => Format::PythonMetadata,
        _ if name.ends_with(".egg-info") => Format::PythonMetadata,
        "requirements.txt" => Format::PythonRequirements,
        _ if is_java_archive(name) => Format::JavaArchive,
        _ => match unsupported_manager(folder, name) {
            Some(manager) => Format::Unsupported(manager),
            None if is_executable => Format::Program,
            None => return None,
        },
    };
    (!(format.is_lock_file() && is_in_library(folder))).then_some(format)
}

/// Libraries often ship the lock files of their own development, whose packages nobody has installed.
fn is_in_library(folder: &str) -> bool {
    [
        "node_modules/",
        "site-packages/",
        "dist-packages/",
        "pkg/mod/",
        "registry/src/",
    ]
    .iter()
    .any(|part| folder.contains(part))
}

fn unsupported_manager(folder: &str, name: &str) -> Option<&'static str> {
    Some(match (folder, name) {
        (_, "Packages" | "Packages.db" | "rpmdb.sqlite") if folder.ends_with("/rpm") => "RPM",
        ("var/lib/rpmmanifest", _) => "RPM",
        ("var/lib/pacman/local", _) => "pacman",
        ("var/lib/portage", "world") => "Portage",
        ("var/lib/chisel", "manifest.wall") => "Chisel",
        ("usr/lib/opkg" | "var/lib/opkg", "status") => "opkg",
        ("nix/var/nix/db", "db.sqlite") => "Nix",
        (_, "history") if folder.ends_with("conda-meta") => "conda",
        _ if name.ends_with(".deps.json") => "NuGet",
        _ if name.ends_with(".gemspec") && folder.ends_with("/specifications") => "RubyGems",
        _ => return None,
    })
}

pub(crate) fn is_java_archive(path: &str) -> bool {
    const EXTENSIONS: [&str; 5] = ["jar", "war", "ear", "hpi", "jpi"];

    let name = path.rsplit('/').next().unwrap_or(path);
    let Some((_, extension)) = name.rsplit_once('.') else {
        return false;
    };
    // macOS stores the attributes of a file under `._NAME`.
    !name.starts_with("._")
        && EXTENSIONS
            .iter()
            .any(|known| known.eq_ignore_ascii_case(extension))
}

/// Returns whether a folder holds a package that npm, yarn or pnpm has installed, and not a part of one.
fn is_npm_package(folder: &str) -> bool {
    let Some((_, name)) = folder.rsplit_once("node_modules/") else {
        return false;
    };
    match name.split_once('/') {
        None => true,
        Some((scope, name)) => scope.starts_with('@') && !name.contains('/'),
    }
}
