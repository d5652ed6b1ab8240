//! The `swarm` command: creates, joins and changes a cluster.

mod backup;
mod ca;
mod encryption;
pub(crate) mod import;
pub(crate) mod reconnect;
mod settings;
pub(crate) mod site;
mod token;
mod upgrade;

use std::io::BufRead as _;

use anyhow::{Context as _, bail};
use clap::{Args, Subcommand};
use serde_json::json;
use shoal_api_types::{ClusterSpec, InitBody, JoinBody, UnlockBody};
use shoal_cli_client::context::Context;
use shoal_fleet::release::Own;
use shoal_proto::extension::ENCRYPTION_KEY_GENERATION;
use shoal_render::output;

use crate::parse::duration;
use crate::parse::flags::Switch as _;
use crate::parse::settings::SettingFlags;

/// Manage the cluster
#[derive(Debug, Args)]
#[command(
    after_help = "Run 'init' on the first machine and 'join' on the others.

Example:
  shoal swarm init --advertise-addr 192.0.2.1
  shoal swarm join --token SWMTKN-1-… 192.0.2.1:2377"
)]
pub(crate) struct SwarmArgs {
    #[command(subcommand)]
    command: SwarmCommand,
}

#[derive(Debug, Subcommand)]
enum SwarmCommand {
    Backup(backup::BackupArgs),
    Ca(ca::CaArgs),
    Import(import::ImportArgs),
    Init(Box<InitArgs>),
    Join(JoinArgs),
    JoinToken(token::JoinTokenArgs),
    Leave(LeaveArgs),
    Reconnect(reconnect::ReconnectArgs),
    Restore(backup::RestoreArgs),
    Unlock(UnlockArgs),
    UnlockKey(UnlockKeyArgs),
    Update(UpdateArgs),
    Upgrade(upgrade::UpgradeArgs),
}

/// Flags of `swarm init` and `swarm update` that change the cluster's spec.
#[derive(Debug, Clone, Default, Args)]
struct SpecFlags {
    /// Require an unlock key to start a stopped manager
    #[arg(long, true_or_false())]
    autolock: Option<bool>,
    /// Validity period for node certificates (default 2160h0m0s)
    #[arg(long, value_name = "DURATION", value_parser = duration::nanoseconds)]
    cert_expiry: Option<i64>,
    /// Dispatcher heartbeat period (default 1s)
    #[arg(long, value_name = "DURATION", value_parser = duration::nanoseconds)]
    dispatcher_heartbeat: Option<i64>,
    /// Specifications of one or more certificate signing endpoints (e.g.,
    /// protocol=cfssl,url=https://…)
    #[arg(long, value_name = "SPEC")]
    external_ca: Vec<String>,
    #[command(flatten)]
    settings: SettingFlags<shoal_proto::spec::ClusterSpec>,
    /// Number of additional Raft snapshots to retain
    #[arg(long, value_name = "N")]
    max_snapshots: Option<u64>,
    /// Number of log entries between Raft snapshots (default 10000)
    #[arg(long, value_name = "N")]
    snapshot_interval: Option<u64>,
    /// Task history retention limit (default 5)
    #[arg(long, value_name = "N")]
    task_history_limit: Option<i64>,
}

impl SpecFlags {
    fn apply(&self, spec: &mut ClusterSpec) -> anyhow::Result<()> {
        if let Some(is_on) = self.autolock {
            spec.encryption_config.auto_lock_managers = Some(is_on);
        }
        if let Some(expiry) = self.cert_expiry {
            spec.ca_config.node_cert_expiry = expiry;
        }
        if let Some(period) = self.dispatcher_heartbeat {
            spec.dispatcher.heartbeat_period = period;
        }
        if let Some(count) = self.max_snapshots {
            spec.raft.keep_old_snapshots = Some(count);
        }
        if let Some(interval) = self.snapshot_interval {
            spec.raft.snapshot_interval = interval;
        }
        if let Some(limit) = self.task_history_limit {
            spec.orchestration.task_history_retention_limit = Some(limit);
        }

        settings::apply(&self.settings.given, &mut spec.labels)?;
        ca::set_external(&mut spec.ca_config, &self.external_ca)
    }
}

/// Flags of `swarm init` and `swarm join` that describe this node.
#[derive(Debug, Args)]
struct NodeFlags {
    /// Advertised address (format: <ip|interface>[:port])
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    advertise_addr: String,
    /// Listen address (format: <ip|interface>[:port])
    #[arg(long, value_name = "ADDRESS", default_value = "0.0.0.0:2377")]
    listen_addr: String,
    /// Availability of the node ("active", "pause", "drain")
    #[arg(long, default_value = "active", value_parser = ["active", "pause", "drain"])]
    availability: String,
    /// Address or interface to use for data path traffic (format: <ip|interface>)
    #[arg(
        long,
        value_name = "ADDRESS",
        default_value = "",
        hide_default_value = true
    )]
    data_path_addr: String,
}

/// Initialize a swarm
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal swarm init --advertise-addr 192.0.2.1")]
struct InitArgs {
    #[command(flatten)]
    node: NodeFlags,
    /// Port to use for data path traffic (1024 - 49151; 0 = 4789)
    #[arg(long, value_name = "PORT", default_value_t = 0)]
    data_path_port: u32,
    /// Default address pool in CIDR format
    #[arg(long, value_name = "CIDR")]
    default_addr_pool: Vec<String>,
    /// Default address pool subnet mask length
    #[arg(long, value_name = "N", default_value_t = 24)]
    default_addr_pool_mask_length: u32,
    /// Force create a new cluster from the current state
    #[arg(long)]
    force_new_cluster: bool,
    #[command(flatten)]
    spec: SpecFlags,
}

impl InitArgs {
    fn body(&self) -> anyhow::Result<InitBody> {
        let mut spec = ClusterSpec::default();
        self.spec.apply(&mut spec)?;

        let lists = self.default_addr_pool.iter();
        let pools = lists.flat_map(|list| list.split(','));
        Ok(InitBody {
            listen_addr: self.node.listen_addr.clone(),
            advertise_addr: self.node.advertise_addr.clone(),
            data_path_addr: self.node.data_path_addr.clone(),
            data_path_port: self.data_path_port,
            default_addr_pool: pools.map(str::to_owned).collect(),
            subnet_size: self.default_addr_pool_mask_length,
            force_new_cluster: self.force_new_cluster,
            auto_lock_managers: self.spec.autolock.unwrap_or_default(),
            availability: self.node.availability.clone(),
            spec,
        })
    }

    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let node: String = context
            .client
            .post("/swarm/init")
            .body(json!(self.body()?))
            .decode()
            .await?;
        if self.force_new_cluster {
            let info = context.info().await?;
            info.swarm.warnings.iter().for_each(output::note);
        }

        output::line(format!(
            "Swarm initialized: current node ({node}) is now a manager.\n"
        ))?;
        token::print_join_command(
            context,
            "worker",
            &token::standing(context, "worker").await?,
        )
        .await?;
        output::line(
            "To add a manager to this swarm, run 'shoal swarm join-token manager' and follow the \
             instructions.\n",
        )?;
        if self.spec.autolock == Some(true) {
            print_unlock(&context.unlock_key().await?)?;
        }

        Ok(())
    }
}

fn print_unlock(key: &str) -> anyhow::Result<()> {
    output::line(format!(
        "To unlock a swarm manager after it restarts, run the `shoal swarm unlock`\ncommand and \
         provide the following key:\n\n    {key}\n\n\
         Remember to store this key in a password manager, since without it you\nwill not be able to restart the manager."
    ))
}

/// Join a swarm as a node and/or manager
#[derive(Debug, Args)]
#[command(
    after_help = "'shoal swarm join-token worker' prints the token on a manager.

Example:
  shoal swarm join --token SWMTKN-1-… 192.0.2.1:2377"
)]
struct JoinArgs {
    /// Token for entry into the swarm
    #[arg(long)]
    token: String,
    #[command(flatten)]
    node: NodeFlags,
    /// Address of a manager
    #[arg(value_name = "HOST:PORT")]
    remote: String,
}

impl JoinArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let body = json!(JoinBody {
            listen_addr: self.node.listen_addr,
            advertise_addr: self.node.advertise_addr,
            data_path_addr: self.node.data_path_addr,
            remote_addrs: vec![self.remote],
            join_token: self.token,
            availability: self.node.availability,
        });
        context.client.post("/swarm/join").body(body).done().await?;
        let info = context.info().await?;
        let role = if info.swarm.control_available {
            "manager"
        } else {
            "worker"
        };

        output::line(format!("This node joined a swarm as a {role}."))
    }
}

/// Leave the swarm
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal swarm leave")]
struct LeaveArgs {
    /// Force this node to leave the swarm, ignoring warnings
    #[arg(short, long)]
    force: bool,
}

/// Update the swarm
#[derive(Debug, Args)]
#[command(
    arg_required_else_help = true,
    after_help = "Example:
  shoal swarm update --task-history-limit 2 --cert-expiry 720h"
)]
struct UpdateArgs {
    #[command(flatten)]
    spec: SpecFlags,
    /// Let every node replace its key for encrypted networks
    #[arg(long)]
    rotate_encryption_keys: bool,
}

impl UpdateArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let swarm = context.swarm().await?;
        let mut spec = swarm.info.spec.clone();
        let locked = spec.encryption_config.auto_lock_managers == Some(true);
        self.spec.apply(&mut spec)?;
        if self.rotate_encryption_keys {
            // Each update raises the version, so no generation is used twice.
            let generation = swarm.info.meta.version.index.to_string();
            spec.labels
                .insert(ENCRYPTION_KEY_GENERATION.to_owned(), generation);
        }
        context.update_swarm(&swarm, spec)?.done().await?;
        output::line("Swarm updated.")?;
        if !locked && self.spec.autolock == Some(true) {
            print_unlock(&context.unlock_key().await?)?;
        }

        let given = &self.spec.settings.given;
        encryption::await_switch(context, given, &swarm.info.spec.labels).await
    }
}

/// Unlock swarm
#[derive(Debug, Args)]
#[command(
    after_help = "Reads the key that 'shoal swarm unlock-key' printed from STDIN.

Example:
  shoal swarm unlock"
)]
struct UnlockArgs {}

impl UnlockArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        let mut key = String::new();
        if shoal_render::terminal::stdin_is_terminal() {
            let mut prompt = shoal_render::prompt::Prompt::default();
            key = prompt.ask_hidden("Please enter unlock key: ").await?;
        } else {
            let read = std::io::stdin().lock().read_line(&mut key);
            read.context("cannot read the unlock key")?;
        }
        let unlock_key = key.trim().to_owned();
        context
            .client
            .post("/swarm/unlock")
            .body(json!(UnlockBody { unlock_key }))
            .done()
            .await
    }
}

/// Manage the unlock key
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal swarm unlock-key --rotate")]
struct UnlockKeyArgs {
    /// Only display token
    #[arg(short, long)]
    quiet: bool,
    /// Rotate unlock key
    #[arg(long)]
    rotate: bool,
}

impl UnlockKeyArgs {
    async fn run(self, context: &Context) -> anyhow::Result<()> {
        if self.rotate {
            let swarm = context.swarm().await?;
            let spec = swarm.info.spec.clone();
            if spec.encryption_config.auto_lock_managers != Some(true) {
                bail!("cannot rotate because autolock is not turned on");
            }
            context
                .update_swarm(&swarm, spec)?
                .query("rotateManagerUnlockKey", "true")
                .done()
                .await?;
            if !self.quiet {
                output::line("Successfully rotated manager unlock key.\n")?;
                output::note(
                    "Keep the old key for managers that are away, and for the backups that it encrypts.",
                );
            }
        }

        let key = context.unlock_key().await?;
        if key.is_empty() {
            bail!("no unlock key is set");
        }

        if self.quiet {
            output::line(key)
        } else {
            print_unlock(&key)
        }
    }
}

impl SwarmArgs {
    pub(crate) async fn run(self, context: &Context, own: Own) -> anyhow::Result<()> {
        match self.command {
            SwarmCommand::Ca(args) => args.run(context).await,
            SwarmCommand::Import(args) => args.run(context).await,
            SwarmCommand::Init(args) => args.run(context).await,
            SwarmCommand::Join(args) => args.run(context).await,
            SwarmCommand::JoinToken(args) => args.run(context).await,
            SwarmCommand::Leave(args) => {
                context
                    .client
                    .post("/swarm/leave")
                    .query_if("force", args.force)
                    .done()
                    .await?;
                output::line("Node left the swarm.")
            }
            SwarmCommand::Backup(args) => args.run(context).await,
            SwarmCommand::Reconnect(args) => args.run(context).await,
            SwarmCommand::Restore(args) => args.run(context).await,
            SwarmCommand::Unlock(args) => args.run(context).await,
            SwarmCommand::Upgrade(args) => Box::pin(args.run(context, own)).await,
            SwarmCommand::UnlockKey(args) => args.run(context).await,
            SwarmCommand::Update(args) => args.run(context).await,
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use shoal_api_types::{Document, Swarm};

    use super::*;
    use crate::testing::typed;

    #[derive(Parser)]
    struct Init {
        #[command(flatten)]
        args: InitArgs,
    }

    #[test]
    fn the_body_of_init() {
        let words = [
            "init",
            "--advertise-addr",
            "10.0.0.1",
            "--cert-expiry",
            "1h",
            "--autolock",
            "--default-addr-pool",
            "10.1.0.0/16,10.2.0.0/16",
        ];
        let body = Init::try_parse_from(words).unwrap().args.body().unwrap();
        let want = json!({
            "ListenAddr": "0.0.0.0:2377", "AdvertiseAddr": "10.0.0.1", "DataPathAddr": "", "DataPathPort": 0,
            "DefaultAddrPool": ["10.1.0.0/16", "10.2.0.0/16"], "SubnetSize": 24, "ForceNewCluster": false, "AutoLockManagers": true, "Availability": "active",
            "Spec": {"Labels": {}, "EncryptionConfig": {"AutoLockManagers": true}, "CAConfig": {"NodeCertExpiry": 3_600_000_000_000_i64}}
        });
        assert_eq!(body, typed(want));
    }

    #[test]
    fn an_update_keeps_the_nulls_and_unknown_members_of_dockerd() {
        let spec = |interval: u64| {
            let raft = json!({"SnapshotInterval": interval, "New": 1});
            json!({"Labels": null, "Raft": raft, "CAConfig": {"ExternalCAs": null}, "New": 2})
        };
        let answer = json!({"Version": {"Index": 7}, "DefaultAddrPool": null, "Spec": spec(5)});
        let swarm = Document::<Swarm>::new(answer).unwrap();
        assert_eq!(swarm.info.meta.version.index, 7);

        let flags = SpecFlags {
            snapshot_interval: Some(9),
            ..SpecFlags::default()
        };
        let mut changed = Swarm::clone(&swarm);
        flags.apply(&mut changed.info.spec).unwrap();
        assert_eq!(swarm.spec_json_of(&changed).unwrap(), spec(9));
    }
}
