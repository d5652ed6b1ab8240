//! Tests of mounts: volumes, folders of the host, secrets and images.

use std::collections::BTreeMap;

use shoal_engine::container::{RemoveOptions, WaitCondition};
use shoal_engine::model::{
    HostConfig, ImageOptions, InternalFile, InternalOptions, Mount, OwnFile,
};
use shoal_proto::error::ErrorKind;

use super::harness::{Host, host_config, request};

pub(crate) async fn mounts_are_there(host: Host) -> Host {
    let source = host.folder.path().join("shared");
    std::fs::create_dir(&source).unwrap();
    std::fs::write(source.join("file"), "from the host\n").unwrap();
    let options = host_config(|host| {
        host.binds = Some(vec![
            format!("{}:/shared:ro", source.display()),
            "data:/srv".to_owned(),
            format!("{}/made:/made", source.display()),
        ]);
        host.tmpfs = Some(BTreeMap::from([(
            "/scratch".to_owned(),
            "size=1m".to_owned(),
        )]));
    });
    let script = "cat /shared/file /srv/content; touch /shared/x && echo wrong; \
                  touch /made/y /scratch/z; mount | grep -q ' /scratch type tmpfs' && \
                  echo scratch; echo more >/srv/new";
    let (code, output) = host.run(&["sh", "-c", script], options.clone()).await;
    assert_eq!(code, 0);
    assert!(
        output.contains("from the host\nfrom the image\n") && output.contains("scratch"),
        "{output}"
    );
    assert!(!output.contains("wrong"), "{output}");
    assert!(source.join("made/y").exists());

    let (_, output) = host.run(&["cat", "/srv/new"], options).await;
    assert_eq!(output, "more\n", "the volume keeps its data");

    let volumes = host.engine.volumes();
    assert_eq!(
        volumes.remove("data", false).await.unwrap_err().kind,
        ErrorKind::Conflict
    );

    let mut anonymous = request(&["true"], HostConfig::default());
    anonymous.config.volumes = Some([("/srv".to_owned(), Default::default())].into());
    let id = host
        .engine
        .containers()
        .create(None, anonymous)
        .await
        .unwrap()
        .id;
    let name = host.inspect(&id).await.mounts[0].name.clone();
    assert_eq!(name.len(), 64);

    volumes.inspect(&name).await.unwrap();
    let options = RemoveOptions {
        volumes: true,
        ..RemoveOptions::default()
    };
    host.engine.containers().remove(&id, options).await.unwrap();
    assert!(volumes.inspect(&name).await.is_err());

    host
}

pub(crate) async fn a_policy_waits_for_a_volume_that_cannot_be_mounted(host: Host) -> Host {
    let [server, away] = ["server", "away"].map(|name| host.folder.path().join(name));
    std::fs::create_dir(&server).unwrap();
    let mount = serde_json::json!({
        "Type": "volume",
        "Source": "remote",
        "Target": "/remote",
        "VolumeOptions": {"DriverConfig": {"Options": {"type": "none", "o": "bind", "device": server}}},
    });
    let options = host_config(|host| {
        host.restart_policy.name = "always".to_owned();
        host.mounts = Some(vec![serde_json::from_value(mount).unwrap()]);
    });
    let script = "test -e /remote/back && exec sleep 1000";
    let id = host.create("", &["sh", "-c", script], options).await;
    host.engine.containers().start(&id).await.unwrap();

    std::fs::rename(&server, &away).unwrap();
    host.until("the cause is shown", async || {
        let state = host.inspect(&id).await.state;
        state.restarting && state.error.contains("failed to mount local volume")
    })
    .await;
    std::fs::write(away.join("back"), "").unwrap();
    std::fs::rename(&away, &server).unwrap();
    host.until_status(&id, "running").await;
    assert_eq!(host.inspect(&id).await.state.error, "");
    host
}

pub(crate) async fn secrets_are_in_memory(host: Host) -> Host {
    let mut wanted = request(
        &[
            "sh",
            "-c",
            "cat /run/secrets/key; stat -c '%a %u %g' /run/secrets/key; cat /etc/app.conf; \
             touch /run/secrets/key || true",
        ],
        HostConfig::default(),
    );
    let file = |path: &str, data: &str| InternalFile {
        path: path.to_owned(),
        uid: 1000,
        gid: 1000,
        mode: 0o400,
        data: data.as_bytes().to_vec(),
    };
    wanted.internal = InternalOptions {
        files: vec![
            file("/run/secrets/key", "s3cret\n"),
            file("/etc/app.conf", "setting\n"),
        ],
        task: Some(shoal_proto::id::TaskId::from_bits(5)),
        ..InternalOptions::default()
    };
    let containers = host.engine.containers();
    let id = containers.create(None, wanted).await.unwrap().id;
    let record = std::fs::read_to_string(
        host.options
            .data_root
            .join("containers")
            .join(&id)
            .join("config.json"),
    );
    assert!(
        !record.unwrap().contains("s3cret"),
        "a secret is on the disk"
    );

    let ended = containers.begin_wait(&id, WaitCondition::NextExit).unwrap();
    containers.start(&id).await.unwrap();
    ended.await;
    assert!(
        host.output(&id)
            .await
            .starts_with("s3cret\n400 1000 1000\nsetting\n"),
        "{}",
        host.output(&id).await
    );

    let tasks = host.engine.list_task_containers();
    assert_eq!(
        (tasks.len(), tasks[0].id.as_str(), tasks[0].exit_code),
        (1, id.as_str(), Some(0))
    );

    host
}

pub(crate) async fn own_files_outlast_a_reboot(host: Host) -> Host {
    let options = host_config(|host| host.readonly_rootfs = true);
    let mut wanted = request(&["cat", "/run/secrets/key"], options);
    wanted.config.user = "ann".to_owned();
    wanted.own_files = vec![OwnFile {
        path: "/run/secrets/key".to_owned(),
        uid: 1000,
        gid: 0,
        mode: 0o400,
        content: Some("sesame\n".to_owned()),
    }];
    let id = host
        .engine
        .containers()
        .create(None, wanted)
        .await
        .unwrap()
        .id;

    let memory = host.options.exec_root.join("files").join(&id);
    rustix::mount::unmount(&memory, rustix::mount::UnmountFlags::DETACH).unwrap();
    std::fs::remove_dir(&memory).unwrap();
    let host = host.reopen().await;
    host.engine.containers().start(&id).await.unwrap();
    host.until_status(&id, "exited").await;
    assert_eq!(host.output(&id).await, "sesame\n");
    host
}

pub(crate) async fn images_are_mounted(host: Host) -> Host {
    let image = |read_only: bool, subpath: &str| Mount {
        kind: "image".to_owned(),
        source: "bb".to_owned(),
        target: "/other".to_owned(),
        read_only,
        image_options: Some(ImageOptions {
            subpath: subpath.to_owned(),
        }),
        ..Mount::default()
    };
    let with = |mount: Mount| host_config(|host| host.mounts = Some(vec![mount]));
    let script = "cat /other/srv/content; echo mine >/other/srv/content && \
                  cat /other/srv/content /srv/content";
    let (_, output) = host
        .run(&["sh", "-c", script], with(image(false, "")))
        .await;
    assert_eq!(output, "from the image\nmine\nfrom the image\n");

    let (_, output) = host
        .run(
            &["sh", "-c", "cat /other/content; touch /other/x 2>&1"],
            with(image(true, "srv")),
        )
        .await;
    assert!(
        output.starts_with("from the image\n") && output.contains("Read-only"),
        "{output}"
    );

    let (_, output) = host
        .run(&["cat", "/other"], with(image(true, "srv/content")))
        .await;
    assert_eq!(output, "from the image\n");

    let containers = host.engine.containers();
    for (source, subpath, text) in [
        ("nosuch", "", "No such image"),
        ("bb", "../up", "relative path within the image"),
    ] {
        let mount = Mount {
            source: source.to_owned(),
            ..image(true, subpath)
        };
        let failure = containers
            .create(None, request(&["true"], with(mount)))
            .await
            .unwrap_err();
        assert!(failure.message.contains(text), "{failure}");
    }
    let id = host
        .create("holder", &["sleep", "100"], with(image(true, "")))
        .await;
    assert_eq!(host.inspect(&id).await.mounts[0].kind, "image");

    let snapshots = || {
        std::fs::read_dir(host.options.data_root.join("image/snapshots"))
            .unwrap()
            .flatten()
    };
    let of_holder = || {
        snapshots()
            .filter(|entry| entry.file_name().to_string_lossy().starts_with(&id))
            .count()
    };
    assert_eq!(of_holder(), 2);

    containers
        .remove(
            &id,
            RemoveOptions {
                force: true,
                ..RemoveOptions::default()
            },
        )
        .await
        .unwrap();
    host.settle().await;
    assert_eq!(of_holder(), 0);

    host
}
