//! Delivers one lane of the queue, in order. An item is removed only after the server has acknowledged it or rejected it
//! permanently.

use std::time::{Duration, Instant};

use serde::Deserialize;
use serde_json::{Value, json};

use super::{shadow, shared::Shared};
use crate::{Entry, Error, Kind, Result, http::JSON, queue::Lane};

/// Poll interval for items that other processes have queued.
const QUEUE_POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Size limit of an event batch, small enough for a device's memory and a slow link.
const EVENT_BYTES: usize = 256 << 10;
/// Item and byte limits of a telemetry message, within a broker's default limits.
const TELEMETRY_LIMITS: (usize, usize) = (100, 64 << 10);

/// After this many consecutive rejections, the items are unlikely to be the cause. Delivery then slows down, so that an operator
/// can notice before the oldest dead letters are deleted.
const REJECTION_BACKOFF_THRESHOLD: usize = 500;

/// The event store's response.
#[derive(Deserialize)]
struct Receipt {
    accepted: usize,
    #[serde(default)]
    errors: Vec<Refusal>,
}

#[derive(Deserialize)]
struct Refusal {
    index: usize,
    error: String,
}

struct Delivery<'a> {
    shared: &'a Shared,
    lane: Lane,
    /// Number of items to send individually, because the server rejected their batch as a whole.
    single_sends_left: usize,
    /// Number of rejections since the last accepted item.
    consecutive_rejections: usize,
    /// When the batch started to wait for more items. `seen_flushes` is the number of earlier calls of `flush`.
    lingering_since: Option<Instant>,
    seen_flushes: u64,
    has_fetched_time: bool,
}

pub(super) fn run(shared: &Shared, lane: Lane) {
    let mut delivery = Delivery {
        shared,
        lane,
        single_sends_left: 0,
        consecutive_rejections: 0,
        lingering_since: None,
        seen_flushes: 0,
        has_fetched_time: false,
    };
    let mut backoff = shared.settings.backoff;

    loop {
        let read_counters =
            |state: &mut super::shared::State| (state.pushes, state.flushes, state.connects);
        let counters_before = shared.state.with(read_counters);
        let result = delivery.step();
        if !shared.sleep(Duration::ZERO) {
            return;
        }

        delivery.update_status(result.as_ref().copied());
        let is_running = match result {
            Ok(true) => {
                backoff.reset();
                true
            },
            Ok(false) => shared.wait_until(QUEUE_POLL_INTERVAL, |state| {
                read_counters(state) != counters_before
            }),
            Err(error) => shared.sleep_after_error(&error, backoff.next_delay(error.retry_after())),
        };
        if !is_running {
            return;
        }
    }
}

impl Delivery<'_> {
    /// Sends the next batch. Returns false if there is nothing to send.
    fn step(&mut self) -> Result<bool> {
        let shared = self.shared;
        let (max_items, max_bytes) = match self.lane {
            Lane::Https => (shared.settings.batch_size, EVENT_BYTES),
            Lane::Mqtt if shared.access.broker.is_some() && shared.link().is_err() => {
                return Ok(false);
            },
            Lane::Mqtt => TELEMETRY_LIMITS,
        };
        let sends_singly = self.single_sends_left > 0
            || self.consecutive_rejections >= REJECTION_BACKOFF_THRESHOLD;
        let max_items = if sends_singly { 1 } else { max_items };

        let now = shared.access.clock.now();
        let mut entries = shared
            .queue
            .peek_lane(self.lane, max_items, max_bytes, now)?;
        if entries.is_empty() {
            self.seen_flushes = shared.state.with(|state| state.flushes);
            return Ok(false);
        }
        if self.lane == Lane::Https && self.should_linger(&entries, max_items) {
            return Ok(false);
        }

        let result = match self.lane {
            Lane::Https if !self.has_fetched_time => {
                return self.fetch_server_time().map(|()| true);
            },
            Lane::Https => self.post(&entries),
            Lane::Mqtt => {
                let telemetry = entries
                    .iter()
                    .take_while(|entry| entry.kind == Kind::Telemetry);
                entries.truncate(telemetry.count().max(1));
                self.publish(&entries)
                    .inspect(|()| self.consecutive_rejections = 0)
            },
        };

        match (result, entries.as_slice()) {
            (Ok(()), _) => shared.queue.remove(&entries)?,
            (Err(error), [first, ..]) if !is_permanent_rejection(first.kind, &error) => {
                return Err(error);
            },
            (Err(error), [entry]) => self.reject(entry, &error.to_string())?,
            (Err(_), _) => {
                self.single_sends_left = entries.len();
                return Ok(true);
            },
        }

        self.single_sends_left = self.single_sends_left.saturating_sub(1);
        self.lingering_since = None;
        if self.consecutive_rejections >= REJECTION_BACKOFF_THRESHOLD {
            return Err(Error::protocol(
                "it rejects many items in a row; see the dead letters for the reasons",
            ));
        }
        Ok(true)
    }

    fn should_linger(&mut self, entries: &[Entry], batch_size: usize) -> bool {
        let bytes: usize = entries.iter().map(|entry| entry.payload.len()).sum();
        let is_full = entries.len() >= batch_size || bytes >= EVENT_BYTES / 2;
        let is_flushed = self.shared.state.with(|state| state.flushes) != self.seen_flushes;
        let lingering_since = self.lingering_since.get_or_insert_with(Instant::now);
        !is_full && !is_flushed && lingering_since.elapsed() < self.shared.settings.linger
    }

    /// Fetches the server's time, which is required to correct the timestamps of events queued with a wrong clock.
    fn fetch_server_time(&mut self) -> Result<()> {
        let access = &self.shared.access;
        if !access.clock.is_fresh() {
            let path = format!("/api/v1/devices/{}", access.device);
            access.http()?.send("GET", &path, None)?;
        }
        self.has_fetched_time = true;
        Ok(())
    }

    fn post(&mut self, entries: &[Entry]) -> Result<()> {
        let access = &self.shared.access;
        let http = access.http()?;
        let device_path = format!("/api/v1/devices/{}", access.device);
        let body = join_payloads(br#"{"events":["#, entries, b"]}");
        let response = http.send(
            "POST",
            &format!("{device_path}/events"),
            Some((JSON, &body)),
        )?;
        if response.status == 404 && access.broker.is_none() {
            // The registry learns of a device when it connects, so a device without MQTT sends a
            // heartbeat.
            http.send(
                "POST",
                &format!("{device_path}/heartbeat"),
                Some((JSON, b"{}")),
            )?;
        }

        // A syntax error means that an event is nested too deeply for the server to identify it.
        // Any other 400 comes from a proxy or the network.
        let problem = (response.status == 400).then(|| response.json().unwrap_or_default());
        if problem.is_some_and(|parsed| {
            parsed
                .pointer("/errors/0/code")
                .is_none_or(|code| code != "syntax")
        }) {
            return response
                .error_for_status()
                .map(drop)
                .map_err(Error::protocol);
        }

        // A captive portal also returns 200.
        let receipt = serde_json::from_slice::<Receipt>(&response.error_for_status()?.body).ok();
        let receipt = receipt
            .filter(|parsed| parsed.accepted.saturating_add(parsed.errors.len()) == entries.len());
        let receipt = receipt
            .ok_or_else(|| Error::protocol("it does not acknowledge or reject every event"))?;

        for rejection in receipt.errors {
            let entry = entries.get(rejection.index);
            let entry =
                entry.ok_or_else(|| Error::protocol("it rejects an event that was not sent"))?;
            self.reject(entry, &rejection.error)?;
        }
        if receipt.accepted > 0 {
            self.consecutive_rejections = 0;
        }
        Ok(())
    }

    fn publish(&self, entries: &[Entry]) -> Result<()> {
        let shared = self.shared;
        let (connection, Some(first)) = (shared.link()?, entries.first()) else {
            return Ok(());
        };

        let topic = first.topic.as_deref();
        match first.kind {
            Kind::Telemetry => {
                let topic = format!("umbel/devices/{}/telemetry", shared.access.device);
                let single_payload = (entries.len() == 1).then(|| first.payload.clone());
                connection.publish(
                    &topic,
                    single_payload.unwrap_or_else(|| join_payloads(b"[", entries, b"]")),
                )
            },
            Kind::Report => {
                let reported = serde_json::from_slice::<Value>(&first.payload);
                let reported = reported.map_err(|error| Error::invalid("the report", error))?;
                shadow::update(shared, &connection, topic, json!({ "reported": reported }))
                    .map(drop)
            },
            Kind::Message | Kind::Event => {
                connection.publish(topic.unwrap_or_default(), first.payload.clone())
            },
        }
    }

    fn reject(&mut self, entry: &Entry, reason: &str) -> Result<()> {
        tracing::warn!(
            id = entry.id,
            reason,
            "item permanently rejected; kept as a dead letter"
        );
        self.consecutive_rejections += 1;
        self.shared.queue.reject(entry, reason)
    }

    fn update_status(&self, result: Result<bool, &Error>) {
        let error = result.err().map(ToString::to_string);
        let is_only_transport = self.lane == Lane::Https && self.shared.access.broker.is_none();
        let last_error =
            |state: &mut super::shared::State| state.status.delivery_error(self.lane).clone();
        let has_changed = self.shared.state.with(last_error) != error;

        if let Some(error) = error.as_ref().filter(|_| has_changed) {
            tracing::warn!("queue delivery is delayed: {error}");
        }
        if has_changed || matches!(result, Ok(true)) {
            self.shared.update_status(|status| {
                status.delivery_error(self.lane).clone_from(&error);
                if is_only_transport {
                    status.set_connection(error.map_or(Ok(()), Err));
                }
            });
        }
    }
}

/// Whether the item itself caused the error. An error about the device, or from a proxy, can be fixed, so the item stays queued.
fn is_permanent_rejection(kind: Kind, error: &Error) -> bool {
    match (kind, error.status()) {
        // The server reports most rejected events inside a successful response.
        (Kind::Event, status) => matches!(status, Some(400 | 413)),
        // Only a message chooses its topic, so for these kinds the denial concerns the device.
        (Kind::Telemetry | Kind::Report, Some(401 | 403)) => false,
        (_, Some(_)) => !error.is_transient(),
        (_, None) => matches!(error, Error::Invalid { .. }),
    }
}

/// Joins the JSON payloads with commas.
fn join_payloads(prefix: &[u8], entries: &[Entry], suffix: &[u8]) -> Vec<u8> {
    let payloads: Vec<&[u8]> = entries
        .iter()
        .map(|entry| entry.payload.as_slice())
        .collect();
    [prefix, &payloads.join(&b','), suffix].concat()
}
