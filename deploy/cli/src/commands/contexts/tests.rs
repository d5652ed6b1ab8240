use serde_json::json;
use shoal_cli_client::look::Look as _;
use tempfile::TempDir;

use super::change::set_docker;
use super::*;

/// Runs `test` with the contexts of an empty folder.
fn with_contexts(test: impl FnOnce(&Contexts<'_>)) {
    let folder: TempDir = tempfile::tempdir().unwrap();
    test(&Contexts {
        flags: &HostFlags::default(),
        folder: folder.path(),
        store: Store::new(folder.path()),
    });
}

/// Creates a context from one `--docker` flag.
fn create(contexts: &Contexts<'_>, name: &str, docker: &str) -> anyhow::Result<Entry> {
    contexts.store.check_new(name)?;
    let mut entry = Entry::new(name);
    set_docker(contexts, &mut entry, &[docker.to_owned()])?;
    contexts.store.save(&entry)?;
    Ok(entry)
}

#[test]
fn the_flag_docker_has_the_keys_of_dockers() {
    with_contexts(|contexts| {
        let path = contexts.folder.join("x.pem");
        let key = rcgen::KeyPair::generate().unwrap();
        let params = rcgen::CertificateParams::new(vec!["node".to_owned()]).unwrap();
        std::fs::write(&path, params.self_signed(&key).unwrap().pem()).unwrap();

        let docker = format!("host=tcp://node:2376,ca={}", path.display());
        let entry = create(contexts, "tls", &docker).unwrap();
        let expected = json!({"Host": "tcp://node:2376", "SkipTLSVerify": false});
        assert_eq!(*entry.metadata.at("Endpoints.docker"), expected);
        assert_eq!(entry.files.len(), 1);
        // A copy has the certificates, too.
        assert_eq!(
            create(contexts, "copy", "from=tls").unwrap().files,
            entry.files
        );

        for (docker, reason) in [
            ("what=1", "unrecognized config key: what"),
            ("host", "key=value"),
            ("host=foo://x", "unable to parse docker host"),
            ("host=tcp://x,skip-tls-verify=maybe", "not a boolean"),
            ("host=tcp://x,ca=/missing", "/missing"),
            ("from=missing", "does not exist"),
        ] {
            let error = format!("{:#}", create(contexts, "bad", docker).unwrap_err());
            assert!(error.contains(reason), "{docker}: {error}");
        }
        assert!(!contexts.store.has("bad"));
    });
}

#[test]
fn names_are_checked() {
    with_contexts(|contexts| {
        create(contexts, "web", "host=tcp://x").unwrap();
        for name in ["web", "default", "a b", "x", "-x", "a/b", ""] {
            assert!(contexts.store.check_new(name).is_err(), "{name}");
        }
        assert!(contexts.store.check_new("my.host_1+a-b").is_ok());
    });
}

#[test]
fn a_context_in_use_is_removed_only_by_force() {
    with_contexts(|contexts| {
        create(contexts, "web", "host=tcp://x").unwrap();
        std::fs::write(
            contexts.folder.join("config.json"),
            r#"{"auths": {}, "currentContext": "docker"}"#,
        )
        .unwrap();
        create(contexts, "docker", "host=tcp://x").unwrap();
        store::select(contexts.folder, Some("web")).unwrap();
        let remove = |force, name: &str| {
            let names = Vec::new();
            RmArgs { force, names }
                .remove(contexts, name, "web")
                .map_err(|error| error.to_string())
        };
        assert!(remove(false, "web").unwrap_err().contains("is in use"));
        assert!(
            remove(false, "missing")
                .unwrap_err()
                .contains("does not exist")
        );
        assert!(
            remove(true, "default")
                .unwrap_err()
                .contains("cannot be removed")
        );
        assert!(remove(false, "docker").unwrap_err().contains("is in use"));
        remove(true, "docker").unwrap();
        remove(true, "web").unwrap();
        let config = std::fs::read_to_string(contexts.folder.join("config.json")).unwrap();
        assert!(
            config.contains("auths") && !config.contains("currentContext"),
            "{config}"
        );
    });
}

/// Runs `shoal context LINE`.
fn run(contexts: &Contexts<'_>, line: &str) -> anyhow::Result<()> {
    let command = ContextArgs::augment_args(clap::Command::new("context"));
    let matches = command.try_get_matches_from(["context"].into_iter().chain(line.split(' ')))?;
    let args: ContextArgs = clap::FromArgMatches::from_arg_matches(&matches)?;
    args.run(contexts.flags, contexts.folder)
}

#[test]
fn flags_name_the_managers_of_which_the_first_is_dockers_host() {
    with_contexts(|contexts| {
        for (line, expected) in [
            (
                "create one --manager ssh://a --manager ssh://b --manager ssh://a",
                "ssh://a ssh://b",
            ),
            (
                "create two --docker host=ssh://c --manager ssh://d",
                "ssh://c ssh://d",
            ),
            ("create copy --from one", "ssh://a ssh://b"),
            ("update copy --docker from=two", "ssh://c ssh://d"),
            ("update one --description shop", "ssh://a ssh://b"),
            (
                "update one --manager ssh://b --manager ssh://e",
                "ssh://b ssh://e",
            ),
            ("update one --docker host=ssh://b", ""),
        ] {
            run(contexts, line).unwrap();
            let name = line.split(' ').nth(1).unwrap();
            let managers = contexts.store.managers(name).unwrap();
            assert_eq!(managers.join(" "), expected, "{line}");
        }
        assert_eq!(contexts.store.get("two").unwrap().host(), "ssh://c");

        assert!(run(contexts, "create bad --manager ssh://a --manager foo://b").is_err());
        assert!(!contexts.store.has("bad"));
    });
}

#[test]
fn a_host_that_docker_has_replaced_voids_the_managers() {
    with_contexts(|contexts| {
        run(contexts, "create prod --manager ssh://a --manager ssh://b").unwrap();
        let mut entry = contexts.store.get("prod").unwrap();
        entry.metadata["Endpoints"]["docker"]["Host"] = json!("ssh://test");
        contexts.store.save(&entry).unwrap();

        assert!(contexts.store.managers("prod").unwrap().is_empty());
    });
}

#[test]
fn saved_managers_replace_the_named_and_the_learned_ones() {
    with_contexts(|contexts| {
        let hosts = ["ssh://a".to_owned(), "ssh://b".to_owned()];
        let selected = || ConfigFile::read(&contexts.folder.join("config.json")).unwrap();
        contexts.store.save_managers("prod", &hosts).unwrap();
        assert_eq!(selected().current_context(), None);

        let memory = json!({"Named": hosts, "Learned": {"id": "ssh://c"}});
        let path = contexts.store.metadata_folder("prod").join("managers.json");
        std::fs::write(path, memory.to_string()).unwrap();
        run(contexts, "update prod --description shop").unwrap();
        assert_eq!(contexts.store.managers("prod").unwrap().len(), 3);

        contexts.store.save_managers("prod", &hosts).unwrap();
        assert_eq!(contexts.store.managers("prod").unwrap(), hosts);
        assert_eq!(contexts.store.get("prod").unwrap().description(), "shop");
        store::select(contexts.folder, Some("prod")).unwrap();
        assert_eq!(selected().current_context(), Some("prod"));

        assert!(contexts.store.save_managers("default", &hosts).is_err());
        assert!(contexts.store.save_managers("empty", &[]).is_err());
    });
}
