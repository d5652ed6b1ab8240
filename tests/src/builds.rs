//! Today's build clients of Docker, and lists of the files in an image.

use std::collections::BTreeMap;
use std::fs::Permissions;
use std::io::Read;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, ensure};

use crate::command::{CommandOutput, command, run_with_input};

/// Files that a container adds to its image.
const ADDED: [&str; 8] = [
    ".dockerenv",
    "dev/",
    "etc/hostname",
    "etc/hosts",
    "etc/mtab",
    "etc/resolv.conf",
    "proc/",
    "sys/",
];

/// The docker CLI with the plugins buildx and compose, for one daemon.
#[derive(Debug, Clone)]
pub struct BuildClient {
    folder: PathBuf,
    host: String,
}

impl BuildClient {
    /// Returns the client for the daemon at `host`, such as `unix:///run/docker.sock`.
    ///
    /// # Errors
    /// Fails if `SHOAL_BUILD_CLIENTS` does not name the folder with the programs, which `tests/run`
    /// installs, or if the folder for the client's settings cannot be made.
    pub fn find(host: &str) -> anyhow::Result<Self> {
        let folder = std::env::var_os("SHOAL_BUILD_CLIENTS").map(PathBuf::from);
        let folder =
            folder.context("no build clients: ./tests/run installs them with micromamba")?;
        // Tests that start at the same time would otherwise see half of the settings.
        let turn = std::fs::File::open(&folder)?;
        turn.lock()?;

        let plugins = folder.join("config/cli-plugins");
        std::fs::create_dir_all(&plugins)?;
        let programs = folder.join("bin");
        let compose = plugins.join("docker-compose");
        if !compose.exists() {
            std::os::unix::fs::symlink(programs.join("docker-compose"), &compose)?;
        }
        // The buildx of conda-forge does not know its version, and compose demands a recent one.
        let buildx = plugins.join("docker-buildx");
        let script = format!(
            "#!/bin/sh\n[ \"$1\" = docker-cli-plugin-metadata ] &&\n  \
             exec echo '{{\"SchemaVersion\":\"0.1.0\",\"Vendor\":\"-\",\"Version\":\"v0.30.0\"}}'\n\
             exec {}/docker-buildx \"$@\"\n",
            programs.display()
        );
        // Another test may be running the script.
        if std::fs::read_to_string(&buildx).ok().as_ref() != Some(&script) {
            std::fs::write(&buildx, script)?;
        }
        std::fs::set_permissions(&buildx, Permissions::from_mode(0o755))?;
        let host = host.to_owned();
        Ok(Self { folder, host })
    }

    /// Prepares a command of the docker CLI.
    pub fn command(&self, args: &[&str]) -> Command {
        let program = self.folder.join("bin/docker");
        let mut command = command(&program.to_string_lossy(), args);
        command
            .env("DOCKER_HOST", &self.host)
            .env("DOCKER_CONFIG", self.folder.join("config"))
            .env("BUILDX_BUILDER", "default")
            .env("BUILDKIT_PROGRESS", "plain");
        command
    }

    /// Runs a command of the docker CLI. `line` is split at spaces.
    ///
    /// # Errors
    /// Fails if the program cannot start.
    pub fn run(&self, line: &str) -> anyhow::Result<CommandOutput> {
        let args: Vec<&str> = line.split(' ').filter(|word| !word.is_empty()).collect();
        run_with_input(self.command(&args), b"")
    }

    /// Runs a command that must succeed, and returns its output.
    ///
    /// # Errors
    /// Fails if the command fails.
    pub fn ok(&self, line: &str) -> anyhow::Result<String> {
        let output = self.run(line)?.ok();
        output.with_context(|| format!("docker {line}"))
    }

    /// Returns a text with the settings of an image, and its files that `base` does not have.
    ///
    /// # Errors
    /// Fails if an image does not exist.
    pub fn describe(&self, image: &str, base: Option<&str>) -> anyhow::Result<String> {
        let shown = self.ok(&format!("image inspect {image}"))?;
        let mut shown: serde_json::Value = serde_json::from_str(&shown)?;
        let mut config: BTreeMap<String, serde_json::Value> =
            serde_json::from_value(shown[0]["Config"].take())?;
        let labels = config.get_mut("Labels");
        if let Some(labels) = labels.and_then(serde_json::Value::as_object_mut) {
            labels.retain(|name, _| !name.starts_with("com.docker.compose."));
        }
        // Versions of Docker differ in which empty settings they show.
        let is_empty = |value: &serde_json::Value| {
            [r#""""#, "null", "false", "[]", "{}"].contains(&value.to_string().as_str())
        };
        let mut text = String::new();
        for (name, value) in config.iter().filter(|(_, value)| !is_empty(value)) {
            text.push_str(&format!("{name} {value}\n"));
        }
        let mut files = self.files(image)?;
        // Whether a container that was never started has the folders of its volumes differs, too.
        let volumes = config.get("Volumes").and_then(serde_json::Value::as_object);
        for volume in volumes.into_iter().flat_map(serde_json::Map::keys) {
            files.remove(&format!("{}/", volume.trim_start_matches('/')));
        }
        let known = base.map(|base| self.files(base)).transpose()?;
        for (path, shown) in known.into_iter().flatten() {
            match files.get(&path) {
                Some(now) if *now == shown => drop(files.remove(&path)),
                Some(_) => {}
                None => drop(files.insert(path, "deleted".to_owned())),
            }
        }
        for (path, shown) in files {
            text.push_str(&format!("/{path} {shown}\n"));
        }
        Ok(text)
    }

    /// Lists the files of an image with all that a build decides.
    fn files(&self, image: &str) -> anyhow::Result<BTreeMap<String, String>> {
        let container = self.ok(&format!("create {image} /x"))?;
        let exported = crate::command::output(&mut self.command(&["export", &container]))?;
        self.ok(&format!("rm {container}"))?;
        ensure!(exported.status.success(), "cannot export {image}");
        let mut files = BTreeMap::new();
        for entry in tar::Archive::new(exported.stdout.as_slice()).entries()? {
            let mut entry = entry?;
            let path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
            if path == "etc/" || ADDED.iter().any(|added| path.starts_with(added)) {
                continue;
            }
            let header = entry.header().clone();
            let link = entry.link_name_bytes().unwrap_or_default().into_owned();
            let mut content = Vec::new();
            entry.read_to_end(&mut content)?;
            let shown = format!(
                "{:?} {:04o} {}:{} {}{}",
                header.entry_type(),
                header.mode()? & 0o7777,
                header.uid()?,
                header.gid()?,
                String::from_utf8_lossy(&link),
                match content.len() {
                    0..200 => format!("{:?}", String::from_utf8_lossy(&content)),
                    length => format!("{length} bytes"),
                }
            );
            files.insert(path, shown);
        }
        Ok(files)
    }
}

/// Returns the folder with the projects that the tests build.
pub fn projects() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("builds")
}
