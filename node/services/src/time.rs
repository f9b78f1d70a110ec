//! API timestamps: RFC 3339, UTC, milliseconds.

use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use umbel_core::time::Timestamp;
use utoipa::{
    PartialSchema, ToSchema,
    openapi::{
        ObjectBuilder, RefOr, Schema,
        schema::{KnownFormat, SchemaFormat, Type},
    },
};

/// A point in time that is displayed and serialized as `2026-11-20T17:14:33.042Z`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Moment(pub Timestamp);

impl Moment {
    /// Parses an RFC 3339 time with any offset. Times before 1970 are clamped to the epoch.
    pub fn parse(text: &str) -> Option<Self> {
        // Unlike `time`, the API accepts only these separators, and a leap second in any minute.
        if !matches!(text.get(10..11)?, "T" | "t" | " ") {
            return None;
        }
        let (minute_prefix, seconds) = text.split_at_checked("2026-11-20T17:14:".len())?;
        let clamped = seconds
            .strip_prefix("60")
            .map(|rest| format!("{minute_prefix}59{rest}"));
        Timestamp::parse_saturating(clamped.as_deref().unwrap_or(text)).map(Self)
    }
}

impl From<Timestamp> for Moment {
    fn from(at: Timestamp) -> Self {
        Self(at)
    }
}

impl fmt::Display for Moment {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.rfc3339_fixed().fmt(f)
    }
}

impl<'de> Deserialize<'de> for Moment {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = String::deserialize(deserializer)?;
        Self::parse(&text).ok_or_else(|| D::Error::custom("not an RFC 3339 time"))
    }
}

impl Serialize for Moment {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl PartialSchema for Moment {
    fn schema() -> RefOr<Schema> {
        ObjectBuilder::new()
            .schema_type(Type::String)
            .format(Some(SchemaFormat::KnownFormat(KnownFormat::DateTime)))
            .description(Some("RFC 3339, UTC, milliseconds"))
            .examples([serde_json::json!("2026-11-20T17:14:33.042Z")])
            .into()
    }
}

impl ToSchema for Moment {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_moment_reads_as_rfc_3339_in_utc_with_milliseconds() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (1_709_251_199_001, "2024-02-29T23:59:59.001Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (1_795_194_873_042, "2026-11-20T17:14:33.042Z"),
        ] {
            let moment = Moment(Timestamp::from_millis(millis));
            assert_eq!(moment.to_string(), text);
            assert_eq!(Moment::parse(text), Some(moment));
        }
    }

    #[test]
    fn rfc_3339_variants_are_parsed() {
        for same in [
            "2026-11-20T17:14:33.042Z",
            "2026-11-20t17:14:33.0429999z",
            "2026-11-20 18:44:33.042+01:30",
            "2026-11-20T07:14:33.042-10:00",
        ] {
            let read = Moment::parse(same).map(|moment| moment.to_string());
            assert_eq!(read.as_deref(), Some("2026-11-20T17:14:33.042Z"), "{same}");
        }
        assert_eq!(
            Moment::parse("1969-12-31T23:59:59Z"),
            Some(Moment::default())
        );
        for foreign in [
            "",
            "2026-11-20",
            "2026-11-20T17:14:33",
            "2026-11-20T17:14:33.Z",
            "2026-02-29T00:00:00Z",
            "2026-13-01T00:00:00Z",
            "2026-11-20T24:00:00Z",
            "2026-11-20T17:14:33+1:00",
            "+026-11-20T17:14:33Z",
            "2026-11-20T17:14:33+0ü:0",
        ] {
            assert_eq!(Moment::parse(foreign), None, "{foreign}");
        }
    }
}
