//! At a site: runs the cloud's jobs, and reports their status. The rules are in [`SiteJob`].

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use futures_util::future::try_join_all;
use umbel_actors::rollouts::{ExecutionScope, Listing};
use umbel_core::{
    ids::{ClientId, Name},
    rollouts::execution::{Request, SiteJob, SiteReport, Status},
};

use super::{
    SiteService,
    commands::{CommandProgress, DEVICES_MAX, list_all, send_reports},
    dialer::Dialer,
    download::Downloader,
    job_mirrors::Obstacle,
    model::LinkError,
    wire::{CloudResponse, JobPage, SiteRequest, unexpected_response},
};

/// Shard owners learn of a new mirror shortly after the catalog has it.
const START_ATTEMPTS: u32 = 10;
const START_RETRY_DELAY: Duration = Duration::from_millis(100);

impl SiteService {
    pub(super) async fn run_jobs(
        &self,
        dialer: &Arc<Dialer>,
        downloader: &mut Downloader,
    ) -> Result<CommandProgress, LinkError> {
        let mut page = match request_page(dialer, &SiteRequest::Jobs(None)).await {
            Ok(page) => page,
            // A cloud of release 0.3 rejects this call. After any other failure, the jobs stay pending there.
            Err(error) => {
                tracing::debug!(%error, "the cloud did not list its jobs");
                return Ok(CommandProgress::Unknown);
            },
        };
        let mut progress = CommandProgress::Finished;
        let mut listed = BTreeMap::<Name, BTreeSet<ClientId>>::new();
        let mut obstacles = BTreeMap::new();
        loop {
            for source in &page.sources {
                if self.supports_jobs()
                    && !listed.contains_key(&source.mirror)
                    && let Err(obstacle) =
                        Box::pin(self.prepare_mirror(source, dialer, downloader)).await
                {
                    obstacles.insert(source.mirror.clone(), obstacle);
                }
            }
            for job in &page.jobs {
                listed
                    .entry(job.mirror.clone())
                    .or_default()
                    .insert(job.key.device.clone());
                progress = progress.max(CommandProgress::Waiting);
            }

            let by_device = page
                .jobs
                .chunk_by(|job, next| job.key.device == next.key.device);
            let runs: Vec<_> = by_device
                .map(|jobs| self.run_device_jobs(dialer.site(), jobs, &obstacles))
                .collect();
            let reports = try_join_all(runs).await?.concat();
            if !reports.is_empty() {
                progress = CommandProgress::Moving;
            }
            send_reports(dialer, reports).await?;

            if page.next.is_none() {
                break;
            }
            page = request_page(dialer, &SiteRequest::Jobs(page.next)).await?;
        }

        downloader.end_exchange();
        Box::pin(self.clean_up_jobs(dialer, listed)).await?;
        Ok(progress)
    }

    async fn run_device_jobs(
        &self,
        site: &str,
        jobs: &[SiteJob],
        obstacles: &BTreeMap<Name, Obstacle>,
    ) -> Result<Vec<SiteReport>, LinkError> {
        let mut reports = Vec::new();
        for job in jobs {
            if self.supports_jobs() {
                reports.extend(
                    self.run_job(job.clone(), obstacles.get(&job.mirror))
                        .await?,
                );
            } else {
                reports.push(job.unsupported(site));
            }
        }
        Ok(reports)
    }

    async fn run_job(
        &self,
        mut job: SiteJob,
        obstacle: Option<&Obstacle>,
    ) -> Result<Option<SiteReport>, LinkError> {
        let executions = self.certificates.router.executions()?;
        let is_failed = job.may_start() && matches!(obstacle, Some(Obstacle::Permanent(_)));
        if let Some(Obstacle::Temporary(reason) | Obstacle::Permanent(reason)) = obstacle {
            job.obstacle = Some(reason.clone());
        }

        for _ in 0..START_ATTEMPTS {
            let request = Request::FollowCloud(Box::new(job.clone()));
            let reply = executions.request(&job.key.device, request).await?;
            let reply = reply.map_err(|rejection| LinkError::Conflict(rejection.message))?;
            match reply.executions.first() {
                None if is_failed => {
                    return Ok(Some(
                        job.report_status(Status::Failed, job.obstacle.as_deref()),
                    ));
                },
                None if job.may_start() => tokio::time::sleep(START_RETRY_DELAY).await,
                local => return Ok(job.report(local)),
            }
        }
        Ok(Some(job.report_status(
            Status::Queued,
            Some("the site starts the job in its next exchange"),
        )))
    }

    /// Cancels the jobs that have ended in the cloud, and deletes the mirrors that it no longer needs.
    async fn clean_up_jobs(
        &self,
        dialer: &Dialer,
        mut listed: BTreeMap<Name, BTreeSet<ClientId>>,
    ) -> Result<(), LinkError> {
        let mut mirrors = self.mirrors();
        for name in mirrors.rollouts.clone() {
            let mut devices = listed.remove(&name).unwrap_or_default();
            self.cancel_unlisted_jobs(dialer, &name, &mut devices)
                .await?;
            if !devices.is_empty() {
                mirrors.rollouts.remove(&name);
            }
        }
        Box::pin(self.delete_obsolete(dialer, mirrors)).await
    }

    async fn cancel_unlisted_jobs(
        &self,
        dialer: &Dialer,
        mirror: &Name,
        listed: &mut BTreeSet<ClientId>,
    ) -> Result<(), LinkError> {
        let Some(rollout) = self
            .certificates
            .catalog
            .read(|catalog| catalog.rollout(mirror))
        else {
            return Ok(());
        };
        let executions = self.certificates.router.executions()?;
        let open = Listing {
            of: ExecutionScope::Rollout(rollout.id()),
            statuses: vec![Status::Queued, Status::InProgress],
            command: None,
            among: None,
            after: None,
            limit: usize::MAX,
        };
        let mut unlisted = list_all(&executions, open).await?;
        unlisted.retain(|local| !listed.contains(&local.key.device));

        for batch in unlisted.chunks(DEVICES_MAX) {
            // The listing can miss a shard that is changing its owner. A request by device cannot.
            let devices = batch.iter().map(|local| local.key.device.clone()).collect();
            let page = request_page(dialer, &SiteRequest::JobsOf(devices)).await?;
            listed.extend(
                page.jobs
                    .into_iter()
                    .filter(|job| job.mirror == *mirror)
                    .map(|job| job.key.device),
            );

            let ended = batch
                .iter()
                .filter(|local| !listed.contains(&local.key.device));
            let cancellations: Vec<_> = ended
                .map(|local| {
                    let cancel = Request::Cancel {
                        source: local.key.source.clone(),
                        force: true,
                        expected_version: None,
                        details: None,
                    };
                    executions.request(&local.key.device, cancel)
                })
                .collect();
            // A rejection means that the job has ended meanwhile.
            try_join_all(cancellations).await?;
        }
        Ok(())
    }
}

async fn request_page(dialer: &Dialer, request: &SiteRequest) -> Result<JobPage, LinkError> {
    let CloudResponse::Jobs(page) = dialer.call(request).await? else {
        return Err(unexpected_response());
    };
    Ok(page)
}
