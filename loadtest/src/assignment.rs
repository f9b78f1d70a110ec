//! Messages to a worker process: its share of the fleet, then the commands to begin and finish.
//!
//! Each message is a line of JSON on the worker's standard input. The worker exits when its input
//! closes, so it never outlives its parent.

use std::{net::SocketAddr, path::PathBuf};

use serde::{Deserialize, Serialize};

use crate::{shape::Shape, worker::Micros};

/// A worker's share of the fleet. Each of `n` workers simulates every `n`th device, so that all
/// ramp up together.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Assignment {
    /// Load shape of the whole fleet.
    pub(crate) shape: Shape,
    pub(crate) server: Server,
    /// Prefix of all device IDs.
    pub(crate) prefix: String,
    /// Distinguishes this run's messages from those of other runs.
    #[serde(rename = "run")]
    pub(crate) run_id: u32,
    /// Zero-based index of this worker.
    pub(crate) worker: u32,
    pub(crate) workers: u32,
    /// Time of the first connect.
    pub(crate) start: Micros,
}

/// Server addresses and credentials.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Server {
    /// Devices are spread over these addresses, and fail over to the next one.
    pub(crate) addresses: Vec<SocketAddr>,
    /// Empty, or one listener with a tunnel for each address. Only the checker then uses
    /// `addresses`, without TLS.
    pub(crate) in_memory: Vec<SocketAddr>,
    /// Address for devices that publish over HTTP.
    pub(crate) http: Option<SocketAddr>,
    /// Turns TLS on.
    pub(crate) tls: Option<Tls>,
    /// Shared by all devices.
    pub(crate) username: Option<String>,
    /// Shared by all devices.
    pub(crate) password: Option<String>,
}

/// Client TLS settings. The files are PEM.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Tls {
    /// The CA that signed the server's certificate.
    pub(crate) ca: PathBuf,
    /// Certificate and key of all devices.
    pub(crate) identity: Option<(PathBuf, PathBuf)>,
    /// Name in the server's certificate.
    pub(crate) server_name: String,
}

/// A command to a running worker.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WorkerCommand {
    /// All devices are connected. Run the shape between these two times.
    Begin(Micros, Micros),
    /// Trigger an event at this time.
    Cue(Cue, Micros),
    /// Schedule nothing after this time, wait for in-flight operations, then disconnect.
    Finish(Micros),
}

/// An event that can be triggered at a different time than the shape specifies.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Cue {
    /// Devices fall silent (`[silence]`).
    Silence,
    /// The app updates the desired state (`[desired]`).
    Change,
    /// The silent devices reconnect.
    EndSilence,
    /// Each device sends this many reports (`[reports]`).
    Reports(u32),
    /// The app publishes its next message (`[broadcast]`).
    Broadcast,
    /// All connections drop (`[storm]`).
    Storm,
}

/// Selection offset for the devices that go silent.
const SILENCE_OFFSET: f64 = 0.25;

/// Returns whether device `index` goes silent, in a fleet without other special roles.
pub(crate) fn falls_silent(index: u32, share: f64) -> bool {
    is_in_share(index, share, SILENCE_OFFSET)
}

/// Selects an evenly spaced share of a fleet.
fn is_in_share(index: u32, share: f64, offset: f64) -> bool {
    let chosen_before = |index: f64| (index * share + offset).floor();
    let index = f64::from(index);
    chosen_before(index + 1.0) > chosen_before(index)
}

impl Assignment {
    /// Returns whether a device only connects and disconnects repeatedly.
    pub(crate) fn is_flapping(&self, device: u32) -> bool {
        let share = self.shape.flapping.as_ref().map(|flapping| flapping.share);
        self.is_chosen(device, share, 0.0)
    }

    /// Returns whether a device only acts as a slow reader.
    pub(crate) fn is_slow(&self, device: u32) -> bool {
        let share = self.shape.slow_readers.as_ref().map(|slow| slow.share);
        !self.is_flapping(device) && self.is_chosen(device, share, 0.5)
    }

    /// Returns whether a device idles and then goes silent.
    pub(crate) fn is_silenced(&self, device: u32) -> bool {
        let share = self.shape.silence.as_ref().map(|silence| silence.share);
        let has_no_role = !self.is_flapping(device) && !self.is_slow(device);
        has_no_role && self.is_chosen(device, share, SILENCE_OFFSET)
    }

    /// Returns whether a device has no special role.
    pub(crate) fn is_steady(&self, device: u32) -> bool {
        !self.is_flapping(device) && !self.is_slow(device) && !self.is_silenced(device)
    }

    /// Returns whether a device must apply the app's change of the desired state.
    pub(crate) fn gets_desired_changes(&self, device: u32) -> bool {
        let share = self.shape.desired.as_ref().map(|desired| desired.share);
        self.is_steady(device) && self.is_chosen(device, share, 0.75)
    }

    pub(crate) fn is_persistent(&self, device: u32) -> bool {
        // The shift gives the roles of every hundredth device both kinds of session.
        let index = self.worker + device * self.workers;
        device < self.devices()
            && is_in_share(index + index / 100, self.shape.session.persistent, 0.0)
    }

    pub(crate) fn receives_broadcast(&self, device: u32) -> bool {
        let session_limit = self
            .shape
            .broadcast
            .as_ref()
            .and_then(|broadcast| broadcast.persistent_sessions);
        let preceding_sessions =
            f64::from(self.worker + device * self.workers) * self.shape.session.persistent;
        session_limit.is_none_or(|session_limit| {
            self.is_persistent(device) && preceding_sessions < f64::from(session_limit)
        })
    }

    /// Chooses a share of the whole fleet, evenly over the workers.
    fn is_chosen(&self, device: u32, share: Option<f64>, offset: f64) -> bool {
        let Some(share) = share.filter(|_| device < self.devices()) else {
            return false;
        };
        is_in_share(self.worker + device * self.workers, share, offset)
    }

    /// Returns the number of devices of this worker.
    pub(crate) fn devices(&self) -> u32 {
        (self.shape.devices.saturating_sub(self.worker)).div_ceil(self.workers.max(1))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_device_belongs_to_one_worker() {
        let mut assignment = Assignment {
            shape: Shape::default(),
            server: Server {
                addresses: Vec::new(),
                in_memory: Vec::new(),
                http: None,
                tls: None,
                username: None,
                password: None,
            },
            prefix: String::new(),
            run_id: 0,
            worker: 0,
            workers: 7,
            start: 0,
        };
        for devices in [1, 6, 7, 8, 100] {
            assignment.shape.devices = devices;
            let parts = (0..7).map(|worker| {
                assignment.worker = worker;
                assignment.devices()
            });
            assert_eq!(parts.sum::<u32>(), devices);
        }
    }
}
