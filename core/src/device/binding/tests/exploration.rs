//! Explores every state of one ID with two keys, a cloud, two sites, and two actions of an operator or renewals.
//!
//! A node can stop between the commit of a binding and its certificate, and the record of an expired
//! certificate can be purged. The holder can renew its certificate with a third key. An exchange is atomic, and either side can win its conflict.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::*;
use crate::device::{DeviceRecord, Kind};

const CLOUD: usize = 0;
const SITES: [usize; 2] = [1, 2];
/// The keys of the two units. The first unit renews with [`RENEWED_KEY`].
const KEYS: [u8; 2] = [1, 2];
const RENEWED_KEY: u8 = 3;
const BLOCKED_AT: Timestamp = Timestamp::from_millis(2_000);

/// One cluster. Each key has one certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Side {
    stored: Binding,
    marker: Option<String>,
    certificates: BTreeMap<u8, Status>,
    is_blocked: bool,
    /// The record has changed since the last exchange.
    unsent: Option<EditSource>,
    /// The keys that this side has seen revoked. Only the rules read them.
    revoked: BTreeSet<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct World {
    sides: [Side; 3],
    home: usize,
    actions_left: u8,
}

const fn certificate(key: u8) -> CertificateId {
    CertificateId::new([key; 32])
}

impl Side {
    fn now(&self) -> Timestamp {
        Timestamp::from_millis(if self.is_blocked { 3_000 } else { 1_000 })
    }

    fn record(&self) -> DeviceRecord {
        let mut record = DeviceRecord::new(Kind::Device, Timestamp::default());
        let marker = self
            .marker
            .clone()
            .map(|marker| (ENROLLMENT_ATTRIBUTE.to_owned(), marker));
        record.attributes.free_form.extend(marker);
        record
    }

    fn binding(&self) -> Binding {
        self.stored
            .clone()
            .resolve(Some(&self.record()), &HolderEvidence::default())
    }

    fn ids(&self) -> Vec<CertificateId> {
        self.certificates.keys().copied().map(certificate).collect()
    }

    fn active_keys(&self) -> Vec<u8> {
        let is_active = |key: &u8| self.certificates.get(key) == Some(&Status::Active);
        self.certificates
            .keys()
            .copied()
            .filter(is_active)
            .collect()
    }

    /// Plans and commits an event, as a node and the device's actor do.
    fn commit(&mut self, event: BindingEvent) -> Result<(), EnrollmentDeniedError> {
        let record = self.record();
        let evidence = HolderEvidence::default();
        let ids = self.ids();
        let (request, _) = BindRequest::plan(
            self.stored.clone(),
            Some(&record),
            evidence,
            event,
            None,
            &ids,
            self.now(),
        )?;
        self.stored = request
            .verify(self.stored.clone(), Some(&record), &ids)
            .unwrap();

        if let Some(patch) = request.patch {
            let attributes = record.attributes.patched(&patch).unwrap();
            self.marker = attributes.marker().map(str::to_owned);
            self.unsent.get_or_insert(EditSource::Link);
        }
        Ok(())
    }

    /// Applies an event that the actor raises itself.
    fn observe(&mut self, event: &BindingEvent) {
        self.stored = self.stored.decide(event, &self.ids(), self.now()).unwrap();
    }

    fn applicant(&self, key: u8, predecessor: Option<u8>) -> Applicant {
        let known = self
            .certificates
            .get(&key)
            .map(|status| (certificate(key), *status));
        Applicant {
            certificate: certificate(key),
            key: Some(key.to_string()),
            key_status: self
                .stored
                .key_status(Some(&key.to_string()), known.as_slice()),
            predecessor: predecessor.map(certificate),
        }
    }

    /// Commits an enrollment, and stops before its certificate.
    fn bind(&mut self, key: u8) -> Result<(), EnrollmentDeniedError> {
        self.commit(BindingEvent::Enroll {
            applicant: self.applicant(key, None),
            blocked_at: self.is_blocked.then_some(BLOCKED_AT),
            may_take_over: false,
        })
    }

    fn retire(&mut self) {
        for key in self.active_keys() {
            if self
                .stored
                .must_retire(certificate(key), Some(&key.to_string()))
            {
                self.set_status(key, Status::Inactive);
            }
        }
        self.observe(&BindingEvent::Retired);
    }

    fn set_status(&mut self, key: u8, status: Status) {
        let is_changed = self.certificates.insert(key, status) != Some(status);
        if status == Status::Revoked {
            self.revoked.insert(key);
        }
        if is_changed && status.is_refused() {
            let event = BindingEvent::Withdraw(Withdrawal {
                certificate: certificate(key),
                key: Some(key.to_string()),
                is_revoked: status == Status::Revoked,
                frees_id: false,
            });
            self.commit(event).unwrap();
        }
    }

    fn block(&mut self) {
        self.is_blocked = true;
        for key in self.active_keys() {
            self.set_status(key, Status::Revoked);
        }
    }

    fn receive_marker(&mut self, other: &Self, source: EditSource) {
        let before = self.record();
        self.marker.clone_from(&other.marker);
        if let Some(event) = BindingEvent::from_edit(Some(&before), Some(&self.record()), source) {
            self.observe(&event);
        }
        self.retire();
    }

    fn receive_credentials(&mut self, other: &Self) {
        for (key, status) in &other.certificates {
            if self.certificates.get(key) < Some(status) {
                self.set_status(*key, *status);
            }
        }
        if other.is_blocked && !self.is_blocked {
            self.block();
        }
    }
}

impl World {
    fn exchange(&mut self, at: usize, cloud_wins: bool) {
        let [cloud, site] = self.sides.get_disjoint_mut([CLOUD, at]).unwrap();
        if at != self.home {
            // Only the first site has had the device before.
            if at == SITES[0] {
                site.observe(&BindingEvent::Move(None));
                site.marker = None;
                site.receive_credentials(cloud);
            }
            return;
        }

        match (cloud.unsent.take(), site.unsent.take()) {
            (Some(source), None) => site.receive_marker(cloud, source),
            (Some(source), Some(_)) if cloud_wins => site.receive_marker(cloud, source),
            (_, Some(source)) => cloud.receive_marker(site, source),
            (None, None) => {},
        }
        site.retire();
        cloud.retire();
        for _round in 0..2 {
            cloud.receive_credentials(site);
            site.receive_credentials(cloud);
        }
    }

    fn enrollments(&self, at: usize, key: u8) -> Vec<Self> {
        let before = &self.sides[at];
        let mut stopped = self.clone();
        let side = &mut stopped.sides[at];
        if side.bind(key).is_err() {
            return Vec::new();
        }

        let old = before.binding();
        let is_new_holder = side.stored.generation != old.generation;
        // A side that had not learned of a revocation may have certified the key again.
        assert!(
            !before.revoked.contains(&key) || before.active_keys().contains(&key),
            "a revoked key returns: {self:?}"
        );
        assert_ne!(
            old.state,
            BindingState::Moved,
            "a former site enrolls: {self:?}"
        );
        assert!(
            !is_new_holder
                || old.state == BindingState::Open
                || old.state == BindingState::Free && !before.is_blocked,
            "a held or blocked ID changes its holder: {self:?}"
        );

        let mut completed = stopped.clone();
        let side = &mut completed.sides[at];
        side.retire();
        side.set_status(key, Status::Active);
        assert!(
            !is_new_holder || side.active_keys() == [key],
            "the old key stays valid: {self:?}"
        );

        let mut expired = side.clone();
        expired.certificates.clear();
        assert!(
            side.clone().bind(key).is_ok(),
            "the holder cannot repeat: {self:?}"
        );
        assert!(
            before.is_blocked || before.revoked.contains(&key) || expired.bind(key).is_ok(),
            "the holder cannot return: {self:?}"
        );
        if !before.certificates.contains_key(&key) {
            let mut side = stopped.sides[at].clone();
            assert!(
                side.bind(key).is_ok(),
                "a stop locks out the holder: {self:?}"
            );
        }
        vec![stopped, completed]
    }

    /// The first unit renews at one side, and uses its new certificate or loses the response.
    fn renewals(&self, at: usize) -> Vec<Self> {
        let [old_key, _] = KEYS;
        let before = &self.sides[at];
        let has_renewed = self
            .sides
            .iter()
            .any(|side| side.certificates.contains_key(&RENEWED_KEY));
        if has_renewed || !before.active_keys().contains(&old_key) {
            return Vec::new();
        }

        let mut lost = self.clone();
        let side = &mut lost.sides[at];
        let is_superseded = before
            .stored
            .must_retire(certificate(old_key), Some(&old_key.to_string()));
        let event = BindingEvent::Renew {
            applicant: before.applicant(RENEWED_KEY, Some(old_key)),
            is_superseded,
        };
        let may_renew = !is_superseded
            && before.binding().state != BindingState::Moved
            && !before.revoked.contains(&RENEWED_KEY);
        assert_eq!(side.commit(event).is_ok(), may_renew, "{self:?}");
        if !may_renew {
            return Vec::new();
        }
        assert_eq!(
            side.stored.generation, before.stored.generation,
            "a renewal changes the holder: {self:?}"
        );
        side.set_status(RENEWED_KEY, Status::Active);

        let mut used = lost.clone();
        let side = &mut used.sides[at];
        side.set_status(old_key, Status::Inactive);
        let mut expired = side.clone();
        expired.certificates.clear();
        assert!(
            before.is_blocked || expired.bind(RENEWED_KEY).is_ok(),
            "the renewed holder cannot return: {self:?}"
        );
        vec![lost, used]
    }

    fn action_steps(&self) -> Vec<Self> {
        let Some(actions_left) = self.actions_left.checked_sub(1) else {
            return Vec::new();
        };
        let spent = Self {
            actions_left,
            ..self.clone()
        };
        let actions: [fn(&mut Side); 4] = [
            |side| side.commit(BindingEvent::Allow).unwrap(),
            |side| {
                side.block();
                side.commit(BindingEvent::Close).unwrap();
            },
            |side| {
                for key in side.active_keys() {
                    side.set_status(key, Status::Revoked);
                }
            },
            // The operator deletes the device, and creates it again.
            |side| {
                side.observe(&BindingEvent::Release);
                side.marker = None;
                side.unsent = Some(EditSource::LinkAfterDeletion);
            },
        ];

        let mut steps = Vec::new();
        for at in [CLOUD, self.home] {
            steps.extend(spent.renewals(at));
            for action in actions {
                let mut next = spent.clone();
                action(&mut next.sides[at]);
                steps.push(next);
            }
        }
        if self.home == SITES[0] {
            let mut moved = spent;
            moved.home = SITES[1];
            moved.sides[CLOUD].unsent = Some(EditSource::Link);
            moved.exchange(SITES[1], true);
            steps.push(moved);
        }
        steps
    }

    fn steps(&self) -> Vec<Self> {
        let mut steps = self.action_steps();
        for key in KEYS {
            for at in BTreeSet::from([CLOUD, SITES[0], self.home]) {
                steps.extend(self.enrollments(at, key));
            }
            let mut purged = self.clone();
            for side in &mut purged.sides {
                side.certificates.remove(&key);
            }
            steps.push(purged);
        }
        for (at, cloud_wins) in [(self.home, true), (self.home, false), (SITES[0], true)] {
            let mut next = self.clone();
            next.exchange(at, cloud_wins);
            next.check_exchange(at, self);
            steps.push(next);
        }
        steps
    }

    fn check_exchange(&self, at: usize, before: &Self) {
        let [cloud, site] = [CLOUD, at].map(|at| &self.sides[at]);
        assert!(
            !cloud.is_blocked || site.is_blocked,
            "a block misses a site: {before:?}"
        );
        if at != self.home {
            assert!(
                KEYS.iter().all(|key| site.clone().bind(*key).is_err()),
                "{before:?}"
            );
            return;
        }

        // An open ID has no single holder yet, and a deletion retires nothing.
        if cloud.record().attributes.marker_key().is_some() {
            let active = cloud.active_keys();
            assert!(
                active.len() <= 1 || !active.contains(&KEYS[1]),
                "two units hold the ID: {before:?}"
            );
        }
    }

    /// Drops the details that no decision reads, so that the exploration ends.
    fn normalized(mut self) -> Self {
        for side in &mut self.sides {
            side.stored.generation = side.stored.generation.min(1);
            side.stored.revoked_keys.sort();
        }
        self
    }
}

#[test]
#[ignore = "system: needs a minute of CPU time"]
fn no_sequence_of_events_breaks_a_rule() {
    let start = World {
        sides: Default::default(),
        home: SITES[0],
        actions_left: 2,
    };
    let mut seen = BTreeSet::new();
    let mut queue = VecDeque::from([start]);
    while let Some(world) = queue.pop_front() {
        for next in world.steps().into_iter().map(World::normalized) {
            if seen.insert(next.clone()) {
                queue.push_back(next);
            }
        }
    }
    assert!(seen.len() > 10_000, "only {} states", seen.len());
}
