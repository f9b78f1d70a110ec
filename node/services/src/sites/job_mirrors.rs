//! At a site: the artifacts and rollouts that mirror those of the cloud's jobs.

use std::{
    net::{IpAddr, SocketAddr},
    sync::Arc,
};

use umbel_cluster::meta::CatalogError;
use umbel_core::{
    artifacts::Artifact,
    catalog::{Change, Conditions, Decision, Kind, Verb, decide, mirror::CLOUD_AUTHOR},
    ids::Name,
    json::members,
    rollouts::{State, localize_mirror},
};
use umbel_pki::{load_certificates, server_names};

use super::{
    SiteService,
    dialer::Dialer,
    download::Downloader,
    model::LinkError,
    wire::{CloudResponse, JobSource, Mirrors, SiteRequest, unexpected_response},
};
use crate::{catalog::map_catalog_error, certificates::Vault as _};

/// Explains why the site cannot start the jobs of a rollout.
#[derive(Debug)]
pub(super) enum Obstacle {
    /// The jobs wait.
    Temporary(String),
    /// The jobs fail.
    Permanent(String),
}

impl From<CatalogError> for Obstacle {
    fn from(error: CatalogError) -> Self {
        match error {
            CatalogError::Rejected(cause) => {
                Self::Permanent(format!("the site rejected the rollout: {cause}"))
            },
            CatalogError::Meta(cause) => {
                Self::Temporary(format!("the site cannot store the rollout now: {cause}"))
            },
        }
    }
}

impl SiteService {
    /// Succeeds once the site has the files and the rollout.
    pub(super) async fn prepare_mirror(
        &self,
        source: &JobSource,
        dialer: &Arc<Dialer>,
        downloader: &mut Downloader,
    ) -> Result<(), Obstacle> {
        let catalog = &self.certificates.catalog;
        let origin = self
            .download_origin
            .clone()
            .or_else(|| self.default_origin());
        let spec = localize_mirror(&source.spec, origin.as_deref()).map_err(Obstacle::Permanent)?;

        for (name, spec) in &source.artifacts {
            self.mirror_artifact(name, spec, dialer, downloader).await?;
        }
        // This key signs the download URLs.
        catalog.sealing_key().await?;
        self.put_mirror(Kind::Rollout, &source.mirror, spec).await?;

        let Some(mirror) = catalog.read(|catalog| catalog.rollout(&source.mirror)) else {
            return Ok(());
        };
        let reason = format!(
            "the rollout `{}` is {} at the site",
            mirror.name, mirror.status.state
        );
        if mirror.status.state == State::Running {
            Ok(())
        } else if mirror.status.state.is_live() {
            Err(Obstacle::Temporary(reason))
        } else {
            Err(Obstacle::Permanent(reason))
        }
    }

    async fn mirror_artifact(
        &self,
        name: &Name,
        spec: &str,
        dialer: &Arc<Dialer>,
        downloader: &mut Downloader,
    ) -> Result<(), Obstacle> {
        let catalog = &self.certificates.catalog;
        let cloud_artifact =
            Artifact::from_spec(&members(spec).unwrap_or_default()).map_err(|error| {
                Obstacle::Permanent(format!(
                    "the site cannot read the artifact `{name}`: {}",
                    error.detail
                ))
            })?;
        let existing = catalog.read(|catalog| catalog.artifact(name));
        let is_local = existing.is_some() && !self.mirrors().artifacts.contains(name);

        if existing.is_some_and(|existing| !existing.is_same_image(&cloud_artifact)) {
            if is_local {
                return Err(Obstacle::Permanent(format!(
                    "the site has a different artifact `{name}`: delete it there, or use another name"
                )));
            }
            // The cloud has reused the name.
            let delete_result = catalog
                .change(cloud_change(Kind::Artifact, name, Verb::Delete))
                .await;
            delete_result.map_err(|error| {
                Obstacle::Temporary(format!(
                    "the site cannot replace its earlier artifact `{name}`: {error}"
                ))
            })?;
        }

        downloader
            .ensure_downloaded(&self.certificates.cluster, dialer, name, &cloud_artifact)
            .await?;
        if !is_local {
            self.put_mirror(Kind::Artifact, name, spec.to_owned())
                .await?;
        }
        Ok(())
    }

    async fn put_mirror(&self, kind: Kind, name: &Name, spec: String) -> Result<(), CatalogError> {
        let catalog = &self.certificates.catalog;
        let change = cloud_change(kind, name, Verb::Replace(spec));
        let is_current = catalog.read(|catalog| {
            matches!(
                decide(catalog, &change, 0, self.now()),
                Ok(Decision::Keep(_))
            )
        });
        if !is_current {
            Box::pin(catalog.change(change)).await?;
        }
        Ok(())
    }

    pub(super) fn mirrors(&self) -> Mirrors {
        self.certificates.catalog.read(|catalog| {
            let rollouts = catalog.list(Kind::Rollout, None).filter(|(name, _)| {
                name.as_str().starts_with("cloud-")
                    && catalog
                        .rollout(name)
                        .is_some_and(|rollout| rollout.status.is_mirror)
            });
            let artifacts = catalog
                .list(Kind::Artifact, None)
                .filter(|(_, resource)| resource.changed_by == CLOUD_AUTHOR);
            Mirrors {
                rollouts: rollouts.map(|(name, _)| name.clone()).collect(),
                artifacts: artifacts.map(|(name, _)| name.clone()).collect(),
            }
        })
    }

    pub(super) async fn delete_obsolete(
        &self,
        dialer: &Dialer,
        candidates: Mirrors,
    ) -> Result<(), LinkError> {
        let obsolete = request_obsolete(dialer, candidates).await?;
        for (kind, names) in [
            (Kind::Rollout, obsolete.rollouts),
            (Kind::Artifact, obsolete.artifacts),
        ] {
            for name in names {
                let mut change = cloud_change(kind, &name, Verb::Delete);
                if kind == Kind::Rollout {
                    change.conditions = change.conditions.forced();
                }
                match self.certificates.catalog.change(change).await {
                    // An artifact stays while a rollout of the site uses it.
                    Ok(_) | Err(CatalogError::Rejected(_)) => {},
                    Err(error) => return Err(map_catalog_error(error).into()),
                }
            }
        }
        Ok(())
    }

    fn default_origin(&self) -> Option<String> {
        let chain = load_certificates(self.api_certificate_file.as_deref()?).ok()?;
        choose_origin(&server_names(chain.first()?), *self.api_address.get()?)
    }
}

pub(super) async fn request_obsolete(
    dialer: &Dialer,
    candidates: Mirrors,
) -> Result<Mirrors, LinkError> {
    if candidates == Mirrors::default() {
        return Ok(candidates);
    }
    let CloudResponse::Obsolete(obsolete) = dialer.call(&SiteRequest::Obsolete(candidates)).await?
    else {
        return Err(unexpected_response());
    };
    Ok(obsolete)
}

fn cloud_change(kind: Kind, name: &Name, verb: Verb) -> Change {
    Change {
        kind,
        name: name.clone(),
        verb,
        conditions: Conditions::default(),
        caller: CLOUD_AUTHOR.to_owned(),
    }
}

/// Devices verify the certificate, so the host must be one of its names.
fn choose_origin(names: &[String], listen_address: SocketAddr) -> Option<String> {
    let host = names
        .iter()
        .filter(|name| !name.contains('*'))
        .min_by_key(|name| {
            let address = name.parse::<IpAddr>().ok();
            let is_loopback =
                *name == "localhost" || address.is_some_and(|address| address.is_loopback());
            (address != Some(listen_address.ip()), is_loopback)
        })?;
    Some(match host.parse() {
        Ok(address) => format!(
            "https://{}",
            SocketAddr::new(address, listen_address.port())
        ),
        Err(_) => format!("https://{host}:{}", listen_address.port()),
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_origin_is_a_name_of_the_certificate_that_devices_can_reach() {
        let names = ["localhost", "127.0.0.1", "*.plant", "hq.plant", "fd00::2"].map(str::to_owned);
        for (bound, expected) in [
            ("0.0.0.0:8444", "https://hq.plant:8444"),
            ("[fd00::2]:443", "https://[fd00::2]:443"),
        ] {
            assert_eq!(
                super::choose_origin(&names, bound.parse().unwrap()).unwrap(),
                expected
            );
        }
    }
}
