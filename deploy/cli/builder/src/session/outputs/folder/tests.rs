use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt as _;

use bytes::Bytes;
use http::uri::PathAndQuery;
use tonic_prost::ProstCodec;

use crate::session::outputs::Target;
use crate::session::tests::{connect, services};

use super::*;

const FOLDER: u32 = 1 << 31 | 0o755;
const LINK: u32 = 1 << 27 | 0o777;

fn stat(path: &str, mode: u32, link: &str) -> Stat {
    Stat {
        path: Bytes::copy_from_slice(path.as_bytes()),
        mode,
        mod_time: 1_700_000_000_000_000_000,
        linkname: Bytes::copy_from_slice(link.as_bytes()),
        ..Stat::default()
    }
}

fn packet(kind: PacketType, id: u32, data: &[u8]) -> Packet {
    Packet {
        r#type: kind.into(),
        id,
        data: Bytes::copy_from_slice(data),
        ..Packet::default()
    }
}

/// Sends files as the daemon does. Each file has its path as content.
async fn send(root: &Path, stats: Vec<Stat>) -> Result<(), Status> {
    let mut services = services();
    services.outputs = vec![None, Some(Target::Folder(root.to_owned()))];
    let mut grpc = tonic::client::Grpc::new(connect(services).await);
    grpc.ready().await.unwrap();

    let (packets, stream) = mpsc::unbounded_channel();
    for stat in &stats {
        let stat = Some(stat.clone());
        let empty = packet(PacketType::PacketStat, 0, b"");
        packets.send(Packet { stat, ..empty }).unwrap();
    }
    packets
        .send(packet(PacketType::PacketStat, 0, b""))
        .unwrap();
    let mut request = tonic::Request::new(UnboundedReceiverStream::new(stream));
    let number = "1".parse().unwrap();
    let metadata = request.metadata_mut();
    metadata.insert("buildkit-attachable-exporter-id", number);
    let path = PathAndQuery::from_static("/moby.filesync.v1.FileSend/DiffCopy");
    let codec = ProstCodec::<Packet, Packet>::default();
    let mut answers = grpc.streaming(request, path, codec).await?.into_inner();
    while let Some(answer) = answers.message().await? {
        match answer.r#type() {
            PacketType::PacketReq => {
                let path = stats[answer.id as usize].path.clone();
                for part in [&path[..], b""] {
                    // A client that has refused a file tells the reason in its answers.
                    let _ = packets.send(packet(PacketType::PacketData, answer.id, part));
                }
            }
            PacketType::PacketFin => packets.send(answer).unwrap(),
            other => panic!("{other:?}"),
        }
    }
    Ok(())
}

#[tokio::test]
async fn results_arrive_with_modes_times_and_links() {
    let root = tempfile::tempdir().unwrap();
    let root = root.path();
    std::fs::write(root.join("kept"), "old").unwrap();
    std::fs::create_dir(root.join("file")).unwrap();
    symlink("/proc", root.join("folder")).unwrap();

    let stats = vec![
        stat("file", 0o444, ""),
        stat("folder", 1 << 31 | 0o555, ""),
        stat("folder/a", 1 << 23 | 0o755, ""),
        stat("folder/link", LINK, "a"),
        stat("folder/same", 0o755, "folder/a"),
    ];
    send(root, stats).await.unwrap();
    let read = |path: &str| std::fs::read_to_string(root.join(path)).unwrap();
    assert_eq!(read("kept"), "old");
    assert_eq!(read("file"), "file");
    assert_eq!(read("folder/link"), "folder/a");
    let metadata = |path: &str| std::fs::symlink_metadata(root.join(path)).unwrap();
    assert_eq!(metadata("folder").mode() & 0o7777, 0o555);
    assert_eq!(metadata("folder/a").mode() & 0o7777, 0o4755);
    assert_eq!(metadata("folder/a").mtime(), 1_700_000_000);
    assert_eq!(metadata("folder").mtime(), 1_700_000_000);
    assert_eq!(metadata("folder/a").ino(), metadata("folder/same").ino());
}

#[tokio::test]
async fn nothing_is_written_outside_of_the_folder() {
    for stats in [
        vec![stat("../x", 0o644, "")],
        vec![stat("/x", 0o644, "")],
        vec![stat("a", LINK, "/proc"), stat("a/x", 0o644, "")],
        vec![
            stat("a", FOLDER, ""),
            stat("a", LINK, "/proc"),
            stat("a/x", 0o644, ""),
        ],
        vec![stat("a", 0o644, ""), stat("a", LINK, "/proc/x")],
        vec![stat("a", 0o644, "etc/passwd")],
        vec![stat("a", FOLDER, ""), stat("a/../../x", 0o644, "")],
    ] {
        let root = tempfile::tempdir().unwrap();
        let shown = format!("{stats:?}");
        assert!(send(root.path(), stats).await.is_err(), "{shown}");
    }
}

#[tokio::test]
async fn an_archive_goes_into_its_file() {
    use shoal_buildkit::filesync::BytesMessage;
    use shoal_buildkit::filesync::file_send_client::FileSendClient;

    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("x.tar");
    let mut services = services();
    services.outputs = vec![Some(Target::File(path.clone()))];
    let mut client = FileSendClient::new(connect(services).await);
    let parts = ["one ", "two"].map(|data| BytesMessage { data: data.into() });
    let request = tonic::Request::new(futures::stream::iter(parts));
    let mut answers = client.diff_copy(request).await.unwrap().into_inner();
    assert_eq!(answers.message().await.unwrap(), None);
    assert_eq!(std::fs::read_to_string(path).unwrap(), "one two");
    let known: BTreeMap<_, _> = std::fs::read_dir(folder.path())
        .unwrap()
        .map(|entry| (entry.unwrap().file_name(), ()))
        .collect();
    assert_eq!(known.len(), 1);
}

#[test]
fn a_link_does_not_replace_a_folder_whose_name_differs_only_in_case() {
    let root = tempfile::tempdir().unwrap();
    let mut writer = Writer::new(root.path().to_owned(), mpsc::unbounded_channel().0);
    writer.create(stat("a", FOLDER, "")).unwrap();
    // Now the second name leads to the folder, as it does on a Mac.
    std::fs::rename(root.path().join("a"), root.path().join("A")).unwrap();

    let refusal = writer.create(stat("A", LINK, "/etc")).unwrap_err();
    assert!(refusal.message().contains("another name"), "{refusal}");
    assert!(root.path().join("A").symlink_metadata().unwrap().is_dir());
}
