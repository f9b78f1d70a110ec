//! The site's side: runs and schedules exchanges.
//!
//! An exchange consists of rounds of one call each, in which both ends send a batch and acknowledge
//! the previous one. In-memory state may be lost at any time: a change leaves its outbox only after
//! the other end has committed it.

use std::{sync::Arc, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_actors::sites::{BatchOrder, LinkedSite, Task, Ticket, Verdict};
use umbel_core::{
    backoff::{Backoff, Jitter},
    device::LastError,
    sites::{BatchHeader, CloudEndpoint, Link, Role, SyncSide},
    time::Timestamp,
};

use super::{
    SiteService,
    cloud::count_settled,
    commands::CommandProgress,
    dialer::Dialer,
    download::Downloader,
    job_ledger::JobLedger,
    links::encryption_context,
    metrics,
    model::LinkError,
    resources::is_cloud_upgraded,
    upload::UnsentEvents,
    wire::{
        BATCH_BYTES, CloudResponse, SiteRequest, SyncRequest, SyncResponse, unexpected_response,
    },
};

/// Interval at which the site checks whether an exchange is due.
const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// Initial retry delay after a failure.
const BACKOFF: Backoff = Backoff {
    first: Duration::from_secs(1),
    max: Duration::from_mins(1),
    jitter: Jitter::None,
};
/// The batch size halves with each failure, down to this, in case the link is slow.
const BATCH_BYTES_MIN: u32 = 8 << 10;
/// Consecutive rounds without a backlog after which an exchange ends, even if devices keep
/// changing.
const CAUGHT_UP_ROUNDS: u32 = 3;
/// Consecutive rounds without progress after which an exchange fails.
const STALLED_ROUNDS_MAX: u32 = 8;
/// Periodic resync, because the cloud's `tls.ca` can change without a catalog change.
const CATALOG_SYNC_INTERVAL: Duration = Duration::from_hours(6);

/// Runs exchanges with the cloud until canceled.
pub(super) async fn run(sites: Arc<SiteService>, site: String, cloud: CloudEndpoint) {
    let mut exchange_loop = ExchangeLoop {
        sites,
        linked_site: LinkedSite {
            site,
            side: SyncSide::Site,
        },
        role: Role::Site(cloud.clone()),
        receipts: Vec::new(),
        batch_bytes: BATCH_BYTES,
        failures: 0,
        is_cloud_upgraded: false,
        last_catalog_sync: None,
        started_at: Timestamp::default(),
        command_progress: CommandProgress::Unknown,
        job_progress: CommandProgress::Unknown,
        downloader: Downloader::default(),
        job_ledger: JobLedger::default(),
        follow_up_delay: BACKOFF.first,
    };

    let mut dialer = None;
    loop {
        let request_number = exchange_loop
            .load_link()
            .await
            .map_or(0, |(link, _)| link.requested_exchanges);
        let outcome = match dialer
            .take()
            .map_or_else(|| exchange_loop.dialer(&cloud).map(Arc::new), Ok)
        {
            Ok(ready_dialer) => Box::pin(exchange_loop.exchange(dialer.insert(ready_dialer))).await,
            Err(error) => Err(error),
        };
        exchange_loop
            .record_outcome(outcome.err().map(|error| error.to_string()), request_number)
            .await;

        let waiting_since = Instant::now();
        tokio::select! {
            () = Box::pin(exchange_loop.wait_until_due()) => {},
            () = Box::pin(exchange_loop.wait_for_cloud_changes(dialer.as_deref())) => {},
        }
        // An earlier exchange has another cause, such as a device that has connected and will now answer.
        exchange_loop.follow_up_delay = if exchange_loop
            .command_progress
            .max(exchange_loop.job_progress)
            == CommandProgress::Waiting
            && waiting_since.elapsed() >= exchange_loop.follow_up_delay
        {
            exchange_loop.follow_up_delay.saturating_mul(2)
        } else {
            BACKOFF.first
        };
    }
}

struct ExchangeLoop {
    sites: Arc<SiteService>,
    linked_site: LinkedSite,
    /// Identifies this link. A new join replaces the role just before this task stops, and the task
    /// must not update the new link.
    role: Role,
    /// Acknowledgments for the changes in the last response.
    receipts: Vec<(Ticket, Verdict)>,
    batch_bytes: u32,
    failures: u32,
    /// Cleared after a failure, because the cloud may have been restored with an earlier release.
    is_cloud_upgraded: bool,
    /// The cloud's and the local catalog edition at the last catalog sync, and its time.
    last_catalog_sync: Option<(u64, u64, Instant)>,
    /// Start time of the last exchange.
    started_at: Timestamp,
    command_progress: CommandProgress,
    job_progress: CommandProgress,
    downloader: Downloader,
    job_ledger: JobLedger,
    /// The pause after which a live site looks for results of open commands.
    follow_up_delay: Duration,
}

/// Outcome of one round.
struct RoundOutcome {
    /// Set if either end sent changes. `has_progressed` is set if the round made progress.
    has_changes: bool,
    has_progressed: bool,
    /// Set if either end has a backlog or deferred a change.
    has_more: bool,
}

impl ExchangeLoop {
    fn dialer(&self, cloud: &CloudEndpoint) -> Result<Dialer, LinkError> {
        let site = &self.linked_site.site;
        let secret = self
            .sites
            .signers
            .cipher()
            .and_then(|cipher| cipher.decrypt(&encryption_context(site), &cloud.secret));
        let reason = "the secret of this site cannot be read, as after a restore from a backup without a passphrase: join with a new token";
        let secret = secret.ok_or_else(|| LinkError::Conflict(reason.to_owned()))?;
        Dialer::new(site, &cloud.urls, cloud.ca.as_deref(), secret)
    }

    /// Returns the link, and a marker that changes when this cluster is restored or repaired.
    async fn load_link(&self) -> Result<(Link, u64), LinkError> {
        let site = &self.linked_site.site;
        let (mut links, restore_count) = self.sites.site_store().links(Some(site)).await?;
        let link = links
            .remove(site)
            .filter(|link| link.is_joined() && link.role == self.role);
        Ok((
            link.ok_or_else(|| LinkError::NotLinked(site.clone()))?,
            self.sites.rollback_marker(restore_count),
        ))
    }

    async fn change(&self, change: impl Fn(&mut Link)) -> Result<(), LinkError> {
        let store = self.sites.site_store();
        let update = store.update_link(&self.linked_site.site, |link| {
            let own_link = link.iter_mut().filter(|link| link.role == self.role);
            own_link.for_each(&change);
        });
        Ok(update.await?)
    }

    async fn exchange(&mut self, dialer: &Arc<Dialer>) -> Result<(), LinkError> {
        self.job_progress = CommandProgress::Unknown;
        self.started_at = self.sites.now();
        // First, so that deleted events are not sent.
        let has_deletions = Box::pin(self.sites.begin_deletions(dialer)).await?;

        // Before the changes, so that a long sync delays no command. A failure here must not stop the sync.
        let first_run = Box::pin(self.sites.run_commands(dialer, self.command_progress)).await;
        self.command_progress = *first_run.as_ref().unwrap_or(&CommandProgress::Unknown);

        let sync_started_at = Instant::now();
        let mut sync_result = Box::pin(self.sync(dialer, has_deletions)).await;
        if sync_result.is_ok() {
            sync_result = Box::pin(self.sites.run_erasures(dialer, sync_started_at)).await;
        }

        // After the changes, so that the cloud knows each device's version. A stalled sync must not delay an abort.
        if sync_result.is_ok() || self.command_progress != CommandProgress::Unknown {
            self.job_progress = Box::pin(self.sites.run_jobs(
                dialer,
                &mut self.downloader,
                &mut self.job_ledger,
            ))
            .await?;
        }
        sync_result?;

        // Devices may have answered meanwhile.
        if first_run.is_err() || self.command_progress == CommandProgress::Moving {
            let second_run =
                Box::pin(self.sites.run_commands(dialer, self.command_progress)).await?;
            if first_run.is_err() || !second_run.are_open() {
                self.command_progress = second_run;
            }
        }
        Ok(())
    }

    async fn sync(&mut self, dialer: &Dialer, mut has_deletions: bool) -> Result<(), LinkError> {
        let mut caught_up_rounds = 0;
        let mut stalled_rounds = 0;
        loop {
            let is_last_round = caught_up_rounds + 1 >= CAUGHT_UP_ROUNDS;
            let round = Box::pin(self.run_round(dialer, is_last_round)).await?;
            stalled_rounds = if round.has_progressed {
                0
            } else {
                stalled_rounds + 1
            };
            if round.has_more {
                caught_up_rounds = 0;
            } else if is_last_round || !round.has_changes {
                if !std::mem::take(&mut has_deletions) {
                    return Ok(());
                }
                // Further rounds send the enrollments that this removes.
                Box::pin(self.sites.finish_deletions(dialer)).await?;
                caught_up_rounds = 0;
                stalled_rounds = 0;
            } else {
                caught_up_rounds += 1;
            }

            if stalled_rounds >= STALLED_ROUNDS_MAX {
                let reason = "some changes cannot be applied now: check whether either end lacks an owner or disk space, or has devices in quarantine";
                return Err(LinkError::Conflict(reason.to_owned()));
            }
            sleep(POLL_INTERVAL * stalled_rounds).await;
        }
    }

    /// Runs one round of an exchange. The last round requests no changes, so that none are left
    /// unacknowledged.
    async fn run_round(
        &mut self,
        dialer: &Dialer,
        is_last_round: bool,
    ) -> Result<RoundOutcome, LinkError> {
        let sites = Arc::clone(&self.sites);
        let store = self.sites.site_store();
        let (link, rollback_marker) = self.load_link().await?;
        self.queue_full_sync(&link).await?;

        // Read events first, so that each event's device record is in this batch or an earlier one.
        let unsent_events = sites
            .unsent_events(&link.event_cursors, self.batch_bytes / 2)
            .await?;
        let change_bytes_max = self
            .batch_bytes
            .saturating_sub(u32::try_from(unsent_events.bytes).unwrap_or(u32::MAX));
        let outgoing = sites
            .collect_outgoing(&self.linked_site, change_bytes_max, BatchOrder::Queued)
            .await?;
        let (tickets, changes): (Vec<_>, Vec<_>) = outgoing.changes.into_iter().unzip();

        let is_oversized = changes
            .iter()
            .any(|change| change.estimated_bytes() > change_bytes_max as usize);
        let has_events = unsent_events.count > 0;
        let mut unsent_events = if outgoing.backlog > 0 || is_oversized {
            UnsentEvents::default()
        } else {
            unsent_events
        };
        let has_more_events = has_events
            && (unsent_events.count == 0
                || sites
                    .oldest_event_time(&unsent_events.cursors)
                    .await?
                    .is_some());
        if changes
            .iter()
            .any(|change| change.estimated_bytes() > BATCH_BYTES as usize)
        {
            // An oversized change leaves no room for receipts. The cloud resends their changes.
            self.receipts.clear();
        }

        if unsent_events.count > 0 && !self.is_cloud_upgraded {
            self.is_cloud_upgraded = Box::pin(is_cloud_upgraded(dialer)).await?;
        }
        if !self.is_cloud_upgraded {
            unsent_events.omit_new_fields();
        }

        let batch = SyncRequest {
            header: BatchHeader {
                sequence: link.sequence,
                restore_marker: rollback_marker,
                schedule: link.schedule,
                now: sites.now(),
                pending_changes: outgoing.backlog,
                last_error: link.last_error.clone(),
            },
            receipts: self.receipts.clone(),
            changes,
            events: std::mem::take(&mut unsent_events.events),
            max_response_bytes: if is_last_round { 0 } else { self.batch_bytes },
        };
        let CloudResponse::Synced(mut response) =
            dialer.call(&SiteRequest::Sync(Box::new(batch))).await?
        else {
            return Err(unexpected_response());
        };

        let stored_events = Some(unsent_events)
            .filter(|unsent_events| unsent_events.count > 0 && response.events_stored);
        let received_count =
            Box::pin(self.apply_response(dialer, &mut response, stored_events.as_ref())).await?;
        let offered_count = tickets.len();
        let settled_count = count_settled(response.verdicts.iter().copied());
        store
            .record_receipts(
                &self.linked_site,
                tickets.into_iter().zip(response.verdicts).collect(),
            )
            .await?;

        let is_full_sync = response.is_preparing || response.generation != link.generation;
        let has_unsettled = settled_count < offered_count
            || received_count < self.receipts.len()
            || !response.events_stored;
        Ok(RoundOutcome {
            has_changes: offered_count + self.receipts.len() > 0,
            has_progressed: settled_count + received_count > 0
                || stored_events.is_some()
                || outgoing.has_reviewed
                || is_full_sync,
            has_more: is_full_sync
                || has_unsettled
                || has_more_events
                || outgoing.backlog > 0
                || (!is_last_round && response.backlog > 0),
        })
    }

    /// Queues a full sync, once per generation.
    async fn queue_full_sync(&self, link: &Link) -> Result<(), LinkError> {
        let store = self.sites.site_store();
        let generation = link.generation;
        if link.queued_generation == generation {
            return Ok(());
        }

        // This site may have lost data, and would then give out list versions a second time.
        let lists = self.sites.certificates.router.lists();
        Box::pin(lists.renew_issuer()).await?;
        while !store
            .run_scan(&self.linked_site, &Task::StartTracking(generation))
            .await?
        {
            sleep(POLL_INTERVAL).await;
        }
        self.change(|link| link.queued_generation = generation)
            .await
    }

    /// Applies a response and records the progress. Returns the number of settled changes.
    async fn apply_response(
        &mut self,
        dialer: &Dialer,
        response: &mut SyncResponse,
        events: Option<&UnsentEvents>,
    ) -> Result<usize, LinkError> {
        let sites = Arc::clone(&self.sites);
        let now = self.sites.now();
        // Sync the catalog first, because it defines the groups and types of these devices.
        let mut last_error = self.sync_catalog_if_stale(dialer, response.edition).await?;
        if let Err(error) = Box::pin(sites.ensure_site_ca(dialer, response.site_ca_id)).await {
            last_error = Some(format!(
                "the cloud has not signed the CA of the site: {error}"
            ));
        }

        let changes = std::mem::take(&mut response.changes);
        let defers_deletions = changes.iter().any(|(_, change)| change.is_deletion());
        let defers_deletions = defers_deletions && Box::pin(self.has_old_events(events)).await?;
        let (deferred, due_changes): (Vec<_>, Vec<_>) = changes
            .into_iter()
            .partition(|(_, change)| defers_deletions && change.is_deletion());

        let (tickets, changes): (Vec<_>, Vec<_>) = due_changes.into_iter().unzip();
        let verdicts = sites.apply_incoming(&self.linked_site, changes).await;
        let received_count = count_settled(verdicts.iter().copied());
        self.receipts = tickets.into_iter().zip(verdicts).collect();
        self.receipts.extend(
            deferred
                .into_iter()
                .map(|(ticket, _)| (ticket, Verdict::RetryLater)),
        );

        let sent_count = count_settled(response.verdicts.iter().copied())
            + events.map_or(0, |events| events.count);
        self.change(|link| {
            if link.generation != response.generation {
                link.event_cursors.clear();
            } else if let Some(events) = events {
                link.event_cursors.clone_from(&events.cursors);
            }
            link.sequence = response.sequence;
            link.generation = response.generation;
            (link.sent, link.received) = (
                link.sent + sent_count as u64,
                link.received + received_count as u64,
            );
            link.record_peer_status(response.backlog, response.now, now);
            if let Some(message) = last_error.clone() {
                link.last_error = Some(LastError { at: now, message });
            }
        })
        .await?;

        metrics::count_changes(&self.linked_site.site, sent_count, received_count);
        self.batch_bytes = BATCH_BYTES.min(self.batch_bytes + self.batch_bytes / 4);
        if response.is_preparing && self.receipts.is_empty() {
            sleep(POLL_INTERVAL).await;
        }
        Ok(received_count)
    }

    /// Returns `true` if events from before this exchange remain unsent after `sent_events`.
    ///
    /// Deleting a device deletes its events, so deletions wait for them. They do not wait for newer
    /// events, which a busy site always has.
    async fn has_old_events(&self, sent_events: Option<&UnsentEvents>) -> Result<bool, LinkError> {
        let (link, _) = self.load_link().await?;
        let cursors = sent_events.map_or(&link.event_cursors, |sent_events| &sent_events.cursors);
        let oldest = self.sites.oldest_event_time(cursors).await?;
        Ok(oldest.is_some_and(|at| at <= self.started_at))
    }

    /// Syncs the catalog from the cloud if either has changed. Returns the reason if a resource
    /// could not be synced.
    async fn sync_catalog_if_stale(
        &mut self,
        dialer: &Dialer,
        catalog_edition: u64,
    ) -> Result<Option<String>, LinkError> {
        let is_fresh = |(cloud_edition, local_edition, at): (u64, u64, Instant)| {
            (cloud_edition, local_edition) == (catalog_edition, self.sites.edition())
                && at.elapsed() < CATALOG_SYNC_INTERVAL
        };
        if self.last_catalog_sync.is_some_and(is_fresh) {
            return Ok(None);
        }

        // The sync's own writes trigger one more pass, which catches concurrent changes.
        let local_edition = self.sites.edition();
        let (cloud_edition, warning) =
            Box::pin(self.sites.mirror_catalog(dialer, &self.linked_site)).await?;
        self.last_catalog_sync = Some((cloud_edition, local_edition, Instant::now()));
        if let Some(message) = &warning {
            tracing::warn!("{message}");
        }
        Ok(warning)
    }

    /// Records the outcome of an exchange.
    async fn record_outcome(&mut self, failure: Option<String>, request_number: u64) {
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
            self.is_cloud_upgraded = false;
            self.batch_bytes = BATCH_BYTES_MIN.max(self.batch_bytes / 2);
        } else {
            self.failures = 0;
        }

        let now = self.sites.now();
        if let Err(error) = self
            .change(|link| link.record_exchange(failure.as_deref(), request_number, now))
            .await
        {
            tracing::debug!(%error, "the end of an exchange is not noted");
        }
    }

    /// Waits until the next exchange is due or is triggered locally.
    async fn wait_until_due(&self) {
        let started_at = Instant::now();
        loop {
            sleep(POLL_INTERVAL).await;
            let Ok((link, _)) = self.load_link().await else {
                continue;
            };

            let backoff = self
                .failures
                .checked_sub(1)
                .map(|retries| BACKOFF.delay(retries, 0));
            let pause = link
                .schedule
                .interval()
                .min(backoff.unwrap_or(Duration::MAX));
            let has_finished_download =
                self.job_progress.are_open() && self.downloader.has_result();
            if started_at.elapsed() >= pause
                || link.requested_exchanges > link.finished_exchange
                || has_finished_download
            {
                return;
            }

            let may_have_results = self.command_progress.max(self.job_progress).are_open()
                && started_at.elapsed() >= self.follow_up_delay;
            let is_live = link.schedule.is_live && backoff.is_none();
            if is_live && (may_have_results || self.has_unsent_changes(&link).await == Ok(true)) {
                return;
            }
        }
    }

    async fn has_unsent_changes(&self, link: &Link) -> Result<bool, LinkError> {
        let backlog = self
            .sites
            .site_store()
            .backlog(&self.linked_site.site, 1)
            .await?;
        Ok(backlog.count > 0
            || self
                .sites
                .oldest_event_time(&link.event_cursors)
                .await?
                .is_some())
    }

    /// Long-polls the cloud for changes, if the site is live.
    async fn wait_for_cloud_changes(&self, dialer: Option<&Dialer>) {
        let is_live = self.failures == 0
            && self
                .load_link()
                .await
                .is_ok_and(|(link, _)| link.schedule.is_live);
        if let (Some(dialer), Some((edition, ..)), true) = (dialer, self.last_catalog_sync, is_live)
        {
            // Delay the long poll. A busy site would cancel it immediately and need a new TLS
            // handshake for each exchange.
            sleep(POLL_INTERVAL * 2).await;
            let request = if self.command_progress == CommandProgress::Unknown {
                SiteRequest::Wait(edition)
            } else {
                SiteRequest::WaitWithCommands(edition)
            };
            if dialer.call(&request).await.is_err() {
                sleep(BACKOFF.first).await;
            }
            return;
        }
        std::future::pending::<()>().await;
    }
}
