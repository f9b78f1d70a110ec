//! The spellings of release 0.2 that the noun commands replace. Scripts depend on them. `help` hides them.

use std::time::Duration;

use clap::Subcommand;

use super::{
    Command, CommandOutput,
    args::{JsonSource, SiteCommand, span},
    catalog::{self, Verb},
    certificates::{CertificateCommand, CertificateFilter},
    client::Client,
    clients::{ClientCommand, DisconnectArgs},
    cluster::{
        ClusterCommand, NodeChange, NodeCommand, NodeFilter, SettingCommand, ShardCommand,
        ShardFilter, Transfer,
    },
    configurations::{ConfigurationCommand, VersionCommand},
    devices::args::{DeleteArgs, DeviceArgs, DeviceCommand, DeviceFilter},
    dispatch,
    failure::CommandError,
    pagination::Page,
    rollouts::{self, CommandVerb, RolloutCommand, RunOptions},
    show::Style,
};

/// Hidden subcommands of `umbel ctl`.
#[derive(Clone, Debug, Subcommand)]
pub enum Legacy {
    /// List devices.
    Devices(DeviceFilter),
    /// Delete a device, or a catalog resource by kind and name. A device's shadows are kept unless you add `--shadows`.
    Delete {
        /// Device ID, or a resource kind as in `umbel ctl get`.
        #[arg(value_name = "DEVICE|KIND")]
        id: String,
        /// Resource name.
        #[arg(conflicts_with = "shadows")]
        name: Option<String>,
        /// Also delete the device's shadows. Works even if the device is already deleted.
        #[arg(long)]
        shadows: bool,
        /// Also delete the device's retained messages.
        #[arg(long, conflicts_with = "name")]
        retained: bool,
        /// Delete the resource even if resources, devices or certificates depend on it.
        #[arg(long, requires = "name")]
        force: bool,
    },
    /// List catalog resources, or print one.
    Get {
        /// Resource kind, or `devices`.
        kind: String,
        /// Resource name.
        name: Option<String>,
        #[command(flatten)]
        page: Page,
    },
    /// Edit all devices that match a query.
    Edit {
        /// Query that selects the devices.
        #[arg(short, long)]
        query: String,
        /// JSON merge patch: an object, @FILE, or - for standard input.
        patch: JsonSource,
        #[command(flatten)]
        options: RunOptions,
    },
    /// List the commands sent to a device, or cancel one.
    Commands {
        /// Device ID.
        device: String,
        /// Cancel the command with this ID.
        #[arg(long, value_name = "ID")]
        cancel: Option<String>,
        #[command(flatten)]
        page: Page,
    },
    /// Show a device's configuration, or how many devices are in sync.
    #[command(args_conflicts_with_subcommands = true)]
    Config {
        /// Device ID.
        device: Option<String>,
        #[command(subcommand)]
        command: Option<VersionCommand>,
    },
    /// List rollouts.
    Rollouts(Page),
    /// List certificates.
    Certificates(CertificateFilter),
    /// List MQTT clients.
    Clients(Page),
    /// Disconnect an MQTT client.
    Kick(DisconnectArgs),
    /// List the zones of a site.
    Zones {
        /// Site name.
        site: String,
    },
    /// List nodes.
    Nodes(NodeFilter),
    /// List shards.
    Shards(ShardFilter),
    /// Transfer the ownership of a shard.
    Transfer(Transfer),
    /// Manage join tokens. For API tokens, use `umbel token`.
    #[command(subcommand)]
    Token(JoinTokenCommand),
    #[command(flatten)]
    Node(NodeChange),
    #[command(flatten)]
    Setting(SettingCommand),
}

/// Subcommands of `umbel ctl token`.
#[derive(Clone, Debug, Subcommand)]
pub enum JoinTokenCommand {
    /// Create a join token for one node.
    Create {
        /// Lifetime of the token, such as 10m, 1h or 1d.
        #[arg(long, default_value = "1h", value_parser = span)]
        ttl: Duration,
    },
}

pub(super) async fn run(
    client: &Client,
    command: Legacy,
    style: Style,
) -> Result<CommandOutput, CommandError> {
    let command = match command {
        Legacy::Devices(filter) => device(DeviceCommand::List(filter)),
        Legacy::Get { kind, name, page } if is_device(&kind) => get_devices(name, page),
        Legacy::Get { kind, name, page } => {
            return catalog::get(client, catalog::kind(&kind)?, name.as_deref(), &page, style)
                .await;
        },
        Legacy::Delete {
            id,
            name: Some(name),
            force,
            ..
        } if !is_device(&id) => {
            let kind = catalog::kind(&id)?;
            return catalog::delete(client, kind, &name, force, style).await;
        },
        Legacy::Delete {
            id,
            name,
            shadows,
            retained,
            ..
        } => device(DeviceCommand::Delete(DeleteArgs {
            ids: vec![name.unwrap_or(id)],
            shadows,
            retained,
            ..DeleteArgs::default()
        })),
        Legacy::Edit {
            query,
            patch,
            options,
        } => return rollouts::edit(client, &query, patch.read("patch")?, options, style).await,
        Legacy::Commands {
            device,
            cancel,
            page,
        } => {
            let verb = match cancel {
                Some(id) => CommandVerb::Cancel { device, id },
                None => CommandVerb::List { device, page },
            };
            return rollouts::command(client, verb, style).await;
        },
        Legacy::Config { device, command } => {
            let status = ConfigurationCommand::Status { device };
            Command::Configuration(command.map_or(status, ConfigurationCommand::Version))
        },
        Legacy::Rollouts(page) => Command::Rollout(RolloutCommand::Resource(Verb::List(page))),
        Legacy::Certificates(filter) => Command::Certificate(CertificateCommand::List(filter)),
        Legacy::Clients(page) => Command::Client(ClientCommand::List(page)),
        Legacy::Kick(args) => Command::Client(ClientCommand::Disconnect(args)),
        Legacy::Zones { site } => Command::Site(SiteCommand::Zones { site }),
        Legacy::Nodes(filter) => Command::Node(NodeCommand::List(filter)),
        Legacy::Node(change) => Command::Node(NodeCommand::Change(change)),
        Legacy::Shards(filter) => Command::Shard(ShardCommand::List(filter)),
        Legacy::Transfer(args) => Command::Shard(ShardCommand::Transfer(args)),
        Legacy::Token(JoinTokenCommand::Create { ttl }) => {
            Command::Cluster(ClusterCommand::JoinToken { ttl })
        },
        Legacy::Setting(command) => Command::Cluster(ClusterCommand::Setting(command)),
    };

    dispatch(client, command, style).await
}

fn is_device(kind: &str) -> bool {
    ["device", "devices"].contains(&kind)
}

fn device(command: DeviceCommand) -> Command {
    Command::Device(Box::new(DeviceArgs {
        id: None,
        command: Some(command),
    }))
}

fn get_devices(id: Option<String>, Page { limit, all, sort }: Page) -> Command {
    device(match id {
        Some(id) => DeviceCommand::Get { id },
        None => DeviceCommand::List(DeviceFilter {
            sort,
            limit,
            all,
            ..DeviceFilter::default()
        }),
    })
}
