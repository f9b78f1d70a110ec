//! The site's side: exchanges, and the time between them.
//!
//! An exchange is rounds of one call each, in which both ends send a batch and acknowledge the one before. Whatever is held here
//! may be lost at any moment: a change leaves its outbox only when the other end has committed it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_actors::sites::{Change, Party, Task, Ticket, Verdict};
use umbel_core::{
    backoff::{Backoff, Jitter},
    device::LastError,
    sites::{Cloud, End, Greeting, Item, Link, Role},
    time::Timestamp,
};

use super::{
    SiteService,
    cloud::settled,
    commands::Commands,
    dialer::Dialer,
    links::place,
    metrics,
    model::LinkError,
    upload::Unsent,
    wire::{Answer, BATCH_BYTES, Batch, Call, Reply, unfitting},
};

/// How often it is looked whether an exchange is wanted.
const LOOK_EVERY: Duration = Duration::from_millis(250);
/// After a failure: at first, and at most.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(1),
    jitter: Jitter::None,
};
/// Batches halve with each failure, down to this: a slow line may be the cause.
const BATCH_BYTES_MIN: u32 = 8 << 10;
/// Rounds that leave nothing behind, after which an exchange ends although devices go on changing.
const ROUNDS_IN_STEP: u32 = 3;
/// Rounds in a row in which nothing moves, after which it has failed.
const ROUNDS_STUCK: u32 = 8;
/// The authorities of the cloud's `tls.ca` change without its catalog.
const MIRROR_EVERY: Duration = Duration::from_hours(6);

/// Exchanges with the cloud as long as somebody waits for it.
pub(super) async fn run(sites: Arc<SiteService>, site: String, cloud: Cloud) {
    let mut this = Exchanges {
        sites,
        party: Party {
            site,
            end: End::Site,
        },
        role: Role::Site(cloud.clone()),
        receipts: Vec::new(),
        bytes: BATCH_BYTES,
        failures: 0,
        mirrored: None,
        began: Timestamp::default(),
        commands: Commands::Unknown,
        follow_up: BACKOFF.first,
    };
    let mut dialer = None;
    loop {
        let requested = this.link().await.map_or(0, |(link, _)| link.requested);
        let outcome = match dialer.take().map_or_else(|| this.dialer(&cloud), Ok) {
            Ok(open) => Box::pin(this.exchange(dialer.insert(open))).await,
            Err(why) => Err(why),
        };
        this.note(outcome.err().map(|why| why.to_string()), requested)
            .await;
        let waiting = Instant::now();
        tokio::select! {
            () = Box::pin(this.until_due()) => {},
            () = Box::pin(this.until_news(dialer.as_ref())) => {},
        }
        // An earlier exchange has another cause, such as a device that has connected and will now answer.
        this.follow_up =
            if this.commands == Commands::Waiting && waiting.elapsed() >= this.follow_up {
                this.follow_up.saturating_mul(2)
            } else {
                BACKOFF.first
            };
    }
}

struct Exchanges {
    sites: Arc<SiteService>,
    party: Party,
    /// A new join replaces it a moment before these exchanges are ended: what they have to say is not of that link.
    role: Role,
    /// For the changes of the last answer.
    receipts: Vec<(Ticket, Verdict)>,
    bytes: u32,
    failures: u32,
    /// The editions of the cloud's catalog and of this one when they were last made the same, and when that was.
    mirrored: Option<(u64, u64, Instant)>,
    /// When the last exchange began.
    began: Timestamp,
    commands: Commands,
    /// The pause after which a live site looks for results of open commands.
    follow_up: Duration,
}

/// Whether it deletes a record or a shadow: a move does both.
fn is_deletion(change: &Change) -> bool {
    matches!(
        change,
        Change::Item { item: Item::Device(_) | Item::Shadow(..), replica, .. } if !replica.exists()
    )
}

/// What came of a round.
struct Round {
    /// Whether either end sent anything, and whether anything came forward.
    has_carried: bool,
    has_moved: bool,
    /// Whether either end has more, or did not take something.
    has_more: bool,
}

impl Exchanges {
    fn dialer(&self, cloud: &Cloud) -> Result<Dialer, LinkError> {
        let site = &self.party.site;
        let secret = self
            .sites
            .signers
            .sealer()
            .and_then(|sealer| sealer.open(&place(site), &cloud.secret));
        let why = "the secret of this site cannot be read, as after a restore from a backup without a passphrase: join with a new token";
        let secret = secret.ok_or_else(|| LinkError::Conflict(why.to_owned()))?;
        Dialer::new(site, &cloud.urls, cloud.ca.as_deref(), secret)
    }

    /// The link, and what changes when this cluster is restored.
    async fn link(&self) -> Result<(Link, u64), LinkError> {
        let site = &self.party.site;
        let (mut links, restores) = self.sites.rows()?.links(Some(site)).await?;
        let link = links
            .remove(site)
            .filter(|link| link.is_joined() && link.role == self.role);
        Ok((
            link.ok_or_else(|| LinkError::NotLinked(site.clone()))?,
            restores,
        ))
    }

    async fn change(&self, change: impl Fn(&mut Link)) -> Result<(), LinkError> {
        let rows = self.sites.rows()?;
        let changed = rows.change(&self.party.site, |link| {
            let ours = link.iter_mut().filter(|link| link.role == self.role);
            ours.for_each(&change);
        });
        Ok(changed.await?)
    }

    async fn exchange(&mut self, dialer: &Dialer) -> Result<(), LinkError> {
        self.began = self.sites.now();
        // First, so that deleted events are not sent.
        let has_deletions = Box::pin(self.sites.begin_deletions(dialer)).await?;
        // Before the changes, so that a long sync delays no command. A failure here must not stop the sync.
        let first = Box::pin(self.sites.run_commands(dialer, self.commands)).await;
        self.commands = *first.as_ref().unwrap_or(&Commands::Unknown);
        Box::pin(self.sync(dialer, has_deletions)).await?;
        // Devices may have answered meanwhile.
        if first.is_err() || self.commands == Commands::Moving {
            let second = Box::pin(self.sites.run_commands(dialer, self.commands)).await?;
            if first.is_err() || !second.are_open() {
                self.commands = second;
            }
        }
        Ok(())
    }

    async fn sync(&mut self, dialer: &Dialer, mut has_deletions: bool) -> Result<(), LinkError> {
        let (mut in_step, mut stuck) = (0, 0);
        loop {
            let is_last = in_step + 1 >= ROUNDS_IN_STEP;
            let round = Box::pin(self.round(dialer, is_last)).await?;
            stuck = if round.has_moved { 0 } else { stuck + 1 };
            if round.has_more {
                in_step = 0;
            } else if is_last || !round.has_carried {
                if !std::mem::take(&mut has_deletions) {
                    return Ok(());
                }
                // Further rounds send the enrollments that this removes.
                Box::pin(self.sites.finish_deletions(dialer)).await?;
                (in_step, stuck) = (0, 0);
            } else {
                in_step += 1;
            }
            if stuck >= ROUNDS_STUCK {
                let why = "some changes cannot be applied now: check whether either end lacks an owner or disk space, or has devices in quarantine";
                return Err(LinkError::Conflict(why.to_owned()));
            }
            sleep(LOOK_EVERY * stuck).await;
        }
    }

    /// The last round of an exchange asks for nothing, so that nothing is left to acknowledge.
    async fn round(&mut self, dialer: &Dialer, is_last: bool) -> Result<Round, LinkError> {
        let (sites, rows) = (Arc::clone(&self.sites), self.sites.rows()?);
        let (link, restores) = self.link().await?;
        self.fill(&link).await?;
        // Events first: the record of each one's device is in this batch then, or in one before.
        let unsent = sites.unsent_events(&link.events, self.bytes / 2).await?;
        let bytes = self
            .bytes
            .saturating_sub(u32::try_from(unsent.bytes).unwrap_or(u32::MAX));
        let outgoing = sites.outgoing(&self.party, bytes).await?;
        let (tickets, changes): (Vec<_>, Vec<_>) = outgoing.changes.into_iter().unzip();
        let is_heavy = changes
            .iter()
            .any(|change| change.weight() > bytes as usize);
        let has_events = unsent.count > 0;
        let mut unsent = if outgoing.waiting > 0 || is_heavy {
            Unsent::default()
        } else {
            unsent
        };
        let has_more_events = has_events
            && (unsent.count == 0 || sites.oldest_event(&unsent.cursors).await?.is_some());
        if changes
            .iter()
            .any(|change| change.weight() > BATCH_BYTES as usize)
        {
            // There is no room beside it. Their changes come again.
            self.receipts.clear();
        }
        let batch = Batch {
            greeting: Greeting {
                number: link.number,
                restores,
                pace: link.pace,
                now: sites.now(),
                waiting: outgoing.waiting,
                last_error: link.last_error.clone(),
            },
            receipts: self.receipts.clone(),
            changes,
            events: std::mem::take(&mut unsent.events),
            wanted: if is_last { 0 } else { self.bytes },
        };
        let Reply::Synced(mut answer) = dialer.call(&Call::Sync(Box::new(batch))).await? else {
            return Err(unfitting());
        };
        let events = Some(unsent).filter(|unsent| unsent.count > 0 && answer.has_events);
        let received = Box::pin(self.take_in(dialer, &mut answer, events.as_ref())).await?;
        let (offered, sent) = (tickets.len(), settled(answer.verdicts.iter().copied()));
        rows.settle(
            &self.party,
            tickets.into_iter().zip(answer.verdicts).collect(),
        )
        .await?;
        let is_new = answer.is_preparing || answer.generation != link.generation;
        let is_left = sent < offered || received < self.receipts.len() || !answer.has_events;
        Ok(Round {
            has_carried: offered + self.receipts.len() > 0,
            has_moved: sent + received > 0 || events.is_some() || outgoing.has_reviewed || is_new,
            has_more: is_new
                || is_left
                || has_more_events
                || outgoing.waiting > 0
                || (!is_last && answer.waiting > 0),
        })
    }

    /// Has everything queued that there is, once for each generation.
    async fn fill(&self, link: &Link) -> Result<(), LinkError> {
        let (rows, generation) = (self.sites.rows()?, link.generation);
        if link.filled == generation {
            return Ok(());
        }
        // This site may have lost data, and would then give out list versions a second time.
        if let Some(lists) = self.sites.certificates.router.lists() {
            Box::pin(lists.renew_issuer()).await?;
        }
        while !rows.walk(&self.party, &Task::Fill(generation)).await? {
            sleep(LOOK_EVERY).await;
        }
        self.change(|link| link.filled = generation).await
    }

    /// Takes in an answer, and notes that it did; how many of its changes are settled.
    async fn take_in(
        &mut self,
        dialer: &Dialer,
        answer: &mut Answer,
        events: Option<&Unsent>,
    ) -> Result<usize, LinkError> {
        let (sites, now) = (Arc::clone(&self.sites), self.sites.now());
        // The catalog first: it says what the groups and types of these devices are.
        let mut trouble = self.mirror(dialer, answer.edition).await?;
        if let Err(why) = Box::pin(sites.keep_authority(dialer, answer.authority)).await {
            trouble = Some(format!(
                "the cloud has not signed the CA of the site: {why}"
            ));
        }
        let changes = std::mem::take(&mut answer.changes);
        let is_early = changes.iter().any(|(_, change)| is_deletion(change));
        let is_early = is_early && Box::pin(self.has_old_events(events)).await?;
        let (held, due): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .partition(|(_, change)| is_early && is_deletion(change));
        let (tickets, changes): (Vec<_>, Vec<_>) = due.into_iter().unzip();
        let verdicts = sites.incoming(&self.party, changes).await;
        let received = settled(verdicts.iter().copied());
        self.receipts = tickets.into_iter().zip(verdicts).collect();
        self.receipts
            .extend(held.into_iter().map(|(ticket, _)| (ticket, Verdict::Later)));
        let sent =
            settled(answer.verdicts.iter().copied()) + events.map_or(0, |events| events.count);
        self.change(|link| {
            if link.generation != answer.generation {
                link.events.clear();
            } else if let Some(events) = events {
                link.events.clone_from(&events.cursors);
            }
            (link.number, link.generation) = (answer.number, answer.generation);
            (link.sent, link.received) = (link.sent + sent as u64, link.received + received as u64);
            link.heard(answer.waiting, answer.now, now);
            if let Some(message) = trouble.clone() {
                link.last_error = Some(LastError { at: now, message });
            }
        })
        .await?;
        metrics::count_changes(&self.party.site, sent, received);
        self.bytes = BATCH_BYTES.min(self.bytes + self.bytes / 4);
        if answer.is_preparing && self.receipts.is_empty() {
            sleep(LOOK_EVERY).await;
        }
        Ok(received)
    }

    /// Whether events from before this exchange wait behind those that the cloud just took. A device takes its events with it, so
    /// deletions wait for them; not for newer ones, which a busy site always has.
    async fn has_old_events(&self, taken: Option<&Unsent>) -> Result<bool, LinkError> {
        let (link, _) = self.link().await?;
        let cursors = taken.map_or(&link.events, |taken| &taken.cursors);
        let oldest = self.sites.oldest_event(cursors).await?;
        Ok(oldest.is_some_and(|at| at <= self.began))
    }

    /// Makes the catalog as the cloud's, if either has changed. Gives back why a resource is not so.
    async fn mirror(&mut self, dialer: &Dialer, edition: u64) -> Result<Option<String>, LinkError> {
        let is_fresh = |(theirs, ours, at): (u64, u64, Instant)| {
            (theirs, ours) == (edition, self.sites.edition()) && at.elapsed() < MIRROR_EVERY
        };
        if self.mirrored.is_some_and(is_fresh) {
            return Ok(None);
        }
        // Its own changes cause one more look, which finds those that somebody made meanwhile.
        let ours = self.sites.edition();
        let (theirs, trouble) = Box::pin(self.sites.mirror(dialer, &self.party)).await?;
        self.mirrored = Some((theirs, ours, Instant::now()));
        if let Some(why) = &trouble {
            tracing::warn!("{why}");
        }
        Ok(trouble)
    }

    /// An exchange is over.
    async fn note(&mut self, failure: Option<String>, requested: u64) {
        match (&failure, self.failures) {
            (Some(error), 0) => tracing::warn!(
                error,
                "sync with the cloud failed; this site keeps running and stores its changes"
            ),
            (None, 1..) => tracing::info!("this site is in sync with the cloud again"),
            (Some(_), 1..) | (None, 0) => {},
        }
        metrics::count_exchange(failure.is_none());
        if failure.is_some() {
            self.failures = self.failures.saturating_add(1);
            self.bytes = BATCH_BYTES_MIN.max(self.bytes / 2);
        } else {
            self.failures = 0;
        }
        let now = self.sites.now();
        if let Err(error) = self
            .change(|link| link.exchanged(failure.as_deref(), requested, now))
            .await
        {
            tracing::debug!(%error, "the end of an exchange is not noted");
        }
    }

    /// Waits for the time of the next exchange, or until it is wanted here.
    async fn until_due(&self) {
        let began = Instant::now();
        loop {
            sleep(LOOK_EVERY).await;
            let Ok((link, _)) = self.link().await else {
                continue;
            };
            let backoff = self
                .failures
                .checked_sub(1)
                .map(|more| BACKOFF.delay(more, 0));
            let pause = link.pace.interval().min(backoff.unwrap_or(Duration::MAX));
            if began.elapsed() >= pause || link.requested > link.served {
                return;
            }
            let may_have_results = self.commands.are_open() && began.elapsed() >= self.follow_up;
            let is_live = link.pace.is_live && backoff.is_none();
            if is_live && (may_have_results || self.has_news(&link).await == Ok(true)) {
                return;
            }
        }
    }

    async fn has_news(&self, link: &Link) -> Result<bool, LinkError> {
        let backlog = self.sites.rows()?.backlog(&self.party.site, 1).await?;
        Ok(backlog.count > 0 || self.sites.oldest_event(&link.events).await?.is_some())
    }

    /// Waits until the cloud has something for a live site.
    async fn until_news(&self, dialer: Option<&Dialer>) {
        let is_live =
            self.failures == 0 && self.link().await.is_ok_and(|(link, _)| link.pace.is_live);
        if let (Some(dialer), Some((edition, ..)), true) = (dialer, self.mirrored, is_live) {
            // A busy site that gave up each of these calls at once would need a handshake for each exchange.
            sleep(LOOK_EVERY * 2).await;
            let call = if self.commands == Commands::Unknown {
                Call::Wait(edition)
            } else {
                Call::WaitWithCommands(edition)
            };
            if dialer.call(&call).await.is_err() {
                sleep(BACKOFF.first).await;
            }
            return;
        }
        std::future::pending::<()>().await;
    }
}
