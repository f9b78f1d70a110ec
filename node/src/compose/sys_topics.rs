//! Publishes this node's metrics under `$SYS/broker/…` for mosquitto dashboards.
//!
//! This costs nothing without subscribers. Names and formats follow mosquitto 2 (mosquitto(8),
//! "Broker Status").

use std::{
    collections::HashMap,
    sync::Arc,
    time::{Duration, Instant},
};

use umbel_actors::tasks::{Next, Task};
use umbel_mqtt::{
    broker::{Broker, metrics as broker},
    metrics as edge,
};

use super::health::Health;

const ROOT: &str = "$SYS/broker/";

/// Maximum delay before a new subscriber receives its first values.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Counters, and the topics that show them.
const COUNTERS: [(&str, &str); 7] = [
    ("messages/received", edge::PACKETS_IN),
    ("messages/sent", edge::PACKETS_OUT),
    ("bytes/received", edge::BYTES_IN),
    ("bytes/sent", edge::BYTES_OUT),
    ("publish/messages/received", broker::PUBLISHED),
    ("publish/messages/sent", broker::DELIVERED),
    ("publish/messages/dropped", broker::DROPPED),
];

/// Gauges, and the topics that show them.
const GAUGES: [(&str, &str); 6] = [
    ("subscriptions/count", broker::SUBSCRIPTIONS),
    ("retained messages/count", broker::RETAINED),
    ("messages/stored", broker::QUEUED),
    ("store/messages/count", broker::QUEUED),
    ("messages/inflight", broker::INFLIGHT),
    ("heap/current", super::process::RESIDENT),
];

/// Moving average windows, in minutes. Rates are per minute.
const WINDOWS: [(&str, f64); 3] = [("1min", 1.0), ("5min", 5.0), ("15min", 15.0)];

/// Counters whose rate is shown.
const LOADS: [(&str, &str); 7] = [
    ("messages/received", edge::PACKETS_IN),
    ("messages/sent", edge::PACKETS_OUT),
    ("bytes/received", edge::BYTES_IN),
    ("bytes/sent", edge::BYTES_OUT),
    ("publish/received", broker::PUBLISHED),
    ("publish/sent", broker::DELIVERED),
    ("connections", edge::OPENED),
];

/// Publishes the values every `interval` and after each new subscription, until the node stops.
pub(super) fn start(health: &Arc<Health>, broker: &Arc<Broker>, interval: Duration) {
    if interval.is_zero() {
        return;
    }
    let health = Arc::downgrade(health);
    let broker = Arc::downgrade(broker);

    let mut status = Status::new(Instant::now());
    let mut published_at = Instant::now();
    let publish = move || {
        let (Some(health), Some(broker)) = (health.upgrade(), broker.upgrade()) else {
            return Next::Stop;
        };

        let is_requested = broker.take_status_requested();
        if !is_requested && published_at.elapsed() < interval {
            return Next::Scheduled;
        }
        published_at = Instant::now();

        let is_wanted = |topic: &String| broker.is_status_wanted(topic);
        if !status.topics().iter().any(is_wanted) {
            return Next::Scheduled;
        }
        for (topic, value) in status.values(&health.render(), published_at) {
            if is_wanted(&topic) {
                broker.publish_status(topic, value);
            }
        }
        Next::Scheduled
    };

    let task = Task::new("sys_topics")
        .every(POLL_INTERVAL.min(interval))
        .delayed();
    task.spawn_fn(publish).detach();
}

/// State for the moving averages.
struct Status {
    started_at: Instant,
    /// The time of the last update, and the counters at that time.
    last_sample: Option<(Instant, HashMap<String, f64>)>,
    /// In the order of [`LOADS`] and [`WINDOWS`].
    averages: Vec<f64>,
    topics: Vec<String>,
}

impl Status {
    fn new(started_at: Instant) -> Self {
        let mut status = Self {
            started_at,
            last_sample: None,
            averages: vec![0.0; LOADS.len() * WINDOWS.len()],
            topics: Vec::new(),
        };
        let values = status.values("", started_at);
        status.topics = values.into_iter().map(|(topic, _)| topic).collect();
        status.last_sample = None;
        status
    }

    fn topics(&self) -> &[String] {
        &self.topics
    }

    /// Derives every topic and its value from the rendered metrics.
    fn values(&mut self, metrics_text: &str, now: Instant) -> Vec<(String, String)> {
        let sums = sums(metrics_text);
        self.update_averages(&sums, now);

        let metric_total = |name: &str| sums.get(name).copied().unwrap_or_default();
        let session_count =
            |state: &str| metric_total(&format!("{}{{state=\"{state}\"}}", broker::SESSIONS));
        let connected = session_count("connected");
        let offline = session_count("offline");
        let uptime = now.duration_since(self.started_at).as_secs();

        let mut values = vec![
            (
                "version".to_owned(),
                concat!("umbel version ", env!("CARGO_PKG_VERSION")).to_owned(),
            ),
            ("uptime".to_owned(), format!("{uptime} seconds")),
        ];
        for (name, count) in [
            ("clients/total", connected + offline),
            ("clients/connected", connected),
            ("clients/active", connected),
            ("clients/disconnected", offline),
            ("clients/inactive", offline),
        ] {
            values.push((name.to_owned(), format!("{count:.0}")));
        }
        for (name, metric) in COUNTERS.into_iter().chain(GAUGES) {
            values.push((name.to_owned(), format!("{:.0}", metric_total(metric))));
        }

        let mut averages = self.averages.iter();
        for (name, _) in LOADS {
            for ((window, _), average) in WINDOWS.into_iter().zip(averages.by_ref()) {
                values.push((format!("load/{name}/{window}"), format!("{average:.2}")));
            }
        }

        for (topic, _) in &mut values {
            topic.insert_str(0, ROOT);
        }
        values
    }

    /// Updates the averages. The first update covers the node's whole uptime.
    fn update_averages(&mut self, metric_totals: &HashMap<String, f64>, now: Instant) {
        let since = self
            .last_sample
            .as_ref()
            .map_or(self.started_at, |(at, _)| *at);
        let elapsed_minutes = now.duration_since(since).as_secs_f64() / 60.0;
        if elapsed_minutes <= 0.0 {
            return;
        }

        let mut averages = self.averages.iter_mut();
        for (_, metric) in LOADS {
            let previous = self
                .last_sample
                .as_ref()
                .and_then(|(_, metric_totals)| metric_totals.get(metric));
            let count = metric_totals.get(metric).copied().unwrap_or_default();
            let rate = (count - previous.copied().unwrap_or_default()) / elapsed_minutes;
            for ((_, window_minutes), average) in WINDOWS.into_iter().zip(averages.by_ref()) {
                let weight = match self.last_sample {
                    None => 0.0,
                    Some(_) => (-elapsed_minutes / window_minutes).exp(),
                };
                *average = *average * weight + rate * (1.0 - weight);
            }
        }

        self.last_sample = Some((now, metric_totals.clone()));
    }
}

/// Parses Prometheus text into the value of each series and the sum of each metric.
pub(super) fn sums(metrics_text: &str) -> HashMap<String, f64> {
    let mut sums = HashMap::new();
    for line in metrics_text.lines().filter(|line| !line.starts_with('#')) {
        let Some((series, value)) = line.rsplit_once(' ') else {
            continue;
        };
        let Ok(value) = value.parse::<f64>() else {
            continue;
        };
        if let Some((name, _)) = series.split_once('{') {
            *sums.entry(name.to_owned()).or_default() += value;
        }
        *sums.entry(series.to_owned()).or_default() += value;
    }
    sums
}

#[cfg(test)]
mod tests {
    use super::*;

    const PAGE: &str = "# HELP umbel_mqtt_sessions Sessions\n\
        umbel_mqtt_sessions{state=\"connected\"} 3\n\
        umbel_mqtt_sessions{state=\"offline\"} 2\n\
        umbel_mqtt_packets_in_total{type=\"publish\"} 100\n\
        umbel_mqtt_packets_in_total{type=\"pingreq\"} 20\n\
        umbel_mqtt_subscriptions 7\n";

    fn value(values: &[(String, String)], name: &str) -> String {
        let topic = format!("$SYS/broker/{name}");
        let entry = values.iter().find(|(key, _)| *key == topic);
        entry.map_or_else(String::new, |(_, value)| value.clone())
    }

    #[test]
    fn topics_and_formats_match_mosquitto() {
        let started = Instant::now();
        let mut status = Status::new(started);
        let values = status.values(PAGE, started + Duration::from_mins(2));
        for (name, expected) in [
            ("uptime", "120 seconds"),
            ("clients/total", "5"),
            ("clients/connected", "3"),
            ("clients/disconnected", "2"),
            ("messages/received", "120"),
            ("subscriptions/count", "7"),
            ("retained messages/count", "0"),
            ("load/messages/received/15min", "60.00"),
        ] {
            assert_eq!(value(&values, name), expected, "{name}");
        }
        // a quiet minute
        let values = status.values(PAGE, started + Duration::from_mins(3));
        assert_eq!(value(&values, "load/messages/received/1min"), "22.07");
        assert_eq!(status.topics().len(), values.len());
    }
}
