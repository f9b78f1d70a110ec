//! Locates and configures the brokers under comparison.
//!
//! They are not tuned. They run with their defaults, anonymous local access, `TCP_NODELAY` and no
//! effective connection limit. Over TLS they require a client certificate from the comparison's CA.

use std::{
    fs,
    net::SocketAddr,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use serde::Serialize;
use tokio::process::Command;
use umbel_testbed::single_node_config;

use super::certificates::Certificates;
use crate::programs;

/// A broker that can be compared.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, ValueEnum, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Peer {
    Umbel,
    Mosquitto,
    Flashmq,
    /// NATS with the storage that its MQTT support requires.
    Nats,
    /// Runs with its MQTT plugin.
    Rabbitmq,
    Rumqttd,
}

/// Paths of the brokers, to override the default locations.
#[derive(Args)]
pub(crate) struct Programs {
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long)]
    umbel: Option<PathBuf>,
    /// Path of the mosquitto binary.
    #[arg(long)]
    mosquitto: Option<PathBuf>,
    /// Path of the flashmq binary.
    #[arg(long)]
    flashmq: Option<PathBuf>,
    /// Path of the nats-server binary.
    #[arg(long)]
    nats: Option<PathBuf>,
    /// Path of rabbitmq-server itself, not of the wrapper that switches the user.
    #[arg(long)]
    rabbitmq: Option<PathBuf>,
    /// Path of the rumqttd binary.
    #[arg(long)]
    rumqttd: Option<PathBuf>,
}

/// The executable behind Debian's wrapper script.
const RABBITMQ: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";

impl Programs {
    /// Locates `umbel`, which also creates the certificates.
    pub(super) fn umbel(&self) -> Result<PathBuf> {
        programs::sibling_program("umbel", self.umbel.as_deref())
    }

    /// The program of a broker; `None` if it is not installed.
    pub(super) fn find(&self, peer: Peer) -> Result<Option<PathBuf>> {
        let locate = |path: &Option<PathBuf>, name| programs::find_installed(name, path.as_deref());
        match peer {
            Peer::Umbel => self.umbel().map(Some),
            Peer::Mosquitto => locate(&self.mosquitto, "mosquitto"),
            Peer::Flashmq => locate(&self.flashmq, "flashmq"),
            Peer::Nats => locate(&self.nats, "nats-server"),
            Peer::Rumqttd => locate(&self.rumqttd, "rumqttd"),
            Peer::Rabbitmq => {
                let path = self.rabbitmq.clone();
                let default = Path::new(RABBITMQ);
                Ok(path.or_else(|| default.exists().then(|| default.to_owned())))
            },
        }
    }
}

/// Commands that start a broker.
pub(super) struct LaunchPlan {
    pub(super) server: Command,
    /// A process that must start first.
    pub(super) helper: Option<Command>,
}

impl Peer {
    /// All brokers, Umbel first.
    pub(super) const ALL: [Self; 6] = [
        Self::Umbel,
        Self::Mosquitto,
        Self::Flashmq,
        Self::Nats,
        Self::Rabbitmq,
        Self::Rumqttd,
    ];

    pub(super) const fn name(self) -> &'static str {
        match self {
            Self::Umbel => "umbel",
            Self::Mosquitto => "mosquitto",
            Self::Flashmq => "flashmq",
            Self::Nats => "nats-server",
            Self::Rabbitmq => "rabbitmq",
            Self::Rumqttd => "rumqttd",
        }
    }

    /// Returns whether the broker supports TLS. rumqttd is installed without its TLS features.
    pub(super) const fn has_tls(self) -> bool {
        !matches!(self, Self::Rumqttd)
    }

    /// Writes the broker's configuration to `folder` and returns its commands.
    pub(super) fn launch_plan(
        self,
        program: &Path,
        folder: &Path,
        [address, epmd_address, dist_address]: [SocketAddr; 3],
        tls: Option<&Certificates>,
    ) -> Result<LaunchPlan> {
        let write_config = |name: &str, text: String| -> Result<PathBuf> {
            let path = folder.join(name);
            fs::write(&path, text).with_context(|| path.display().to_string())?;
            Ok(path)
        };

        let data_dir = folder.join("data");
        let port = address.port();
        let mut server = Command::new(program);
        let mut helper = None;
        match self {
            Self::Umbel => {
                let text = umbel(&data_dir, address, tls)?;
                server
                    .args(["node", "--config"])
                    .arg(write_config("umbel.toml", text)?);
            },
            Self::Mosquitto => {
                let text = mosquitto(port, tls);
                server.arg("-c").arg(write_config("mosquitto.conf", text)?);
            },
            Self::Flashmq => {
                server
                    .arg("--config-file")
                    .arg(write_config("flashmq.conf", flashmq_config(port, tls))?);
            },
            Self::Nats => {
                let text = nats_config(&data_dir, port, tls);
                server.arg("-c").arg(write_config("nats.conf", text)?);
            },
            Self::Rumqttd => {
                let text = format!(
                    "id = 0\n[router]\nid = 0\nmax_connections = 20000\nmax_outgoing_packet_count = 200\n\
                     max_segment_size = 104857600\nmax_segment_count = 10\n\
                     [v4.1]\nname = \"mqtt\"\nlisten = \"{address}\"\nnext_connection_delay_ms = 0\n\
                     [v4.1.connections]\nconnection_timeout_ms = 60000\nmax_payload_size = 262144\n\
                     max_inflight_count = 100\ndynamic_filters = true\n"
                );
                server
                    .arg("-q")
                    .arg("-c")
                    .arg(write_config("rumqttd.toml", text)?);
            },
            Self::Rabbitmq => {
                let ports = [epmd_address.port(), dist_address.port()];
                helper = Some(rabbitmq(
                    &mut server,
                    folder,
                    address,
                    ports,
                    tls,
                    write_config,
                )?);
            },
        }

        Ok(LaunchPlan { server, helper })
    }
}

fn umbel(data_dir: &Path, address: SocketAddr, tls: Option<&Certificates>) -> Result<String> {
    let log_config = "[log]\nlevel = \"warn\"\n";
    let Some(tls) = tls else {
        let config = single_node_config(data_dir);
        // The last listener of the file is the one for MQTT.
        let (before, after) = config
            .rsplit_once("127.0.0.1:0")
            .context("a configuration with a port to choose")?;
        return Ok(format!("{before}{address}{after}{log_config}"));
    };

    Ok(format!(
        "[node]\ndata_dir = \"{}\"\n[http]\nbind = \"127.0.0.1:0\"\n{log_config}{}",
        data_dir.display(),
        tls.umbel_listener(address)?
    ))
}

fn mosquitto(port: u16, tls: Option<&Certificates>) -> String {
    let tls_config = match tls.map(Certificates::server_files) {
        // Started as root, mosquitto would switch to a user that cannot read the key. Otherwise
        // `user` has no effect.
        Some([ca, certificate, key]) => format!(
            "cafile {ca}\ncertfile {certificate}\nkeyfile {key}\nrequire_certificate true\nuser root\n"
        ),
        None => String::new(),
    };
    format!(
        "listener {port} 127.0.0.1\nallow_anonymous true\nmax_connections -1\nset_tcp_nodelay true\n{tls_config}"
    )
}

fn flashmq_config(port: u16, tls: Option<&Certificates>) -> String {
    let tls_config =
        tls.map(Certificates::server_files)
            .map_or_else(String::new, |[ca, certificate, key]| {
                format!(
                    "client_verification_ca_file {ca}\nfullchain {certificate}\nprivkey {key}\n"
                )
            });
    format!(
        "allow_anonymous true\nlog_level warning\nlisten {{\nprotocol mqtt\ninet_protocol ip4\n\
         inet4_bind_address 127.0.0.1\nport {port}\ntcp_nodelay true\n{tls_config}}}\n"
    )
}

fn nats_config(data_dir: &Path, port: u16, tls: Option<&Certificates>) -> String {
    let tls_config = match tls.map(Certificates::server_files) {
        Some([ca, certificate, key]) => format!(
            ", tls {{ ca_file: \"{ca}\", cert_file: \"{certificate}\", key_file: \"{key}\", verify: true }}"
        ),
        None => String::new(),
    };
    format!(
        "server_name: loadtest\nlisten: \"127.0.0.1:-1\"\njetstream {{ store_dir: \"{}\" }}\n\
         mqtt {{ host: \"127.0.0.1\", port: {port}{tls_config} }}\n",
        data_dir.display()
    )
}

/// Configures `RabbitMQ`, and returns the command for a private `epmd`. The one that it starts
/// itself would outlive this program.
fn rabbitmq(
    server: &mut Command,
    folder: &Path,
    address: SocketAddr,
    [epmd_port, dist_port]: [u16; 2],
    tls: Option<&Certificates>,
    write_config: impl Fn(&str, String) -> Result<PathBuf>,
) -> Result<Command> {
    let listener = match tls.map(Certificates::server_files) {
        Some([ca, certificate, key]) => format!(
            "mqtt.listeners.tcp = none\nmqtt.listeners.ssl.1 = {address}\n\
             ssl_options.cacertfile = {ca}\nssl_options.certfile = {certificate}\nssl_options.keyfile = {key}\n\
             ssl_options.verify = verify_peer\nssl_options.fail_if_no_peer_cert = true\n"
        ),
        None => format!("mqtt.listeners.tcp.1 = {address}\n"),
    };

    let config = write_config(
        "rabbitmq.conf",
        format!("listeners.tcp = none\nmqtt.allow_anonymous = true\n{listener}"),
    )?;
    let plugins = write_config("enabled_plugins", "[rabbitmq_mqtt].\n".to_owned())?;

    server
        .env("HOME", folder)
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_PORT", epmd_port.to_string())
        .env(
            "RABBITMQ_NODENAME",
            format!("loadtest-{dist_port}@localhost"),
        )
        .env("RABBITMQ_DIST_PORT", dist_port.to_string())
        .env(
            "RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS",
            "-kernel inet_dist_use_interface {127,0,0,1}",
        )
        .env("RABBITMQ_CONF_ENV_FILE", folder.join("none"))
        .env("RABBITMQ_MNESIA_BASE", folder.join("data"))
        .env("RABBITMQ_LOG_BASE", folder.join("log"))
        .env("RABBITMQ_CONFIG_FILE", config)
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", plugins);

    let mut epmd = Command::new("epmd");
    epmd.args(["-address", "127.0.0.1", "-port", &epmd_port.to_string()]);
    Ok(epmd)
}
