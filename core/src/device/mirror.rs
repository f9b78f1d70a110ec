//! What the other end of a site's link has of a device is made so here. Who wins was decided before: see [`crate::sites`].

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{
    Attributes, AttributesError, Change, DeviceRecord, Effect, Evidence, Kind, Presence, Reason,
    RecordChange, RecordWrite, Reply,
    machine::{Scene, Turn, answer},
};
use crate::{
    shadow::{self, Shadow},
    time::Timestamp,
    topic::ShadowKind,
};

/// What a site says of whether a device is there. Its form is part of what is stored and sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    /// Whether it is.
    pub presence: Presence,
    /// Why.
    pub reason: Reason,
    /// Since when.
    pub since: Timestamp,
    /// When it was last seen, as far as the site wrote that down.
    pub last_at: Option<Timestamp>,
}

/// Something that is to be as the other end has it.
#[derive(Clone, Debug)]
pub enum Mirror {
    /// What people say of a device, and whether it is listed.
    Record(Attributes, bool),
    /// A shadow that is there.
    Shadow {
        /// Which.
        kind: ShadowKind,
        /// As it is.
        current: Shadow,
        /// As it is to be.
        next: Shadow,
    },
    /// Whether a device is at its site; `None` if the site speaks for it no more.
    Presence {
        /// What the site said last.
        seen: Option<Seen>,
        /// Whether that is too long ago to be believed.
        is_silent: bool,
    },
}

pub(super) fn mirror(scene: Scene<'_>, mirror: Mirror) -> Change {
    match mirror {
        Mirror::Record(said, listed) => describe(scene, said, listed),
        Mirror::Shadow {
            kind,
            current,
            next,
        } => {
            let Some(device) = scene.client.as_device() else {
                return answer(Reply::NotFound);
            };
            let shadows = (&current, next);
            let outcome = shadow::adopt(&device, &kind, shadows, scene.now, &scene.rules.shadow);
            scene.derive(scene.stored(kind, &current, outcome))
        },
        Mirror::Presence { seen, is_silent } => {
            let is_free =
                |turn: &Turn<'_>| turn.record.kind == Kind::Device && !turn.record.is_here();
            let Some(mut turn) = scene.turn().filter(is_free) else {
                return Change::default();
            };
            match seen {
                Some(seen) => turn.believe(seen, is_silent),
                None => turn.leave_site(),
            }
            if scene.record != Some(&turn.record) {
                turn.keep();
            }
            turn.finish(None)
        },
    }
}

fn describe(scene: Scene<'_>, said: Attributes, listed: bool) -> Change {
    let mut turn = scene.turn().unwrap_or_else(|| scene.fresh(Kind::Device));
    let record = &mut turn.record;
    let is_new = scene.record.is_none();
    let is_unversioned = !is_new && said.is_same_thing(&record.attributes);
    record.attributes = Attributes {
        derived: std::mem::take(&mut record.attributes.derived),
        unversioned: record.attributes.unversioned + u64::from(is_unversioned),
        ..said
    };
    record.revision = record.revision.saturating_add(u64::from(!is_new));
    // The end at which it came about knows whether it proved itself, and forgets it for both.
    record.unproven &= !is_new;
    (record.kind, record.listed) = (Kind::Device, listed);
    turn.keep();
    turn.finish(None)
}

impl DeviceRecord {
    /// Whether the device speaks to this cluster itself: then its site's word does not count.
    pub fn is_here(&self) -> bool {
        self.may_be_connected() || self.is_heard_only()
    }

    /// In the cloud: the edge site that the device connects to.
    pub fn remote_site(&self) -> Option<&str> {
        let site = self.attributes.site.as_deref();
        site.filter(|_| self.evidence == Evidence::Site && !self.is_here())
    }
}

impl Turn<'_> {
    fn believe(&mut self, seen: Seen, is_silent: bool) {
        let is_there = matches!(seen.presence, Presence::Online | Presence::Stale);
        let record = &mut self.record;
        let saw_it_later = !matches!(record.evidence, Evidence::None | Evidence::Site)
            && record.since > seen.since;
        if saw_it_later && (is_silent || !is_there) {
            return;
        }
        // Nobody else is to enrol under its name.
        record.version_number.get_or_insert_default();
        // The clock of a site may be ahead.
        let last_seen = seen.last_at.map(|at| at.min(self.now));
        record.last_seen = record.last_seen.max(last_seen);
        if is_there && is_silent {
            self.presence(Presence::Stale, Reason::SiteAway, Evidence::Site);
        } else {
            self.presence(seen.presence, seen.reason, Evidence::Site);
            self.record.since = seen.since.min(self.now);
        }
    }

    /// Nobody speaks for a device any more that its site called online.
    pub(super) fn leave_site(&mut self) {
        let is_there = matches!(self.record.presence, Presence::Online | Presence::Stale);
        if is_there && self.record.evidence == Evidence::Site {
            self.presence(Presence::Offline, Reason::SiteAway, Evidence::Site);
        }
    }
}

impl Change {
    /// The same change in the cluster of a site, where a device is at this site unless it named another before the join.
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
            Some(_) => return answer(Reply::Invalid(AttributesError::OtherSite(site.to_owned()))),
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
