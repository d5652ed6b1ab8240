//! Images that nodes load from each other.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use futures::future::BoxFuture;
use rustls::server::WebPkiClientVerifier;
use rustls::{ClientConfig, RootCertStore};
use shoal_image::ImportRequest;
use shoal_registry::{Peer, PeerGuard, PullRequest};
use tokio::net::TcpListener;

use super::node::{Node, layer, messages, noise, tar};
use super::server::{Reply, Server, part};
use super::tls::{Authority, acceptor};

/// Managers of the cluster, for the node that sends images.
#[derive(Debug)]
enum Managers {
    /// They let other nodes load every image.
    Generous,
    /// They let other nodes load only the image that tasks call so. The first question gets no answer.
    Strict(&'static str, AtomicUsize),
}

impl PeerGuard for Managers {
    fn allows(&self, names: Vec<String>) -> BoxFuture<'_, Option<bool>> {
        let answer = match self {
            Self::Generous => Some(true),
            Self::Strict(name, questions) => {
                let is_first = questions.fetch_add(1, Ordering::Relaxed) == 0;
                (!is_first).then(|| names.iter().any(|known| known == name))
            }
        };
        Box::pin(std::future::ready(answer))
    }
}

/// Serves the images of a node to other nodes. Returns what they need to ask this node.
pub(super) async fn serve(node: &Node) -> Peer {
    serve_with(node, Managers::Generous).await
}

async fn serve_with(node: &Node, managers: Managers) -> Peer {
    let managers = Arc::new(managers);
    let authority = Authority::new();
    let (certificate, key) = authority.issue("127.0.0.1");
    let tls = acceptor(WebPkiClientVerifier::no_client_auth(), &certificate, &key);
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let registry = node.registry.clone();
    tokio::spawn(async move {
        while let Ok((stream, _)) = listener.accept().await {
            let (tls, registry) = (tls.clone(), registry.clone());
            let managers = Arc::clone(&managers) as Arc<dyn PeerGuard>;
            tokio::spawn(async move {
                if let Ok(stream) = tls.accept(stream).await {
                    registry.serve_peer(stream, managers).await;
                }
            });
        }
    });

    peer_at(address, &authority)
}

/// Returns a node whose certificate comes from this authority.
fn peer_at(address: std::net::SocketAddr, authority: &Authority) -> Peer {
    let mut roots = RootCertStore::empty();
    roots.add(authority.0.der().clone()).unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    Peer {
        address,
        tls: Arc::new(tls),
        at_once: false,
    }
}

pub(super) async fn pull(node: &Node, name: &str, peers: Vec<Peer>) -> Result<(), String> {
    let request = PullRequest {
        name: name.to_owned(),
        peers,
        ..PullRequest::default()
    };
    messages(node.registry.pull(request).await).await.map(drop)
}

pub(super) async fn import(node: &Node, name: &str) {
    let files = tar(&[("a", &noise(1, 300_000)), ("b", b"text")]);
    let source = Box::pin(futures::stream::iter([Ok(files.into())]));
    let request = ImportRequest {
        repository: name.trim_end_matches(":1").to_owned(),
        tag: "1".to_owned(),
        ..ImportRequest::default()
    };
    node.images.import(source, request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_image_that_no_registry_has_comes_from_another_node() {
    let source = Node::new();
    import(&source, "nowhere.test/app:1").await;
    let id = source.images.resolve("nowhere.test/app:1").unwrap().id;
    let peer = serve(&source).await;

    let node = Node::new();
    let name = "nowhere.test/app:1";
    let refused = pull(&node, name, vec![peer.clone()]).await.unwrap_err();
    assert!(refused.contains("does not offer"), "{refused}");
    assert!(!source.registry.offer("nowhere.test/other:1"));
    assert!(source.registry.offer(name));
    pull(&node, name, vec![peer]).await.unwrap();
    assert_eq!(node.images.resolve(name).unwrap().id, id);

    // The next node gets the same manifest from this one.
    let next = Node::new();
    assert!(node.registry.offer(name));
    let peer = serve(&node).await;
    pull(&next, name, vec![peer]).await.unwrap();
    let digests = |node: &Node| node.images.inspect(name).unwrap().repo_digests;
    assert_eq!(digests(&next), digests(&node));
    assert_eq!(digests(&next).len(), 1);
}

#[tokio::test(flavor = "multi_thread")]
async fn requests_and_answers_in_a_newer_format_are_refused() {
    let peer = serve(&Node::new()).await;
    let client = reqwest::Client::builder().tls_backend_preconfigured((*peer.tls).clone());
    let request = client.no_proxy().build().unwrap();
    let request = request.get(format!("https://{}/v2/", peer.address));
    let answer = request.header("shoal-format", "99").send().await.unwrap();
    assert_eq!(answer.headers()["shoal-format"], "1");
    let refused = answer.text().await.unwrap();
    assert!(refused.contains("format 99"), "{refused}");

    let authority = Authority::new();
    let (certificate, key) = authority.issue("127.0.0.1");
    let tls = acceptor(WebPkiClientVerifier::no_client_auth(), &certificate, &key);
    let newer = Server::with_tls("127.0.0.1", Some(tls)).await;
    newer.on_request(|_| Some(Reply::new(200, "{}").header("shoal-format", 99)));
    let peer = peer_at(newer.address.parse().unwrap(), &authority);
    let refused = pull(&Node::new(), "nowhere.test/app:1", vec![peer]).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("format 99"), "{refused}");
    assert_eq!(newer.seen()[0].header("shoal-format"), "1");
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_loads_only_the_images_that_managers_allow() {
    let source = Node::new();
    for name in ["nowhere.test/app:1", "nowhere.test/other:1"] {
        import(&source, name).await;
    }
    assert!(source.registry.offer("nowhere.test/app:1"));
    assert!(source.registry.offer("nowhere.test/other:1"));
    let managers = Managers::Strict("nowhere.test/app:1", AtomicUsize::new(0));
    let peer = serve_with(&source, managers).await;

    let node = Node::new();
    pull(&node, "nowhere.test/app:1", vec![peer.clone()])
        .await
        .unwrap();
    let refused = pull(&node, "nowhere.test/other:1", vec![peer]).await;
    let refused = refused.unwrap_err();
    assert!(refused.contains("without a task"), "{refused}");
    assert!(node.images.resolve("nowhere.test/other:1").is_err());
}

#[tokio::test(flavor = "multi_thread")]
async fn a_service_can_name_an_own_image_by_its_digest() {
    let nodes = [Node::new(), Node::new()];
    let name = "nowhere.test/app:1";
    import(&nodes[0], name).await;
    let described = nodes[0].registry.describe_own(name).await.unwrap();
    let exact = format!("{name}@{}", described.descriptor.digest);
    assert!(nodes[0].registry.offer(&exact));

    // The other node has another image of the same name.
    assert!(!nodes[1].registry.recognise(&exact).await);
    import(&nodes[1], name).await;
    let peer = serve(&nodes[0]).await;
    pull(&nodes[1], &exact, vec![peer]).await.unwrap();
    let id = |node: &Node| node.images.resolve(&exact).unwrap().id;
    assert_eq!(id(&nodes[0]), id(&nodes[1]));
}

#[tokio::test(flavor = "multi_thread")]
async fn the_digest_of_an_own_image_outlasts_its_tag() {
    let nodes = [Node::new(), Node::new()];
    let name = "nowhere.test/app:1";
    import(&nodes[0], name).await;
    let old = nodes[0].images.resolve(name).unwrap().id;
    let described = nodes[0].registry.describe_own(name).await.unwrap();
    let exact = format!("{name}@{}", described.descriptor.digest);
    import(&nodes[0], name).await;
    assert_ne!(nodes[0].images.resolve(name).unwrap().id, old);

    assert!(nodes[0].registry.offer(&exact));
    let peer = serve(&nodes[0]).await;
    pull(&nodes[1], &exact, vec![peer]).await.unwrap();
    for node in &nodes {
        assert_eq!(node.images.resolve(&exact).unwrap().id, old);
    }

    nodes[0]
        .images
        .tag(&exact, "nowhere.test/app", "1")
        .await
        .unwrap();
    assert!(
        nodes[0]
            .images
            .is_own(&shoal_image::reference::Reference::parse(name).unwrap())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn an_own_name_of_a_pulled_image_leaves_its_other_names_to_the_registry() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let name = server.name("app:1");
    let node = Node::new();
    node.pull(&name).await.unwrap();
    node.images
        .tag(&name, "nowhere.test/alias", "1")
        .await
        .unwrap();
    node.registry
        .describe_own("nowhere.test/alias:1")
        .await
        .unwrap();
    assert!(
        !node
            .images
            .is_own(&shoal_image::reference::Reference::parse(&name).unwrap())
    );
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_passes_an_image_on_while_it_arrives() {
    let server = Server::start().await;
    let layers = [layer("a", &noise(1, 2_000_000)), layer("b", b"2")];
    let large = layers[0].digest();
    server.image("app", "1", "amd64", &layers);
    let mut is_first = true;
    server.on_request(move |seen| {
        let cut = seen.gets(&large) && std::mem::take(&mut is_first);
        cut.then(|| Reply {
            cut: Some(1_000_000),
            ..part(seen, &layers[0].packed)
        })
    });
    let name = server.name("app:1");

    let nodes = [Node::new(), Node::new(), Node::new()];
    let search = nodes[0].registry.search_for_task(&name).unwrap();
    let other = nodes[1].registry.search_for_task(&name).unwrap();
    let peers = [serve(&nodes[0]).await, serve(&nodes[1]).await];
    let (first, second, third) = tokio::join!(
        nodes[0].pull(&name),
        pull(&nodes[1], &name, vec![peers[0].clone()]),
        pull(&nodes[2], &name, vec![peers[1].clone()]),
    );
    first.unwrap();
    second.unwrap();
    third.unwrap();
    search.finish();
    other.finish();
    let wanted = server
        .seen()
        .iter()
        .filter(|seen| seen.gets(&large))
        .count();
    assert_eq!(wanted, 2, "only the first node asks the registry");
    let digests = |node: &Node| node.images.inspect(&name).unwrap().repo_digests;
    assert_eq!(digests(&nodes[2]), digests(&nodes[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn several_nodes_send_the_layers_of_an_image_at_the_same_time() {
    let server = Server::start().await;
    let layers = [1, 2, 3, 4].map(|seed| layer("a", &noise(seed, 100_000)));
    server.image("app", "1", "amd64", &layers);
    let name = server.name("app:1");
    let nodes = [Node::new(), Node::new(), Node::new()];
    let mut peers = Vec::new();
    for node in &nodes {
        node.pull(&name).await.unwrap();
        assert!(node.registry.offer(&name));
        let peer = serve(node).await;
        peers.push(Peer {
            at_once: peers.len() < 2,
            ..peer
        });
    }
    // Only the first two nodes send layers. This one has lost half of its layers.
    let lost = layers[1].digest().to_string();
    let blob = nodes[1].host.path().join("image/blobs/sha256");
    std::fs::remove_file(blob.join(lost.trim_start_matches("sha256:"))).unwrap();

    let last = Node::new();
    pull(&last, &name, peers).await.unwrap();
    let id = |node: &Node| node.images.resolve(&name).unwrap().id;
    assert_eq!(id(&last), id(&nodes[0]));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_node_that_does_not_find_an_image_says_so() {
    let nodes = [Node::new(), Node::new()];
    let name = "nowhere.test/app:1";
    let search = nodes[0].registry.search_for_task(name).unwrap();
    let peer = serve(&nodes[0]).await;
    let waiting = pull(&nodes[1], name, vec![peer.clone()]);
    let (refused, ()) = tokio::join!(waiting, async {
        tokio::time::sleep(std::time::Duration::from_millis(100)).await;
        drop(search);
    });
    assert!(refused.unwrap_err().contains("does not offer"));
}

#[tokio::test(flavor = "multi_thread")]
async fn an_offer_means_the_image_that_has_the_tag_now() {
    let server = Server::start().await;
    server.image("app", "1", "amd64", &[layer("a", b"1")]);
    let name = server.name("app:1");
    let node = Node::new();
    import(&node, &name).await;
    assert!(node.registry.offer(&name));
    node.pull(&name).await.unwrap();
    import(&node, &name).await;
    let described = node.registry.describe_own(&name).await.unwrap();
    let exact = format!("{name}@{}", described.descriptor.digest);
    let id = |name: &str| node.images.resolve(name).unwrap().id;
    assert_eq!(id(&exact), id(&name));
}

#[tokio::test(flavor = "multi_thread")]
async fn every_name_of_an_own_image_takes_its_digest() {
    let node = Node::new();
    let names = ["a.test/app:1", "b.test/app:1", "c.test/app:1"];
    import(&node, names[0]).await;
    for name in &names[1..] {
        let repository = name.trim_end_matches(":1");
        node.images.tag(names[0], repository, "1").await.unwrap();
    }
    let first = node.registry.describe_own(names[0]).await.unwrap();
    let exact = |name: &str| format!("{name}@{}", first.descriptor.digest);

    node.registry.describe_own(names[1]).await.unwrap();
    assert!(node.images.resolve(&exact(names[1])).is_ok());
    assert!(node.registry.recognise(&exact(names[2])).await);
}
