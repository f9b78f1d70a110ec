//! Property tests for site sync. Both sides edit a real shadow at random, with clock jumps and lost
//! or duplicated messages.

use std::collections::BTreeSet;

use proptest::{collection::vec, prelude::*};

use super::{
    Content, FieldConflict, MergeConstraints, Replica, SyncSide, reconcile, shadow_content,
};
use crate::{
    ids::DeviceId,
    shadow::{self, Limits, Origin, Request, Shadow},
    time::Timestamp,
    topic::{ShadowKind, Verb},
};

/// Small enough that the merged changes often exceed it.
const BYTES_MAX: usize = 72;
const PATHS: [&[&str]; 7] = [
    &["desired", "a"],
    &["desired", "a", "x"],
    &["desired", "a", "y/~"],
    &["desired", "b"],
    &["desired", "c"],
    &["reported", "a"],
    &["reported", "d", "e"],
];

#[derive(Clone, Debug)]
enum Step {
    /// Writes a unique value or null.
    Write(usize, bool),
    Delete,
    /// Sends the current replica. The message stays deliverable forever.
    Send,
    /// Delivers any message the peer has ever sent.
    Receive(prop::sample::Index),
    SetClock(u64),
}

fn histories() -> impl Strategy<Value = Vec<(bool, Step)>> {
    let step = prop_oneof![
        8 => (0..PATHS.len(), prop::bool::weighted(0.8)).prop_map(|(at, is_value)| Step::Write(at, is_value)),
        1 => Just(Step::Delete),
        3 => Just(Step::Send),
        3 => any::<prop::sample::Index>().prop_map(Step::Receive),
        1 => (1_000..100_000_u64).prop_map(Step::SetClock),
    ];
    vec((any::<bool>(), step), 0..60)
}

pub(super) struct Cluster {
    side: SyncSide,
    pub(super) now: u64,
    pub(super) shadow: Shadow,
    pub(super) replica: Replica,
    is_queued: bool,
    sent_replicas: Vec<Replica>,
    pub(super) conflicts: Vec<FieldConflict>,
    /// Values that were visible on this side when a local write replaced or deleted them.
    overwritten: BTreeSet<String>,
}

fn values(shadow: &Shadow) -> BTreeSet<String> {
    let content = shadow_content::encode_shadow(shadow).unwrap_or_default();
    content.into_values().map(|field| field.text).collect()
}

impl Cluster {
    pub(super) fn new(side: SyncSide) -> Self {
        Self {
            side,
            now: 50_000,
            shadow: Shadow::default(),
            replica: Replica::default(),
            is_queued: false,
            sent_replicas: Vec::new(),
            conflicts: Vec::new(),
            overwritten: BTreeSet::new(),
        }
    }

    fn tick(&mut self) -> Timestamp {
        self.now += 300;
        Timestamp::from_millis(self.now)
    }

    /// Applies a shadow request. Returns whether it was accepted.
    pub(super) fn request(&mut self, verb: Verb, state: &str) -> bool {
        let request = Request {
            shadow: ShadowKind::Classic,
            verb,
            payload: format!(r#"{{"state":{state}}}"#).into(),
            origin: Origin::Http,
        };
        let limits = Limits {
            document_bytes: BYTES_MAX,
            ..Limits::default()
        };

        let device = DeviceId::parse("lamp").unwrap();
        let now = self.tick();
        let Some(next) = shadow::handle(&device, &self.shadow, &request, now, &limits).next else {
            return false;
        };

        self.overwritten
            .extend(&values(&self.shadow) - &values(&next));
        self.shadow = next;
        let content = shadow_content::encode_shadow(&self.shadow);
        self.is_queued |= self.replica.observe(content.as_ref(), self.side, now);
        true
    }

    fn receive(&mut self, remote: &Replica) {
        let now = self.tick();
        let current = shadow_content::encode_shadow(&self.shadow);
        let is_stale = self.replica.observe(current.as_ref(), self.side, now);
        assert!(!is_stale, "the replica must match the shadow");

        let constraints = MergeConstraints {
            side: self.side,
            now,
            may_write: &|path, text| {
                text.is_none_or(|text| shadow_content::is_valid_shadow_field(path, text))
            },
            is_valid: &|content: &Content| {
                shadow_content::shadow_bytes(content).is_some_and(|size| size <= BYTES_MAX)
            },
        };
        let reconciled = reconcile(&self.replica, remote, &constraints);

        self.replica = reconciled.replica;
        self.is_queued = self.replica != *remote;
        self.conflicts.extend(reconciled.conflicts);
        self.shadow = self
            .replica
            .content()
            .map_or_else(Shadow::default, |content| {
                let document =
                    shadow_content::decode_document(&content, &current.unwrap_or_default())
                        .unwrap();
                self.shadow.replaced_with(document, 0, now).unwrap()
            });
    }

    pub(super) fn state(&self) -> Option<[Option<&str>; 2]> {
        let document = self.shadow.document()?;
        Some([&document.desired, &document.reported].map(|section| Some(section.as_ref()?.json())))
    }
}

/// Syncs until nothing is queued. Returns the number of messages sent.
pub(super) fn converge(site: &mut Cluster, cloud: &mut Cluster) -> usize {
    let mut message_count = 0;
    while site.is_queued || cloud.is_queued {
        let (from, to) = if site.is_queued {
            (&mut *site, &mut *cloud)
        } else {
            (&mut *cloud, &mut *site)
        };

        from.is_queued = false;
        to.receive(&from.replica);
        message_count += 1;
        assert!(message_count < 8, "they do not come to rest");
    }
    message_count
}

/// Runs a history and syncs to convergence. Returns both sides and the acknowledged values.
fn run_history(history: Vec<(bool, Step)>) -> (Cluster, Cluster, Vec<String>) {
    let mut site = Cluster::new(SyncSide::Site);
    let mut cloud = Cluster::new(SyncSide::Cloud);
    let mut acknowledged = Vec::new();

    for (step_index, (is_site, step)) in history.into_iter().enumerate() {
        let (local, peer) = if is_site {
            (&mut site, &cloud)
        } else {
            (&mut cloud, &site)
        };
        match step {
            Step::Write(path_index, is_value) => {
                let value = format!(r#""v{step_index}""#);
                let keys = PATHS[path_index].iter().rev();
                let inner = if is_value { &value } else { "null" }.to_owned();
                let state = keys.fold(inner, |inner, key| format!(r#"{{"{key}":{inner}}}"#));
                if local.request(Verb::Update, &state) && is_value {
                    acknowledged.push(value);
                }
            },
            Step::Delete => drop(local.request(Verb::Delete, "null")),
            Step::Send => local.sent_replicas.push(local.replica.clone()),
            Step::Receive(_) if peer.sent_replicas.is_empty() => {},
            Step::Receive(index) => local.receive(index.get(&peer.sent_replicas)),
            Step::SetClock(now) => local.now = now,
        }
    }

    converge(&mut site, &mut cloud);
    (site, cloud, acknowledged)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(256))]

    #[test]
    fn both_sides_converge_and_log_every_lost_write(history in histories()) {
        let (site, cloud, acknowledged) = run_history(history);
        prop_assert_eq!(site.state(), cloud.state());
        prop_assert_eq!(&site.replica, &cloud.replica);
        let log = site.conflicts.iter().chain(&cloud.conflicts);
        let lost: String = log.filter_map(|clash| clash.loser.value.as_deref()).collect();
        for value in acknowledged {
            let is_replaced = site.overwritten.contains(&value) || cloud.overwritten.contains(&value);
            let is_there = values(&site.shadow).contains(&value);
            prop_assert!(is_there || is_replaced || lost.contains(&value), "{} is gone", value);
        }
    }

    #[test]
    fn received_changes_are_not_echoed_and_do_not_conflict(history in histories(), clock in 1_000..100_000_u64) {
        let (mut site, mut cloud, _) = run_history(history);
        let logged = site.conflicts.len() + cloud.conflicts.len();
        site.now = clock;
        site.request(Verb::Update, r#"{"reported":null,"desired":{"a":1,"b":null,"c":null}}"#);
        prop_assert!(converge(&mut site, &mut cloud) <= 1);
        prop_assert_eq!(cloud.state(), Some([Some(r#"{"a":1}"#), None]));
        prop_assert_eq!(site.conflicts.len() + cloud.conflicts.len(), logged);
    }
}
