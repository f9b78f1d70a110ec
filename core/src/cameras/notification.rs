//! Chat notifications about cameras, in Telegram's `Markdown`.

use crate::time::Timestamp;

/// A camera event that a chat can subscribe to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CameraEventKind {
    Motion,
    Person,
    Sound,
    /// A camera went online or offline.
    Connection,
}

impl CameraEventKind {
    pub const ALL: [Self; 4] = [Self::Motion, Self::Person, Self::Sound, Self::Connection];

    /// Maps a camera's activity type.
    pub fn from_activity(kind: &str) -> Option<Self> {
        match kind.to_ascii_uppercase().as_str() {
            "MOTION_SMART" | "PERSON" => Some(Self::Person),
            kind if kind.starts_with("MOTION") => Some(Self::Motion),
            kind if kind.starts_with("AUDIO") || kind == "SOUND" => Some(Self::Sound),
            _ => None,
        }
    }

    /// Returns the name of the flag in a channel spec.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Motion => "motion",
            Self::Person => "person",
            Self::Sound => "sound",
            Self::Connection => "connection",
        }
    }

    pub const fn is_enabled_by_default(self) -> bool {
        !matches!(self, Self::Sound)
    }

    const fn headline(self) -> &'static str {
        match self {
            Self::Motion => "🎥 *Motion Detected*",
            Self::Person => "🚶 *Person Detected*",
            Self::Sound => "🔊 *Sound Detected*",
            Self::Connection => "🔌 *Connection Changed*",
        }
    }
}

/// The message about an event, and the caption of its picture.
pub fn activity_text(
    kind: CameraEventKind,
    camera_name: &str,
    at: Timestamp,
    event_id: &str,
) -> String {
    let header = format_message(kind.headline(), camera_name, at);
    format!("{header}\n📝 Event ID: {}", escape_markdown(event_id))
}

/// Formats the message for a camera that went online or offline.
pub fn connection_text(is_online: bool, camera_name: &str, at: Timestamp) -> String {
    let headline = if is_online {
        "🟢 *Camera Online*"
    } else {
        "🔴 *Camera Offline*"
    };
    format_message(headline, camera_name, at)
}

fn format_message(headline: &str, camera_name: &str, at: Timestamp) -> String {
    let time = at.rfc3339().replace('T', " ");
    let time = time.get(.."2027-01-31 12:00:00".len()).unwrap_or_default();
    format!(
        "{headline} - {}\n⏰ {time} UTC",
        escape_markdown(camera_name)
    )
}

/// Escapes user text. This Markdown dialect has no escapes inside bold text or links, so user text
/// must stay outside them.
fn escape_markdown(text: &str) -> String {
    let mut out = String::with_capacity(text.len());
    for c in text.chars() {
        out.extend("_*`[".contains(c).then_some('\\'));
        out.push(c);
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{alerts::Channel, ids::Name, resource::Resource};

    #[test]
    fn activity_types_map_to_event_kinds() {
        for (kind, expected) in [
            ("MOTION", Some(CameraEventKind::Motion)),
            ("motion_all", Some(CameraEventKind::Motion)),
            ("MOTION_SMART", Some(CameraEventKind::Person)),
            ("person", Some(CameraEventKind::Person)),
            ("AUDIO_ALL", Some(CameraEventKind::Sound)),
            ("SOUND", Some(CameraEventKind::Sound)),
            ("door", None),
        ] {
            assert_eq!(CameraEventKind::from_activity(kind), expected, "{kind}");
        }
    }

    #[test]
    fn names_are_escaped() {
        let at = Timestamp::from_millis(1_796_467_900_120);
        let text = activity_text(CameraEventKind::Motion, "*a_[b](c)`", at, "evt_1");
        let expected = "🎥 *Motion Detected* - \\*a\\_\\[b](c)\\`\n⏰ 2026-12-05 10:51:40 UTC\n📝 Event ID: evt\\_1";
        assert_eq!(text, expected);
    }

    #[test]
    fn channel_flags_select_camera_events() {
        let selected_events = |extra_fields: &str| {
            let resource = Resource {
                spec: format!(r#"{{"type":"telegram","token":"1:a","chat_id":1{extra_fields}}}"#),
                revision: 1,
                changed_at: Timestamp::default(),
                changed_by: String::new(),
            };
            let channel = Channel::from_resource(&Name::parse("c").unwrap(), &resource).ok()?;
            let names: Vec<_> = channel
                .camera_events
                .iter()
                .map(|event| event.as_str())
                .collect();
            Some(names.join(" "))
        };

        for (extra_fields, expected) in [
            ("", Some("motion person connection")),
            (r#","cameras":false"#, Some("")),
            (r#","only_named":true"#, Some("")),
            (
                r#","only_named":true,"cameras":{"sound":true,"motion":false}"#,
                Some("person sound connection"),
            ),
            (r#","cameras":{"sounds":true}"#, None),
        ] {
            assert_eq!(
                selected_events(extra_fields).as_deref(),
                expected,
                "{extra_fields}"
            );
        }
    }
}
