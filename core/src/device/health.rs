//! The `status` and `errors` of a heartbeat.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The health that a device reports.
#[derive(Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Health {
    status: Value,
    errors: Value,
}

impl Health {
    /// The health in a heartbeat's body, if it differs from that in the previous body.
    pub fn if_changed(previous: Option<&str>, body: &str) -> Option<Self> {
        let health = Self::from_body(body);
        (health != previous.map_or_default(Self::from_body)).then_some(health)
    }

    fn from_body(body: &str) -> Self {
        let mut health: Self = serde_json::from_str(body).unwrap_or_default();
        if health.errors.as_array().is_some_and(Vec::is_empty) {
            health.errors = Value::Null;
        }
        health
    }

    /// Whether the device reports errors.
    pub fn has_errors(&self) -> bool {
        !self.errors.is_null()
    }

    /// One line, with the start of the first error.
    pub fn summary(&self) -> String {
        let first_line = |value: &Value| -> String {
            let text = value
                .as_str()
                .map_or_else(|| value.to_string(), str::to_owned);
            text.lines()
                .next()
                .unwrap_or_default()
                .chars()
                .take(120)
                .collect()
        };

        let mut summary = if self.status.is_null() {
            "heartbeat without a status".to_owned()
        } else {
            format!("heartbeat status {}", first_line(&self.status))
        };
        if self.has_errors() {
            summary.push_str(": ");
            summary.push_str(&first_line(self.errors.get(0).unwrap_or(&self.errors)));
        }
        summary
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_change_of_status_or_errors_is_reported() {
        let summary =
            |previous, body| Health::if_changed(previous, body).map(|health| health.summary());
        let good = r#"{"status":"operational","errors":[],"cpu":1}"#;
        let bad = r#"{"status":"error","errors":["no frames\nat line 3"]}"#;
        assert_eq!(summary(None, r#"{"cpu":1}"#), None);
        assert_eq!(summary(Some(good), r#"{"status":"operational"}"#), None);
        assert_eq!(
            summary(Some(good), bad).unwrap(),
            "heartbeat status error: no frames"
        );
        assert_eq!(
            summary(Some(bad), good).unwrap(),
            "heartbeat status operational"
        );
    }
}
