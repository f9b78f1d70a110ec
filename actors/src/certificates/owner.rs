//! What is known of the certificates whose shards are of this node. No actor holds them: they change one at a time in each shard.

use std::{collections::BTreeMap, sync::Arc};

use futures_util::future::try_join_all;
use umbel_core::{
    certificates::{
        ByAge, Certificate, CertificateId, Conflict, Expect, Filter, Kept, Month, Status, Within,
        keep,
    },
    ids::{ClientId, DeviceId, ShardId},
    time::Timestamp,
};
use umbel_storage::{
    codec,
    table::{Table, Write},
};

use crate::{
    fleet::LocalFleet,
    model::{CertificatePage, Refused},
    records,
    rpc::pagination::trim_page,
    shard::Shard,
};

/// Format of a row.
const FORMAT: u8 = 2;
/// The first one, in which rows ended before `warned` and `replaces`.
const FORMAT_1: u8 = 1;
/// What says which device has a certificate is empty but for this.
const ASSIGNED: u8 = 1;
/// Most certificates in a page.
pub(super) const CERTIFICATES_MAX: usize = 1_000;
/// Most certificates that a device is known to have: old ones go with their end.
const OF_A_DEVICE_MAX: usize = 1_000;
/// Most rows looked at for one page: a page of a rare kind may be short or empty and still have a next one.
const LOOKS_MAX: usize = 20_000;
/// Rows read from a shard at once.
const ROWS: usize = 256;

impl LocalFleet {
    /// Where a certificate's row lies.
    pub(crate) fn shard_of(&self, id: &CertificateId) -> &Arc<Shard> {
        self.shard_of_key(&id.to_string())
    }

    pub(super) fn certificate(&self, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
        let shard = self.shard_of(id);
        let term = shard.term()?;
        let found = read(shard, id)?;
        shard.still(term)?;
        Ok(found)
    }

    pub(super) async fn keep_certificate(
        &self,
        wanted: Certificate,
        expect: Expect,
    ) -> Result<Result<Certificate, Conflict>, Refused> {
        let shard = self.shard_of(&wanted.id);
        let mut writer = shard.certificates.lock(shard).await?;
        let current = read(shard, &wanted.id)?;
        let now = self.common.clock.wall();
        let certificate = match keep(current.as_ref(), wanted, expect, now) {
            Ok(Kept::New(certificate)) => certificate,
            Ok(Kept::As(same)) => {
                writer.ensure_term()?;
                return Ok(Ok(*same));
            },
            Err(conflict) => return Ok(Err(conflict)),
        };
        let row = row(&certificate)?;
        writer.commit(vec![row]).await?;
        Ok(Ok(*certificate))
    }

    /// Notes the uses of certificates that are known: one entry in the log of each shard.
    pub(super) async fn note_uses(
        &self,
        uses: Vec<(CertificateId, Timestamp)>,
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let by_shard = by_shard(uses, |(id, _)| self.shard_of(id).id);
        let noted = by_shard.into_values().map(|uses| self.note_in_shard(uses));
        Ok(try_join_all(noted).await?.concat())
    }

    async fn note_in_shard(
        &self,
        uses: Vec<(CertificateId, Timestamp)>,
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        let Some((first, _)) = uses.first() else {
            return Ok(Vec::new());
        };
        let shard = self.shard_of(first);
        let mut writer = shard.certificates.lock(shard).await?;
        let (mut rows, mut replaced) = (Vec::new(), Vec::new());
        for (id, at) in uses {
            let Some(known) = read(shard, &id)? else {
                continue;
            };
            replaced.extend(known.replaces.map(|old| (id, old)));
            if let Some(used) = known.used(at) {
                rows.push(row(&used)?);
            }
        }
        writer.commit(rows).await?;
        Ok(replaced)
    }

    pub(super) async fn forget_certificate(
        &self,
        id: &CertificateId,
        expect: Expect,
    ) -> Result<Result<Option<Certificate>, Conflict>, Refused> {
        let shard = self.shard_of(id);
        let mut writer = shard.certificates.lock(shard).await?;
        let Some(current) = read(shard, id)? else {
            writer.ensure_term()?;
            return Ok(Ok(None));
        };
        let revision = current.revision;
        if expect != Expect::Anything && expect != Expect::Revision(revision) {
            let revision = Some(revision);
            return Ok(Err(Conflict::Revision { revision }));
        }
        if current.status == Status::Active {
            return Ok(Err(Conflict::Active));
        }
        let row = Write::delete(Table::Certificate, *id.as_bytes());
        writer.commit(vec![row]).await?;
        Ok(Ok(Some(current)))
    }

    pub(super) async fn assign(
        &self,
        device: &DeviceId,
        id: &CertificateId,
    ) -> Result<(), Refused> {
        let client = ClientId::from(device.clone());
        let shard = self.shard(&client);
        let key = key_of(&client, id);
        let term = shard.term()?;
        if shard.rows().get(Table::CertificateOf, &key)?.is_some() {
            return shard.still(term);
        }
        let row = Write::put(Table::CertificateOf, key, vec![ASSIGNED]);
        self.common
            .ledger
            .propose(shard.id, term, vec![row])
            .await?;
        Ok(())
    }

    pub(super) async fn unassign(
        &self,
        pairs: Vec<(DeviceId, CertificateId)>,
    ) -> Result<(), Refused> {
        let keys = pairs.into_iter().map(|(device, id)| {
            let client = ClientId::from(device);
            (self.shard(&client).id, key_of(&client, &id))
        });
        for (shard, keys) in by_shard(keys, |(shard, _)| *shard) {
            let owned = self.numbered(shard).ok_or(Refused::NotOwner)?;
            let rows = keys.into_iter();
            let rows = rows.map(|(_, key)| Write::delete(Table::CertificateOf, key));
            let (rows, term) = (rows.collect(), owned.term()?);
            self.common.ledger.propose(shard, term, rows).await?;
        }
        Ok(())
    }

    pub(super) fn certificates_of(&self, device: &DeviceId) -> Result<Vec<CertificateId>, Refused> {
        let client = ClientId::from(device.clone());
        let (shard, prefix) = (self.shard(&client), records::prefix(&client));
        let term = shard.term()?;
        let rows = shard.rows();
        let found = rows.scan(Table::CertificateOf, &prefix, None, OF_A_DEVICE_MAX)?;
        shard.still(term)?;
        let ids = found.iter().map(|(key, _)| {
            let id = key.get(prefix.len()..).and_then(|id| id.try_into().ok());
            id.map(CertificateId::new).ok_or(Refused::Unreadable)
        });
        ids.collect()
    }
}

/// Removes those of a shard that are over, if they still are.
pub(super) async fn forget_over(shard: &Shard, over: &[&Certificate]) -> Result<(), Refused> {
    let mut writer = shard.certificates.lock(shard).await?;
    let now = shard.common.clock.shared();
    let mut rows = Vec::with_capacity(over.len());
    for one in over {
        if read(shard, &one.id)?.is_some_and(|known| known.is_over(now)) {
            rows.push(Write::delete(Table::Certificate, *one.id.as_bytes()));
        }
    }
    writer.commit(rows).await
}

/// Remembers what was told of the ends of some.
pub(super) async fn note_warned(
    shard: &Shard,
    warned: &[(CertificateId, Within)],
) -> Result<(), Refused> {
    let mut writer = shard.certificates.lock(shard).await?;
    let mut rows = Vec::with_capacity(warned.len());
    for (id, within) in warned {
        if let Some(mut known) = read(shard, id)? {
            known.warned = Some(*within);
            rows.push(row(&known)?);
        }
    }
    writer.commit(rows).await
}

fn by_shard<T>(
    all: impl IntoIterator<Item = T>,
    lies: impl Fn(&T) -> ShardId,
) -> BTreeMap<ShardId, Vec<T>> {
    let mut sorted: BTreeMap<_, Vec<T>> = BTreeMap::new();
    for one in all {
        sorted.entry(lies(&one)).or_default().push(one);
    }
    sorted
}

fn key_of(client: &ClientId, id: &CertificateId) -> Vec<u8> {
    let mut key = records::prefix(client);
    key.extend_from_slice(id.as_bytes());
    key
}

fn row(certificate: &Certificate) -> Result<Write, Refused> {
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
    decoded.map_err(|why| shard.rows().unreadable(&why))
}

/// The next certificates of a shard after a key.
pub(crate) fn following(
    shard: &Shard,
    last: Option<&CertificateId>,
    limit: usize,
) -> Result<Vec<Certificate>, Refused> {
    let after = last.map(|id| id.as_bytes().as_slice());
    let rows = shard.rows().scan(Table::Certificate, &[], after, limit)?;
    rows.iter().map(|(_, value)| decode(shard, value)).collect()
}

/// A page in the order of ids. Each shard is looked through as far as the page may reach: ids are spread evenly.
pub(super) fn page(
    shards: &[Arc<Shard>],
    filter: &Filter,
    after: Option<CertificateId>,
    limit: usize,
) -> Result<CertificatePage, Refused> {
    let limit = limit.clamp(1, CERTIFICATES_MAX);
    let looks = LOOKS_MAX / shards.len().max(1);
    let mut page = CertificatePage::default();
    for shard in shards {
        let (mut after, mut looked, mut found) = (after, 0, 0);
        while found < limit && looked < looks.max(1) {
            let rows = following(shard, after.as_ref(), ROWS)?;
            let is_last = rows.len() < ROWS;
            looked += rows.len();
            after = rows.last().map(|last| last.id).or(after);
            let wanted = rows.into_iter().filter(|one| filter.matches(one));
            let before = page.certificates.len();
            page.certificates.extend(wanted);
            found += page.certificates.len() - before;
            if is_last {
                after = None;
                break;
            }
        }
        // Where the shortest look ended, the page does.
        page.next = page.next.into_iter().chain(after).min();
    }
    page.cut(limit);
    Ok(page)
}

impl CertificatePage {
    /// Puts certificates of several shards or nodes in order. What lies beyond the shortest look is on the next page.
    pub(crate) fn cut(&mut self, limit: usize) {
        self.next = trim_page(
            &mut self.certificates,
            self.next,
            limit,
            |one| one.id,
            Ord::cmp,
        );
    }
}

pub(super) fn ends(
    shards: &[Arc<Shard>],
    filter: &Filter,
) -> Result<BTreeMap<Month, u64>, Refused> {
    let mut ends = BTreeMap::new();
    scan(shards, filter, |some| {
        for one in some.iter().filter(|one| one.has_known_end()) {
            *ends.entry(Month::of(one.not_after)).or_default() += 1;
        }
    })?;
    Ok(ends)
}

pub(super) fn by_age(
    shards: &[Arc<Shard>],
    filter: &Filter,
    order: ByAge,
) -> Result<CertificatePage, Refused> {
    let mut page = CertificatePage::default();
    scan(shards, filter, |some| {
        order.merge(&mut page.certificates, some);
    })?;
    Ok(page)
}

/// Shows all that match, a few at a time.
fn scan(
    shards: &[Arc<Shard>],
    filter: &Filter,
    mut see: impl FnMut(Vec<Certificate>),
) -> Result<(), Refused> {
    for shard in shards {
        let mut after = None;
        loop {
            let mut rows = following(shard, after.as_ref(), ROWS)?;
            after = rows.get(ROWS - 1).map(|last| last.id);
            rows.retain(|one| filter.matches(one));
            see(rows);
            if after.is_none() {
                break;
            }
        }
    }
    Ok(())
}
