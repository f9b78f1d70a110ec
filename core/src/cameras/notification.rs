//! What chats are told of cameras, in Telegram's `Markdown`.

use crate::time::Timestamp;

/// Something that a chat can be told of.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// Something moved.
    Motion,
    /// Somebody did.
    Person,
    /// Something was heard.
    Sound,
    /// A camera came or went.
    Connection,
}

impl Occasion {
    /// Every one.
    pub const ALL: [Self; 4] = [Self::Motion, Self::Person, Self::Sound, Self::Connection];

    /// What a camera means by a type of activity.
    pub fn of_activity(kind: &str) -> Option<Self> {
        match kind.to_ascii_uppercase().as_str() {
            "MOTION_SMART" | "PERSON" => Some(Self::Person),
            kind if kind.starts_with("MOTION") => Some(Self::Motion),
            kind if kind.starts_with("AUDIO") || kind == "SOUND" => Some(Self::Sound),
            _ => None,
        }
    }

    /// Its switch in a channel.
    pub const fn word(self) -> &'static str {
        match self {
            Self::Motion => "motion",
            Self::Person => "person",
            Self::Sound => "sound",
            Self::Connection => "connection",
        }
    }

    /// Whether its switch is on if nobody said.
    pub const fn is_usual(self) -> bool {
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
pub fn activity_text(occasion: Occasion, camera: &str, at: Timestamp, event: &str) -> String {
    let head = text(occasion.headline(), camera, at);
    format!("{head}\n📝 Event ID: {}", escaped(event))
}

/// The message about a camera that came or went.
pub fn connection_text(is_online: bool, camera: &str, at: Timestamp) -> String {
    let headline = if is_online {
        "🟢 *Camera Online*"
    } else {
        "🔴 *Camera Offline*"
    };
    text(headline, camera, at)
}

fn text(headline: &str, camera: &str, at: Timestamp) -> String {
    let time = at.rfc3339().replace('T', " ");
    let time = time.get(.."2027-01-31 12:00:00".len()).unwrap_or_default();
    format!("{headline} - {}\n⏰ {time} UTC", escaped(camera))
}

/// This Markdown knows escapes only outside of bold text and links, so what people wrote never stands inside.
fn escaped(text: &str) -> String {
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
    fn every_type_of_activity_has_its_switch() {
        for (kind, meant) in [
            ("MOTION", Some(Occasion::Motion)),
            ("motion_all", Some(Occasion::Motion)),
            ("MOTION_SMART", Some(Occasion::Person)),
            ("person", Some(Occasion::Person)),
            ("AUDIO_ALL", Some(Occasion::Sound)),
            ("SOUND", Some(Occasion::Sound)),
            ("door", None),
        ] {
            assert_eq!(Occasion::of_activity(kind), meant, "{kind}");
        }
    }

    #[test]
    fn names_stay_text() {
        let at = Timestamp::from_millis(1_796_467_900_120);
        let text = activity_text(Occasion::Motion, "*a_[b](c)`", at, "evt_1");
        let meant = "🎥 *Motion Detected* - \\*a\\_\\[b](c)\\`\n⏰ 2026-12-05 10:51:40 UTC\n📝 Event ID: evt\\_1";
        assert_eq!(text, meant);
    }

    #[test]
    fn a_chat_is_told_what_its_switches_say() {
        let told = |more: &str| {
            let resource = Resource {
                spec: format!(r#"{{"type":"telegram","token":"1:a","chat_id":1{more}}}"#),
                revision: 1,
                changed_at: Timestamp::default(),
                changed_by: String::new(),
            };
            let channel = Channel::of(&Name::parse("c").unwrap(), &resource).ok()?;
            let words: Vec<_> = channel.cameras.iter().map(|one| one.word()).collect();
            Some(words.join(" "))
        };
        for (more, meant) in [
            ("", Some("motion person connection")),
            (r#","cameras":false"#, Some("")),
            (r#","only_named":true"#, Some("")),
            (
                r#","only_named":true,"cameras":{"sound":true,"motion":false}"#,
                Some("person sound connection"),
            ),
            (r#","cameras":{"sounds":true}"#, None),
        ] {
            assert_eq!(told(more).as_deref(), meant, "{more}");
        }
    }
}
