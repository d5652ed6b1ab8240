//! The git repository of the build context. The daemon writes it into the provenance of the image.

use std::path::Path;
use std::process::Stdio;

use tokio::process::Command;

use super::settings::Options;

/// Returns options that name the repository, its commit, and the places of the folders in it. `folders` are paths by
/// their names, of which the first one decides. Returns no options outside of a repository, or without git.
pub(super) async fn options(folders: &[(&str, &Path)]) -> Options {
    let mut options = Options::new();
    let Some((_, context)) = folders.first() else {
        return options;
    };
    let Ok(context) = context.canonicalize() else {
        return options;
    };
    // Most contexts of tests and scripts lie in no repository, and need no program to find out.
    if !context
        .ancestors()
        .any(|folder| folder.join(".git").exists())
    {
        return options;
    }
    let Some(found) = git(&context, &["rev-parse", "--show-toplevel", "HEAD"]).await else {
        return options;
    };
    let Some((top, revision)) = found.split_once('\n') else {
        return options;
    };

    options.insert("vcs:revision".to_owned(), revision.to_owned());
    let source = git(&context, &["remote", "get-url", "origin"]).await;
    options.extend(source.map(|url| ("vcs:source".to_owned(), without_credentials(&url))));
    for (name, folder) in folders {
        let folder = folder.canonicalize().unwrap_or_default();
        if let Ok(place) = folder.strip_prefix(top) {
            let place = match place.to_string_lossy() {
                place if place.is_empty() => ".".to_owned(),
                place => place.into_owned(),
            };
            options.insert(format!("vcs:localdir:{name}"), place);
        }
    }
    options
}

/// Returns the output of git, or `None` if it fails. Nobody needs the reason, because builds work without.
async fn git(folder: &Path, arguments: &[&str]) -> Option<String> {
    let output = Command::new("git")
        .arg("-C")
        .arg(folder)
        .args(arguments)
        .stdin(Stdio::null())
        .output()
        .await
        .ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    let is_done = output.status.success();
    is_done.then(|| text.trim().to_owned())
}

/// Removes the user and the password from a URL.
fn without_credentials(url: &str) -> String {
    let Some((scheme, rest)) = url.split_once("://") else {
        return url.to_owned();
    };
    let end = rest.find('/').unwrap_or(rest.len());
    let (host, path) = rest.split_at(end);
    match host.rsplit_once('@') {
        Some((_, host)) if scheme != "ssh" => format!("{scheme}://{host}{path}"),
        _ => url.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn passwords_are_left_out() {
        for (url, shown) in [
            ("https://me:pass@git.example/a@b", "https://git.example/a@b"),
            ("https://git.example/a", "https://git.example/a"),
            ("ssh://git@git.example/a", "ssh://git@git.example/a"),
            ("git@git.example:a", "git@git.example:a"),
        ] {
            assert_eq!(without_credentials(url), shown);
        }
    }

    #[tokio::test]
    async fn a_repository_is_named_with_its_commit() {
        let folder = tempfile::tempdir().unwrap();
        let top = folder.path();
        assert!(options(&[("context", top)]).await.is_empty());

        let app = top.join("app");
        std::fs::create_dir(&app).unwrap();
        let run = async |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            git(top, &words).await.unwrap()
        };
        run("init -q").await;
        run("remote add origin https://me:pass@git.example/web.git").await;
        // Without a commit, there is nothing to name.
        assert!(options(&[("context", top)]).await.is_empty());
        run("-c user.name=a -c user.email=a@b commit -q --allow-empty -m first").await;

        let found = options(&[("context", app.as_path()), ("dockerfile", top)]).await;
        assert_eq!(found["vcs:source"], "https://git.example/web.git");
        assert_eq!(found["vcs:revision"], run("rev-parse HEAD").await);
        assert_eq!(found["vcs:localdir:context"], "app");
        assert_eq!(found["vcs:localdir:dockerfile"], ".");
    }
}
