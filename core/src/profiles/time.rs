//! Timestamps in messages. Events accept a wider range than the metrics of streams do.

use super::template::number;
use crate::{json::Json, streams, time::Timestamp, zone::Zone};

/// Timestamps above this value are in milliseconds.
const SECONDS_MAX: f64 = 1e11;
/// The end of the year 9999.
const MILLIS_MAX: f64 = 253_402_300_799_999.0;

/// Parses Unix time or ISO 8601. A time without an offset is in `zone`.
#[expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    reason = "the range is checked"
)]
pub(super) fn parse_time(text: &str, zone: &Zone, now: Timestamp) -> Option<Timestamp> {
    if let Some(plausible_time) = streams::parse_timestamp(text, zone, now) {
        return Some(plausible_time);
    }

    let Some(Json::Number(number)) = number(text) else {
        let at = Timestamp::parse_lenient(text)?;
        let [in_zone, _] = zone.instants(at);
        return Some(if Timestamp::is_local_text(text) {
            in_zone
        } else {
            at
        });
    };

    let number = number.as_f64();
    let millis = if number > SECONDS_MAX {
        number
    } else {
        number * 1000.0
    };
    (1.0..=MILLIS_MAX)
        .contains(&millis)
        .then(|| Timestamp::from_millis(millis.round() as u64))
}
