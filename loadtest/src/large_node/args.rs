//! The options, and the fleet and node configuration that follow from them.

use std::{
    net::{Ipv4Addr, SocketAddr},
    path::PathBuf,
    time::Duration,
};

use anyhow::{Result, ensure};
use clap::{Args, ValueEnum, value_parser};
use umbel_testbed::tunnel::{CLIENTS_MAX, LISTENER};

use crate::{
    compare::certificates::Certificates,
    run::Outputs,
    shape::{
        Broadcast, Connection, Desired, Heartbeat, Reports, Session, Shape, Silence, Span, Storm,
        Via,
    },
};

/// One in this many devices goes silent, and as many get a desired change.
pub(super) const SAMPLE_DIVISOR: u32 = 100;
pub(super) const BROADCAST_TOPIC: &str = "fleet/announcements";

/// The phases, in the order in which they run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub(super) enum PhaseKind {
    Connect,
    Hold,
    Reports,
    Silence,
    Broadcast,
    Desired,
    Policy,
    Drop,
    Kill,
    Restart,
}

#[derive(Args)]
pub(crate) struct LargeNodeArgs {
    /// Number of devices, a multiple of 100.
    #[arg(long, default_value_t = 1_000_000, value_parser = value_parser!(u32).range(100..=i64::from(CLIENTS_MAX)))]
    pub(super) devices: u32,
    /// Number of nodes: 1 or 3.
    #[arg(long, default_value_t = 1)]
    pub(super) nodes: usize,
    /// Use mutual TLS, with a full handshake for each connect.
    #[arg(long)]
    pub(super) tls: bool,
    /// Phases to run, separated by commas. `connect` always runs, and the order is fixed. Default: all.
    #[arg(long, value_delimiter = ',')]
    phases: Vec<PhaseKind>,
    /// Time limit of each phase, beyond its planned length.
    #[arg(long, default_value = "10m")]
    phase_timeout: Span,
    /// Devices that start to connect per second. They do not slow down for the node.
    #[arg(long, default_value_t = 5000, value_parser = value_parser!(u32).range(1..))]
    connect_rate: u32,
    /// Length of the phase `hold`.
    #[arg(long, default_value = "1m")]
    pub(super) hold: Span,
    /// Interval between the pings of a device, and between its reports.
    #[arg(long, default_value = "30s")]
    pub(super) heartbeat: Span,
    /// MQTT keep-alive, in seconds.
    #[arg(long, default_value_t = 60, value_parser = value_parser!(u16).range(1..))]
    keep_alive: u16,
    /// Delay of everything that a device sends, as on a mobile link.
    #[arg(long, default_value = "300ms")]
    pub(super) delay: Span,
    /// Reports per device.
    #[arg(long, default_value_t = 2, value_parser = value_parser!(u32).range(1..))]
    pub(super) reports: u32,
    /// Persistent sessions that receive the broadcast. Half of the devices have such a session.
    #[arg(long, default_value_t = 100_000)]
    recipients: u32,
    /// Custom topic filters per device.
    #[arg(long, default_value_t = 1)]
    pub(super) filters: u8,
    /// Leave `mqtt.device_topics` unset, so that every node holds all custom filters.
    #[arg(long)]
    pub(super) no_device_topics: bool,
    /// Number of shards.
    #[arg(long, default_value_t = 64)]
    pub(super) shards: u16,
    /// Longest time for which the load generator may be behind in a valid run.
    #[arg(long, default_value = "30s")]
    lag_max: Span,
    /// Path of the umbel-loadtest-node binary. Default: next to this program.
    #[arg(long, value_name = "FILE")]
    pub(super) umbel_loadtest_node: Option<PathBuf>,
    /// Directory for the nodes' data and logs. Default: a temporary directory.
    #[arg(long)]
    pub(super) folder: Option<PathBuf>,
    #[command(flatten)]
    pub(super) outputs: Outputs,
}

impl LargeNodeArgs {
    fn includes(&self, phase: PhaseKind) -> bool {
        if self.phases.is_empty() {
            phase != PhaseKind::Kill || self.nodes > 1
        } else {
            phase == PhaseKind::Connect || self.phases.contains(&phase)
        }
    }

    pub(super) fn phases(&self) -> impl Iterator<Item = PhaseKind> {
        let all_phases = PhaseKind::value_variants().iter().copied();
        all_phases.filter(|phase| self.includes(*phase))
    }

    pub(super) fn phase_limit(&self, phase: PhaseKind) -> Duration {
        let heartbeat = self.heartbeat.duration();
        let planned_duration = match phase {
            PhaseKind::Connect => Duration::from_secs(self.devices.into()) / self.connect_rate,
            PhaseKind::Hold => self.hold.duration(),
            PhaseKind::Reports => heartbeat * self.reports,
            PhaseKind::Silence => heartbeat + Duration::from_secs(self.keep_alive.into()) * 3 / 2,
            PhaseKind::Policy | PhaseKind::Kill => heartbeat,
            _ => Duration::ZERO,
        };
        planned_duration + self.phase_timeout.duration()
    }

    /// Includes time for the measurements between the phases.
    pub(super) fn time_limit(&self) -> Duration {
        self.phases()
            .map(|phase| self.phase_limit(phase) + Duration::from_mins(1))
            .sum()
    }

    pub(super) fn recipients(&self) -> u32 {
        self.recipients.min(self.devices / 2)
    }

    /// Validates the options, and describes the fleet. Its activities start only on their cue.
    pub(super) fn shape(&self) -> Result<Shape> {
        let Self { devices, nodes, .. } = *self;
        ensure!(
            devices.is_multiple_of(SAMPLE_DIVISOR),
            "--devices {devices}: use a multiple of {SAMPLE_DIVISOR}"
        );
        ensure!(matches!(nodes, 1 | 3), "--nodes {nodes}: use 1 or 3");
        ensure!(
            nodes > 1 || !self.includes(PhaseKind::Kill),
            "the phase `kill` needs --nodes 3"
        );

        let beyond_run_end = Span::from_duration(self.time_limit() * 2);
        let sample_share = 1.0 / f64::from(SAMPLE_DIVISOR);
        let keep_alive = Span::seconds(self.keep_alive.into());
        let filters = (0..self.filters).map(|index| format!("devices/{{device}}/commands/{index}"));

        let mut shape = Shape {
            about: format!("{} Nodes: {nodes}.", super::SCOPE),
            devices,
            connect_rate: self.connect_rate.into(),
            duration: Span::from_duration(self.time_limit()),
            keep_alive,
            lag_max: self.lag_max,
            connection: Connection {
                delay: self.delay,
                ..Connection::default()
            },
            session: Session {
                will: Some("devices/{device}/status".to_owned()),
                shadow_filters: true,
                filters: filters.collect(),
                persistent: 0.5,
                ..Session::default()
            },
            heartbeat: Heartbeat {
                every: self.heartbeat,
                timeout: Some(keep_alive.max(Span::seconds(30))),
                ..Heartbeat::default()
            },
            reports: Some(Reports {
                every: self.heartbeat,
                after: beyond_run_end,
            }),
            silence: self.includes(PhaseKind::Silence).then_some(Silence {
                share: sample_share,
                after: beyond_run_end,
                cut: false,
            }),
            broadcast: Some(Broadcast {
                every: beyond_run_end,
                bytes: 16 << 10,
                qos: 1,
                topic: BROADCAST_TOPIC.to_owned(),
                persistent_sessions: Some(self.recipients()),
            }),
            desired: Some(Desired {
                share: sample_share,
                after: beyond_run_end,
                via: Via::Shadow,
            }),
            storm: Some(Storm {
                after: beyond_run_end,
            }),
            ..Shape::default()
        };

        shape.tls.required = self.tls;
        shape.check()?;
        Ok(shape)
    }

    pub(super) fn node_settings(&self, certificates: Option<&Certificates>) -> String {
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
        let listener = match certificates {
            Some(certificates) => certificates.listener_without_policy(LISTENER, address),
            None => format!(
                "[[listener]]\nname = \"{LISTENER}\"\nkind = \"tcp\"\nbind = \"{address}\"\nidentity = \"client-id\"\n"
            ),
        };

        // The base configuration of a cluster already has this table.
        let cluster_table = if self.nodes == 1 {
            format!("[cluster]\nshards = {}\n", self.shards)
        } else {
            String::new()
        };
        let topics_setting = if self.no_device_topics {
            ""
        } else {
            "device_topics = [\"devices/{client}/#\"]\n"
        };

        // A closing connection still counts while its device reconnects.
        let max_connections = self.devices + self.devices / 4 + 1000;
        // As the manual recommends for a large node.
        let cache_bytes = (u64::from(self.devices) * 512).max(64 << 20);

        format!(
            "{cluster_table}{listener}[storage]\ncache = {cache_bytes}\n[mqtt]\nmax_connections = {max_connections}\n{topics_setting}"
        )
    }
}
