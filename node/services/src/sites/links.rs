//! What people ask of links: a token, a join, an exchange now, an end, and how they are.

use std::{collections::BTreeMap, time::Duration};

use tokio::time::{Instant, sleep};
use umbel_actors::{Refused, SiteStore, ports::BoxFuture};
use umbel_cluster::meta::CatalogError;
use umbel_core::{
    catalog::{Change, Conditions, Kind, Rejected, Verb},
    sites::{Backlog, Cloud, End, Invitation, Link, Pace, Role},
    time::Timestamp,
};
use umbel_pki::{has_signed, load_certificates, pem};

use super::{
    SiteService,
    dialer::Dialer,
    model::{Invite, LinkError, LinkStatus, PendingDeletion, PersonDeletion},
    token::{self, Token, digest, new_secret, site_name},
    wire::{Call, Reply, unfitting},
};
use crate::{
    catalog::{Sealer, refused},
    users::Secret,
};

/// How long a request waits for the owner of the first shard.
const WAIT: Duration = Duration::from_secs(8);
const LOOK_EVERY: Duration = Duration::from_millis(50);

/// Where the secret of a site is sealed for.
pub(super) fn place(site: &str) -> String {
    format!("site-link/{site}/secret")
}

fn conflict<T>(why: impl Into<String>) -> Result<T, LinkError> {
    Err(LinkError::Conflict(why.into()))
}

impl SiteService {
    /// What waits for each of these links, counted up to `most` in each shard.
    pub(super) async fn with_backlogs(
        &self,
        links: BTreeMap<String, Link>,
        most: u32,
    ) -> Result<Vec<LinkStatus>, LinkError> {
        let mut all = Vec::new();
        for (site, link) in links.into_iter().filter(|(_, link)| link.left_at.is_none()) {
            let mut backlog = self.rows()?.backlog(&site, most).await?;
            let oldest = match link.end() {
                End::Site => self.oldest_event(&link.events).await?,
                End::Cloud => None,
            };
            backlog += Backlog { count: 0, oldest };
            all.push(LinkStatus {
                site,
                link,
                backlog,
                has_events: oldest.is_some(),
            });
        }
        Ok(all)
    }

    /// Refuses to make this cluster one end of a link if it is the other end of any, or another site.
    async fn check_free(&self, site: &str, end: End) -> Result<(), LinkError> {
        for (other, link) in self.rows()?.links(None).await?.0 {
            if link.end() == End::Site && (end == End::Cloud || other != site) {
                return conflict(format!(
                    "this cluster is the site `{other}` of a cloud: `umbel ctl sites unlink {other}` ends that"
                ));
            } else if link.end() != end {
                return conflict(format!(
                    "this cluster is the cloud of the site `{other}`, and cannot be a site itself"
                ));
            } else if other == site && link.left_at.is_some() {
                return conflict(format!(
                    "the link of `{site}` is still being removed: try again in a moment"
                ));
            }
        }
        Ok(())
    }

    /// The authority of this cluster that signed what its API shows, in PEM; `None` if somebody else did.
    fn pinned(&self) -> Result<Option<String>, LinkError> {
        let Some(file) = &self.api_certificate else {
            return conflict(
                "sites connect to the API with TLS, which this node does not offer: give it an `[api]` section",
            );
        };
        let chain = load_certificates(file).map_err(|why| LinkError::Conflict(why.to_string()))?;
        let roots = chain
            .iter()
            .skip(1)
            .filter(|one| has_signed(one, one))
            .cloned();
        let mut known = self.certificates.authorities().into_iter().chain(roots);
        let signer = known.find(|authority| chain.iter().any(|one| has_signed(authority, one)));
        Ok(signer.as_ref().map(pem))
    }

    async fn make_token(
        &self,
        site: &str,
        invite: Invite,
    ) -> Result<(Secret, Timestamp), LinkError> {
        let (name, urls) = (site_name(site)?, token::urls(&invite.urls)?);
        let ca = self.pinned()?.filter(|_| invite.pins);
        self.check_free(site, End::Cloud).await?;
        let change = Change {
            kind: Kind::Site,
            name,
            verb: Verb::Create("{}".to_owned()),
            conditions: Conditions::default(),
            by: invite.by,
        };
        match self.certificates.catalog.change(change).await {
            Ok(_) | Err(CatalogError::Rejected(Rejected::Exists(..))) => {},
            Err(why) => return Err(refused(why).into()),
        }
        let (rows, now, secret) = (self.rows()?, self.now(), new_secret());
        let new = Invitation {
            digest: digest(&secret),
            expires_at: now + invite.ttl,
        };
        rows.change(site, |link| {
            let role = Role::Cloud {
                invitation: None,
                credential: None,
            };
            if let Role::Cloud { invitation, .. } =
                &mut link.get_or_insert_with(|| Link::new(role, now)).role
            {
                *invitation = Some(new.clone());
            }
        })
        .await?;
        let token = Token {
            site: site.to_owned(),
            urls,
            ca,
            secret,
        };
        Ok((token.text(), new.expires_at))
    }

    async fn join_cloud(
        &self,
        token: Secret,
        urls: Vec<String>,
        pace: Pace,
    ) -> Result<String, LinkError> {
        let Token {
            site,
            urls: named,
            ca,
            secret: once,
        } = Token::parse(token.reveal())?;
        let urls = token::urls(if urls.is_empty() { &named } else { &urls })?;
        self.check_free(&site, End::Site).await?;
        let (key, secret) = (
            self.certificates
                .catalog
                .sealing_key()
                .await
                .map_err(refused)?,
            new_secret(),
        );
        let Some(sealed) = Sealer::new(&key).and_then(|sealer| sealer.seal(&place(&site), &secret))
        else {
            return conflict("the sealing key cannot be used");
        };
        let dialer = Dialer::new(&site, &urls, ca.as_deref(), once)?;
        let Reply::Joined(generation) = dialer.call(&Call::Join(digest(&secret))).await? else {
            return Err(unfitting());
        };
        let link = Link {
            pace,
            generation,
            requested: 1,
            ..Link::new(
                Role::Site(Cloud {
                    urls,
                    ca,
                    secret: sealed,
                }),
                self.now(),
            )
        };
        self.rows()?
            .change(&site, |stored| *stored = Some(link.clone()))
            .await?;
        tracing::info!(site, "this cluster has joined a cloud");
        self.until(&site, |link| link.is_none_or(|link| link.served > 0))
            .await?;
        Ok(site)
    }

    async fn ask_for_exchange(&self, site: &str, pace: Option<Pace>) -> Result<bool, LinkError> {
        let rows = self.rows()?;
        let asked = rows.change(site, |link| {
            let link = link.as_mut().filter(|link| link.left_at.is_none());
            let link = link.ok_or_else(|| LinkError::NotLinked(site.to_owned()))?;
            if link.end() == End::Cloud {
                return conflict("the cloud cannot connect to a site: do this at the site");
            }
            (link.requested, link.pace) = (link.requested + 1, pace.unwrap_or(link.pace));
            Ok(link.requested)
        });
        let number = asked.await??;
        self.until(site, |link| link.is_none_or(|link| link.served >= number))
            .await
    }

    async fn end_link(&self, site: &str) -> Result<(), LinkError> {
        let (rows, now) = (self.rows()?, self.now());
        let ended = rows.change(site, |link| {
            let link = link.as_mut()?;
            link.left_at.get_or_insert(now);
            Some(link.end())
        });
        if ended
            .await?
            .ok_or_else(|| LinkError::NotLinked(site.to_owned()))?
            == End::Cloud
        {
            self.distrust(site).await?;
        }
        self.until(site, |link| link.is_none()).await.map(drop)
    }

    /// Waits a while for a link to be so; whether it is.
    async fn until(
        &self,
        site: &str,
        is_so: impl Fn(Option<&Link>) -> bool,
    ) -> Result<bool, LinkError> {
        let (rows, until) = (self.rows()?, Instant::now() + WAIT);
        while !is_so(rows.link(site).await?.as_ref()) {
            if Instant::now() >= until {
                return Ok(false);
            }
            sleep(LOOK_EVERY).await;
        }
        Ok(true)
    }

    /// Their rows.
    pub fn store(&self) -> Result<SiteStore, Refused> {
        self.rows()
    }

    /// That of one site, or all.
    pub fn statuses<'a>(
        &'a self,
        site: Option<&'a str>,
    ) -> BoxFuture<'a, Result<Vec<LinkStatus>, LinkError>> {
        Box::pin(async move {
            let links = self.rows()?.links(site).await?.0;
            self.with_backlogs(links, SiteStore::COUNTED_MAX).await
        })
    }

    /// Orders a deletion on the other side of each link. A dry run only reports what is pending.
    pub fn delete_person<'a>(
        &'a self,
        deletion: &'a PersonDeletion,
        is_dry_run: bool,
    ) -> BoxFuture<'a, Result<PendingDeletion, LinkError>> {
        Box::pin(self.order_deletion(deletion, is_dry_run))
    }

    /// In the cloud: a token with which a site joins, and its end.
    pub fn invite<'a>(
        &'a self,
        site: &'a str,
        invite: Invite,
    ) -> BoxFuture<'a, Result<(Secret, Timestamp), LinkError>> {
        Box::pin(self.make_token(site, invite))
    }

    /// In the cloud: answers a call of a site, which shows a secret.
    pub fn answer<'a>(
        &'a self,
        site: &'a str,
        secret: &'a str,
        call: &'a [u8],
    ) -> BoxFuture<'a, Result<Vec<u8>, LinkError>> {
        Box::pin(self.serve(site, secret, call))
    }

    /// Makes this cluster the site of a token, at other addresses than it names if there are any. Gives back its name.
    pub fn join(
        &self,
        token: Secret,
        urls: Vec<String>,
        pace: Pace,
    ) -> BoxFuture<'_, Result<String, LinkError>> {
        Box::pin(self.join_cloud(token, urls, pace))
    }

    /// At the site: has an exchange begin, at this pace from now on; whether it was over before the answer is due.
    pub fn sync<'a>(
        &'a self,
        site: &'a str,
        pace: Option<Pace>,
    ) -> BoxFuture<'a, Result<bool, LinkError>> {
        Box::pin(self.ask_for_exchange(site, pace))
    }

    /// Ends a link at this end.
    pub fn unlink<'a>(&'a self, site: &'a str) -> BoxFuture<'a, Result<(), LinkError>> {
        Box::pin(self.end_link(site))
    }
}
