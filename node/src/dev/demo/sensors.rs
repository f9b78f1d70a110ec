//! Simulated sensor readings of the demo fleet.

use std::{f64::consts::TAU, time::Duration};

use serde_json::{Value, json};
use tokio::time::Instant;
use umbel_core::time::Timestamp;

use super::fleet::{ALWAYS_HEALTHY_DEVICES, Model, Profile};

/// Oscillation period of the readings, short enough to be visible in a chart.
const PERIOD: Duration = Duration::from_mins(10);
const DAY_MILLIS: u64 = 86_400_000;
/// The temperature of a room before its thermostat starts.
const COLD_ROOM: f64 = 19.0;
/// The part of the difference to the setpoint that a room closes with each report.
const HEATING_RATE: f64 = 0.08;

/// The sensors of one device.
pub(in crate::dev) struct Sensors {
    profile: Profile,
    started_at: Instant,
    /// Time between reports.
    pub(in crate::dev) interval: Duration,
    /// Set if the temperature follows the device's setpoint.
    room_temperature: Option<f64>,
}

impl Sensors {
    pub(super) fn new(profile: Profile, interval: Duration) -> Self {
        Self {
            profile,
            started_at: Instant::now(),
            interval,
            room_temperature: None,
        }
    }

    pub(super) fn with_room(profile: Profile, interval: Duration) -> Self {
        Self {
            room_temperature: Some(COLD_ROOM),
            ..Self::new(profile, interval)
        }
    }

    /// Moves the temperature of the room, if there is one, toward the setpoint.
    pub(in crate::dev) fn heat(&mut self, setpoint: f64) {
        if let Some(temperature) = &mut self.room_temperature {
            *temperature +=
                (setpoint - *temperature) * HEATING_RATE + rand::random_range(-0.08..0.08);
        }
    }

    /// The version before any update.
    pub(in crate::dev) const fn firmware(&self) -> &'static str {
        self.profile.firmware()
    }

    fn phase(&self) -> f64 {
        TAU * self.started_at.elapsed().div_duration_f64(PERIOD)
    }

    /// Returns the topics and payloads to publish now. A device reports its firmware on connect,
    /// and its location whenever it moves.
    pub(in crate::dev) fn messages(
        &self,
        device: &str,
        firmware: &str,
        is_first: bool,
    ) -> Vec<(String, Value)> {
        let readings = match self.room_temperature {
            Some(temperature) => json!({ "temperature": (temperature * 10.0).round() / 10.0 }),
            None => telemetry(&self.profile, self.phase()),
        };
        let mut messages = vec![(format!("umbel/devices/{device}/telemetry"), readings)];
        let is_mobile = self.profile.model == Model::Tracker;
        if is_first || is_mobile {
            let location = is_mobile.then(|| json!({ "gps": self.profile.position(self.phase()) }));
            let reported = json!({ "firmware_version": firmware, "location": location });
            messages.push((
                format!("$aws/things/{device}/shadow/name/registration/update"),
                json!({ "state": { "reported": reported } }),
            ));
        }
        messages
    }
}

/// Returns timestamped readings with a daily cycle, newest first. Only the devices of the manual's
/// examples get a fine resolution, which keeps the start cheap.
pub(super) fn past_day(profile: &Profile, now: Timestamp) -> Vec<Value> {
    let report_count: u32 = if profile.number <= ALWAYS_HEALTHY_DEVICES {
        288
    } else {
        24
    };
    let reports = (1..=report_count).map(|index| {
        let age_ms = DAY_MILLIS * u64::from(index) / u64::from(report_count);
        let values = telemetry(profile, -TAU * f64::from(index) / f64::from(report_count));
        json!({ "ts": now.millis().saturating_sub(age_ms), "values": values })
    });
    reports.collect()
}

fn telemetry(profile: &Profile, phase: f64) -> Value {
    let device_offset = profile.fraction(std::f64::consts::PI);
    let wave = (phase + device_offset).sin();
    let sample_around = |mean: f64, amplitude: f64| {
        let value =
            mean + amplitude * (wave + device_offset - 0.5 + rand::random_range(-0.15..0.15));
        (value * 10.0).round() / 10.0
    };
    let temperature = sample_around(21.0, 2.5);
    let rssi = sample_around(-64.0, 6.0);
    match profile.model {
        Model::Thermostat => {
            json!({ "temperature": temperature, "humidity": sample_around(45.0, -8.0), "rssi": rssi })
        },
        Model::Meter => {
            json!({ "power": sample_around(1800.0, 600.0), "voltage": sample_around(230.0, -2.0), "rssi": rssi })
        },
        Model::Camera => {
            json!({ "temperature": sample_around(38.0, 4.0), "cpu": sample_around(45.0, 20.0), "rssi": rssi })
        },
        Model::Door => json!({ "battery": sample_around(80.0, 3.0), "rssi": rssi }),
        Model::Tracker => {
            json!({ "speed": sample_around(30.0, 15.0), "battery": sample_around(60.0, 10.0), "rssi": rssi })
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn past_readings_span_a_day_and_end_before_the_live_ones() {
        let now = Timestamp::from_millis(3 * DAY_MILLIS);
        for number in [1, 236] {
            let reports = past_day(&Profile::for_number(number), now);
            assert!(reports[0]["ts"].as_u64().unwrap() < now.millis());
            assert_eq!(reports.last().unwrap()["ts"], 2 * DAY_MILLIS);
            assert!(reports[0]["values"]["humidity"].is_number());
        }
    }
}
