//! The cloud's side of an exchange. Any node answers, and remembers nothing between two calls.

use std::time::Duration;

use tokio::time::{Instant, sleep};
use umbel_actors::{
    Refused,
    sites::{Party, Verdict},
};
use umbel_core::sites::{Digest, End, Item, Pace};
use umbel_pki::certificate_id;

use super::{
    SiteService, metrics,
    model::LinkError,
    token::digest,
    transfer::{COUNTED_MAX, Outgoing},
    wire::{self, Answer, BATCH_BYTES, Batch, Call, Reply},
};

/// How often it is looked whether there is news for a live site.
const LOOK_EVERY: Duration = Duration::from_millis(500);

const UNKNOWN: LinkError = LinkError::Stranger(
    "the cloud does not know this site: it was unlinked, or another joined under its name; join with a new token",
);
const SPENT: LinkError = LinkError::Stranger(
    "the token is used, has expired, or was replaced by a newer one: `umbel ctl sites token` in the cloud creates another",
);

impl SiteService {
    pub(super) async fn serve(
        &self,
        site: &str,
        secret: &str,
        body: &[u8],
    ) -> Result<Vec<u8>, LinkError> {
        let (shown, party) = (
            digest(secret),
            Party {
                site: site.to_owned(),
                end: End::Cloud,
            },
        );
        let link = self.rows()?.link(site).await?;
        let is_known = link.is_some_and(|link| link.knows(&shown));
        let call: Call = wire::decode(body)?;
        if !is_known && !matches!(call, Call::Join(_)) {
            return Err(UNKNOWN);
        }
        let reply = match call {
            Call::Join(secret) => self.admit(site, &shown, secret).await?,
            Call::Sync(batch) => Reply::Synced(Box::new(
                Box::pin(self.take_batch(&party, &shown, *batch)).await?,
            )),
            Call::Manifest => self.manifest(site).await?,
            Call::Fetch(keys) => self.fetch(site, &keys).await?,
            Call::Certify(certificate) => Reply::Certified(self.certify(site, &certificate).await?),
            Call::Deletions(done) => Box::pin(self.exchange_deletions(site, &done)).await?,
            Call::Commands(after) => Box::pin(self.list_commands(site, after)).await?,
            Call::Report(reports) => Box::pin(self.adopt_reports(site, reports)).await?,
            Call::Wait(edition) | Call::WaitWithCommands(edition) => {
                let with_commands = matches!(call, Call::WaitWithCommands(_));
                Reply::Waited(Box::pin(self.wait_for_news(site, edition, with_commands)).await?)
            },
        };
        let reply = wire::encode(&reply)?;
        metrics::count_bytes(site, reply.len(), body.len());
        Ok(reply)
    }

    async fn admit(&self, site: &str, token: &Digest, secret: Digest) -> Result<Reply, LinkError> {
        let (rows, now) = (self.rows()?, self.now());
        let admitted = rows.change(site, |link| {
            let link = link.as_mut()?;
            link.admit(token, secret, now).then_some(link.generation)
        });
        let generation = admitted.await?.ok_or(SPENT)?;
        tracing::info!(site, "an edge site has joined");
        Ok(Reply::Joined(generation))
    }

    async fn take_batch(
        &self,
        party: &Party,
        shown: &Digest,
        batch: Batch,
    ) -> Result<Answer, LinkError> {
        let (rows, site) = (self.rows()?, party.site.as_str());
        let sent = settled(batch.receipts.iter().map(|(_, verdict)| *verdict));
        rows.settle(party, batch.receipts).await?;
        let records: Vec<_> = batch
            .changes
            .iter()
            .map(|one| matches!(one.item(), Item::Device(_)))
            .collect();
        let verdicts = self.incoming(party, batch.changes).await;
        // The events of a device that is not here yet would be dropped.
        let has_records = records
            .iter()
            .zip(&verdicts)
            .all(|(is_record, one)| !is_record || *one == Verdict::Settled);
        let events: usize = batch.events.values().map(Vec::len).sum();
        let has_events = has_records && self.store_events(site, batch.events).await;
        let received = settled(verdicts.iter().copied()) + if has_events { events } else { 0 };
        let (restores, now) = (rows.links(Some(site)).await?.1, self.now());
        let answered = rows.change(site, |link| {
            let link = link.as_mut().filter(|link| link.knows(shown))?;
            link.answer(&batch.greeting, restores, now);
            (link.sent, link.received) = (link.sent + sent as u64, link.received + received as u64);
            Some((link.number, link.generation, link.filled != link.generation))
        });
        let (number, generation, is_preparing) = answered.await?.ok_or(UNKNOWN)?;
        metrics::count_changes(site, sent, received);
        let outgoing = if batch.wanted == 0 {
            Outgoing {
                waiting: rows.backlog(site, COUNTED_MAX).await?.count,
                ..Outgoing::default()
            }
        } else {
            self.outgoing(party, batch.wanted.min(BATCH_BYTES)).await?
        };
        Ok(Answer {
            number,
            generation,
            now,
            verdicts,
            has_events,
            is_preparing: is_preparing || (outgoing.has_reviewed && outgoing.waiting > 0),
            changes: outgoing.changes,
            waiting: outgoing.waiting,
            edition: self.edition(),
            authority: self.authority_of(site).as_ref().map(certificate_id),
        })
    }

    async fn wait_for_news(
        &self,
        site: &str,
        edition: u64,
        with_commands: bool,
    ) -> Result<bool, LinkError> {
        let _place = self
            .waiting
            .try_acquire()
            .map_err(|_full| Refused::Overloaded)?;
        let (rows, until) = (self.rows()?, Instant::now() + Pace::WAIT);
        while Instant::now() < until {
            if self.edition() != edition
                || rows.backlog(site, 1).await?.count > 0
                || with_commands && self.has_new_commands(site).await?
            {
                return Ok(true);
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(false)
    }
}

pub(super) fn settled(verdicts: impl Iterator<Item = Verdict>) -> usize {
    verdicts
        .filter(|verdict| *verdict == Verdict::Settled)
        .count()
}
