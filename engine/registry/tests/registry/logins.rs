//! Who gets which credentials.

use std::fs::Permissions;
use std::os::unix::fs::PermissionsExt;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::json;
use shoal_registry::{Credentials, PushRequest, RegistryOptions};

use super::node::{Node, layer, messages, options, password};
use super::server::{Reply, Seen, Server};

/// Base64 of `user:pass`.
const BASIC: &str = "Basic dXNlcjpwYXNz";

/// Answers as a registry with a token service of its own. Only `user` and an identity token get a
/// useful token.
fn with_tokens(server: &Server) {
    let realm = format!("http://{}/token", server.address);
    server.on_request(move |seen| {
        if seen.path == "/token" {
            let form = String::from_utf8_lossy(&seen.body).into_owned();
            if seen.header("authorization") == BASIC || form.contains("refresh_token=IDENTITY") {
                let refresh = if seen.query.contains("offline_token") {
                    "IDENTITY"
                } else {
                    ""
                };
                let answer = json!({ "token": "good", "refresh_token": refresh });
                return Some(Reply::new(200, answer.to_string()));
            }
            let is_anonymous = seen.header("authorization").is_empty() && form.is_empty();
            return Some(if is_anonymous {
                Reply::new(200, r#"{"access_token":"poor","expires_in":300}"#)
            } else {
                Reply::new(401, r#"{"details":"incorrect username or password"}"#)
            });
        }
        (seen.header("authorization") != "Bearer good").then(|| {
            let challenge = format!("Bearer realm=\"{realm}\",service=\"here\"");
            Reply::error(401, "UNAUTHORIZED").header("www-authenticate", challenge)
        })
    });
}

fn to_tokens(seen: &[Seen]) -> Vec<&Seen> {
    seen.iter().filter(|seen| seen.path == "/token").collect()
}

#[tokio::test(flavor = "multi_thread")]
async fn passwords_and_identity_tokens_open_private_images() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    with_tokens(&server);
    let name = server.name("app:1");

    let node = Node::new();
    let error = node.pull(&name).await.unwrap_err();
    assert!(error.starts_with("pull access denied"), "{error}");
    let error = node
        .pull_as(&name, password("user", "no"))
        .await
        .unwrap_err();
    assert!(error.contains("incorrect username or password"), "{error}");

    let before = server.seen().len();
    node.pull_as(&name, password("user", "pass")).await.unwrap();
    let seen = server.seen().split_off(before);
    let asked = to_tokens(&seen);
    assert_eq!(asked.len(), 1, "the token is kept");
    assert!(asked[0].query.contains("scope=repository%3Aapp%3Apull"));

    let identity = Credentials {
        identitytoken: "IDENTITY".to_owned(),
        ..Credentials::default()
    };
    Node::new().pull_as(&name, identity).await.unwrap();
    let elsewhere = Credentials {
        serveraddress: "https://other.test".to_owned(),
        ..password("user", "pass")
    };
    let error = Node::new().pull_as(&name, elsewhere).await.unwrap_err();
    assert!(error.starts_with("pull access denied"), "{error}");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_says_whether_the_password_is_right() {
    let server = Server::start().await;
    with_tokens(&server);
    let node = Node::new();
    let login = async |user: &str, secret: &str| {
        let credentials = Credentials {
            serveraddress: format!("http://{}/v2/", server.address),
            ..password(user, secret)
        };
        node.registry.login(credentials).await
    };
    let right = login("user", "pass").await.unwrap();
    assert_eq!(
        (right.status.as_str(), right.identity_token.as_str()),
        ("Login Succeeded", "IDENTITY")
    );
    assert!(login("user", "no").await.is_err());

    server.on_request(|seen| {
        (seen.header("authorization") != BASIC).then(|| {
            Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic realm=\"x\"")
        })
    });
    assert_eq!(login("user", "pass").await.unwrap().identity_token, "");
    assert!(login("user", "no").await.is_err());

    // This registry also serves clients without a password.
    server.on_request(|seen| {
        let is_wrong = !["", BASIC].contains(&seen.header("authorization"));
        is_wrong.then(|| Reply::error(401, "UNAUTHORIZED"))
    });
    assert!(login("user", "pass").await.is_ok());
    assert!(login("user", "no").await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn other_servers_never_see_credentials() {
    let server = Server::start().await;
    let store = Server::start().await;
    let one = layer("a", b"1");
    let digest = one.digest();
    server.image("app", "1", "amd64", std::slice::from_ref(&one));
    store.blob(one.packed);
    let elsewhere = store.address.clone();
    server.on_request(move |seen| {
        if seen.header("authorization") != BASIC {
            return Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic"));
        }
        seen.gets(&digest).then(|| {
            Reply::new(307, "").header("location", format!("http://{elsewhere}{}", seen.path))
        })
    });
    let node = Node::new();
    node.pull_as(&server.name("app:1"), password("user", "pass"))
        .await
        .unwrap();
    let seen = store.seen();
    assert!(!seen.is_empty());
    assert!(
        seen.iter()
            .all(|seen| seen.header("authorization").is_empty())
    );
}

/// A storage server that asks for a login must not learn the password through a token service of its
/// own.
#[tokio::test(flavor = "multi_thread")]
async fn only_the_registry_names_a_token_service() {
    let server = Server::start().await;
    let store = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let realm = format!("Bearer realm=\"http://{}/token\"", store.address);
    store.on_request(move |_| {
        Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", realm.clone()))
    });
    let elsewhere = store.address.clone();
    server.on_request(move |seen| {
        let place = format!("http://{elsewhere}{}", seen.path);
        let is_blob = seen.path.contains("/blobs/");
        is_blob.then(|| Reply::new(307, "").header("location", place))
    });
    let pull = Node::new();
    let name = server.name("app:1");
    assert!(pull.pull_as(&name, password("user", "pass")).await.is_err());
    let seen = store.seen();
    assert!(!seen.is_empty() && to_tokens(&seen).is_empty());
    assert!(
        seen.iter()
            .all(|seen| seen.header("authorization").is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn mirrors_get_no_credentials_and_may_fail() {
    let bad = Server::start().await;
    let good = Server::start().await;
    good.image("library/app", "1", "amd64", &[layer("a", b"1")]);
    bad.on_request(|_| Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic")));
    let node = Node::with(RegistryOptions {
        mirrors: [&bad, &good]
            .map(|server| format!("http://{}/", server.address))
            .to_vec(),
        ..options()
    });
    // The registry itself, Docker Hub, is not reached, because a mirror has the image.
    node.pull_as("app:1", password("user", "pass"))
        .await
        .unwrap();
    for server in [&bad, &good] {
        let seen = server.seen();
        assert!(!seen.is_empty());
        assert!(
            seen.iter()
                .all(|seen| seen.header("authorization").is_empty())
        );
    }
    assert_eq!(node.images.inspect("app:1").unwrap().repo_tags, ["app:1"]);
}

#[tokio::test(flavor = "multi_thread")]
async fn every_registry_can_have_mirrors_with_their_own_credentials() {
    let [registry, busy, mirror] = [
        Server::start().await,
        Server::start().await,
        Server::start().await,
    ];
    busy.on_request(|_| Some(Reply::error(429, "TOOMANYREQUESTS").header("retry-after", 100)));
    mirror.image("team/app", "1", "amd64", &[layer("a", b"1")]);
    let hosts = format!(
        "[host.\"http://{}\"]\n[host.\"http://{}\".header]\nauthorization = \"Basic own\"\n",
        busy.address, mirror.address
    );
    let (node, _folder) = node_with_hosts(&registry.address, &hosts);
    let name = registry.name("team/app:1");
    node.pull_as(&name, password("user", "pass")).await.unwrap();

    assert!(registry.seen().iter().all(|seen| seen.path == "/v2/"));
    assert!(!busy.seen().is_empty());
    let namespace = format!("ns={}", registry.address.replace(':', "%3A"));
    for seen in mirror.seen() {
        assert_eq!(seen.header("authorization"), "Basic own");
        assert_eq!(seen.query, namespace);
    }

    // A service gets the digest of the image that a pull would bring.
    let ask = &node.registry;
    let found = ask.distribution(&name, Credentials::default()).await;
    let digest = ask.digest_of(&name, Credentials::default()).await;
    assert_eq!(digest.unwrap(), Some(found.unwrap().descriptor.digest));
    assert!(registry.seen().iter().all(|seen| seen.path == "/v2/"));
    let origin = ask.distribution_at_origin(&name, Credentials::default());
    assert!(origin.await.is_err(), "only the mirror has the image");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_exchanges_its_own_password_for_a_token() {
    let registry = Server::start().await;
    let mirror = Server::start().await;
    mirror.image("app", "1", "amd64", &[layer("a", b"1")]);
    with_tokens(&mirror);
    let address = &mirror.address;
    let hosts = format!("[host.\"http://{address}\".header]\nauthorization = \"{BASIC}\"\n");
    let (node, _folder) = node_with_hosts(&registry.address, &hosts);
    let name = registry.name("app:1");
    node.pull_as(&name, password("other", "secret"))
        .await
        .unwrap();
    for seen in mirror.seen() {
        assert!([BASIC, "Bearer good"].contains(&seen.header("authorization")));
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_with_a_path_gets_tokens_for_its_own_name_of_the_repository() {
    for (challenged, expected) in [
        ("", "hub%2Fapp"),
        ("repository:hub/app:pull", "hub%2Fapp"),
        ("repository:user/image:pull", "hub%2Fapp"),
        ("repository:rewritten/app:pull,push", "rewritten%2Fapp"),
    ] {
        let registry = Server::start().await;
        let mirror = Server::start().await;
        mirror.image("hub/app", "1", "amd64", &[layer("a", b"1")]);
        let challenge = format!("Bearer realm=\"/token\",scope=\"{challenged}\"");
        mirror.on_request(
            move |seen| match (&*seen.path, seen.header("authorization")) {
                ("/token", _) => Some(Reply::new(200, r#"{"token":"good"}"#)),
                (_, "Bearer good") => None,
                _ => Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", &challenge)),
            },
        );
        let hosts = format!(
            "[host.'http://{}/v2/hub']\noverride_path = true",
            mirror.address
        );
        let (node, _folder) = node_with_hosts(&registry.address, &hosts);
        node.pull(&registry.name("app:1")).await.unwrap();

        let seen = mirror.seen();
        let pairs = to_tokens(&seen)[0].query.split('&');
        let scopes = Vec::from_iter(pairs.filter_map(|pair| pair.strip_prefix("scope=")));
        assert_eq!(scopes, [format!("repository%3A{expected}%3Apull")]);
    }
}

/// Returns a node with this `hosts.toml` for a registry, and the folder that has the file.
fn node_with_hosts(registry: &str, hosts: &str) -> (Node, tempfile::TempDir) {
    let folder = tempfile::tempdir().unwrap();
    let own = folder.path().join(registry);
    std::fs::create_dir(&own).unwrap();
    std::fs::write(own.join("hosts.toml"), hosts).unwrap();
    let node = Node::with(RegistryOptions {
        certificates: vec![folder.path().to_owned()],
        ..options()
    });
    (node, folder)
}

#[tokio::test(flavor = "multi_thread")]
async fn a_mirror_that_may_not_resolve_sends_only_layers() {
    let [registry, mirror] = [Server::start().await, Server::start().await];
    let layers = [layer("a", b"right")];
    registry.image("app", "1", "amd64", &layers);
    mirror.image("app", "2", "amd64", &layers);
    mirror.image("app", "1", "amd64", &[layer("a", b"wrong")]);
    let hosts = format!(
        "[host.'http://{}']\ncapabilities = ['pull']",
        mirror.address
    );
    let (node, _folder) = node_with_hosts(&registry.address, &hosts);
    let name = registry.name("app:1");
    node.pull(&name).await.unwrap();
    node.registry
        .digest_of(&name, Credentials::default())
        .await
        .unwrap();

    let seen = mirror.seen();
    assert!(!seen.is_empty() && seen.iter().all(|seen| seen.gets(&layers[0].digest())));
    assert!(
        !registry
            .seen()
            .iter()
            .any(|seen| seen.gets(&layers[0].digest()))
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn the_registry_gets_the_login_as_its_own_mirror() {
    let registry = Server::start().await;
    registry.image("app", "1", "amd64", &[layer("a", b"1")]);
    registry.on_request(|seen| {
        let is_let_in = seen.header("x-team") == "a" && !seen.header("authorization").is_empty();
        (!is_let_in)
            .then(|| Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic realm=a"))
    });
    let url = format!("http://{}", registry.address);
    let hosts = format!(
        "server = '{url}'\n[host.'{url}']\ncapabilities = ['pull', 'resolve']\nheader.x-team = 'a'"
    );
    let (node, _folder) = node_with_hosts(&registry.address, &hosts);
    node.pull_as(&registry.name("app:1"), password("user", "pass"))
        .await
        .unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn servers_of_a_registry_can_have_paths() {
    for (path, more, asked) in [
        ("/art", "", "/art/v2/app/"),
        ("/art/v2/", "", "/art/v2/app/"),
        ("/v2/proxy", "override_path = true", "/v2/proxy/app/"),
    ] {
        let [registry, server, mirror] = [
            Server::start().await,
            Server::start().await,
            Server::start().await,
        ];
        server.image("other/app", "1", "amd64", &[layer("a", b"1")]);
        let hosts = format!(
            "server = 'http://{}/v2/other'\noverride_path = true\n[host.'http://{}{path}']\n{more}",
            server.address, mirror.address
        );
        let (node, _folder) = node_with_hosts(&registry.address, &hosts);
        let name = registry.name("app:1");
        node.pull(&name).await.unwrap();
        assert!(mirror.seen()[0].path.starts_with(asked), "{path}");
        assert!(registry.seen().is_empty());

        // The other server gets neither the login nor pushes.
        server.on_request(|_| {
            Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic realm=a"))
        });
        assert!(node.pull_as(&name, password("user", "pass")).await.is_err());
        assert!(
            server
                .seen()
                .iter()
                .all(|seen| seen.header("authorization").is_empty())
        );
        node.push(&name).await.unwrap();
        assert!(registry.stored("app", "1").is_some());
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn refusals_without_end_are_given_up() {
    let server = Server::start().await;
    let count = Arc::new(Mutex::new(0));
    let counted = Arc::clone(&count);
    let realm = format!("http://{}/token", server.address);
    server.on_request(move |seen| {
        *counted.lock() += 1;
        if seen.path == "/token" {
            return Some(Reply::new(200, r#"{"token":"t"}"#));
        }
        let challenge = format!("Bearer realm=\"{realm}\"");
        Some(Reply::error(401, "UNAUTHORIZED").header("www-authenticate", challenge))
    });
    let error = Node::new().pull(&server.name("app:1")).await.unwrap_err();
    assert!(error.starts_with("pull access denied"), "{error}");
    assert!(*count.lock() < 20);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_program_on_the_node_can_know_the_credentials() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    with_tokens(&server);
    let name = server.name("app:1");
    let folder = tempfile::tempdir().unwrap();
    let program = folder.path().join("helper");
    let write = |script: &str| {
        std::fs::write(&program, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&program, Permissions::from_mode(0o755)).unwrap();
    };
    let helpers = [(server.address.to_string(), program.display().to_string())];
    let options = RegistryOptions {
        credential_helpers: helpers.into(),
        ..options()
    };
    let node = Node::with(options);
    assert!(node.registry.has_helper(&name) && !node.registry.has_helper("app:1"));

    write("echo no session; exit 1");
    let error = node.pull(&name).await.unwrap_err();
    assert!(
        error.contains("no credentials were sent") && error.contains("no session"),
        "{error}"
    );
    // The helper gets the address of the registry.
    let answer = r#"{"ServerURL":"x","Username":"user","Secret":"pass"}"#;
    write(&format!(
        "read -r address; [ \"$address\" = {} ] && echo '{answer}'",
        server.address
    ));
    node.pull(&name).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_may_hide_its_repositories_from_strangers() {
    let server = Server::start().await;
    server.image(
        "app",
        "1",
        "amd64",
        &["a", "b", "c"].map(|path| layer(path, b"1")),
    );
    server.on_request(|seen| {
        (seen.header("authorization") != BASIC).then(|| match seen.path.as_str() {
            "/v2/" => Reply::error(401, "UNAUTHORIZED").header("www-authenticate", "Basic"),
            _ => Reply::error(404, "NAME_UNKNOWN"),
        })
    });
    let name = server.name("app:1");
    assert!(Node::new().pull(&name).await.is_err());
    let login = password("user", "pass");
    let node = Node::new();
    node.pull_as(&name, login.clone()).await.unwrap();

    // A push asks for all layers at once.
    let request = PushRequest {
        name,
        credentials: login,
        ..PushRequest::default()
    };
    messages(node.registry.push(request).await).await.unwrap();
    assert!(server.seen().iter().all(|seen| seen.method != "POST"));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_login_with_a_revoked_password_fails() {
    let server = Server::start().await;
    with_tokens(&server);
    let node = Node::new();
    let login = Credentials {
        serveraddress: server.address.to_string(),
        ..password("user", "pass")
    };
    node.registry.login(login.clone()).await.unwrap();

    // The token of the first login stays valid.
    let challenge = format!("Bearer realm=\"http://{}/token\"", server.address);
    server.on_request(move |seen| {
        (seen.header("authorization") != "Bearer good")
            .then(|| Reply::error(401, "UNAUTHORIZED").header("www-authenticate", &challenge))
    });
    assert!(node.registry.login(login).await.is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_of_blobs_is_not_blamed_on_the_login() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    server.on_request(|seen| seen.path.contains("/blobs/").then(|| Reply::new(403, "")));
    let error = Node::new().pull(&server.name("app:1")).await.unwrap_err();
    assert!(
        error.starts_with("error pulling image configuration"),
        "{error}"
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_registry_may_have_moved_to_another_server() {
    let former = Server::start().await;
    let present = Server::start().await;
    present.image("app", "1", "amd64", &[layer("a", b"1")]);
    with_tokens(&present);
    let address = present.address.clone();
    former.on_request(move |seen| {
        Some(Reply::new(307, "").header("location", format!("http://{address}{}", seen.path)))
    });
    let name = former.name("app:1");
    let node = Node::new();
    node.pull_as(&name, password("user", "pass")).await.unwrap();
    let request = PushRequest {
        name,
        credentials: password("user", "pass"),
        ..PushRequest::default()
    };
    messages(node.registry.push(request).await).await.unwrap();
    assert!(
        former
            .seen()
            .iter()
            .all(|seen| seen.header("authorization").is_empty())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_refusal_may_lack_its_challenge_and_a_token_its_end() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    server.on_request(|seen| {
        (seen.header("authorization") != "Bearer good").then(|| match seen.path.as_str() {
            "/token" => Reply::new(200, r#"{"token": "good", "expires_in": -1}"#),
            "/v2/" => Reply::new(401, "").header("www-authenticate", "Bearer realm=\"/token\""),
            _ => Reply::new(401, ""),
        })
    });
    Node::new().pull(&server.name("app:1")).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn the_password_of_a_mirror_follows_no_redirect() {
    let registry = Server::start().await;
    let mirror = Server::start().await;
    with_tokens(&registry);
    let address = registry.address.clone();
    mirror.on_request(move |seen| {
        Some(Reply::new(307, "").header("location", format!("http://{address}{}", seen.path)))
    });
    let address = &mirror.address;
    let hosts = format!("[host.\"http://{address}\".header]\nauthorization = \"{BASIC}\"\n");
    let (node, _folder) = node_with_hosts(&registry.address, &hosts);
    assert!(node.pull(&registry.name("app:1")).await.is_err());
    assert!(!mirror.seen().is_empty());
    assert!(
        registry
            .seen()
            .iter()
            .all(|seen| seen.header("authorization") != BASIC)
    );
}
