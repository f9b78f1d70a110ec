//! What the cluster knows of certificates: each is a row in the shard of its id, and its device's shard names it.

use std::{collections::BTreeMap, sync::Arc};

use umbel_core::{
    certificate::{ByAge, Certificate, CertificateId, Expect, Filter, Month},
    cluster::Release,
    ids::{DeviceId, ShardId},
    time::Timestamp,
};

use super::{FleetRouter, odd};
use crate::{
    fleet::certificates::CERTIFICATES_MAX,
    model::{CertificateError, CertificatePage, Refused},
    remote::{
        Answer, Verb,
        certificates::{Ask, Told},
    },
    shard::Shard,
};

impl FleetRouter {
    /// Whether every member of the cluster knows certificates as things of their own. Until then nothing is known of them.
    pub fn has_certificates(&self) -> bool {
        self.0.nodes.oldest_release() >= Release::V0_2
    }

    /// What is known of a certificate. One that nobody spoke of may be good all the same.
    pub async fn certificate(&self, id: &CertificateId) -> Result<Option<Certificate>, Refused> {
        if !self.has_certificates() {
            return Ok(None);
        }
        let shard = self.0.fleet.shard_of(id);
        let told = self.ask_about(&shard, Ask::Get(*id)).await?;
        let Told::Found(found) = told else {
            return Err(strange());
        };
        Ok(found)
    }

    /// Has this be known of a certificate from now on, if what is known is what is expected. The same again changes nothing.
    pub async fn put_certificate(
        &self,
        certificate: Certificate,
        expect: Expect,
    ) -> Result<Certificate, CertificateError> {
        self.check()?;
        let (id, mut is_followed) = (certificate.id, false);
        if let Some(device) = certificate.device.clone() {
            // First, so that whoever revokes what a device has misses none.
            let shard = Arc::clone(self.0.fleet.shard(&device.clone().into()));
            let told = self.ask_about(&shard, Ask::Assign { device, id }).await?;
            is_followed = told == Told::Followed;
            if told != Told::Assigned && !is_followed {
                return Err(strange().into());
            }
        }
        let shard = self.0.fleet.shard_of(&id);
        let ask = Ask::Keep {
            certificate,
            expect,
        };
        let Told::Kept(kept) = self.ask_about(&shard, ask).await? else {
            return Err(strange().into());
        };
        let kept = kept?;
        Box::pin(self.sites()?.certificate_changed(&kept, is_followed)).await?;
        Ok(kept)
    }

    /// Forgets a certificate that is not active. It stays refused until its end.
    pub async fn delete_certificate(
        &self,
        id: &CertificateId,
        expect: Expect,
    ) -> Result<Option<Certificate>, CertificateError> {
        self.check()?;
        let shard = self.0.fleet.shard_of(id);
        let ask = Ask::Forget { id: *id, expect };
        let Told::Forgotten(forgotten) = self.ask_about(&shard, ask).await? else {
            return Err(strange().into());
        };
        Ok(forgotten?)
    }

    /// The certificates that are known of a device.
    pub async fn certificates_of(&self, device: &DeviceId) -> Result<Vec<Certificate>, Refused> {
        if !self.has_certificates() {
            return Ok(Vec::new());
        }
        let shard = Arc::clone(self.0.fleet.shard(&device.clone().into()));
        let Told::Ids(ids) = self.ask_about(&shard, Ask::Of(device.clone())).await? else {
            return Err(strange());
        };
        let mut found = Vec::with_capacity(ids.len());
        for id in ids {
            let certificate = self.certificate(&id).await?;
            // It may have been given to another device since.
            found.extend(certificate.filter(|one| one.device.as_ref() == Some(device)));
        }
        Ok(found)
    }

    /// A page of the certificates of the whole cluster, in the order of their ids.
    pub async fn certificates(
        &self,
        filter: Filter,
        after: Option<CertificateId>,
        limit: usize,
    ) -> Result<CertificatePage, Refused> {
        let limit = limit.clamp(1, CERTIFICATES_MAX);
        let mut page = CertificatePage::default();
        if let Some(device) = &filter.device {
            page.certificates = self.certificates_of(device).await?;
            let is_wanted =
                |one: &Certificate| filter.matches(one) && after.is_none_or(|after| one.id > after);
            page.certificates.retain(is_wanted);
            page.cut(limit);
            return Ok(page);
        }
        if !self.has_certificates() {
            return Ok(page);
        }
        let ask = |shards| Ask::Find {
            shards,
            filter: filter.clone(),
            after,
            limit: u32::try_from(limit).unwrap_or(u32::MAX),
        };
        for told in self.ask_all(ask).await? {
            let Told::Page(some) = told else {
                return Err(strange());
            };
            page.next = page.next.into_iter().chain(some.next).min();
            page.certificates.extend(some.certificates);
        }
        page.cut(limit);
        Ok(page)
    }

    /// A page by age. Rows lie in the order of their ids, so owners read them all for it.
    pub async fn certificates_by_age(
        &self,
        filter: Filter,
        order: ByAge,
    ) -> Result<Vec<Certificate>, Refused> {
        let mut page = Vec::new();
        if !self.has_certificates() {
            return Ok(page);
        }
        let ask = |shards| Ask::ByAge(shards, filter.clone(), order);
        for told in self.ask_all(ask).await? {
            let Told::Page(some) = told else {
                return Err(strange());
            };
            order.merge(&mut page, some.certificates);
        }
        Ok(page)
    }

    /// How many certificates end in which month.
    pub async fn certificate_ends(&self, filter: Filter) -> Result<BTreeMap<Month, u64>, Refused> {
        let mut ends = BTreeMap::new();
        if !self.has_certificates() {
            return Ok(ends);
        }
        let ask = |shards| Ask::Ends {
            shards,
            filter: filter.clone(),
        };
        for told in self.ask_all(ask).await? {
            let Told::Ends(some) = told else {
                return Err(strange());
            };
            for (month, count) in some {
                *ends.entry(month).or_default() += count;
            }
        }
        Ok(ends)
    }

    /// Notes that devices came with these certificates, as far as anything is known of them. Once an hour is enough for each.
    /// Gives back those that replace others, and which.
    pub async fn note_certificate_uses(
        &self,
        uses: &[(CertificateId, Timestamp)],
    ) -> Result<Vec<(CertificateId, CertificateId)>, Refused> {
        self.check()?;
        let uses = uses.iter();
        let uses = uses.map(|(id, at)| (self.0.fleet.shard_of(id).id, (*id, *at)));
        let uses: Vec<_> = uses.collect();
        let mut replaced = Vec::new();
        for told in self.tell_all(&uses, Ask::Used).await? {
            let Told::Noted(some) = told else {
                return Err(strange());
            };
            replaced.extend(some);
        }
        Ok(replaced)
    }

    /// Tells each owner what is about its shards.
    pub(super) async fn tell_all<T: Clone>(
        &self,
        all: &[(ShardId, T)],
        tell: impl Fn(Vec<T>) -> Ask,
    ) -> Result<Vec<Told>, Refused> {
        let ask = |shards: Vec<ShardId>| {
            let theirs = all.iter().filter(|(shard, _)| shards.contains(shard));
            tell(theirs.map(|(_, one)| one.clone()).collect())
        };
        self.ask_all(ask).await
    }

    fn check(&self) -> Result<(), Refused> {
        if self.has_certificates() {
            Ok(())
        } else {
            Err(Refused::Unavailable)
        }
    }

    async fn ask_about(&self, shard: &Arc<Shard>, ask: Ask) -> Result<Told, Refused> {
        let verb = Verb::Certificates(Box::new(ask));
        told(self.0.route(shard, verb).await?)
    }

    async fn ask_all(&self, ask: impl Fn(Vec<ShardId>) -> Ask) -> Result<Vec<Told>, Refused> {
        let verb = |shards| Verb::Certificates(Box::new(ask(shards)));
        let answers = self.0.scatter(verb).await?;
        answers.into_iter().map(told).collect()
    }
}

fn told(answer: Answer) -> Result<Told, Refused> {
    if let Answer::Certificates(told) = answer {
        Ok(*told)
    } else {
        Err(odd(&"certificates", &answer))
    }
}

/// An owner answered another question about certificates than was asked: a fault of ours.
fn strange() -> Refused {
    tracing::error!("internal error: unexpected certificate reply from a shard owner");
    Refused::Unknown
}
