//! The flags of `shoal build`.

use std::path::PathBuf;

use clap::Args;
use shoal_build_client::progress::Mode;

use crate::parse::limit::extra_host;
use crate::parse::{pair, size};

/// Build an image from a Dockerfile
#[derive(Debug, Clone, Default, Args)]
#[command(after_help = "\
The build context is a folder, a git repository or an archive. With '-', standard input is the Dockerfile or the
archive.

Example:
  shoal build -t web:1 .
  shoal build -f deploy/Dockerfile --target test --build-arg VERSION=1.2 .
  shoal build --secret id=token,src=token.txt --ssh default -t web:1 .
  shoal build --output out --progress plain https://git.example/team/web.git#main:app
  shoal build --check .")]
pub(crate) struct BuildArgs {
    /// Add a host-to-IP mapping for the steps (host:ip); the address can be host-gateway
    #[arg(long, value_name = "HOST:IP", value_delimiter = ',', value_parser = extra_host)]
    pub(super) add_host: Vec<(String, String)>,
    /// Allow privileges: network.host, security.insecure or device
    #[arg(long, value_name = "PRIVILEGE")]
    pub(super) allow: Vec<String>,
    /// Add an annotation to the image ([manifest|index:]name=value)
    #[arg(long, value_name = "NAME=VALUE", value_parser = pair::check)]
    pub(super) annotation: Vec<String>,
    /// Attach an attestation (type=sbom,generator=IMAGE or type=provenance,mode=max)
    #[arg(long, value_name = "TYPE")]
    pub(super) attest: Vec<String>,
    /// Set an argument of the Dockerfile; without a value, take it from the environment
    #[arg(long, value_name = "NAME[=VALUE]")]
    pub(super) build_arg: Vec<String>,
    /// Add a named context: a folder, a URL, docker-image://IMAGE or oci-layout://FOLDER
    #[arg(long, value_name = "NAME=PLACE", value_parser = pair::check)]
    pub(super) build_context: Vec<String>,
    /// Builder to use; Shoal's daemon is the only one
    #[arg(long, hide = true)]
    pub(super) builder: Option<String>,
    /// Read an external cache (IMAGE, type=registry,ref=IMAGE or type=local,src=FOLDER)
    #[arg(long, value_name = "CACHE")]
    pub(super) cache_from: Vec<String>,
    /// Write an external cache (type=inline, type=registry,ref=IMAGE or type=local,dest=FOLDER)
    #[arg(long, value_name = "CACHE")]
    pub(super) cache_to: Vec<String>,
    /// Answer a question about the Dockerfile instead of building: check, outline or targets
    #[arg(long, value_name = "QUESTION")]
    pub(super) call: Option<String>,
    /// Set the parent cgroup of the steps
    #[arg(long, value_name = "CGROUP")]
    pub(super) cgroup_parent: Option<String>,
    /// Check the Dockerfile instead of building; short for --call=check
    #[arg(long)]
    pub(super) check: bool,
    /// Name of the Dockerfile, or - for standard input [default: PATH/Dockerfile]
    #[arg(short, long, value_name = "FILE")]
    pub(super) file: Option<String>,
    /// Write the image's ID to a file
    #[arg(long, value_name = "FILE")]
    pub(super) iidfile: Option<PathBuf>,
    /// If a step fails, open a shell in its state, or run a command there
    #[arg(long, value_name = "COMMAND", num_args = 0..=1, require_equals = true,
          default_missing_value = "on-error", visible_alias = "debug")]
    pub(super) invoke: Option<String>,
    /// Add a label to the image
    #[arg(long, value_name = "NAME=VALUE")]
    pub(super) label: Vec<String>,
    /// Add the image to those of the daemon, also with other outputs
    #[arg(long)]
    pub(super) load: bool,
    /// Write facts about the result to a JSON file
    #[arg(long, value_name = "FILE")]
    pub(super) metadata_file: Option<PathBuf>,
    /// Network of the steps: default, host or none
    #[arg(long, value_name = "MODE")]
    pub(super) network: Option<String>,
    /// Run all steps, also unchanged ones
    #[arg(long)]
    pub(super) no_cache: bool,
    /// Run all steps of these stages
    #[arg(long, value_name = "STAGE", value_delimiter = ',')]
    pub(super) no_cache_filter: Vec<String>,
    /// Write the result elsewhere (FOLDER, - or type=local|tar|oci|docker|image,dest=PATH)
    #[arg(short, long, value_name = "OUTPUT")]
    pub(super) output: Vec<String>,
    /// Build for these platforms, such as linux/amd64,linux/arm64
    #[arg(long, value_name = "OS/ARCH", value_delimiter = ',')]
    pub(super) platform: Vec<String>,
    /// Type of progress output: auto, plain, tty, rawjson, quiet or none [env: BUILDKIT_PROGRESS]
    #[arg(long, value_name = "TYPE")]
    pub(super) progress: Option<Mode>,
    /// Attach the provenance; short for --attest type=provenance
    #[arg(long, value_name = "BOOL|OPTIONS")]
    pub(super) provenance: Option<String>,
    /// Pull all images again, even if they are there
    #[arg(long)]
    pub(super) pull: bool,
    /// Push the image to its registry
    #[arg(long)]
    pub(super) push: bool,
    /// Print only the image's ID
    #[arg(short, long)]
    pub(super) quiet: bool,
    /// Attach a list of the installed software; short for --attest type=sbom
    #[arg(long, value_name = "BOOL|OPTIONS")]
    pub(super) sbom: Option<String>,
    /// Give a secret to the steps (id=NAME[,src=FILE|env=VARIABLE])
    #[arg(long, value_name = "SECRET")]
    pub(super) secret: Vec<String>,
    /// Size of /dev/shm for the steps, such as 64m
    #[arg(long, value_name = "BYTES", value_parser = size::bytes)]
    pub(super) shm_size: Option<i64>,
    /// Give an SSH agent or keys to the steps (default or NAME[=SOCKET|KEY[,KEY]])
    #[arg(long, value_name = "AGENT")]
    pub(super) ssh: Vec<String>,
    /// Name of the image (NAME[:TAG])
    #[arg(short, long, value_name = "NAME")]
    pub(super) tag: Vec<String>,
    /// Stage to build [default: the last one]
    #[arg(long, value_name = "STAGE")]
    pub(super) target: Option<String>,
    /// Limit of the steps (name=soft[:hard])
    #[arg(long, value_name = "LIMIT")]
    pub(super) ulimit: Vec<String>,
    #[command(flatten)]
    pub(super) classic: ClassicFlags,
    /// Build context
    #[arg(value_name = "PATH | URL | -")]
    pub(super) context: String,
}

/// Flags of the builder before BuildKit
#[derive(Debug, Clone, Default, Args)]
pub(super) struct ClassicFlags {
    /// Memory limit of the steps
    #[arg(short, long, hide = true, value_parser = size::bytes)]
    pub(super) memory: Option<i64>,
    /// Limit of memory and swap of the steps
    #[arg(long, hide = true, value_parser = size::bytes_or_unlimited)]
    pub(super) memory_swap: Option<i64>,
    #[arg(short, long, hide = true)]
    pub(super) cpu_shares: Option<u64>,
    #[arg(long, hide = true)]
    pub(super) cpu_period: Option<u64>,
    #[arg(long, hide = true)]
    pub(super) cpu_quota: Option<i64>,
    #[arg(long, hide = true)]
    pub(super) cpuset_cpus: Option<String>,
    #[arg(long, hide = true)]
    pub(super) cpuset_mems: Option<String>,
    /// The context is never compressed, because only changed files are sent
    #[arg(long, hide = true)]
    compress: bool,
    /// No image is verified
    #[arg(long, hide = true)]
    disable_content_trust: bool,
    /// Containers of steps are always removed
    #[arg(long, hide = true)]
    rm: bool,
    #[arg(long, hide = true)]
    force_rm: bool,
    #[arg(long, hide = true)]
    isolation: Option<String>,
    #[arg(long, hide = true)]
    security_opt: Vec<String>,
    #[arg(long, hide = true)]
    squash: bool,
}

impl ClassicFlags {
    /// Fails if an unsupported flag was given.
    pub(super) fn check(&self) -> anyhow::Result<()> {
        // These flags have no effect.
        let _ = (
            self.compress,
            self.disable_content_trust,
            self.rm,
            self.force_rm,
        );
        let isolation = self.isolation.as_deref();
        crate::commands::refused::check(&[
            (
                "--isolation",
                isolation.is_some_and(|kind| !matches!(kind, "" | "default")),
                "it applies only to Windows containers",
            ),
            (
                "--security-opt",
                !self.security_opt.is_empty(),
                "use 'RUN --security=insecure' in the Dockerfile, with --allow security.insecure",
            ),
            (
                "--squash",
                self.squash,
                "copy the files into a last stage with 'FROM scratch' and 'COPY --from'",
            ),
        ])
    }
}
