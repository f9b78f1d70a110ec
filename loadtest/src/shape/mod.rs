//! Load shapes: TOML descriptions of a fleet and its behavior.
//!
//! The top level sets the fleet's size and timing. Each table enables one behavior, so shapes are
//! combined by merging their tables into one file.

mod connections;
mod device;
mod messages;
mod shipped;
mod span;

use std::{fs, path::Path};

use anyhow::{Context as _, Result, bail, ensure};
use serde::{Deserialize, Serialize};

pub(crate) use self::{
    connections::{Flapping, Heartbeat, HeartbeatKind, Http, Silence, SlowReaders, Storm, Tls},
    device::{Connection, RetryPolicy, Session},
    messages::{Broadcast, Burst, Desired, Reports, STAMP_BYTES, ShadowUpdates, Telemetry, Via},
    shipped::SHIPPED,
    span::Span,
};

/// A fleet and its behavior.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(crate) struct Shape {
    /// One sentence for `umbel-loadtest shapes`.
    pub(crate) about: String,
    pub(crate) devices: u32,
    /// Connections opened each second.
    pub(crate) connect_rate: f64,
    /// Maximum concurrent initial connects. The effective limit is lower while the server is slow.
    pub(crate) connecting_max: Option<u32>,
    /// Measurement time after all devices have connected.
    pub(crate) duration: Span,
    /// Time to wait for in-flight messages afterward.
    pub(crate) drain: Span,
    /// MQTT keep-alive interval.
    pub(crate) keep_alive: Span,
    /// Longest time for which the load generator may be behind in a valid run.
    pub(crate) lag_max: Span,
    pub(crate) connection: Connection,
    pub(crate) session: Session,
    pub(crate) heartbeat: Heartbeat,
    /// Devices post their messages over HTTP instead of speaking MQTT.
    pub(crate) http: Option<Http>,
    pub(crate) tls: Tls,
    /// Numbered messages whose delivery is verified.
    pub(crate) telemetry: Option<Telemetry>,
    pub(crate) reports: Option<Reports>,
    /// Updates of the device's own shadow (AWS topics).
    pub(crate) shadow: Option<ShadowUpdates>,
    /// Additional shadow updates for a limited time.
    pub(crate) burst: Option<Burst>,
    /// A change that the fleet must apply.
    pub(crate) desired: Option<Desired>,
    /// Messages to the whole fleet.
    pub(crate) broadcast: Option<Broadcast>,
    /// Devices that disconnect repeatedly.
    pub(crate) flapping: Option<Flapping>,
    /// All connections drop at once.
    pub(crate) storm: Option<Storm>,
    /// Devices that read more slowly than messages arrive.
    pub(crate) slow_readers: Option<SlowReaders>,
    /// Devices that fall silent.
    pub(crate) silence: Option<Silence>,
}

impl Default for Shape {
    fn default() -> Self {
        Self {
            about: String::new(),
            devices: 100,
            connect_rate: 500.0,
            connecting_max: None,
            duration: Span::seconds(30),
            drain: Span::seconds(10),
            keep_alive: Span::seconds(60),
            lag_max: Span::seconds(2),
            connection: Connection::default(),
            session: Session::default(),
            heartbeat: Heartbeat::default(),
            http: None,
            tls: Tls::default(),
            telemetry: None,
            reports: None,
            shadow: None,
            burst: None,
            desired: None,
            broadcast: None,
            flapping: None,
            storm: None,
            slow_readers: None,
            silence: None,
        }
    }
}

/// Prints one shape, or lists the built-in shapes.
pub(crate) fn show(name: Option<&str>) -> Result<()> {
    for (shipped_name, text) in SHIPPED {
        match name {
            Some(name) if name == *shipped_name => {
                print!("{text}");
                return Ok(());
            },
            Some(_) => {},
            None => println!("{shipped_name:<16} {}", Shape::parse(text)?.about),
        }
    }
    if let Some(name) = name {
        Shape::find(name)?;
    }
    Ok(())
}

impl Shape {
    /// Finds a shape: a file if the name is a path, otherwise a shipped one.
    pub(crate) fn find(name: &str) -> Result<Self> {
        let is_path = name.contains('/')
            || Path::new(name)
                .extension()
                .is_some_and(|extension| extension == "toml");
        if is_path {
            let text = fs::read_to_string(name).with_context(|| name.to_owned())?;
            return Self::parse(&text).with_context(|| name.to_owned());
        }

        let Some((_, text)) = SHIPPED
            .iter()
            .find(|(shipped_name, _)| *shipped_name == name)
        else {
            let names: Vec<_> = SHIPPED.iter().map(|(name, _)| *name).collect();
            bail!(
                "there is no shape `{name}`; shipped are {}; a file's name ends in .toml",
                names.join(", ")
            );
        };
        Self::parse(text)
    }

    fn parse(text: &str) -> Result<Self> {
        Ok(toml::from_str(text)?)
    }

    /// Validates the shape.
    pub(crate) fn check(&self) -> Result<()> {
        ensure!(self.devices > 0, "devices = 0: no device would connect");
        ensure!(
            self.connect_rate.is_finite() && self.connect_rate > 0.0,
            "connect_rate must be above 0"
        );
        ensure!(
            self.connecting_max != Some(0),
            "connecting_max = 0: no device would connect"
        );
        ensure!(
            self.keep_alive <= Span::seconds(u64::from(u16::MAX)),
            "keep_alive: MQTT allows at most 65535s"
        );
        ensure!(self.drain <= Span::seconds(600), "drain: at most 10m");
        self.heartbeat.check(self.keep_alive)?;
        self.connection.check().context("connection")?;
        self.session.check().context("session")?;
        self.check_activities()
    }

    fn check_activities(&self) -> Result<()> {
        ensure!(
            (self.heartbeat.by == HeartbeatKind::Http) == self.http.is_some(),
            "heartbeat.by = \"http\" and [http] go together: devices speak HTTP or MQTT"
        );
        ensure!(
            self.http.is_none()
                || (self.shadow.is_none() && self.desired.is_none() && self.broadcast.is_none()),
            "[http]: devices only post; shadow, desired and broadcast need MQTT"
        );
        ensure!(
            self.telemetry.is_none() || self.http.as_ref().is_none_or(Http::has_subscribers),
            "http.path: without {{topic}} no subscriber receives the messages of [telemetry]"
        );

        if let Some(telemetry) = &self.telemetry {
            telemetry.check().context("telemetry")?;
            ensure!(
                !telemetry.pairs || self.http.is_none(),
                "telemetry: pairs need MQTT"
            );
        }
        if let Some(reports) = &self.reports {
            ensure!(
                reports.every > Span::default(),
                "reports: every must be above 0"
            );
            ensure!(self.http.is_none(), "[reports] needs MQTT");
        }

        if let Some(broadcast) = &self.broadcast {
            broadcast.check().context("broadcast")?;
        }
        if let Some(shadow) = &self.shadow {
            shadow.check().context("shadow")?;
        }
        if let Some(burst) = &self.burst {
            ensure!(
                burst.every > Span::default(),
                "burst: every must be above 0"
            );
            ensure!(
                self.shadow.is_some(),
                "[burst] adds to the updates of [shadow]: add that table"
            );
        }

        if let Some(flapping) = &self.flapping {
            flapping.check().context("flapping")?;
        }
        if let Some(desired) = &self.desired {
            connections::check_share(desired.share).context("desired")?;
        }

        if let Some(silence) = &self.silence {
            silence.check().context("silence")?;
            ensure!(
                self.heartbeat.by == HeartbeatKind::Ping && self.keep_alive > Span::default(),
                "silence: a server notices it by the keep-alive, and other devices need heartbeats by \"ping\""
            );
        }
        if let Some(slow) = &self.slow_readers {
            slow.check().context("slow_readers")?;
            ensure!(
                self.broadcast.is_some(),
                "slow_readers: without [broadcast] there is nothing to read"
            );
        }
        Ok(())
    }

    /// Returns the time needed to start all devices.
    pub(crate) fn ramp(&self) -> Span {
        Span::from_duration(std::time::Duration::from_secs_f64(
            f64::from(self.devices) / self.connect_rate,
        ))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_built_in_shape_is_valid_and_described() {
        for (name, _) in SHIPPED {
            let shape = Shape::find(name).unwrap();
            shape.check().unwrap();
            assert!(shape.about.ends_with('.'), "{name}: {}", shape.about);
        }
    }

    #[test]
    fn every_key_is_in_the_manual() {
        let shape = Shape {
            http: Some(Http::default()),
            telemetry: Some(Telemetry::default()),
            reports: Some(Reports::default()),
            shadow: Some(ShadowUpdates::default()),
            desired: Some(Desired::default()),
            broadcast: Some(Broadcast::default()),
            flapping: Some(Flapping::default()),
            storm: Some(Storm::default()),
            slow_readers: Some(SlowReaders::default()),
            silence: Some(Silence::default()),
            connecting_max: Some(1),
            burst: Some(Burst::default()),
            ..Shape::default()
        };
        let manual = include_str!("../../../docs/loadtest.md");
        let rows: Vec<_> = manual
            .lines()
            .filter(|line| line.starts_with('|'))
            .collect();
        for (key, value) in toml::Table::try_from(shape).unwrap() {
            let keys = value
                .as_table()
                .map(|table| table.keys().cloned().collect());
            let (name, keys) = match keys {
                Some(keys) => (format!("`[{key}]`"), keys),
                None => (format!("`{key}`"), Vec::new()),
            };
            let row = rows.iter().find(|row| row.contains(&name));
            let row = row.unwrap_or_else(|| panic!("{name} has no row"));
            for key in keys {
                assert!(row.contains(&format!("`{key}`")), "{name}: {key}");
            }
        }
    }

    #[test]
    fn validation_errors_name_the_invalid_key() {
        let cases = [
            ("devices = 0", "devices = 0"),
            ("connect_rate = 0", "connect_rate"),
            ("keep_alive = \"20h\"", "65535"),
            ("keep_alive = \"10s\"", "longer than keep_alive"),
            ("[telemetry]\nqos = 2", "0 or 1"),
            ("[telemetry]\nbytes = 8", "bytes"),
            ("[telemetry]\ntopic = \"a/#\"", "wildcards"),
            ("[telemetry]\njitter = 1.5", "jitter"),
            ("[connection]\ndelay = \"30s\"", "longer than delay"),
            ("[session]\npersistent = 2.0", "persistent"),
            ("[session]\nwill = \"a/#\"", "will"),
            ("[session]\nfilter = \"#/a\"", "filter"),
            ("[burst]", "[shadow]"),
            ("[telemetries]", "unknown field"),
            ("duration = 30", "string"),
            ("duration = \"30 seconds\"", "write 500ms"),
        ];
        for (text, expected) in cases {
            let error = Shape::parse(text).and_then(|shape| shape.check());
            let error = format!("{:#}", error.unwrap_err());
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
