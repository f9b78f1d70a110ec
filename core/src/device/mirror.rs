//! Applies device state from the other end of a site link. [`crate::sites`] has already resolved
//! conflicts.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Attributes, AttributesError, Change, DeviceRecord, Effect, Evidence, Kind, Presence, Reason,
    RecordChange, RecordWrite, Reply,
    machine::{InputContext, RecordUpdate, reply_only},
};
use crate::{
    shadow::{self, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// A device's presence as reported by its site. Part of the storage and wire formats.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SitePresence {
    pub presence: Presence,
    pub reason: Reason,
    pub since: Timestamp,
    /// The last-seen time that the site has persisted.
    pub last_at: Option<Timestamp>,
}

/// State to copy from the other end.
#[derive(Clone, Debug)]
pub enum Mirror {
    /// The attributes, and whether the device is registered.
    Record(Attributes, bool),
    /// An existing shadow.
    Shadow {
        kind: ShadowKind,
        current: Shadow,
        next: Shadow,
    },
    /// The presence at the site.
    Presence {
        /// The site's last report, or `None` if the site no longer reports on the device.
        seen: Option<SitePresence>,
        /// The report is too old to trust.
        is_silent: bool,
    },
}

pub(super) fn mirror(scene: InputContext<'_>, mirror: Mirror) -> Change {
    match mirror {
        Mirror::Record(said, listed) => mirror_record(scene, said, listed),
        Mirror::Shadow {
            kind,
            current,
            next,
        } => {
            let Some(device) = scene.client.as_device() else {
                return reply_only(Reply::NotFound);
            };
            let shadows = (&current, next);
            let outcome =
                shadow::replace_shadow(&device, &kind, shadows, scene.now, &scene.rules.shadow);
            scene.sync_derived(scene.shadow_change(kind, &current, outcome))
        },
        Mirror::Presence { seen, is_silent } => {
            let is_free = |turn: &RecordUpdate<'_>| {
                turn.record.kind == Kind::Device && !turn.record.is_local()
            };
            let Some(mut turn) = scene.begin().filter(is_free) else {
                return Change::default();
            };
            match seen {
                Some(seen) => turn.apply_site_presence(seen, is_silent),
                None => turn.leave_site(),
            }
            if scene.record != Some(&turn.record) {
                turn.mark_durable();
            }
            turn.finish(None)
        },
    }
}

fn mirror_record(scene: InputContext<'_>, said: Attributes, listed: bool) -> Change {
    let mut turn = scene
        .begin()
        .unwrap_or_else(|| scene.begin_new(Kind::Device));
    let record = &mut turn.record;
    let is_new = scene.record.is_none();
    let is_unversioned = !is_new && said.is_same_thing(&record.attributes);
    record.attributes = Attributes {
        derived: std::mem::take(&mut record.attributes.derived),
        unversioned: record.attributes.unversioned + u64::from(is_unversioned),
        unattached_use: record.attributes.unattached_use,
        relayed: record.attributes.relayed.take(),
        ..said
    };
    record.revision = record.revision.saturating_add(u64::from(!is_new));
    // Only the end that created the record knows whether the device authenticated, and it expires
    // the record for both.
    record.unproven &= !is_new;
    (record.kind, record.listed) = (Kind::Device, listed);
    turn.mark_durable();
    turn.finish(None)
}

impl DeviceRecord {
    /// Returns whether the device talks to this cluster directly, which overrides its site's
    /// reports.
    pub fn is_local(&self) -> bool {
        self.may_be_connected() || self.is_online_by_heartbeat()
    }

    /// In the cloud: the edge site that the device connects to.
    pub fn remote_site(&self) -> Option<&str> {
        let site = self.attributes.site.as_deref();
        site.filter(|_| self.evidence == Evidence::Site && !self.is_local())
    }
}

impl RecordUpdate<'_> {
    fn apply_site_presence(&mut self, seen: SitePresence, is_silent: bool) {
        let is_there = matches!(seen.presence, Presence::Online | Presence::Stale);
        let record = &mut self.record;
        let saw_it_later = !matches!(record.evidence, Evidence::None | Evidence::Site)
            && record.since > seen.since;
        if saw_it_later && (is_silent || !is_there) {
            return;
        }
        // Marks the ID as used, so that no other device can enroll with it.
        record.version_number.get_or_insert_default();
        // The clock of a site may be ahead.
        let last_seen = seen.last_at.map(|at| at.min(self.now));
        record.last_seen = record.last_seen.max(last_seen);
        if is_there && is_silent {
            self.set_presence(Presence::Stale, Reason::SiteAway, Evidence::Site);
        } else {
            self.set_presence(seen.presence, seen.reason, Evidence::Site);
            self.record.since = seen.since.min(self.now);
        }
    }

    /// Marks a device offline when the site that reported it online stops reporting on it.
    pub(super) fn leave_site(&mut self) {
        let is_there = matches!(self.record.presence, Presence::Online | Presence::Stale);
        if is_there && self.record.evidence == Evidence::Site {
            self.set_presence(Presence::Offline, Reason::SiteAway, Evidence::Site);
        }
    }
}

impl Change {
    /// Adapts a change for an edge cluster, where every device belongs to `site` unless it had
    /// another site before the cluster joined.
    #[must_use]
    pub fn at_site(mut self, before: Option<&DeviceRecord>, site: &str) -> Self {
        let RecordChange::Put(next) = &self.record else {
            return self;
        };
        let is_stored = matches!(self.effects.first(), Some(Effect::Persist(_)));
        let was = before.and_then(|before| before.attributes.site.as_deref());
        match next.attributes.site.as_deref() {
            _ if next.kind != Kind::Device || !is_stored => return self,
            Some(is) if is == site || Some(is) == was => return self,
            Some(_) => {
                return reply_only(Reply::Invalid(AttributesError::OtherSite(site.to_owned())));
            },
            None => {},
        }
        let mut placed = next.as_ref().clone();
        placed.attributes.site = Some(site.to_owned());
        if before.is_some_and(|before| before.revision == placed.revision) {
            placed.revision += 1;
        }
        let placed = Arc::new(placed);
        for effect in &mut self.effects {
            if let Effect::Reply(Reply::Record(record)) = effect {
                *record = Arc::clone(&placed);
            } else if let Effect::Persist(writes) = effect {
                writes.retain(|write| !matches!(write, RecordWrite::Record(_)));
                writes.push(RecordWrite::Record(Arc::clone(&placed)));
            }
        }
        self.record = RecordChange::Put(placed);
        self
    }
}
