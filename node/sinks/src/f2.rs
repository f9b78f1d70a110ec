//! Record formats of the F2 controller pipeline, for its existing consumers.

use std::ops::Bound;

use umbel_core::{
    controllers::Mac,
    message::Message,
    sinks::NumericIds,
    streams::{Report, RowIds},
    time::Timestamp,
};

use crate::format::JsonObjectWriter;

/// The levels of `tele/f2-{mac}/{mode}/{connector}/{component}`.
struct Topic<'a> {
    kind: &'a str,
    /// Lowercase, without the colons that older controllers send.
    controller: String,
    mode: &'a str,
    /// Normalized to `J1`. Older controllers send `1`.
    connector: String,
    component: &'a str,
}

impl<'a> Topic<'a> {
    fn parse(topic: &'a str) -> Option<Self> {
        let levels: Vec<_> = topic.splitn(6, '/').collect();
        let [kind, controller, mode, connector, component] = *levels else {
            return None;
        };

        let number = connector
            .strip_prefix('j')
            .unwrap_or(connector)
            .parse::<u8>();
        let mac = controller.strip_prefix("f2-").and_then(Mac::parse);
        Some(Self {
            kind,
            controller: mac.map_or_else(|| controller.replace(':', ""), |mac| format!("f2-{mac}")),
            mode,
            connector: number.map_or_else(
                |_not_a_number| connector.to_owned(),
                |number| format!("J{number}"),
            ),
            component,
        })
    }
}

/// Returns the key and value for `raw-iot-data`, or `None` for other topics and non-UTF-8 payloads.
pub(crate) fn raw(message: &Message) -> Option<(String, String)> {
    let topic = Topic::parse(&message.topic)?;
    let payload = str::from_utf8(&message.payload).ok()?;

    let mut out = JsonObjectWriter::new();
    out.text("timestamp", &format_timestamp(message.received_at))
        .text("topic", &message.topic)
        .text("topic_type", topic.kind)
        .text("device_mac", &topic.controller)
        .text("mode", topic.mode)
        .text("connector", &topic.connector)
        .text("connector_raw", &topic.connector)
        .text("component", topic.component);
    if !out.json("payload", payload) {
        out.text("payload", payload);
    }
    out.value("qos", message.qos as u8)
        .value("retain", message.retain);
    Some((topic.controller, out.end()))
}

/// Returns a key and value for `processed-iot-data` for each reading that has numeric IDs. Includes
/// both spellings of the ID fields, for two generations of consumers.
pub(crate) fn encode_processed(
    report: &Report,
    topic: &str,
    row_ids: Option<&RowIds>,
    ids: &NumericIds,
) -> Vec<(String, String)> {
    let parsed_topic = Topic::parse(topic);
    let encode_point = |(device, datapoint, value)| {
        let mut out = JsonObjectWriter::new();
        out.text("timestamp", &format_timestamp(report.at))
            .value("device_id", device)
            .value("datapoint_id", datapoint)
            .value("deviceid", device)
            .value("datapointid", datapoint)
            .number("value", value);
        if let Some(parsed_topic) = &parsed_topic {
            let configured_id = || ids.devices.get(&parsed_topic.controller).copied();
            if let Some(controller) = row_ids
                .map(|row_ids| row_ids.controller)
                .or_else(configured_id)
            {
                out.value("controller_device_id", controller);
            }
            out.text("connector", &parsed_topic.connector)
                .text("component", parsed_topic.component);
        }
        (format!("{device}:{datapoint}"), out.end())
    };

    points(report, topic, row_ids, ids)
        .into_iter()
        .map(encode_point)
        .collect()
}

/// Returns the device ID, data point ID and value of each reading that has numeric IDs. IDs from
/// the controller's metadata take precedence over the sink's mapping.
pub(crate) fn points(
    report: &Report,
    topic: &str,
    row_ids: Option<&RowIds>,
    ids: &NumericIds,
) -> Vec<(i32, i32, f64)> {
    if let Some(row_ids) = row_ids {
        let values = row_ids.datapoints.iter().zip(report.readings.values());
        return values
            .map(|(datapoint, value)| (row_ids.device, *datapoint, *value))
            .collect();
    }
    let Some(device) = device_id(report, topic, ids) else {
        return Vec::new();
    };

    let datapoint = |metric: &str| {
        let stream_datapoint = ids.datapoints.get(&format!("{}/{metric}", report.stream));
        stream_datapoint
            .or_else(|| ids.datapoints.get(metric))
            .copied()
    };
    // Release 0.2 gave this name to the metrics of `{ts, values}`.
    let by_wrapped_name = |metric: &str| {
        let name = format!("values.{metric}");
        datapoint(&name).filter(|_| report.readings.get(&name).is_none())
    };
    let to_point = |(metric, value): (&str, f64)| {
        let mapped_id = datapoint(metric).or_else(|| by_wrapped_name(metric));
        Some((device, mapped_id.or_else(|| metric.parse().ok())?, value))
    };
    report.readings.iter().filter_map(to_point).collect()
}

/// Resolves the device ID. A value belongs to the sensor at a pin, never to the controller that has
/// the pins.
fn device_id(report: &Report, topic: &str, ids: &NumericIds) -> Option<i32> {
    let pin_id = Topic::parse(topic).and_then(|topic| {
        let pin = format!(
            "{}/{}/{}",
            topic.controller, topic.connector, topic.component
        );
        ids.devices.get(&pin).copied()
    });
    pin_id.or_else(|| {
        let device = report.device.as_str();
        let pin_prefix = format!("{device}/");
        let mut next_entries = ids
            .devices
            .range::<str, _>((Bound::Included(&*pin_prefix), Bound::Unbounded));
        if next_entries
            .next()
            .is_some_and(|(name, _)| name.starts_with(&pin_prefix))
        {
            return None;
        }
        ids.devices
            .get(device)
            .copied()
            .or_else(|| device.parse().ok())
    })
}

/// Formats a UTC time like Python's `isoformat`.
fn format_timestamp(at: Timestamp) -> String {
    let seconds = Timestamp::from_millis(at.seconds() * 1000).rfc3339();
    let seconds = seconds.get(..19).unwrap_or_default();
    let millis = at.millis() % 1000;
    format!("{seconds}.{millis:03}000+00:00")
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;
    use crate::record::tests::{message, report};

    const TIME: &str = "2026-12-05T08:00:30.311000+00:00";

    #[test]
    fn a_raw_record_has_normalized_topic_levels() {
        let topic = "stat/f2-0a:0b/sensor-mode/1/sensor-2";
        let (key, value) = raw(&message(topic, br#"{"data":"01 03"}"#)).unwrap();
        let expected = json!({
            "timestamp": TIME, "topic": topic, "topic_type": "stat", "device_mac": "f2-0a0b", "mode": "sensor-mode",
            "connector": "J1", "connector_raw": "J1", "component": "sensor-2", "payload": {"data": "01 03"},
            "qos": 0, "retain": false,
        });
        assert_eq!(
            (&*key, value.parse::<Value>().unwrap()),
            ("f2-0a0b", expected)
        );
        assert!(
            raw(&message(topic, b"on"))
                .unwrap()
                .1
                .contains(r#""payload":"on""#)
        );
        assert_eq!(raw(&message(topic, b"\xff")), None);
        assert_eq!(raw(&message("stat/f2-0a0b/network", b"{}")), None);
    }

    #[test]
    fn a_processed_record_belongs_to_the_sensor_at_the_pin() {
        let map =
            |pairs: &[(&str, i32)]| pairs.iter().map(|(a, b)| ((*a).to_owned(), *b)).collect();
        let ids = NumericIds {
            devices: map(&[("f2-0a", 1), ("f2-0a/J1/sensor-1", 5)]),
            datapoints: map(&[("heat", 9), ("s/heat", 2)]),
        };
        let values = [("heat", 24.5), ("unknown", 1.0), ("3", 680.0)];
        let encode = |device, topic| encode_processed(&report(device, &values), topic, None, &ids);
        let records = encode("f2-0a", "tele/f2-0a/sensor-mode/J1/sensor-1");
        let keys: Vec<_> = records.iter().map(|(key, _)| key).collect();
        assert_eq!(keys, ["5:2", "5:3"]);
        let expected = json!({
            "timestamp": TIME, "device_id": 5, "datapoint_id": 2, "deviceid": 5, "datapointid": 2, "value": 24.5,
            "controller_device_id": 1, "connector": "J1", "component": "sensor-1",
        });
        assert_eq!(records[0].1.parse::<Value>().unwrap(), expected);
        assert_eq!(encode("f2-0a", "tele/f2-0a/sensor-mode/J1/sensor-2"), []);
        assert_eq!(encode("f2-0b", "tele/f2-0b/sensor-mode/J1/sensor-1"), []);
        assert_eq!(encode("77", "other")[0].0, "77:2");
    }
}
