//! Takes over a shadow from AWS, with its version and timestamps.

use super::{Limits, Section, Shadow, ShadowError, request::Update};
use crate::{
    json::{self, Json, JsonObject},
    time::Timestamp,
};

/// Validates a `GetThingShadow` response.
pub fn read_imported(
    payload: &[u8],
    now: Timestamp,
    limits: &Limits,
) -> Result<Shadow, ShadowError> {
    let root = json::read(payload, &limits.json)?;
    replacement(&Shadow::default(), &root, now, limits)
}

/// Returns the shadow for a `GetThingShadow` response, or `None` if `current` already equals it.
///
/// The optional field `replaces` is the version that `current` must have, or 0 if it must not exist. Without that field, the
/// response must have a higher version. The stored version always increases, because devices ignore older ones.
pub(super) fn apply_import(
    current: &Shadow,
    payload: &[u8],
    now: Timestamp,
    limits: &Limits,
) -> Result<Option<Shadow>, ShadowError> {
    let root = json::read(payload, &limits.json)?;
    let next = replacement(current, &root, now, limits)?;

    let is_newer = integer(field(Some(&root), "version")) > Some(current.version());
    let is_equal = current.exists()
        && current.desired().map(Section::json) == next.desired().map(Section::json)
        && current.reported().map(Section::json) == next.reported().map(Section::json);
    if is_equal && !is_newer {
        return Ok(None);
    }

    let may_replace = match integer(field(Some(&root), "replaces")) {
        Some(0) => !current.exists(),
        Some(version) => version == current.version(),
        None => is_newer,
    };
    may_replace
        .then_some(Some(next))
        .ok_or_else(ShadowError::version_conflict)
}

fn replacement(
    current: &Shadow,
    root: &Json,
    now: Timestamp,
    limits: &Limits,
) -> Result<Shadow, ShadowError> {
    let version = integer(field(Some(root), "version"))
        .filter(|version| *version > 0)
        .ok_or_else(ShadowError::invalid_version)?;
    let state = field(Some(root), "state").ok_or_else(ShadowError::missing_state)?;

    let sections: JsonObject = ["desired", "reported"]
        .into_iter()
        .filter_map(|name| Some((name.into(), field(Some(state), name)?.clone())))
        .collect();
    let validated = Shadow::default().updated(&Update::from_state(sections), now, limits)?;

    let mut document = validated.to_stored().document.unwrap_or_default();
    for (name, section) in [
        ("desired", &mut document.desired),
        ("reported", &mut document.reported),
    ] {
        if let Some(section) = section {
            let values = json::read(section.state.as_bytes(), &limits.json)?;
            copy_timestamps(
                &values,
                field(field(Some(root), "metadata"), name),
                &mut section.timestamps.iter_mut(),
            );
        }
    }

    current
        .replaced_with(document, version, now)
        .map_err(|_invalid| ShadowError::missing_state())
}

fn copy_timestamps(
    value: &Json,
    metadata: Option<&Json>,
    timestamps: &mut std::slice::IterMut<'_, u64>,
) {
    match value {
        Json::Object(fields) => {
            for (name, value) in fields.iter() {
                copy_timestamps(value, field(metadata, name), timestamps);
            }
        },
        Json::Array(items) => {
            for (index, item) in items.iter().enumerate() {
                copy_timestamps(
                    item,
                    metadata.and_then(|list| list.one_or_more().get(index)),
                    timestamps,
                );
            }
        },
        Json::Null | Json::Bool(_) | Json::Number(_) | Json::Text(_) => {
            if let (Some(timestamp), Some(original)) =
                (timestamps.next(), integer(field(metadata, "timestamp")))
            {
                *timestamp = original;
            }
        },
    }
}

fn field<'a>(object: Option<&'a Json>, name: &str) -> Option<&'a Json> {
    object?.as_object()?.get(name)
}

fn integer(value: Option<&Json>) -> Option<u64> {
    if let Json::Number(number) = value? {
        number.as_u64()
    } else {
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn import(current: &Shadow, version: u64, level: u8) -> Result<Option<Shadow>, ShadowError> {
        let document = serde_json::json!({
            "state": {"reported": {"level": level, "ports": [1, 2]}, "delta": {"a": 1}},
            "metadata": {"reported": {"level": {"timestamp": 5}, "ports": [{"timestamp": 6}]}},
            "version": version,
        });
        apply_import(
            current,
            document.to_string().as_bytes(),
            Timestamp::from_millis(9_000),
            &Limits::default(),
        )
    }

    #[test]
    fn an_import_keeps_version_and_timestamps_and_never_goes_back() {
        let shadow = import(&Shadow::default(), 41, 1).unwrap().unwrap();
        assert_eq!(shadow.version(), 41);
        assert_eq!(
            shadow
                .to_stored()
                .document
                .unwrap()
                .reported
                .unwrap()
                .timestamps,
            [5, 6, 9]
        );
        assert_eq!(import(&shadow, 41, 1), Ok(None));
        assert_eq!(import(&shadow, 41, 2), Err(ShadowError::version_conflict()));
        assert_eq!(import(&shadow, 50, 2).unwrap().unwrap().version(), 50);
    }

    #[test]
    fn a_lower_version_replaces_only_the_expected_shadow() {
        let shadow = import(&Shadow::default(), 41, 1).unwrap().unwrap();
        let replace = |version: u64| {
            let document = serde_json::json!({"state": {"desired": {"a": 1}}, "version": 2, "replaces": version});
            apply_import(
                &shadow,
                document.to_string().as_bytes(),
                Timestamp::default(),
                &Limits::default(),
            )
        };
        assert_eq!(replace(41).unwrap().unwrap().version(), 42);
        assert_eq!(replace(40), Err(ShadowError::version_conflict()));
        assert_eq!(replace(0), Err(ShadowError::version_conflict()));
    }
}
