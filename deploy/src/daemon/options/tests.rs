//! Tests of the command line and the configuration file together.

use std::path::PathBuf;

use clap::{Args as _, FromArgMatches as _};
use serde_json::json;

use super::directive::{DIRECTIVES, Effect};
use super::*;

fn parse(words: &[&str]) -> Result<DaemonOptions, clap::Error> {
    let command = DaemonOptions::augment_args(clap::Command::new("daemon"));
    let all = std::iter::once("daemon").chain(words.iter().copied());
    DaemonOptions::from_arg_matches(&command.try_get_matches_from(all)?)
}

fn with_file(json: &str, words: &[&str]) -> anyhow::Result<Options> {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path().join("daemon.json");
    std::fs::write(&path, json).expect("write");
    let options = parse(words)?;
    settle(&DaemonOptions {
        config_file: Some(path),
        ..options
    })
}

fn refused(json: &str, words: &[&str]) -> String {
    format!("{:#}", with_file(json, words).expect_err("refused"))
}

#[test]
fn named_tls_files_are_used() {
    let all = r#""tlscacert": "/a", "tlscert": "/c", "tlskey": "/k""#;
    for (switch, files, expected) in [
        (r#""tls": true"#, all, Some(true)),
        (
            r#""tls": true"#,
            r#""tlscert": "/c", "tlskey": "/k""#,
            Some(false),
        ),
        (r#""tls": true, "tlsverify": false"#, all, Some(false)),
        (r#""tlsverify": false"#, all, Some(false)),
        (r#""tlsverify": false"#, r#""debug": false"#, None),
        (r#""tls": false"#, all, None),
        (r#""tls": false, "tlsverify": false"#, all, None),
    ] {
        let file = format!("{{{switch}, {files}}}");
        let tls = with_file(&file, &[]).expect("settings").settings.tls;
        assert_eq!(tls.map(|tls| tls.authority.is_some()), expected, "{file}");
    }
}

#[test]
fn the_file_sets_options_that_the_command_line_does_not_set() {
    let file =
        r#"{"labels": ["zone=a"], "hosts": ["unix:///x.sock"], "runtimes": {"a": {"path": "/a"}}}"#;
    let settings = with_file(file, &["--data-root", "/data", "--add-runtime", "b=/b"])
        .expect("settings")
        .settings;
    assert_eq!(settings.engine.data_root, PathBuf::from("/data"));
    assert_eq!(settings.engine.labels["zone"], "a");
    assert_eq!(settings.listen, vec![Listen::Unix("/x.sock".into())]);
    assert_eq!(
        settings.engine.runtimes.keys().collect::<Vec<_>>(),
        ["a", "b"]
    );
}

#[test]
fn a_generic_resource_may_have_the_amount_0() {
    let options = with_file(r#"{"node-generic-resources": ["gpu=0", "ssd=2"]}"#, &[]);
    let resources = options.expect("settings").settings.engine.generic_resources;
    assert_eq!(resources, [("ssd".to_owned(), 2)].into());
    assert!(refused(r#"{"node-generic-resources": ["gpu=-1"]}"#, &[]).contains("negative"));
}

#[test]
fn members_of_options_may_have_any_letter_case() {
    let usual = r#"{"default-address-pools": [{"base": "10.20.0.0/16", "size": 24}],
        "default-ulimits": {"core": {"Name": "core", "Soft": 0, "Hard": 9}},
        "runtimes": {"Path": {"path": "/a"}},
        "builder": {"gc": {"enabled": true, "policy": [{"keepStorage": "1GB"}]}}}"#;
    let other = r#"{"default-address-pools": [{"Base": "10.20.0.0/16", "Size": 24}],
        "Default-Ulimits": {"core": {"hard": 9}},
        "runtimes": {"Path": {"PATH": "/a"}},
        "builder": {"GC": {"Enabled": true, "Policy": [{"KeepStorage": "1GB"}]}}}"#;
    let engine = |file| with_file(file, &[]).expect("settings").settings.engine;
    assert_eq!(
        format!("{:?}", engine(other)),
        format!("{:?}", engine(usual))
    );
    assert!(engine(other).runtimes.contains_key("Path"));
}

#[test]
fn errors_have_the_texts_of_dockerd() {
    assert!(
        refused(r#"{"foo": 1, "bar": {"x": 1}}"#, &[])
            .contains("directives don't match any configuration option: foo, x")
    );
    let both = refused(
        r#"{"debug": true, "hosts": ["unix:///x"], "icc": false, "labels": ["a=b"],
            "log-opts": {"max-size": "1m"}, "mtu": 1400}"#,
        &[
            "--debug",
            "--label",
            "c=d",
            "--log-opt",
            "max-file=2",
            "--mtu",
            "1300",
            "--icc=false",
            "-H",
            "unix:///y",
        ],
    );
    assert!(
        both.ends_with(
            "the following directives are specified both as a flag and in the configuration \
             file: debug: (from flag: true, from file: true), hosts: (from flag: [unix:///y], \
             from file: [unix:///x]), icc: (from flag: false, from file: false), labels: (from \
             flag: [c=d], from file: [a=b]), log-opts: (from flag: map[max-file:2], from file: \
             map[max-size:1m]), mtu: (from flag: 1300, from file: 1400)"
        ),
        "{both}"
    );
    let proxy = refused(
        r#"{"proxies": {"http-proxy": "http://u:secret@a"}}"#,
        &["--http-proxy", "http://v:secret@b"],
    );
    assert!(
        proxy.contains("xxxxx:xxxxx@a") && !proxy.contains("secret"),
        "{proxy}"
    );
}

#[test]
#[expect(clippy::too_many_lines, reason = "a table of cases")]
fn errors_name_the_invalid_option() {
    let cases: [(&str, &[&str], &str); 27] = [
        ("{", &[], "daemon.json"),
        ("[]", &[], "expected an object"),
        (
            r#"{"debug": "yes"}"#,
            &[],
            "invalid value for debug: expected true or false, found yes",
        ),
        (
            r#"{"userns-remap": "a:b:c"}"#,
            &[],
            "invalid user/group specification in --userns-remap: \"a:b:c\"",
        ),
        (
            "{}",
            &["--userns-remap", "nobody-of-this-name"],
            "user \"nobody-of-this-name\" has no entry in /etc/passwd",
        ),
        (
            "{}",
            &["--host-reserve", "10%"],
            "invalid host-reserve \"10%\"",
        ),
        (
            "{}",
            &["--cgroup-parent", "../../x"],
            "invalid cgroup-parent \"../../x\"",
        ),
        (
            "{}",
            &["--ipv6", "--fixed-cidr-v6", "10.0.0.0/8"],
            "fixed-cidr-v6",
        ),
        (
            "{}",
            &["--ipv6", "--bip6", "fd00::1/64", "-b", "br0"],
            "you specified -b & --bip6",
        ),
        (
            r#"{"host-gateway-ips": ["fd00::1", "10.0.0.1", "fd00::2"]}"#,
            &[],
            "only one IPv6 host gateway",
        ),
        (
            "{}",
            &["--authorization-plugin", "x"],
            "--authorization-plugin is not supported",
        ),
        (
            "{}",
            &["-s", "btrfs"],
            "--storage-driver can only be overlay2",
        ),
        ("{}", &["--label", "zone"], "bad attribute format: zone"),
        (
            "{}",
            &["--label", "a=1", "--label", "a=2"],
            "conflict labels for a=2 and a=1",
        ),
        ("{}", &["-H", "tcp://example.org:2375"], "localhost"),
        ("{}", &["-H", "npipe://x"], "expected unix"),
        ("{}", &["-H", "tcp://0.0.0.0:2375"], "--tlsverify"),
        ("{}", &["--tlsverify", "--tlscert", "/c"], "tlscacert"),
        (r#"{"tlskey": "/k"}"#, &[], "tlsverify"),
        ("{}", &["--bip", "172.17.0.1"], "invalid bip"),
        (
            "{}",
            &["--bip", "172.17.0.1/16", "-b", "br0"],
            "you specified -b & --bip",
        ),
        (
            "{}",
            &["--icc=false", "--iptables=false"],
            "--iptables=false with --icc=false",
        ),
        (
            "{}",
            &["--log-level", "loud"],
            "invalid logging level: loud",
        ),
        (
            "{}",
            &["--default-runtime", "crun"],
            "specified default runtime 'crun' does not exist",
        ),
        (
            "{}",
            &["--exec-opt", "native.cgroupdriver=none"],
            "native.cgroupdriver=none is not supported",
        ),
        (
            "{}",
            &["--default-address-pool", "base=10.0.0.0/16,size=8"],
            "invalid pools",
        ),
        (
            "{}",
            &["--seccomp-profile", "/nonexistent"],
            "opening seccomp profile (/nonexistent) failed",
        ),
    ];
    for (json, words, expected) in cases {
        let error = refused(json, words);
        assert!(
            error.contains(expected),
            "{error:?} does not name {expected:?}"
        );
    }
    assert!(
        parse(&["--default-ulimit", "foo=1"])
            .is_err_and(|error| error.to_string().contains("invalid ulimit type: foo"))
    );
    let missing = DaemonOptions {
        config_file: Some("/nonexistent/daemon.json".into()),
        ..DaemonOptions::default()
    };
    assert!(settle(&missing).is_err());
}

#[test]
fn unsupported_options_may_be_switched_off() {
    let file = r#"{"selinux-enabled": false, "userns-remap": "", "authorization-plugins": [],
        "storage-driver": "overlay2", "containerd": "/run/containerd/containerd.sock",
        "userland-proxy": false, "features": {"buildkit": true},
        "exec-opts": ["native.cgroupDriver = systemd"], "builder": {"gc": {"enabled": true}}}"#;
    let options = with_file(file, &["--ip6tables=false", "--rootless=false"]).expect("options");
    let idle: Vec<_> = options.idle().into_iter().map(|(key, _)| key).collect();
    assert_eq!(idle, ["containerd"]);
}

#[test]
fn a_reload_applies_changes_and_names_options_that_need_a_restart() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path().join("daemon.json");
    let write = |text: &str| std::fs::write(&path, text).expect("write");
    write(r#"{"labels": ["a=1"], "data-root": "/one", "shutdown-timeout": 3}"#);
    let given = parse(&["--debug"]).expect("flags");
    let options = settle(&DaemonOptions {
        config_file: Some(path.clone()),
        ..given
    })
    .expect("options");
    write(r#"{"labels": ["a=2"], "data-root": "/two", "default-shm-size": "1m"}"#);
    let (next, late) = options.reload().expect("reload");
    assert_eq!(late, ["data-root"]);
    assert_eq!(next.settings.engine.labels["a"], "2");
    assert_eq!(next.settings.engine.data_root, PathBuf::from("/one"));
    assert_eq!(next.settings.engine.containers.shm_size_bytes, 1 << 20);
    assert_eq!(
        next.settings.shutdown_timeout,
        Some(std::time::Duration::from_secs(15))
    );
    assert!(next.settings.engine.debug, "from the command line");
    for bad in [
        r#"{"lables": []}"#,
        r#"{"debug": false}"#,
        "{",
        r#"{"bip": "x"}"#,
    ] {
        write(bad);
        assert!(next.reload().is_err(), "{bad}");
    }
}

#[test]
fn paths_of_the_registry_begin_in_the_folder_of_the_file() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path().join("daemon.json");
    let text = r#"{"registry": {"tls-cert": "cert.pem", "tls-key": "./key.pem",
        "users": "cluster", "rights": "/etc/rights"}}"#;
    std::fs::write(&path, text).expect("write");
    let options = settle(&DaemonOptions {
        config_file: Some(path),
        ..DaemonOptions::default()
    })
    .expect("options");
    let registry = options.settings.registry.expect("registry");
    assert!(registry.needs_cluster());
    let error = registry.check_files().expect_err("no key");
    let error = format!("{error:#}");
    let expected = folder.path().display().to_string();
    assert!(error.contains(&expected), "{error}");
}

#[test]
fn a_named_pipe_as_config_file_is_refused() {
    let folder = tempfile::tempdir().expect("folder");
    let path = folder.path().join("daemon.json");
    std::fs::write(&path, "{}").expect("write");
    let options = settle(&DaemonOptions {
        config_file: Some(path.clone()),
        ..DaemonOptions::default()
    })
    .expect("file");
    std::fs::remove_file(&path).expect("remove");
    nix::unistd::mkfifo(&path, nix::sys::stat::Mode::S_IRWXU).expect("fifo");
    let (told, hears) = std::sync::mpsc::channel();
    // Run on another thread, because the call blocks forever if it waits for a writer of the pipe.
    std::thread::spawn(move || {
        let at_start = settle(&DaemonOptions {
            config_file: Some(path),
            ..DaemonOptions::default()
        });
        let _ = told.send([at_start.map(drop), options.reload().map(drop)]);
    });
    let results = hears
        .recv_timeout(std::time::Duration::from_secs(30))
        .expect("it waits for a writer");
    for result in results {
        let error = format!("{:#}", result.expect_err("refused"));
        assert!(
            error.ends_with("cannot read the file: not a regular file"),
            "{error}"
        );
    }
}

#[test]
fn the_help_explains_options_without_effect() {
    let help = DaemonOptions::augment_args(clap::Command::new("daemon"))
        .render_long_help()
        .to_string();
    let words = help.split_whitespace().collect::<Vec<_>>().join(" ");
    for expected in [
        "--rootless[=<BOOL>] Not supported: the daemon runs as root",
        "--selinux-enabled[=<BOOL>] Not supported: ",
        "--raw-logs[=<BOOL>] No effect: ",
        "Folder for data that must survive a reboot",
    ] {
        assert!(words.contains(expected), "no {expected:?} in {help}");
    }
    assert!(!words.contains("Enable rootless mode"));
}

#[test]
fn every_option_with_an_effect_is_read() {
    let directives = json!({"bip": "172.17.0.1/16"})
        .as_object()
        .cloned()
        .expect("object");
    let reader = Reader::new(&directives);
    Settings::read(&reader, false).expect("settings");
    for directive in DIRECTIVES
        .iter()
        .filter(|one| matches!(one.effect, Effect::Start | Effect::Reload))
    {
        assert!(
            reader.asked.borrow().contains(directive.key),
            "{} is in the table, but `Settings::read` does not read it",
            directive.key
        );
    }
}
