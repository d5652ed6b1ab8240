use serde_json::json;
use tempfile::TempDir;

use super::change::set_docker;
use super::*;
use crate::look::Look as _;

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
    contexts.check_new(name)?;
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
            assert!(contexts.check_new(name).is_err(), "{name}");
        }
        assert!(contexts.check_new("my.host_1+a-b").is_ok());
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
        contexts.select(Some("web")).unwrap();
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
