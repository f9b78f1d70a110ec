//! Certificate records in this node's shards. They have no actors. A per-shard lock serializes
//! changes.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::try_join_all;
use umbel_core::{
    certificates::{
        AgePageRequest, Certificate, CertificateConflict, CertificateId, CertificatePrecondition,
        CertificateUpdate, ExpiryWindow, Filter, Month, Status, decide_update,
    },
    ids::{ClientId, DeviceId, ShardId},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{
    AccessChange,
    fleet::LocalFleet,
    model::{CertificatePage, Refused},
    records,
    rpc::pagination::trim_page,
    shard::Shard,
};

/// Format of a row.
const FORMAT: u8 = 2;
/// Format 1, which lacks `warned` and `replaces`.
const FORMAT_1: u8 = 1;
/// The value of a row in the device-to-certificate index.
const ASSIGNED: u8 = 1;
/// Maximum certificates per page.
pub(super) const CERTIFICATES_MAX: usize = 1_000;
/// Maximum certificates listed per device. Expired ones are removed.
const PER_DEVICE_MAX: usize = 1_000;
/// Maximum rows scanned per page. With a selective filter, a page can be short or empty and still
/// have a cursor.
const SCAN_MAX: usize = 20_000;
/// Rows read from a shard at once.
const ROWS_PER_READ: usize = 256;
/// Rows beyond twice a shard's average share of a page, so that an uneven distribution does not shorten the page.
const SHARE_MARGIN: usize = 32;

impl LocalFleet {
    /// The shard that stores a certificate's row.
    pub(crate) fn certificate_shard(&self, id: &CertificateId) -> &Arc<Shard> {
        self.shard_of_key(&id.to_string())
    }

    pub(super) fn certificate(&self, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
        let shard = self.certificate_shard(id);
        let term = shard.owned_term()?;
        let certificate = read(shard, id)?;
        if shard.owned_term()? != term {
            return Err(Refused::NotOwner);
        }
        Ok(certificate)
    }

    pub(super) async fn store_certificate(
        &self,
        requested: Certificate,
        precondition: CertificatePrecondition,
    ) -> Result<Result<Certificate, CertificateConflict>, Refused> {
        let shard = self.certificate_shard(&requested.id);
        let mut writer = shard.certificates.lock(shard).await?;
        let current = read(shard, &requested.id)?;

        let now = self.common.clock.wall();
        let certificate = match decide_update(current.as_ref(), requested, precondition, now) {
            Ok(CertificateUpdate::Changed(certificate)) => certificate,
            Ok(CertificateUpdate::Unchanged(unchanged)) => {
                writer.ensure_term()?;
                return Ok(Ok(*unchanged));
            },
            Err(conflict) => return Ok(Err(conflict)),
        };

        let row = certificate_write(&certificate)?;
        writer.commit(vec![row]).await?;
        if current.is_some_and(|current| !current.grants_same_access(&certificate)) {
            self.access_changes()
                .add(AccessChange::Certificate(certificate.id));
        }
        Ok(Ok(*certificate))
    }

    /// Records the last use of known certificates, with one log entry per shard.
    pub(super) async fn record_certificate_uses(
        &self,
        uses: Vec<(CertificateId, Timestamp)>,
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let by_shard = group_by_shard(uses, |(id, _)| self.certificate_shard(id).id);
        let updates = by_shard
            .into_values()
            .map(|uses| self.record_uses_in_shard(uses));
        Ok(try_join_all(updates).await?.concat())
    }

    async fn record_uses_in_shard(
        &self,
        uses: Vec<(CertificateId, Timestamp)>,
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let Some((first_id, _)) = uses.first() else {
            return Ok(Vec::new());
        };

        let shard = self.certificate_shard(first_id);
        let mut writer = shard.certificates.lock(shard).await?;

        let mut rows = Vec::new();
        let mut replaced = Vec::new();
        for (id, used_at) in uses {
            let Some(stored) = read(shard, &id)? else {
                continue;
            };
            if stored.replaces.is_some() || stored.successor_since.is_some() {
                replaced.push((id, stored.replaces.unwrap_or(id)));
            }
            if let Some(updated) = stored.with_last_used(used_at) {
                rows.push(certificate_write(&updated)?);
            }
        }

        writer.commit(rows).await?;
        Ok(replaced)
    }

    pub(super) async fn delete_certificate(
        &self,
        id: &CertificateId,
        precondition: CertificatePrecondition,
    ) -> Result<Result<Option<Certificate>, CertificateConflict>, Refused> {
        let shard = self.certificate_shard(id);
        let mut writer = shard.certificates.lock(shard).await?;
        let Some(current) = read(shard, id)? else {
            writer.ensure_term()?;
            return Ok(Ok(None));
        };

        let revision = current.revision;
        if precondition != CertificatePrecondition::Any
            && precondition != CertificatePrecondition::Revision(revision)
        {
            let revision = Some(revision);
            return Ok(Err(CertificateConflict::Revision { revision }));
        }
        if current.status == Status::Active {
            return Ok(Err(CertificateConflict::Active));
        }

        let row = Write::delete(Table::Certificate, *id.as_bytes());
        writer.commit(vec![row]).await?;
        Ok(Ok(Some(current)))
    }

    pub(super) async fn assign_certificate(
        &self,
        device: &DeviceId,
        id: &CertificateId,
    ) -> Result<(), Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let key = assignment_key(&client, id);

        let mut writer = shard.certificates.lock(shard).await?;
        if shard.rows().get(Table::CertificateOf, &key)?.is_some() {
            return writer.ensure_term();
        }

        let row = Write::put(Table::CertificateOf, key, vec![ASSIGNED]);
        writer.commit(vec![row]).await
    }

    pub(super) async fn unassign_certificates(
        &self,
        assignments: Vec<(DeviceId, CertificateId)>,
    ) -> Result<(), Refused> {
        let keys = assignments.into_iter().map(|(device, id)| {
            let client = ClientId::from(device);
            (self.shard(&client).id, assignment_key(&client, &id))
        });

        for (shard, keys) in group_by_shard(keys, |(shard, _)| *shard) {
            let local_shard = self.shard_by_id(shard).ok_or(Refused::NotOwner)?;
            let rows = keys.into_iter();
            let rows = rows.map(|(_, key)| Write::delete(Table::CertificateOf, key));
            let rows = rows.collect();
            local_shard
                .certificates
                .lock(&local_shard)
                .await?
                .commit(rows)
                .await?;
        }
        Ok(())
    }

    pub(super) fn device_certificate_ids(
        &self,
        device: &DeviceId,
    ) -> Result<Vec<CertificateId>, Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let term = shard.term()?;
        let ids = certificate_ids(shard.rows(), &client)?;
        shard.ensure_term(term)?;
        Ok(ids)
    }
}

/// Lists the certificates that are or were attached to a device.
pub(crate) fn certificate_ids(
    rows: records::Rows<'_>,
    client: &ClientId,
) -> Result<Vec<CertificateId>, Refused> {
    let prefix = records::client_prefix(client);
    let pairs = rows.scan(Table::CertificateOf, &prefix, None, PER_DEVICE_MAX)?;
    let ids = pairs.iter().map(|(key, _)| {
        let id = key.get(prefix.len()..).and_then(|id| id.try_into().ok());
        id.map(CertificateId::new).ok_or(Refused::Unreadable)
    });
    ids.collect()
}

/// Deletes the given certificates if they are still due for removal.
pub(super) async fn delete_expired(
    shard: &Shard,
    purgeable: &[&Certificate],
) -> Result<(), Refused> {
    let mut writer = shard.certificates.lock(shard).await?;
    let now = shard.common.clock.shared();
    let mut rows = Vec::with_capacity(purgeable.len());
    for certificate in purgeable {
        if read(shard, &certificate.id)?.is_some_and(|stored| stored.is_purgeable(now)) {
            rows.push(Write::delete(
                Table::Certificate,
                *certificate.id.as_bytes(),
            ));
        }
    }
    writer.commit(rows).await
}

/// Records which expiry warnings were sent.
pub(super) async fn record_warnings(
    shard: &Shard,
    warned: &[(CertificateId, ExpiryWindow)],
) -> Result<(), Refused> {
    let mut writer = shard.certificates.lock(shard).await?;
    let mut rows = Vec::with_capacity(warned.len());
    for (id, window) in warned {
        if let Some(mut certificate) = read(shard, id)? {
            certificate.warned = Some(*window);
            rows.push(certificate_write(&certificate)?);
        }
    }
    writer.commit(rows).await
}

fn group_by_shard<T>(
    items: impl IntoIterator<Item = T>,
    shard_of: impl Fn(&T) -> ShardId,
) -> BTreeMap<ShardId, Vec<T>> {
    let mut groups: BTreeMap<_, Vec<T>> = BTreeMap::new();
    for item in items {
        groups.entry(shard_of(&item)).or_default().push(item);
    }
    groups
}

fn assignment_key(client: &ClientId, id: &CertificateId) -> Vec<u8> {
    let mut key = records::client_prefix(client);
    key.extend_from_slice(id.as_bytes());
    key
}

fn certificate_write(certificate: &Certificate) -> Result<Write, Refused> {
    let value = codec::encode(FORMAT, certificate).map_err(|_large| Refused::TooLarge)?;
    let key = *certificate.id.as_bytes();
    Ok(Write::put(Table::Certificate, key, value))
}

fn read(shard: &Shard, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
    let value = shard.rows().get(Table::Certificate, id.as_bytes())?;
    value.map(|value| decode(shard, &value)).transpose()
}

fn decode(shard: &Shard, value: &[u8]) -> Result<Certificate, Refused> {
    let decoded = match value {
        [FORMAT_1, body @ ..] => codec::decode_body(&[body, &[0, 0]].concat()),
        _ => codec::decode(FORMAT, value),
    };
    decoded.map_err(|error| shard.rows().unreadable(&error))
}

/// Reads the certificates after `last_id`.
pub(crate) fn scan_after(
    shard: &Shard,
    last_id: Option<&CertificateId>,
    limit: usize,
) -> Result<Vec<Certificate>, Refused> {
    let after = last_id.map(|id| id.as_bytes().as_slice());
    let rows = shard.rows().scan(Table::Certificate, &[], after, limit)?;
    rows.iter().map(|(_, value)| decode(shard, value)).collect()
}

/// Builds a page in ID order. IDs are evenly distributed, so each shard gets an equal scan budget.
pub(super) fn page(
    shards: &[Arc<Shard>],
    filter: &Filter,
    after: Option<CertificateId>,
    limit: usize,
) -> Result<CertificatePage, Refused> {
    let limit = limit.clamp(1, CERTIFICATES_MAX);
    let scan_limit = SCAN_MAX / shards.len().max(1);
    let shard_limit = (2 * limit / shards.len().max(1) + SHARE_MARGIN).min(limit + 1);
    let mut page = CertificatePage::default();

    for shard in shards {
        let mut after = after;
        let mut scanned = 0;
        let mut match_count = 0;
        while match_count < shard_limit && scanned < scan_limit.max(1) {
            let batch_size = if scanned == 0 {
                shard_limit
            } else {
                ROWS_PER_READ
            };
            let rows = scan_after(shard, after.as_ref(), batch_size)?;
            let is_last = rows.len() < batch_size;
            scanned += rows.len();
            after = rows.last().map(|last| last.id).or(after);

            let matching = rows
                .into_iter()
                .filter(|certificate| filter.matches(certificate));
            let len_before = page.certificates.len();
            page.certificates.extend(matching);
            match_count += page.certificates.len() - len_before;
            if is_last {
                after = None;
                break;
            }
        }

        // The page ends at the smallest cursor.
        page.next = page.next.into_iter().chain(after).min();
    }

    page.sort_and_truncate(limit);
    Ok(page)
}

impl CertificatePage {
    /// Sorts and truncates merged results. Entries beyond the smallest cursor are left for the next
    /// page.
    pub(crate) fn sort_and_truncate(&mut self, limit: usize) {
        self.next = trim_page(
            &mut self.certificates,
            self.next,
            limit,
            |certificate| certificate.id,
            Ord::cmp,
        );
    }
}

pub(super) fn count_by_expiry(
    shards: &[Arc<Shard>],
    filter: &Filter,
) -> Result<BTreeMap<Month, u64>, Refused> {
    let mut expiries = BTreeMap::new();
    scan(shards, filter, |batch| {
        for certificate in batch
            .iter()
            .filter(|certificate| certificate.has_known_expiry())
        {
            *expiries
                .entry(Month::containing(certificate.not_after))
                .or_default() += 1;
        }
    })?;
    Ok(expiries)
}

pub(super) fn by_age(
    shards: &[Arc<Shard>],
    filter: &Filter,
    page_request: AgePageRequest,
) -> Result<CertificatePage, Refused> {
    let mut page = CertificatePage::default();
    scan(shards, filter, |batch| {
        page_request.merge(&mut page.certificates, batch);
    })?;
    Ok(page)
}

/// Passes all matching certificates to `visit` in batches.
fn scan(
    shards: &[Arc<Shard>],
    filter: &Filter,
    mut visit: impl FnMut(Vec<Certificate>),
) -> Result<(), Refused> {
    for shard in shards {
        let mut after = None;
        loop {
            let mut rows = scan_after(shard, after.as_ref(), ROWS_PER_READ)?;
            after = rows.get(ROWS_PER_READ - 1).map(|last| last.id);
            rows.retain(|certificate| filter.matches(certificate));
            visit(rows);
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}
