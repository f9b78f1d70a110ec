//! Batches catalog changes. Each is validated against the result of the previous ones, and all are
//! committed together.

use std::collections::BTreeSet;

use umbel_core::{
    access::Permissions,
    catalog::{
        Catalog, Change, ChangeError, Decision, Kind, Outcome, Resource, cascading_deletes, decide,
    },
    escalation::Grant,
    ids::Name,
    time::Timestamp,
    users::User,
};
use umbel_storage::{Ledger, Write};

use super::{
    super::rows::RowError,
    replica, revisions,
    rows::{self, ChangeRecord, CurrentRevision, Head},
};
use crate::meta::messages::CatalogRequest;

/// Soft size limit of a batch. A single change may exceed it.
const BYTES_MAX: u64 = 1 << 20;

/// The result of one change.
pub(super) enum Verdict {
    /// The outcome, valid once the batch commits.
    Decided(Result<Outcome, ChangeError>),
    /// A row could not be read or encoded.
    Failed(RowError),
    /// Deferred, because the batch is full or already changes the same rows.
    Deferred,
}

/// The pending catalog state and its writes.
pub(super) struct Batch<'a> {
    ledger: &'a dyn Ledger,
    catalog: Catalog,
    head: Head,
    changed_resources: BTreeSet<(Kind, Name)>,
    writes: Vec<Write>,
    bytes: u64,
}

impl<'a> Batch<'a> {
    pub(super) fn new(ledger: &'a dyn Ledger, catalog: Catalog, head: Head) -> Self {
        Self {
            ledger,
            catalog,
            head,
            changed_resources: BTreeSet::new(),
            writes: Vec::new(),
            bytes: 0,
        }
    }

    /// Validates a change and adds it to the batch.
    pub(super) fn decide(
        &mut self,
        request: &CatalogRequest,
        permissions: Option<&Permissions>,
        now: Timestamp,
    ) -> Verdict {
        let change = &request.change;
        let key = (change.kind, change.name.clone());
        if self.bytes > BYTES_MAX || self.changed_resources.contains(&key) {
            return Verdict::Deferred;
        }

        let revision = self.head.revision + 1;
        let decision = match decide(&self.catalog, change, revision, now) {
            Ok(decision) => decision,
            Err(error) => return Verdict::Decided(Err(error)),
        };
        // Two changes that each passed the check on their node can grant more together.
        if let Some(permissions) = permissions
            && let Err(error) = permissions.check(&self.catalog, Grant::Change(change))
        {
            let detail = format!("after a concurrent change, {error}");
            return Verdict::Decided(Err(ChangeError::State(detail)));
        }

        let cascaded_deletes = cascading_deletes(&self.catalog, change, &decision, now);
        if cascaded_deletes
            .iter()
            .any(|cascaded_deletes| self.changed_resources.contains(cascaded_deletes))
        {
            return Verdict::Deferred;
        }

        let resource = match decision {
            Decision::Keep(current_revision) => {
                return Verdict::Decided(Ok(Outcome::Unchanged(current_revision)));
            },
            Decision::Put(mut resource) => {
                if matches!(change.kind, Kind::User | Kind::Token)
                    && self.catalog.get(change.kind, &change.name).is_none()
                {
                    User::record_creation(&mut resource);
                }
                Some(resource)
            },
            Decision::Delete => None,
        };

        let savepoint = (self.head, self.writes.len());
        match self.write(request, resource.clone(), &cascaded_deletes) {
            Ok(outcome) => {
                self.catalog.put(change.kind, &change.name, resource);
                for (kind, name) in &cascaded_deletes {
                    self.catalog.put(*kind, name, None);
                }
                let written = self.writes.get(savepoint.1..).unwrap_or_default();
                self.bytes += written.iter().map(rows::value_bytes).sum::<u64>();
                self.changed_resources.insert(key);
                self.changed_resources.extend(cascaded_deletes);
                Verdict::Decided(Ok(outcome))
            },
            Err(error) => {
                self.head = savepoint.0;
                self.writes.truncate(savepoint.1);
                Verdict::Failed(error)
            },
        }
    }

    /// Returns the writes, which are empty if nothing changed.
    pub(super) fn finish(mut self) -> Result<Vec<Write>, RowError> {
        if !self.writes.is_empty() {
            self.writes.push(rows::put_head(&self.head)?);
        }
        Ok(self.writes)
    }

    /// Adds the writes of a change and its cascading deletions.
    fn write(
        &mut self,
        request: &CatalogRequest,
        resource: Option<Resource>,
        cascaded_deletes: &[(Kind, Name)],
    ) -> Result<Outcome, RowError> {
        let Change { kind, name, .. } = &request.change;
        self.head.revision += 1;
        let outcome = match resource {
            Some(resource) => self.put(*kind, name, resource)?,
            None => self.delete(*kind, name)?,
        };
        self.log_change(request, *kind, name, outcome)?;

        for (kind, name) in cascaded_deletes {
            self.head.revision += 1;
            let outcome = self.delete(*kind, name)?;
            self.log_change(request, *kind, name, outcome)?;
        }
        Ok(outcome)
    }

    fn put(&mut self, kind: Kind, name: &Name, resource: Resource) -> Result<Outcome, RowError> {
        let Self {
            ledger,
            head,
            writes,
            ..
        } = self;

        let (outcome, older_revisions) =
            if let Some(previous) = rows::read_current(*ledger, kind, name)? {
                let older_revisions =
                    revisions::archive_revision(*ledger, head, kind, name, previous, writes)?;
                (Outcome::Changed(head.revision), older_revisions)
            } else {
                head.resource_count += 1;
                (Outcome::Created(head.revision), Vec::new())
            };

        let current = CurrentRevision {
            resource,
            older_revisions,
        };
        writes.push(rows::put_current(kind, name, &current)?);
        Ok(outcome)
    }

    fn delete(&mut self, kind: Kind, name: &Name) -> Result<Outcome, RowError> {
        let previous = rows::read_current(self.ledger, kind, name)?;
        let older_revisions = previous.map_or_default(|previous| previous.older_revisions);
        revisions::delete_revisions(
            self.ledger,
            &mut self.head,
            &older_revisions,
            &mut self.writes,
        )?;
        self.head.resource_count = self.head.resource_count.saturating_sub(1);
        self.writes.push(rows::delete_current(kind, name));
        if kind == Kind::Token {
            self.writes.push(rows::delete_last_use(name));
        }
        Ok(Outcome::Deleted(self.head.revision))
    }

    /// Appends a change log record and evicts the oldest one.
    fn log_change(
        &mut self,
        request: &CatalogRequest,
        kind: Kind,
        name: &Name,
        outcome: Outcome,
    ) -> Result<(), RowError> {
        let record = ChangeRecord {
            request: request.id,
            kind,
            name: name.clone(),
            outcome,
        };

        let revision = self.head.revision;
        self.writes
            .push(rows::put_change_record(revision, &record)?);
        if let Some(expired_revision) = revision.checked_sub(replica::CHANGE_LOG_MAX) {
            self.writes
                .push(rows::delete_change_record(expired_revision));
        }
        Ok(())
    }
}
