//! Neither lies of the other side nor links and mounts lead out of a folder.

use prost::Message;
use tokio::io::{join, sink};

use super::{Pair, assert_fails, block_on};
use crate::Pass::{Early, Last};
use crate::message::{Block, Body, Entry, Envelope, Hello, Origin, Request, VERSION};
use crate::{receive, send};

const FOLDER: u32 = 0o40755;
const FILE: u32 = 0o100644;
const LINK: u32 = 0o120777;

fn frame(bodies: impl IntoIterator<Item = Body>) -> Vec<u8> {
    let encode = |body| Envelope { body: Some(body) }.encode_length_delimited_to_vec();
    let bytes = Vec::from_iter(bodies.into_iter().flat_map(encode));
    [&(bytes.len() as u32).to_be_bytes()[..], &bytes].concat()
}

fn entry(path: &str, mode: u32, first_path: Option<&str>) -> Body {
    let mut entry = Entry {
        path: path.into(),
        ..Entry::default()
    };
    entry.metadata.mode = mode;
    entry.metadata.uid = rustix::process::getuid().as_raw();
    entry.metadata.gid = rustix::process::getgid().as_raw();
    entry.metadata.link_text = "../../outside".into();
    entry.metadata.first_path = first_path.map(Vec::from);
    Body::Entry(Box::new(entry))
}

#[test]
fn the_receiver_refuses_lies() {
    let pair = Pair::new("");
    let outside = || pair.shell("stat -c '%n %h %s %z' ../outside ../outside/*");
    let before = outside();
    let file = |path| entry(path, FILE, None);
    let link = || entry("a", LINK, None);
    let absolute = pair.path("outside/new");
    let surplus = Body::Data(Block {
        offset: u64::MAX,
        bytes: "more".into(),
    });

    for (lies, reason) in [
        (vec![entry("..", FOLDER, None)], "invalid list"),
        (vec![file("../../outside/new")], "invalid list"),
        (vec![file(absolute.to_str().unwrap())], "invalid list"),
        (vec![link(), file("a/new")], "invalid list"),
        (vec![link(), entry("a", FOLDER, None)], "invalid list"),
        (
            vec![entry("b", FILE, Some("../../outside/secret"))],
            "invalid list",
        ),
        (
            vec![link(), entry("b", FILE, Some("a/secret"))],
            "cannot create \"b\"",
        ),
        (vec![file("c"), Body::End(()), surplus], "unexpected"),
    ] {
        let start = [Body::Origin(Origin::default()), entry("", FOLDER, None)];
        let input = frame(start.into_iter().chain(lies).chain([Body::End(())]));
        let stream = join(&input[..], sink());
        assert_fails(
            block_on(receive(stream, pair.target(Early), &pair.receiver)),
            &[reason],
        );
    }
    assert_eq!(outside(), before);
}

#[test]
fn the_sender_serves_only_its_folder() {
    let pair = Pair::new("ln -s ../outside link; cp ../outside/secret own");
    for path in [
        "own",
        "../outside/secret",
        "link/secret",
        pair.path("outside/secret").to_str().unwrap(),
    ] {
        let hello = Hello {
            version: VERSION,
            is_last_pass: false,
            hash_key: vec![0; 16],
        };
        let request = Request {
            path: path.into(),
            size: 7,
            needs_flush: false,
        };
        let input = frame([
            Body::Hello(hello),
            Body::Request(request),
            Body::End(()),
            Body::End(()),
        ]);

        let mut output = Vec::new();
        let _ = block_on(send(
            join(&input[..], &mut output),
            pair.source(Early),
            &pair.sender,
        ));
        assert_eq!(
            String::from_utf8_lossy(&output).contains("secret\n"),
            path == "own"
        );
    }
}

#[test]
fn links_in_an_old_copy_are_replaced() {
    let pair = Pair::new(
        "mkdir a ../disk/to; echo 1 >a/secret; echo 2 >b
        ln -s ../../outside ../disk/to/a; ln -s ../../outside/secret ../disk/to/b",
    );
    pair.copy(Last);
    assert_eq!(pair.shell("cat ../outside/*"), "secret");
}

#[test]
fn as_root_no_side_crosses_a_mount() {
    let pair = Pair::with_mounts("mkdir inner; echo 1 >inner/secret");
    assert_fails(
        pair.disturbed(Early, "mount --bind ../outside inner"),
        &["source", "inner/secret"],
    );
    assert_fails(pair.pass(Early), &["source", "inner", "mount point"]);

    pair.shell("mount --move inner ../disk/to/inner");
    assert_fails(pair.pass(Early), &["inner", "mount point"]);
    assert_eq!(pair.shell("cat ../outside/*"), "secret");
}
