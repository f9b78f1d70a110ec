//! Replacement of attachments whose file has moved or is lost. Since release 0.3.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Attachment, Event, EventPart, MediaFile};

/// Points attachments of one event to a new file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The number of the event.
    #[serde(rename = "event")]
    pub event_number: u64,
    /// An attachment is replaced only while it refers to this file. That makes a retry harmless,
    /// and an expired attachment does not return.
    #[serde(rename = "old")]
    pub old_file: MediaFile,
    pub attachments: BTreeMap<String, Attachment>,
}

impl Replacement {
    /// Lists the attachments of `part` that a merge discarded because `event` already had their
    /// names, by the file that the event refers to.
    pub fn for_repeated(event: &Event, part: &EventPart) -> Vec<Self> {
        if event.merged.conflicts_with(part) {
            return Vec::new();
        }

        let mut by_file = BTreeMap::<_, BTreeMap<_, _>>::new();
        for (name, new) in &part.attachments {
            let old = event.merged.attachments.get(name);
            if let Some(old) = old.filter(|old| old.file != new.file) {
                by_file
                    .entry(old.file)
                    .or_default()
                    .insert(name.clone(), new.clone());
            }
        }

        let build_replacement = |(old, attachments)| Self {
            event_number: event.number,
            old_file: old,
            attachments,
        };
        by_file.into_iter().map(build_replacement).collect()
    }

    /// Returns the changed event. It keeps its revision, because it has no new content.
    pub fn apply(&self, mut event: Event) -> Event {
        for (name, attachment) in &mut event.merged.attachments {
            if let Some(new) = self.attachments.get(name)
                && attachment.file == self.old_file
            {
                attachment.clone_from(new);
            }
        }
        event
    }
}
