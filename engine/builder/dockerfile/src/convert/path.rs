//! Paths in containers, joined by their text alone.

/// Removes `.`, `..` and double slashes. The result begins with a slash.
pub(super) fn clean(path: &str) -> String {
    shoal_syntax::glob::clean(&format!("/{path}"))
}

/// Returns the last part of a path.
pub(super) fn name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}

/// Resolves a path from a folder.
pub(super) fn join(folder: &str, path: &str) -> String {
    match path.starts_with('/') {
        true => clean(path),
        false => clean(&format!("{folder}/{path}")),
    }
}

/// Resolves the target of a copy. A slash or a dot at the end stays, because it demands a folder.
pub(super) fn target(folder: &str, path: &str) -> String {
    let mut target = join(folder, path);
    let end = match path {
        "" | "." => "/",
        path if path.ends_with('/') => "/",
        path if path.ends_with("/.") => "/.",
        _ => "",
    };
    if target == "/" {
        target.clear();
        return format!("/{}", end.trim_start_matches('/'));
    }
    target + end
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_resolved_from_a_folder() {
        assert_eq!(join("/a/b", "../c//d/."), "/a/c/d");
        assert_eq!(join("/a", "/b/"), "/b");
        assert_eq!(join("/a", "../../.."), "/");
    }

    #[test]
    fn the_end_of_a_target_says_whether_it_is_a_folder() {
        for (path, expected) in [
            ("b", "/a/b"),
            ("b/", "/a/b/"),
            (".", "/a/"),
            ("./", "/a/"),
            ("", "/a/"),
            ("/q/.", "/q/."),
            ("/", "/"),
        ] {
            assert_eq!(target("/a", path), expected, "{path}");
        }
        assert_eq!(target("/", "."), "/");
    }
}
