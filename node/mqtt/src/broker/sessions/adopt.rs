//! Compares the loaded sessions of a shard with the records of their clients.

use std::{collections::BTreeSet, sync::Arc};

use futures_util::{StreamExt as _, stream};
use umbel_core::ids::{ClientId, SessionEpoch, ShardId};
use umbel_storage::{Table, record::DeviceRows};

use super::{Sessions, recover::RowRange};
use crate::broker::fleet::{FleetPort, SessionLookup};

/// Maximum number of concurrent policy lookups for stored wills.
const WILL_CHECK_CONCURRENCY: usize = 32;

impl Sessions {
    /// Reauthorizes stored wills, creates the sessions that have no rows, and ends those that have no
    /// record. Reads the disk. Returns `false` if work is left, because the shard is not served yet.
    pub(crate) fn adopt_sessions(self: &Arc<Self>, shard: ShardId) -> bool {
        let Some(fleet) = self.common.fleet() else {
            return true;
        };

        let ledger = self.common.ledger.as_ref();
        let mut recorded_clients = BTreeSet::new();
        let mut will_checks = Vec::new();
        let scan = self.for_each_row(RowRange::all(shard), Table::Device, &mut 0, |key, row| {
            let client = ClientId::parse(str::from_utf8(key).ok()?).ok()?;
            if let Some(record) = (DeviceRows { ledger, shard, key }).complete(row).ok()? {
                will_checks.extend(self.reauthorize_wills(&client, &record));
                if record.session.is_some_and(|session| session.durable) {
                    recorded_clients.insert(client);
                }
            }
            Some(())
        });

        if !will_checks.is_empty() {
            let all_checks = stream::iter(will_checks)
                .for_each_concurrent(WILL_CHECK_CONCURRENCY, |check| check);
            drop(tokio::spawn(all_checks));
        }

        let sessions = self.durable.of_shard(shard);
        let loaded_clients: BTreeSet<_> =
            sessions.map(|session| session.client().clone()).collect();
        let mut is_complete = scan.is_some();
        for client in recorded_clients.symmetric_difference(&loaded_clients) {
            is_complete &= self.follow_record(fleet.as_ref(), client);
        }
        is_complete
    }

    /// Creates or ends a session as its record demands now. Returns `false` if that is unknown.
    fn follow_record(self: &Arc<Self>, fleet: &dyn FleetPort, client: &ClientId) -> bool {
        let shard = self.common.shard_of(client);
        let mut mailboxes = self.durable.lock(client);
        let lookup = fleet.lookup_session(client);
        if lookup == SessionLookup::Unknown || !self.is_shard_ready(shard) {
            return false;
        }

        let no_epoch = SessionEpoch::default();
        match mailboxes.get(client).cloned() {
            // A session without subscriptions or messages exists only in its client's record.
            None if lookup == SessionLookup::Session => {
                mailboxes.insert(self.new_session(client, self.loaded_term(shard), no_epoch));
            },
            // A row can commit after the end of its session, and a crash then leaves it behind.
            Some(orphan) if lookup == SessionLookup::NoSession && orphan.epoch() == no_epoch => {
                tracing::debug!(%client, "removing the stored data of an ended session");
                mailboxes.remove(client);
                self.dispose(&orphan, None);
            },
            None | Some(_) => {},
        }
        true
    }
}
