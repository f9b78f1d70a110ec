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
    transfer::{COUNTED_MAX, Outgoing, order_after},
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
        let secret_digest = digest(secret);
        let linked_site = LinkedSite {
            site: site.to_owned(),
            side: SyncSide::Cloud,
        };
        let link = self.site_store().link(site).await?;
        let is_authenticated = link.is_some_and(|link| link.verify_secret(&secret_digest));
        let request: SiteRequest = wire::decode(body)?;
        if !is_authenticated && !matches!(request, SiteRequest::Join(_)) {
            return Err(UNKNOWN_SITE);
        }

        if !fetches_jobs
            && matches!(request, SiteRequest::Sync(_))
            && let Err(error) = Box::pin(self.decline_jobs(site)).await
        {
            tracing::debug!(site, %error, "the jobs of an older site stay open until its next call");
        }

        let response = Box::pin(self.dispatch(&linked_site, &secret_digest, request)).await?;
        let response = wire::encode(&response)?;
        metrics::count_bytes(site, response.len(), body.len());
        Ok(response)
    }

    async fn dispatch(
        &self,
        linked_site: &LinkedSite,
        secret_digest: &Digest,
        request: SiteRequest,
    ) -> Result<CloudResponse, LinkError> {
        let site = linked_site.site.as_str();
        Ok(match request {
            SiteRequest::Join(secret) => self.handle_join(site, secret_digest, secret).await?,
            SiteRequest::Sync(batch) => CloudResponse::Synced(Box::new(
                Box::pin(self.handle_batch(linked_site, secret_digest, *batch)).await?,
            )),
            SiteRequest::Manifest => self.manifest(site).await?,
            SiteRequest::Fetch(keys) => self.fetch_specs(site, &keys).await?,
            SiteRequest::Certify(certificate) => {
                CloudResponse::Certified(self.sign_site_ca(site, &certificate).await?)
            },
            SiteRequest::Deletions(report) => {
                Box::pin(self.exchange_deletions(site, &report)).await?
            },
            SiteRequest::Erasures(position) => {
                CloudResponse::Erasures(Box::pin(self.erasures.next_orders(site, position)).await?)
            },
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
                let with_commands = matches!(request, SiteRequest::WaitWithCommands(_));
                CloudResponse::Waited(Box::pin(self.long_poll(site, edition, with_commands)).await?)
            },
        })
    }

    async fn handle_join(
        &self,
        site: &str,
        token_digest: &Digest,
        secret_digest: Digest,
    ) -> Result<CloudResponse, LinkError> {
        let store = self.site_store();
        let now = self.now();
        // A site that joins again keeps its pending erasures.
        let unjoined = store.link(site).await?.filter(|link| !link.is_joined());
        if unjoined.is_some_and(|mut link| link.accept_join(token_digest, secret_digest, now)) {
            Box::pin(self.erasures.add_site(site)).await?;
        }

        let update = store.update_link(site, |link| {
            let link = link.as_mut()?;
            link.accept_join(token_digest, secret_digest, now)
                .then_some(link.generation)
        });
        let generation = update.await?.ok_or(INVALID_TOKEN)?;
        tracing::info!(site, "an edge site has joined");
        Ok(CloudResponse::Joined(generation))
    }

    async fn handle_batch(
        &self,
        linked_site: &LinkedSite,
        secret_digest: &Digest,
        batch: SyncRequest,
    ) -> Result<SyncResponse, LinkError> {
        let store = self.site_store();
        let site = linked_site.site.as_str();
        let sent_count = count_settled(batch.receipts.iter().map(|(_, verdict)| *verdict));
        let order = order_after(&batch.receipts);
        store.record_receipts(linked_site, batch.receipts).await?;

        let record_flags: Vec<_> = batch
            .changes
            .iter()
            .map(|entry| matches!(entry.item(), SyncItem::Device(_)))
            .collect();
        let verdicts = self.apply_incoming(linked_site, batch.changes).await;
        // The events of a device that is not here yet would be dropped.
        let are_records_settled = record_flags
            .iter()
            .zip(&verdicts)
            .all(|(is_record, entry)| !is_record || *entry == Verdict::Settled);
        let event_count: usize = batch.events.values().map(Vec::len).sum();
        let events_stored = are_records_settled
            && self
                .store_events(site, batch.events, batch.header.now)
                .await;
        let received_count =
            count_settled(verdicts.iter().copied()) + if events_stored { event_count } else { 0 };

        let rollback_marker = self.rollback_marker(store.links(Some(site)).await?.1);
        let now = self.now();
        let update = store.update_link(site, |link| {
            let link = link
                .as_mut()
                .filter(|link| link.verify_secret(secret_digest))?;
            link.record_batch(&batch.header, rollback_marker, now);
            (link.sent, link.received) = (
                link.sent + sent_count as u64,
                link.received + received_count as u64,
            );
            Some((
                link.sequence,
                link.generation,
                link.queued_generation != link.generation,
            ))
        });
        let (sequence, generation, is_preparing) = update.await?.ok_or(UNKNOWN_SITE)?;
        metrics::count_changes(site, sent_count, received_count);

        let outgoing = if batch.max_response_bytes == 0 {
            Outgoing {
                backlog: store.backlog(site, COUNTED_MAX).await?.count,
                ..Outgoing::default()
            }
        } else {
            self.collect_outgoing(
                linked_site,
                batch.max_response_bytes.min(BATCH_BYTES),
                order,
            )
            .await?
        };
        Ok(SyncResponse {
            sequence,
            generation,
            now,
            verdicts,
            events_stored,
            is_preparing: is_preparing || (outgoing.has_reviewed && outgoing.backlog > 0),
            changes: outgoing.changes,
            backlog: outgoing.backlog,
            edition: self.edition(),
            site_ca_id: self.site_ca(site).as_ref().map(certificate_id),
        })
    }

    async fn long_poll(
        &self,
        site: &str,
        edition: u64,
        with_commands: bool,
    ) -> Result<bool, LinkError> {
        let _permit = self
            .long_poll_permits
            .try_acquire()
            .map_err(|_full| Refused::Overloaded)?;
        let store = self.site_store();
        let deadline = Instant::now() + SyncSchedule::LONG_POLL_TIMEOUT;

        while Instant::now() < deadline {
            if self.edition() != edition
                || store.backlog(site, 1).await?.count > 0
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
