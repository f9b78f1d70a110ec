use umbel_core::{
    catalog::{Conditions, Resource, Verb},
    ids::{ShardId, Term},
    time::Timestamp,
};
use umbel_storage::{ReadError, Table, Write, ledger::Receipt, memory::MemoryLedger, table::Pairs};

use super::*;

/// Keeps the meta group in the only shard of a [`MemoryLedger`].
struct MetaLedger(MemoryLedger);

impl Ledger for MetaLedger {
    fn shards(&self) -> u16 {
        1
    }

    fn term(&self, _: ShardId) -> Option<Term> {
        self.0.term(ShardId(0))
    }

    fn propose(&self, _: ShardId, term: Term, writes: Vec<Write>) -> Receipt {
        self.0.propose(ShardId(0), term, writes)
    }

    fn get(&self, _: ShardId, table: Table, key: &[u8]) -> Result<Option<Vec<u8>>, ReadError> {
        self.0.get(ShardId(0), table, key)
    }

    fn scan(
        &self,
        _: ShardId,
        table: Table,
        prefix: &[u8],
        after: Option<&[u8]>,
        limit: usize,
    ) -> Result<Pairs, ReadError> {
        self.0.scan(ShardId(0), table, prefix, after, limit)
    }
}

fn site() -> Name {
    Name::parse("hq").unwrap()
}

/// The writes that change the only resource, in the order in which the store applies them.
fn entry(revision: u64) -> Vec<Write> {
    let head = Head {
        revision,
        resource_count: 1,
        older_bytes: 0,
    };
    let current = rows::CurrentRevision {
        resource: Resource {
            spec: "{}".to_owned(),
            revision,
            changed_at: Timestamp::from_millis(0),
            changed_by: "test".to_owned(),
        },
        older_revisions: Vec::new(),
    };
    let record = ChangeRecord {
        request: RequestId(revision.into()),
        kind: Kind::Site,
        name: site(),
        outcome: Outcome::Changed(revision),
    };

    let mut writes = vec![
        rows::put_change_record(revision, &record).unwrap(),
        rows::put_current(Kind::Site, &site(), &current).unwrap(),
        rows::put_head(&head).unwrap(),
    ];
    writes.sort_by(|left, right| left.key.cmp(&right.key));
    writes
}

async fn store(ledger: &MetaLedger, writes: Vec<Write>) {
    let receipt = ledger.propose(ShardId::META, Term(1), writes);
    receipt.await.unwrap();
}

fn site_revision(cache: &CatalogCache) -> u64 {
    cache.read(|cached| cached.catalog.get(Kind::Site, &site()).unwrap().revision)
}

#[tokio::test]
async fn a_partly_applied_change_is_published_only_with_its_resource() {
    let ledger = MetaLedger(MemoryLedger::new(1));
    store(&ledger, entry(1)).await;
    let cache = CatalogCache::default();
    assert!(cache.refresh(&ledger).unwrap());

    for write in entry(2) {
        store(&ledger, vec![write]).await;
        cache.refresh(&ledger).unwrap();
        assert!(*cache.watch().borrow() <= site_revision(&cache));
    }
    assert_eq!((*cache.watch().borrow(), site_revision(&cache)), (2, 2));
}

#[tokio::test]
async fn a_partly_applied_change_after_a_restore_is_read_again() {
    let ledger = MetaLedger(MemoryLedger::new(1));
    store(&ledger, entry(1)).await;
    store(&ledger, vec![rows::clear_change_log()]).await;
    let cache = CatalogCache::default();
    assert!(cache.refresh(&ledger).unwrap());

    for write in entry(2) {
        store(&ledger, vec![write]).await;
        cache.refresh(&ledger).unwrap();
    }
    assert_eq!((*cache.watch().borrow(), site_revision(&cache)), (2, 2));
}

#[test]
fn a_retry_gets_the_outcome_of_its_own_resource_until_the_note_is_dropped() {
    let change_record = |request: u64, kind, revision| ChangeRecord {
        request: RequestId(request.into()),
        kind,
        name: Name::parse("anna").unwrap(),
        outcome: Outcome::Deleted(revision),
    };
    let retry = CatalogRequest {
        id: RequestId(1),
        change: Change {
            kind: Kind::User,
            name: Name::parse("anna").unwrap(),
            verb: Verb::Delete,
            conditions: Conditions::default(),
            caller: "test".to_owned(),
        },
    };
    let mut cache = CachedCatalog::default();
    cache.record_change(1, change_record(1, Kind::User, 1));
    cache.record_change(2, change_record(1, Kind::Token, 2));
    for revision in 3..=CHANGE_LOG_MAX {
        cache.record_change(revision, change_record(revision, Kind::User, revision));
    }
    assert_eq!(cache.previous_outcome(&retry), Some(Outcome::Deleted(1)));
    let next_revision = CHANGE_LOG_MAX + 1;
    cache.record_change(
        next_revision,
        change_record(next_revision, Kind::User, next_revision),
    );
    assert_eq!(cache.previous_outcome(&retry), None);
    assert_eq!(cache.requests.len(), cache.changes.len());
}
