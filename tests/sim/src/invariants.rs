//! The checks that run after each step, and with each event of a device.

use std::{collections::BTreeMap, sync::Arc};

use umbel_actors::FleetEventKind;
use umbel_core::ids::{ClientId, NodeId, ShardId, Term};
use umbel_storage::{
    Ledger as _, State as _, Table,
    record::{self, DeviceRows},
    state::Digest,
};

use crate::{
    machine::{self, Process},
    settings::Settings,
    trace,
};

#[derive(Default)]
pub(crate) struct Invariants {
    /// The latest owner of each shard.
    pub(crate) owners: BTreeMap<ShardId, (Term, NodeId)>,
    /// The state after each log index, as its first replica had it.
    digests: BTreeMap<(ShardId, u64), Digest>,
    checked: BTreeMap<(NodeId, ShardId), u64>,
}

impl Invariants {
    /// All `processes` must have run up to the same time.
    pub(crate) fn check<'a>(
        &mut self,
        processes: impl Iterator<Item = &'a Arc<Process>>,
        settings: Settings,
    ) {
        let mut leases = BTreeMap::new();
        for process in processes {
            let (Some(node), id) = (process.node.get(), process.id) else {
                continue;
            };

            for status in process.enter(|| node.shards.status()) {
                let shard = status.shard;
                if let Some(term) = status.term {
                    self.check_owner(shard, term, id);
                    if let Some(other) = leases.insert(shard, id) {
                        trace::violation(format_args!(
                            "G2: nodes {other} and {id} hold a lease for shard {shard}"
                        ));
                    }
                }

                if status.queued > settings.cluster(id).limits.queue_commands_max {
                    trace::violation(format_args!(
                        "G9: node {id} queues {} writes for shard {shard}",
                        status.queued
                    ));
                }
                if let Some(reason) = status.quarantined {
                    trace::violation(format_args!(
                        "node {id} quarantines shard {shard} on an intact disk: {reason}"
                    ));
                }

                if self.checked.insert((id, shard), status.applied) != Some(status.applied) {
                    self.check_replica(process, shard);
                }
            }
        }
    }

    /// Forgets the states that only lost nodes may have reached. A repair reuses their log indexes.
    pub(crate) fn forget_states(&mut self) {
        self.digests.clear();
    }

    fn check_owner(&mut self, shard: ShardId, term: Term, node: NodeId) {
        match self.owners.insert(shard, (term, node)) {
            Some(previous) if previous == (term, node) => {},
            Some((newer, other)) if newer >= term => trace::violation(format_args!(
                "G2: node {node} serves shard {shard} in {term:?}, after node {other} in {newer:?}"
            )),
            _ => trace::event(format_args!("node {node} owns shard {shard}")),
        }
    }

    fn check_replica(&mut self, process: &Process, shard: ShardId) {
        let Ok(mark) = process.disk.state.applied(shard) else {
            return;
        };
        trace::hash(&mark.index.to_le_bytes());
        if *self
            .digests
            .entry((shard, mark.index))
            .or_insert(mark.digest)
            != mark.digest
        {
            let (node, index) = (process.id, mark.index);
            trace::violation(format_args!(
                "G1: the replica of shard {shard} on node {node} differs at index {index}"
            ));
        }
    }
}

/// Checks that the running node has stored the shadow version or the epoch that it announces.
pub(crate) fn check_committed(client: &ClientId, event: &FleetEventKind) {
    let process = machine::current();
    let Some(node) = process.as_ref().and_then(|process| process.node.get()) else {
        return;
    };
    let ledger = node.shards.as_ref();
    let shard = ShardId::for_key(client.as_str(), ledger.shards());

    let (announced, stored) = match event {
        FleetEventKind::Shadow { name, version, .. } => {
            let key = format!("{client}\0{}", name.as_deref().unwrap_or_default());
            let row = ledger.get(shard, Table::Shadow, key.as_bytes());
            let shadow = row.map(|row| record::decode_shadow(&row?).ok());
            (*version, shadow.map(|shadow| Some(shadow?.version)))
        },
        FleetEventKind::Presence { epoch, .. } if client.as_str().starts_with("device") => {
            let key = client.as_str().as_bytes();
            let record = DeviceRows { ledger, shard, key }.read();
            (*epoch, record.map(|record| Some(record?.epoch.0)))
        },
        _ => return,
    };

    trace::count("checked: events of committed changes", 1);
    if stored.is_ok_and(|stored| stored < Some(announced)) {
        machine::fail(format_args!(
            "announces {event:?} of {client}, which is not stored (G1)"
        ));
    }
}
