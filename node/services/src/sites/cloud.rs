//! The cloud's side of an exchange. It keeps no state between calls, so any node can respond.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use umbel_actors::{
    Refused,
    sites::{LinkedSite, Verdict},
};
use umbel_core::sites::{Digest, SyncItem, SyncSchedule, SyncSide};
use umbel_pki::certificate_id;

use super::{
    SiteService, metrics,
    model::LinkError,
    token::digest,
    transfer::{COUNTED_MAX, Outgoing},
    wire::{self, BATCH_BYTES, CloudResponse, SiteRequest, SyncRequest, SyncResponse},
};

/// Interval at which a long poll checks for changes.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

const UNKNOWN_SITE: LinkError = LinkError::Unauthenticated(
    "the cloud does not know this site: it was unlinked, or another joined under its name; join with a new token",
);
const INVALID_TOKEN: LinkError = LinkError::Unauthenticated(
    "the token is used, has expired, or was replaced by a newer one: `umbel ctl site-link token` in the cloud creates another",
);

impl SiteService {
    pub(super) async fn serve(
        &self,
        site: &str,
        secret: &str,
        body: &[u8],
        fetches_jobs: bool,
    ) -> Result<Vec<u8>, LinkError> {
        let (shown, party) = (
            digest(secret),
            LinkedSite {
                site: site.to_owned(),
                end: SyncSide::Cloud,
            },
        );
        let link = self.site_store()?.link(site).await?;
        let is_known = link.is_some_and(|link| link.verify_secret(&shown));
        let call: SiteRequest = wire::decode(body)?;
        if !is_known && !matches!(call, SiteRequest::Join(_)) {
            return Err(UNKNOWN_SITE);
        }
        if !fetches_jobs
            && matches!(call, SiteRequest::Sync(_))
            && let Err(error) = Box::pin(self.decline_jobs(site)).await
        {
            tracing::debug!(site, %error, "the jobs of an older site stay open until its next call");
        }

        let reply = Box::pin(self.dispatch(&party, &shown, call)).await?;
        let reply = wire::encode(&reply)?;
        metrics::count_bytes(site, reply.len(), body.len());
        Ok(reply)
    }

    async fn dispatch(
        &self,
        party: &LinkedSite,
        shown: &Digest,
        call: SiteRequest,
    ) -> Result<CloudResponse, LinkError> {
        let site = party.site.as_str();
        Ok(match call {
            SiteRequest::Join(secret) => self.admit(site, shown, secret).await?,
            SiteRequest::Sync(batch) => CloudResponse::Synced(Box::new(
                Box::pin(self.handle_batch(party, shown, *batch)).await?,
            )),
            SiteRequest::Manifest => self.manifest(site).await?,
            SiteRequest::Fetch(keys) => self.fetch(site, &keys).await?,
            SiteRequest::Certify(certificate) => {
                CloudResponse::Certified(self.certify(site, &certificate).await?)
            },
            SiteRequest::Deletions(done) => Box::pin(self.exchange_deletions(site, &done)).await?,
            SiteRequest::Commands(after) => Box::pin(self.list_commands(site, after)).await?,
            SiteRequest::Report(reports) => Box::pin(self.store_reports(site, reports)).await?,
            SiteRequest::Jobs(after) => {
                CloudResponse::Jobs(Box::pin(self.list_jobs(site, after, false)).await?)
            },
            SiteRequest::UnconfirmedJobs(after) => {
                CloudResponse::Jobs(Box::pin(self.list_jobs(site, after, true)).await?)
            },
            SiteRequest::JobsOf(devices) => {
                CloudResponse::Jobs(Box::pin(self.jobs_of(site, &devices)).await?)
            },
            SiteRequest::File(part) => Box::pin(self.read_file(part)).await?,
            SiteRequest::Obsolete(mirrors) => Box::pin(self.find_obsolete(mirrors)).await?,
            SiteRequest::Wait(edition) | SiteRequest::WaitWithCommands(edition) => {
                let with_commands = matches!(call, SiteRequest::WaitWithCommands(_));
                CloudResponse::Waited(Box::pin(self.long_poll(site, edition, with_commands)).await?)
            },
        })
    }

    async fn admit(
        &self,
        site: &str,
        token: &Digest,
        secret: Digest,
    ) -> Result<CloudResponse, LinkError> {
        let (rows, now) = (self.site_store()?, self.now());
        let admitted = rows.change(site, |link| {
            let link = link.as_mut()?;
            link.accept_join(token, secret, now)
                .then_some(link.generation)
        });
        let generation = admitted.await?.ok_or(INVALID_TOKEN)?;
        tracing::info!(site, "an edge site has joined");
        Ok(CloudResponse::Joined(generation))
    }

    async fn handle_batch(
        &self,
        party: &LinkedSite,
        shown: &Digest,
        batch: SyncRequest,
    ) -> Result<SyncResponse, LinkError> {
        let (rows, site) = (self.site_store()?, party.site.as_str());
        let sent = count_settled(batch.receipts.iter().map(|(_, verdict)| *verdict));
        rows.record_receipts(party, batch.receipts).await?;
        let records: Vec<_> = batch
            .changes
            .iter()
            .map(|one| matches!(one.item(), SyncItem::Device(_)))
            .collect();
        let verdicts = self.apply_incoming(party, batch.changes).await;
        // The events of a device that is not here yet would be dropped.
        let has_records = records
            .iter()
            .zip(&verdicts)
            .all(|(is_record, one)| !is_record || *one == Verdict::Settled);
        let events: usize = batch.events.values().map(Vec::len).sum();
        let has_events = has_records && self.store_events(site, batch.events).await;
        let received =
            count_settled(verdicts.iter().copied()) + if has_events { events } else { 0 };
        let restores = self.rollback_marker(rows.links(Some(site)).await?.1);
        let now = self.now();
        let answered = rows.change(site, |link| {
            let link = link.as_mut().filter(|link| link.verify_secret(shown))?;
            link.record_batch(&batch.greeting, restores, now);
            (link.sent, link.received) = (link.sent + sent as u64, link.received + received as u64);
            Some((link.number, link.generation, link.filled != link.generation))
        });
        let (number, generation, is_preparing) = answered.await?.ok_or(UNKNOWN_SITE)?;
        metrics::count_changes(site, sent, received);
        let outgoing = if batch.wanted == 0 {
            Outgoing {
                waiting: rows.backlog(site, COUNTED_MAX).await?.count,
                ..Outgoing::default()
            }
        } else {
            self.collect_outgoing(party, batch.wanted.min(BATCH_BYTES))
                .await?
        };
        Ok(SyncResponse {
            number,
            generation,
            now,
            verdicts,
            has_events,
            is_preparing: is_preparing || (outgoing.has_reviewed && outgoing.waiting > 0),
            changes: outgoing.changes,
            waiting: outgoing.waiting,
            edition: self.edition(),
            authority: self.site_ca(site).as_ref().map(certificate_id),
        })
    }

    async fn long_poll(
        &self,
        site: &str,
        edition: u64,
        with_commands: bool,
    ) -> Result<bool, LinkError> {
        let _place = self
            .waiting
            .try_acquire()
            .map_err(|_full| Refused::Overloaded)?;
        let (rows, until) = (
            self.site_store()?,
            Instant::now() + SyncSchedule::LONG_POLL_TIMEOUT,
        );
        while Instant::now() < until {
            if self.edition() != edition
                || rows.backlog(site, 1).await?.count > 0
                || with_commands && self.has_new_commands(site).await?
            {
                return Ok(true);
            }
            sleep(POLL_INTERVAL).await;
        }
        Ok(false)
    }
}

pub(super) fn count_settled(verdicts: impl Iterator<Item = Verdict>) -> usize {
    verdicts
        .filter(|verdict| *verdict == Verdict::Settled)
        .count()
}
