//! The conflict log: a write that was acknowledged and did not stay, beside the one that did.

use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_64;

use super::{End, Item, content::FINAL};
use crate::{json::write_string, time::Timestamp};

/// Bytes of a value in the log: a whole shadow of the usual size, with the pointers of its members.
const VALUE_BYTES_MAX: usize = 32 << 10;

/// Why a write did not stay. The order is part of the format.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Why {
    /// Neither had seen the other, and the other was later.
    Later,
    /// One made a value of what the other made an object.
    Shape,
    /// Together they would be more than may be.
    TooLarge,
    /// The other end does not take it.
    Refused,
    /// The device was given to another site meanwhile.
    Moved,
    /// The cloud has a device of this name that is not of this site.
    NameTaken,
    /// The other revoked a certificate.
    Revoked,
    /// It changed a resource that comes from the cloud.
    CloudOwns,
}

impl Why {
    /// The word of the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Later => "later",
            Self::Shape => "shape",
            Self::TooLarge => "too-large",
            Self::Refused => "refused",
            Self::Moved => "moved",
            Self::NameTaken => "name-taken",
            Self::Revoked => "revoked",
            Self::CloudOwns => "cloud-owns",
        }
    }
}

/// One of two writes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Side {
    /// Where it was made.
    pub end: End,
    /// When, by the clock there.
    pub at: Timestamp,
    /// What it wrote, as JSON; `None` if it removed.
    pub value: Option<String>,
}

/// Two writes to one member of an item.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Clash {
    /// A JSON pointer; empty for the whole item.
    pub member: String,
    /// What decided.
    pub why: Why,
    /// The one that stayed.
    pub kept: Side,
    /// The one that did not.
    pub lost: Side,
}

/// An entry of the log. Its form is part of what is stored and sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// When it was found.
    pub at: Timestamp,
    /// In what.
    pub item: Item,
    /// What was found.
    pub clash: Clash,
}

impl Conflict {
    /// Entries of lists are biometric data: of them the log keeps a fingerprint only.
    pub fn new(item: &Item, mut clash: Clash, now: Timestamp) -> Self {
        if clash.kept.at >= FINAL && clash.why == Why::Later {
            clash.why = Why::Revoked;
        }
        for side in [&mut clash.kept, &mut clash.lost] {
            if side.at >= FINAL {
                side.at = now;
            }
            side.value = side.value.take().map(|value| {
                if matches!(item, Item::Entry(..)) {
                    format!(r#"{{"fingerprint":"{:016x}"}}"#, xxh3_64(value.as_bytes()))
                } else {
                    shortened(value)
                }
            });
        }
        Self {
            at: now,
            item: item.clone(),
            clash,
        }
    }

    /// Its place in the log, the latest first. Both ends give it the same.
    pub fn position(&self) -> String {
        let name = serde_json::to_vec(&(&self.item, &self.clash)).unwrap_or_default();
        format!("{}{:016x}", Self::position_of(self.at), xxh3_64(&name))
    }

    /// Where those begin that were found at this time or before.
    pub fn position_of(at: Timestamp) -> String {
        format!("{:016x}", !at.millis())
    }

    /// About as many bytes as it has on its way.
    pub fn weight(&self) -> usize {
        let Clash {
            member, kept, lost, ..
        } = &self.clash;
        let values = kept.value.iter().chain(&lost.value);
        64 + member.len() + values.map(String::len).sum::<usize>()
    }

    /// Which won and why, for people.
    pub fn explanation(&self) -> String {
        let Clash { kept, lost, .. } = &self.clash;
        let (winner, loser) = (kept.end.as_str(), lost.end.as_str());
        let lead = kept.at.since(lost.at).as_secs_f64();
        match self.clash.why {
            Why::Later if lead < 0.1 => format!(
                "neither end had seen the other's change, both were made at about the same time, and the {winner}'s counts as later"
            ),
            Why::Later => format!(
                "neither end had seen the other's change, and the {winner}'s was {lead:.1} s later"
            ),
            Why::Shape => format!(
                "one end wrote a value where the other wrote an object, and the {winner}'s change was {lead:.1} s later"
            ),
            Why::TooLarge => format!(
                "the combined changes of both ends exceed the {winner}'s limits"
            ),
            Why::Refused => format!(
                "the {winner} rejects this change from the {loser}: it is not valid, a list is full, it is a group with policies, or these are events of a device outside the site"
            ),
            Why::Moved if matches!(self.item, Item::Certificate(..) | Item::Ban(_)) => {
                "the cloud had removed the device from this site, so this change applies only at the site: if it is a \
                 revocation, revoke in the cloud, too"
                    .to_owned()
            },
            Why::Moved => "the cloud had removed the device from this site, and the site did not know yet".to_owned(),
            Why::NameTaken => "the cloud has a device or shadows with this name outside this site, so the site does not sync its own; to merge the two, \
                               PUT the device in the cloud with this `site`; if the cloud has only shadows, you can delete them"
                .to_owned(),
            Why::Revoked => format!("the {winner} revoked the certificate, which is final"),
            Why::CloudOwns => "the resource comes from the cloud, and only changes made in the cloud persist".to_owned(),
        }
    }
}

/// A value that is too long becomes a text of its beginning.
fn shortened(value: String) -> String {
    if value.len() <= VALUE_BYTES_MAX {
        return value;
    }
    let beginning = value.get(..value.floor_char_boundary(VALUE_BYTES_MAX));
    let mut text = String::new();
    write_string(&mut text, &format!("{}…", beginning.unwrap_or_default()));
    text
}
