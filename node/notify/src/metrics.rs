//! Prometheus metrics for notifications.

use metrics::{counter, describe_counter};

const ATTEMPTS: &str = "umbel_notification_attempts_total";
const TYPES: [&str; 5] = ["webhook", "slack", "telegram", "email", "mqtt"];

/// Describes the metrics and initializes them to zero.
pub fn describe() {
    describe_counter!(
        ATTEMPTS,
        "Attempts to send a notification, by channel type and outcome (delivered, failed)"
    );
    for kind in TYPES {
        for outcome in ["delivered", "failed"] {
            counter!(ATTEMPTS, "type" => kind, "outcome" => outcome).increment(0);
        }
    }
}

pub(crate) fn count(kind: &'static str, is_delivered: bool) {
    let outcome = if is_delivered { "delivered" } else { "failed" };
    counter!(ATTEMPTS, "type" => kind, "outcome" => outcome).increment(1);
}
