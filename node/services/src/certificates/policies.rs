//! Policies of certificates: who gets one, who has one, and how one is deleted that a certificate may have.
//!
//! A certificate's row says which policies it has, and lies in any shard; the policy stands in the catalog. Nothing changes both at
//! once, so the order has to hold whatever comes between. The catalog marks a policy *before* a certificate gets it, so that
//! every node asks what certificates have, and once more after it: if somebody deleted it meanwhile, it is taken back. Who deletes
//! one says so first, then looks for a certificate that has it, and deletes only what nobody marked since.

use std::time::Duration;

use ring::digest::{SHA256, digest};
use tokio::time::sleep;
use umbel_actors::CertificateError;
use umbel_core::{
    catalog::{Change, Conditions, Kind, Rejected, Tags, Verb},
    certificates::{Certificate, CertificateId, Conflict, Filter},
    ids::Name,
    policy::{OF_DEVICES, Revise, Versions},
    provisioning::Rights,
};

use super::records::Refused;
use crate::{Services, catalog};

/// How often a change is tried because somebody else changes the same at that moment.
const ATTEMPTS: usize = 8;
const PAUSE: Duration = Duration::from_millis(50);

/// Policies that templates may write out. Who has a certificate for bootstrap chooses the parameters, and must not fill the catalog.
const WRITTEN_MAX: usize = 1_000;
/// Who such a policy says has made it.
const TEMPLATE: &str = "template:";

/// What is known of a certificate before and after a change of its policies.
pub type Changed = (Certificate, Certificate);

/// Gives a policy to a certificate. One that has it keeps it.
pub async fn attach(
    services: &Services,
    id: CertificateId,
    policy: &Name,
    by: &str,
) -> Result<Changed, Refused> {
    mark(services, policy, by).await?;
    let with = |policies: &mut Vec<Name>| {
        if !policies.contains(policy) {
            policies.push(policy.clone());
        }
    };
    let changed = change(services, id, with).await?;
    match mark(services, policy, by).await {
        Err(gone @ catalog::Refused::Rejected(Rejected::NotFound(..))) => {
            detach(services, id, policy).await?;
            Err(gone.into())
        },
        marked => Ok(marked.map(|()| changed)?),
    }
}

/// Takes a policy from a certificate. One that does not have it is as it should be.
pub async fn detach(
    services: &Services,
    id: CertificateId,
    policy: &Name,
) -> Result<Changed, Refused> {
    change(services, id, |policies| {
        policies.retain(|one| one != policy);
    })
    .await
}

async fn change(
    services: &Services,
    id: CertificateId,
    how: impl Fn(&mut Vec<Name>),
) -> Result<Changed, Refused> {
    let certificates = &services.certificates;
    let mut attempts = 0;
    loop {
        let Some(known) = certificates.get(id).await? else {
            let why = format!("the certificate {id} is unknown");
            return Err(Refused::Nothing(why));
        };
        let mut policies = known.policies.clone();
        how(&mut policies);
        if policies == known.policies {
            return Ok((known.clone(), known));
        }
        attempts += 1;
        match certificates.govern(known.clone(), policies).await {
            Err(Refused::Certificate(CertificateError::Conflict(Conflict::Revision {
                ..
            }))) if attempts < ATTEMPTS => {},
            kept => return Ok((known, kept?)),
        }
    }
}

/// Has every node ask which certificates have policies, from the first one on that gets this.
async fn mark(services: &Services, policy: &Name, by: &str) -> Result<(), catalog::Refused> {
    let verb = Verb::Revise(Revise::Attach);
    revise(services, policy, (verb, Conditions::default()), by)
        .await
        .map(drop)
}

/// Has a policy changed; the revision that it has then.
pub async fn revise(
    services: &Services,
    policy: &Name,
    (verb, conditions): (Verb, Conditions),
    by: &str,
) -> Result<u64, catalog::Refused> {
    let change = Change {
        kind: Kind::Policy,
        name: policy.clone(),
        verb,
        conditions,
        by: by.to_owned(),
    };
    let changed = services.catalog.change(change).await;
    changed.map(umbel_core::catalog::Outcome::revision)
}

/// A policy and what it has beside its document, as this node knows it.
pub fn versions(services: &Services, policy: &Name) -> Option<(u64, Versions)> {
    let found = services
        .catalog
        .read(|catalog| catalog.get(Kind::Policy, policy).cloned());
    found.map(|found| (found.revision, Versions::of(&found)))
}

/// Deletes a policy, unless a certificate has it: then that one comes back.
pub async fn delete(
    services: &Services,
    policy: &Name,
    conditions: Conditions,
    by: &str,
) -> Result<Option<CertificateId>, Refused> {
    let is_conditional = conditions != Conditions::default();
    let mut attempts = 0;
    loop {
        let unchanged = match deletable(services, policy, conditions.clone(), by).await? {
            Ok(unchanged) => unchanged,
            Err(holder) => return Ok(Some(holder)),
        };
        attempts += 1;
        match revise(services, policy, (Verb::Delete, unchanged), by).await {
            // Marked a moment ago, or this node has not heard of its last change yet.
            Err(catalog::Refused::Rejected(Rejected::Condition { current: Some(_) }))
                if !is_conditional && attempts < ATTEMPTS =>
            {
                sleep(PAUSE).await;
            },
            gone => return Ok(gone.map(|_revision| None)?),
        }
    }
}

/// Under which conditions a policy may be deleted, or the certificate that has it.
async fn deletable(
    services: &Services,
    policy: &Name,
    conditions: Conditions,
    by: &str,
) -> Result<Result<Conditions, CertificateId>, Refused> {
    let unchanged = |revision| Conditions {
        matches: Some(Tags::OneOf(vec![revision])),
        differs: None,
    };
    let Some((revision, known)) = versions(services, policy) else {
        return Ok(Ok(conditions));
    };
    if !known.is_attached {
        let is_conditional = conditions != Conditions::default();
        return Ok(Ok(if is_conditional {
            conditions
        } else {
            unchanged(revision)
        }));
    }
    // Most who ask are told so, and nothing has to change for that.
    if let Some(holder) = holder(services, policy).await? {
        return Ok(Err(holder));
    }
    let close = (Verb::Revise(Revise::Close), conditions);
    let revision = revise(services, policy, close, by).await?;
    if let Some(holder) = holder(services, policy).await? {
        mark(services, policy, by).await?;
        return Ok(Err(holder));
    }
    Ok(Ok(unchanged(revision)))
}

/// A certificate that has a policy. It looks at all of them.
pub async fn holder(services: &Services, policy: &Name) -> Result<Option<CertificateId>, Refused> {
    let filter = Filter {
        policy: Some(policy.clone()),
        ..Filter::default()
    };
    let mut after = None;
    loop {
        let page = services.certificates.list(filter.clone(), after, 1);
        let page = page.await?;
        let found = page.certificates.first().map(|one| one.id);
        if found.is_some() || page.next.is_none() {
            return Ok(found);
        }
        after = page.next;
    }
}

/// The names of the policies that a device gets by a template, fit for its certificate. A document becomes a policy of the catalog
/// that is called by its hash: so devices with the same one share it.
pub async fn of_template(
    services: &Services,
    rights: impl IntoIterator<Item = Rights>,
    template: &str,
) -> Result<Vec<Name>, catalog::Refused> {
    let by = &format!("{TEMPLATE}{template}");
    let mut names = Vec::new();
    for one in rights {
        names.push(match one {
            Rights::Named(name) => name,
            Rights::Document(document) => written(services, document, by).await?,
        });
    }
    names.sort_unstable();
    names.dedup();
    for name in &names {
        let is_ready = || versions(services, name).is_some_and(|(_, versions)| versions.is_ready());
        // That one holds for all devices, whether somebody has written it or not.
        if name.as_str() != OF_DEVICES && !is_ready() {
            mark(services, name, by).await?;
        }
    }
    Ok(names)
}

/// The names that policies of a template have, or would have.
pub fn names(rights: &[Rights]) -> Vec<Name> {
    let names = rights.iter().filter_map(|one| match one {
        Rights::Named(name) => Some(name.clone()),
        Rights::Document(document) => Name::parse(&hash(document)).ok(),
    });
    let mut names: Vec<_> = names.collect();
    names.sort_unstable();
    names.dedup();
    names
}

fn hash(document: &str) -> String {
    hex::encode(digest(&SHA256, document.as_bytes()))
}

async fn written(
    services: &Services,
    document: String,
    by: &str,
) -> Result<Name, catalog::Refused> {
    let name = Name::parse(&hash(&document));
    let name = name.map_err(|error| catalog::Refused::Internal(error.to_string()))?;
    if versions(services, &name).is_none() {
        let mut written = 0;
        services.catalog.read(|catalog| {
            let all = catalog.list(Kind::Policy, None);
            written = all
                .filter(|(_, policy)| policy.changed_by.starts_with(TEMPLATE))
                .count();
        });
        if written >= WRITTEN_MAX {
            let what = "policies that templates wrote for devices".into();
            return Err(Rejected::Full { what, max: written }.into());
        }
        let make = (Verb::Create(document), Conditions::default());
        match revise(services, &name, make, by).await {
            // Another device was first.
            Ok(_) | Err(catalog::Refused::Rejected(Rejected::Exists(..))) => {},
            Err(refused) => return Err(refused),
        }
    }
    Ok(name)
}
