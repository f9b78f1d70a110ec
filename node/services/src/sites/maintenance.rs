//! What the owner of the first shard does for links, unasked. All of it follows from their rows, so its next owner goes on.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use tokio::time::Instant;
use tokio_util::task::AbortOnDropHandle;
use umbel_actors::{
    sites::{Party, Task},
    tasks::{self, Next, TaskError, TaskHandle},
};
use umbel_core::sites::{Backlog, Cloud, End, Link, Role};

use super::{SiteService, exchange, metrics, model::LinkError, transfer::COUNTED_MAX};

const LOOK_EVERY: Duration = Duration::from_millis(500);
const MEASURE_EVERY: Duration = Duration::from_secs(5);

impl SiteService {
    /// Looks after links as long as the handle is there.
    pub fn start(self: Arc<Self>) -> TaskHandle {
        let upkeep = Upkeep {
            sites: self,
            exchanges: None,
            measured: BTreeSet::new(),
            wrong_clocks: BTreeSet::new(),
            measure_at: Instant::now(),
        };
        let task = tasks::Task::new("site_maintenance").every(LOOK_EVERY);
        task.spawn(upkeep, |upkeep| {
            Box::pin(async move {
                Box::pin(upkeep.look())
                    .await
                    .map_err(TaskError::transient)?;
                Ok(Next::Scheduled)
            })
        })
    }

    /// Removes what a link left, and at last the link.
    async fn forget(&self, party: &Party) -> Result<(), LinkError> {
        let rows = self.rows()?;
        if party.end == End::Cloud {
            self.distrust(&party.site).await?;
        }
        self.forget_deletions(&party.site).await?;
        if rows.walk(party, &Task::Forget).await? {
            rows.change(&party.site, |link| {
                drop(link.take_if(|link| link.left_at.is_some()));
            })
            .await?;
            tracing::info!(site = party.site, "site link removed");
        }
        Ok(())
    }

    /// In the cloud: queues everything for a new generation, and has the devices of a silent site say so.
    async fn tend(&self, party: &Party, link: &Link) -> Result<(), LinkError> {
        let (rows, site, generation) = (self.rows()?, party.site.as_str(), link.generation);
        if link.filled != generation {
            if rows.walk(party, &Task::Fill(generation)).await? {
                Box::pin(self.certificates.share_loose(site)).await?;
                rows.change(site, |link| {
                    if let Some(link) = link {
                        link.filled = generation;
                    }
                })
                .await?;
            }
            return Ok(());
        }
        let is_silent = link.is_silent(self.now());
        if link.shown_silent == Some(is_silent) {
            return Ok(());
        }
        let shown = |shown| {
            move |link: &mut Option<Link>| {
                if let Some(link) = link {
                    link.shown_silent = shown;
                }
            }
        };
        rows.change(site, shown(None)).await?;
        if rows.walk(party, &Task::Show(is_silent)).await? {
            rows.change(site, shown(Some(is_silent))).await?;
            tell(site, is_silent);
        }
        Ok(())
    }
}

fn tell(site: &str, is_silent: bool) {
    if is_silent {
        tracing::warn!(
            site,
            "lost contact with an edge site: its online devices are now stale"
        );
    } else {
        tracing::info!(site, "an edge site is reachable again");
    }
}

struct Upkeep {
    sites: Arc<SiteService>,
    /// With which cloud, if this cluster is a site.
    exchanges: Option<(Cloud, AbortOnDropHandle<()>)>,
    /// The sites whose gauges are not 0.
    measured: BTreeSet<String>,
    /// The sites of whose clocks the log has heard.
    wrong_clocks: BTreeSet<String>,
    measure_at: Instant,
}

impl Upkeep {
    async fn look(&mut self) -> Result<(), LinkError> {
        let mut links = match self.sites.rows() {
            Ok(rows) if rows.is_driver() => rows.links(None).await?.0,
            Ok(_) | Err(_) => BTreeMap::new(),
        };
        self.dial(&links);
        for (site, link) in &links {
            let party = Party {
                site: site.clone(),
                end: link.end(),
            };
            let done = if link.left_at.is_some() {
                Box::pin(self.sites.forget(&party)).await
            } else if link.is_joined() && party.end == End::Cloud {
                Box::pin(self.sites.tend(&party, link)).await
            } else {
                Ok(())
            };
            if let Err(error) = done {
                tracing::debug!(site, %error, "the link of a site is looked after later");
            }
        }
        links.retain(|_, link| link.is_joined());
        self.check_clocks(&links);
        self.measure(&links).await
    }

    fn check_clocks(&mut self, links: &BTreeMap<String, Link>) {
        let told = std::mem::take(&mut self.wrong_clocks);
        for (site, link) in links {
            if link.clock_offset_ms.unsigned_abs() <= Link::CLOCK_OFFSET_MS_MAX {
                continue;
            }
            self.wrong_clocks.insert(site.clone());
            if !told.contains(site) {
                tracing::warn!(
                    site,
                    other_end_ahead_seconds = link.clock_offset_ms / 1_000,
                    "the clocks of site and cloud differ: the wrong write can win a conflict, and one side can reject the other's certificates; synchronize the clocks"
                );
            }
        }
    }

    fn dial(&mut self, links: &BTreeMap<String, Link>) {
        let own = links.iter().find_map(|(site, link)| match &link.role {
            Role::Site(cloud) if link.is_joined() => Some((site, cloud)),
            Role::Site(_) | Role::Cloud { .. } => None,
        });
        if own.map(|(_, cloud)| cloud) != self.exchanges.as_ref().map(|(cloud, _)| cloud) {
            self.exchanges = own.map(|(site, cloud)| {
                let run = exchange::run(Arc::clone(&self.sites), site.clone(), cloud.clone());
                (cloud.clone(), AbortOnDropHandle::new(tokio::spawn(run)))
            });
        }
    }

    async fn measure(&mut self, links: &BTreeMap<String, Link>) -> Result<(), LinkError> {
        let now = self.sites.now();
        for gone in self
            .measured
            .extract_if(.., |site| !links.contains_key(site))
        {
            metrics::show(&gone, None, Backlog::default(), now);
        }
        if links.is_empty() || Instant::now() < self.measure_at {
            return Ok(());
        }
        self.measure_at = Instant::now() + MEASURE_EVERY;
        for status in self.sites.with_backlogs(links.clone(), COUNTED_MAX).await? {
            metrics::show(&status.site, Some(&status.link), status.backlog, now);
            self.measured.insert(status.site);
        }
        Ok(())
    }
}
