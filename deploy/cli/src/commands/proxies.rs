//! The proxies of the client's configuration file, which containers and builds get as variables.

use serde_json::Value;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::{Look as _, set};

/// Names in the configuration file, and their variables.
const PROXIES: [(&str, &str); 5] = [
    ("httpProxy", "HTTP_PROXY"),
    ("httpsProxy", "HTTPS_PROXY"),
    ("ftpProxy", "FTP_PROXY"),
    ("noProxy", "NO_PROXY"),
    ("allProxy", "ALL_PROXY"),
];

/// Returns the variables with their values, in upper and lower case: some programs read only one form.
pub(crate) fn variables(context: &Context) -> anyhow::Result<Vec<(String, String)>> {
    let host = context.client.endpoint().to_string();
    let mut variables = Vec::new();
    for (name, value) in context.logins.proxies(&host)? {
        let known = PROXIES
            .iter()
            .find(|(known, _)| known.eq_ignore_ascii_case(&name));
        if let Some((_, variable)) = known.filter(|_| !value.is_empty()) {
            variables.push(((*variable).to_owned(), value.clone()));
            variables.push((variable.to_lowercase(), value));
        }
    }
    Ok(variables)
}

/// Adds the variables to the request for a container, except those that it sets itcontext.
pub(crate) fn add(context: &Context, body: &mut Value) {
    let mut environment = body.texts("Env");
    // A container from a local image must start even if the configuration file is broken.
    for (name, value) in variables(context).unwrap_or_default() {
        let is_own = |entry: &String| entry.split('=').next() == Some(&name);
        if !environment.iter().any(is_own) {
            environment.push(format!("{name}={value}"));
        }
    }
    set(body, "Env", environment);
}
