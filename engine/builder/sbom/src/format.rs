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
    GemfileLock,
    GoMod,
    GoSum,
    NpmLock,
    /// `package.json` of an installed package.
    NpmPackage,
    OsRelease,
    PnpmLock,
    /// `poetry.lock` and `uv.lock`.
    PythonLock,
    /// Metadata of an installed package.
    PythonMetadata,
    PythonRequirements,
    YarnLock,
}

/// Returns the format of a file by its path, which is relative to the root of the image.
pub fn format_of(path: &str) -> Option<Format> {
    let (folder, name) = path.rsplit_once('/').unwrap_or(("", path));
    Some(match name {
        "status" if folder == "var/lib/dpkg" => Format::Dpkg,
        _ if folder == "var/lib/dpkg/status.d" && !name.ends_with(".md5sums") => Format::Dpkg,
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
        "requirements.txt" => Format::PythonRequirements,
        _ => return None,
    })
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
