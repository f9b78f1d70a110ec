//! Replacement of attachments whose file has moved or is lost. Since release 0.3.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{Attachment, Event, MediaFile};

/// Points attachments of one event to a new file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replacement {
    /// The number of the event.
    pub event: u64,
    /// An attachment is replaced only while it refers to this file. That makes a retry harmless,
    /// and an expired attachment does not return.
    pub old: MediaFile,
    pub attachments: BTreeMap<String, Attachment>,
}

impl Replacement {
    /// Returns the changed event. It keeps its revision, because it has no new content.
    pub fn apply(&self, mut event: Event) -> Event {
        for (name, attachment) in &mut event.known.attachments {
            if let Some(new) = self.attachments.get(name)
                && attachment.file == self.old
            {
                attachment.clone_from(new);
            }
        }
        event
    }
}
