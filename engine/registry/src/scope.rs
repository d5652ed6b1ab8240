//! Names of repositories in the scopes of tokens, for servers whose URL has a path.
//!
//! Such a server knows a repository under another name than the image's reference has. Harbor, for example, serves
//! `library/app` below `/v2/hub/`, and wants a token for `hub/library/app`.

use crate::endpoint::Endpoint;

/// Returns the name of a repository as it appears in the URLs of a server, after `/v2/`.
pub(crate) fn repository_at(endpoint: &Endpoint, name: &str) -> String {
    let path = format!("{}{}", endpoint.base.path(), endpoint.prefix);
    let project = path.split_once("/v2/").map_or("", |(_, project)| project);
    format!("{project}{name}")
}

/// Returns the scopes to ask for. A proxy may rewrite the path, so the repository's name in the `challenged` scope
/// wins. The actions stay those of the request.
pub(crate) fn at(endpoint: &Endpoint, scopes: &[String], challenged: &str) -> Vec<String> {
    let has_path = !matches!(endpoint.base.path(), "/" | "/v2/");
    match scopes {
        [only] if has_path => vec![renamed(only, challenged).unwrap_or_else(|| only.clone())],
        _ => scopes.to_vec(),
    }
}

/// Returns `None` unless `challenged` names the same repository. Some servers name a mere example.
fn renamed(scope: &str, challenged: &str) -> Option<String> {
    let (own, actions) = parse(scope)?;
    let (name, _) = parse(challenged).filter(|_| !challenged.contains(' '))?;
    let is_same = own.rsplit('/').next() == name.rsplit('/').next();
    is_same.then(|| format!("repository:{name}:{actions}"))
}

fn parse(scope: &str) -> Option<(&str, &str)> {
    scope.strip_prefix("repository:")?.rsplit_once(':')
}
