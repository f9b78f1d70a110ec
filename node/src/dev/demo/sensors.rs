//! Simulated sensor readings of the demo fleet.

use std::{f64::consts::TAU, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;

use super::fleet::{Model, Profile};

/// Oscillation period of the readings, short enough to be visible in a chart.
const PERIOD: Duration = Duration::from_mins(10);

/// The sensors of one device.
pub(in crate::dev) struct Sensors {
    profile: Profile,
    began: Instant,
    /// Time between reports.
    pub(in crate::dev) interval: Duration,
}

impl Sensors {
    pub(super) fn new(profile: Profile, interval: Duration) -> Self {
        Self {
            profile,
            began: Instant::now(),
            interval,
        }
    }

    /// The version before any update.
    pub(in crate::dev) const fn firmware(&self) -> &'static str {
        self.profile.firmware()
    }

    fn phase(&self) -> f64 {
        TAU * self.began.elapsed().div_duration_f64(PERIOD)
    }

    /// Returns the topics and payloads to publish now. A device reports its firmware on connect,
    /// and its location whenever it moves.
    pub(in crate::dev) fn messages(
        &self,
        device: &str,
        firmware: &str,
        is_first: bool,
    ) -> Vec<(String, Value)> {
        let mut messages = vec![(
            format!("umbel/devices/{device}/telemetry"),
            self.telemetry(),
        )];
        let moves = self.profile.model == Model::Tracker;
        if is_first || moves {
            let location = moves.then(|| json!({ "gps": self.profile.position(self.phase()) }));
            let reported = json!({ "firmware_version": firmware, "location": location });
            messages.push((
                format!("$aws/things/{device}/shadow/name/registration/update"),
                json!({ "state": { "reported": reported } }),
            ));
        }
        messages
    }

    fn telemetry(&self) -> Value {
        let own = self.profile.fraction(std::f64::consts::PI);
        let wave = (self.phase() + own).sin();
        let around = |middle: f64, swing: f64| {
            let value = middle + swing * (wave + own - 0.5 + rand::random_range(-0.15..0.15));
            (value * 10.0).round() / 10.0
        };
        let (temperature, rssi) = (around(21.0, 2.5), around(-64.0, 6.0));
        match self.profile.model {
            Model::Thermostat => {
                json!({ "temperature": temperature, "humidity": around(45.0, -8.0), "rssi": rssi })
            },
            Model::Meter => {
                json!({ "power": around(1800.0, 600.0), "voltage": around(230.0, -2.0), "rssi": rssi })
            },
            Model::Camera => {
                json!({ "temperature": around(38.0, 4.0), "cpu": around(45.0, 20.0), "rssi": rssi })
            },
            Model::Door => json!({ "battery": around(80.0, 3.0), "rssi": rssi }),
            Model::Tracker => {
                json!({ "speed": around(30.0, 15.0), "battery": around(60.0, 10.0), "rssi": rssi })
            },
        }
    }
}
