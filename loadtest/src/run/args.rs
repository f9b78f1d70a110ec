//! The options of `umbel-loadtest run`.

use std::{net::SocketAddr, path::PathBuf, time::Duration};

use anyhow::{Result, ensure};
use clap::Args;

use super::Outputs;
use crate::{
    assignment::{Server, Tls},
    shape::{ShadowUpdates, Shape, Span},
};

/// Seconds of an hour.
const HOUR: f64 = 3600.0;

#[derive(Args)]
pub(crate) struct RunArgs {
    /// A built-in load shape (see `umbel-loadtest shapes`), or the path of a TOML file.
    pub(super) shape: Option<String>,
    #[command(flatten)]
    target: Target,
    #[command(flatten)]
    changes: Changes,
    /// Process IDs of the server, to report its memory and CPU time.
    #[arg(long, value_delimiter = ',')]
    pub(super) pid: Vec<u32>,
    /// HTTP addresses of the Umbel nodes, to report why they closed or refused connections.
    #[arg(long, value_delimiter = ',', value_name = "ADDRESS")]
    pub(super) metrics: Vec<SocketAddr>,
    #[command(flatten)]
    pub(super) outputs: Outputs,
}

#[derive(Args)]
struct Target {
    /// Server address. To spread the devices over several servers, separate the addresses with commas.
    #[arg(long, value_delimiter = ',', default_value = "127.0.0.1:1883")]
    server: Vec<SocketAddr>,
    /// Address of the HTTP server, for load shapes in which devices post their messages.
    #[arg(long, value_name = "ADDRESS")]
    http: Option<SocketAddr>,
    /// CA certificate (PEM) that verifies the server. Enables TLS.
    #[arg(long)]
    ca: Option<PathBuf>,
    /// Client certificate (PEM) for all devices. The listener must accept shared certificates.
    #[arg(long, requires = "key")]
    certificate: Option<PathBuf>,
    /// Private key (PEM) of the client certificate.
    #[arg(long)]
    key: Option<PathBuf>,
    /// Name to expect in the server's certificate.
    #[arg(long, default_value = "localhost")]
    server_name: String,
    /// User name for all devices.
    #[arg(long)]
    username: Option<String>,
    /// Password for all devices.
    #[arg(long, requires = "username")]
    password: Option<String>,
    /// Prefix of the device IDs.
    #[arg(long, default_value = "load-")]
    prefix: String,
}

/// Overrides of the load shape.
#[derive(Args, Clone, Copy)]
#[command(next_help_heading = "Changes to the shape")]
pub(crate) struct Changes {
    /// Number of devices (default: 100).
    #[arg(long)]
    devices: Option<u32>,
    /// Connections opened per second (default: 500).
    #[arg(long)]
    connect_rate: Option<f64>,
    /// Interval between heartbeats (default: 30s).
    #[arg(long)]
    heartbeat: Option<Span>,
    /// Keep-alive sent to the server (default: 60s).
    #[arg(long)]
    keep_alive: Option<Span>,
    /// Shadow updates per device per hour (default: 0).
    #[arg(long)]
    updates_per_hour: Option<f64>,
    /// Size of the reported value in bytes (default: 200).
    #[arg(long)]
    report_bytes: Option<usize>,
    /// Duration of the measurement after all devices have connected (default: 30s).
    #[arg(long)]
    duration: Option<Span>,
    /// Delay of everything that a device sends (default: 0s).
    #[arg(long)]
    delay: Option<Span>,
    /// Longest time for which the load generator may be behind in a valid run (default: 2s).
    #[arg(long)]
    lag_max: Option<Span>,
}

impl RunArgs {
    /// Loads the shape and applies the command-line overrides.
    pub(super) fn shape(&self) -> Result<Shape> {
        let mut shape = match &self.shape {
            Some(name) => Shape::find(name)?,
            None => Shape::default(),
        };
        self.changes.apply(&mut shape)?;

        shape.check()?;
        ensure!(
            shape.http.is_none() || self.target.http.is_some(),
            "devices post their messages in this shape: name the server's --http ADDRESS"
        );
        ensure!(
            !shape.tls.required || self.target.ca.is_some(),
            "this shape measures TLS: name --ca, and --certificate and --key for mutual TLS"
        );
        Ok(shape)
    }

    pub(super) fn server(&self) -> Server {
        let target = &self.target;
        let identity = target.certificate.clone().zip(target.key.clone());
        Server {
            addresses: target.server.clone(),
            in_memory: Vec::new(),
            http: target.http,
            tls: target.ca.clone().map(|ca| Tls {
                ca,
                identity,
                server_name: target.server_name.clone(),
            }),
            username: target.username.clone(),
            password: target.password.clone(),
        }
    }

    /// Returns the prefix of all device IDs.
    pub(super) fn prefix(&self) -> &str {
        &self.target.prefix
    }
}

impl Changes {
    pub(crate) fn apply(self, shape: &mut Shape) -> Result<()> {
        override_value(&mut shape.devices, self.devices);
        override_value(&mut shape.connect_rate, self.connect_rate);
        override_value(&mut shape.heartbeat.every, self.heartbeat);
        override_value(&mut shape.keep_alive, self.keep_alive);
        override_value(&mut shape.duration, self.duration);
        override_value(&mut shape.connection.delay, self.delay);
        override_value(&mut shape.lag_max, self.lag_max);

        match self.updates_per_hour {
            Some(rate) if rate > 0.0 => {
                let interval = Span::from_duration(Duration::try_from_secs_f64(HOUR / rate)?);
                shape
                    .shadow
                    .get_or_insert_with(ShadowUpdates::default)
                    .every = interval;
            },
            Some(_) => shape.shadow = None,
            None => {},
        }
        if let Some(shadow) = &mut shape.shadow {
            override_value(&mut shadow.bytes, self.report_bytes);
        }
        Ok(())
    }
}

fn override_value<T>(value: &mut T, new_value: Option<T>) {
    if let Some(new_value) = new_value {
        *value = new_value;
    }
}
