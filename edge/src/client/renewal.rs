//! Renews the certificate, based on the server's time.
//!
//! The key does not change. The new certificate is stored next to the old one until it has worked. The server deactivates the old
//! certificate as soon as it sees the new one, so the client always tries the new one first and never discards it after a
//! failure.

use std::time::{Duration, Instant};

use super::{jobs, shared::Shared};
use crate::{
    Error, Identity, Result,
    backoff::Backoff,
    certificate::{self, Chain},
    clock,
    error::line,
    files,
    folder::{self, RenewalDoor},
    key::Key,
    provision::{Grant, claim::Claim, est, register},
};

/// Interval between certificate checks. Also the minimum time between renewals if each new certificate is due immediately.
const LOOK_EVERY: Duration = Duration::from_hours(1);
const RETRY_FIRST: Duration = Duration::from_secs(10);

pub(super) fn run(shared: &Shared) {
    let mut backoff = Backoff::new(RETRY_FIRST, LOOK_EVERY);
    let mut noted = 0;
    loop {
        if shared.access.broker.is_some() && shared.link_within(Duration::MAX).is_err() {
            return;
        }
        let goes_on = match look(shared, &mut noted) {
            Ok(rest) => {
                backoff.reset();
                shared.rest(rest)
            },
            Err(_) if !shared.rest(Duration::ZERO) => false,
            Err(error) => {
                tracing::warn!(%error, "cannot renew the certificate");
                shared.note(|live| live.renewal_error = Some(line(&error.to_string())));
                shared.rest(backoff.rest(error.retry_after()))
            },
        };
        if !goes_on {
            return;
        }
    }
}

/// Renews the certificate if it is due, and returns the delay until the next check.
fn look(shared: &Shared, noted: &mut i64) -> Result<Duration> {
    let access = &shared.access;
    if access.own_key().is_none() {
        return Ok(Duration::MAX);
    }
    if access.broker.is_none() {
        // A renewal that the application asks for meanwhile adopts its own.
        let _alone = shared.renewing.lock();
        if let Some(next) = next(shared).filter(|next| try_over_https(shared, Some(next)).is_ok()) {
            adopt(shared, &next)?;
        }
    }
    if let Ok(link) = shared.link() {
        jobs::ask_time(shared, &link);
    }
    if access.server.is_some() && !access.clock.is_fresh() {
        try_over_https(shared, access.chain()?.as_ref())?;
    }
    let now = access.clock.now();
    if access.clock.is_fresh()
        && (now - *noted).abs() > clock::DAY
        && files::write_json(&shared.folder.file(folder::CLOCK), &now).is_ok()
    {
        *noted = now;
    }
    let due = access.chain()?.map_or(i64::MAX, |chain| chain.renew_at());
    if now < due {
        return Ok(clock::duration(due - now).min(LOOK_EVERY));
    }
    renew(shared).map(|_| LOOK_EVERY)
}

pub(super) fn renew(shared: &Shared) -> Result<Identity> {
    let foreign = || {
        Error::invalid(
            "the certificate",
            "only the certificate in the device's folder can be renewed",
        )
    };
    let key = shared.access.own_key().ok_or_else(foreign)?;
    let _alone = shared.renewing.lock();
    let grant = ask(shared, key)?;
    if !shared.rest(Duration::ZERO) {
        return Err(Error::timeout("a renewal before the client stopped"));
    }
    shared.folder.reserve().spend(|| store(shared, &grant))?;
    shared.note(|live| live.renewal_error = None);
    if shared.access.broker.is_some() {
        try_over_mqtt(shared, &grant.chain)?;
    } else {
        try_over_https(shared, Some(&grant.chain))?;
        adopt(shared, &grant.chain)?;
    }
    Ok(grant.chain.identity(&shared.access.device))
}

/// Returns the renewed certificate that has not been used successfully yet.
pub(super) fn next(shared: &Shared) -> Option<Chain> {
    let key = shared.access.own_key()?;
    let chain = Chain::read(&shared.folder.file(folder::NEXT_CERTIFICATE)).ok();
    chain.filter(|chain| key.fits(chain))
}

/// Replaces the certificate with the renewed one, after that has worked.
pub(super) fn adopt(shared: &Shared, chain: &Chain) -> Result<()> {
    let file = |name| shared.folder.file(name);
    files::rename(&file(folder::NEXT_CERTIFICATE), &file(folder::CERTIFICATE))?;
    let until = clock::rfc3339(chain.not_after);
    tracing::info!(until, "certificate renewed");
    shared.note(|live| live.renewal_error = None);
    Ok(())
}

fn ask(shared: &Shared, key: &Key) -> Result<Grant> {
    let access = &shared.access;
    match &access.home.broker_door {
        Some(RenewalDoor::Est) => est::ask(&access.http()?, est::RENEW, &access.device, key),
        Some(RenewalDoor::Claim {
            template,
            parameters,
        }) if access.server.is_none() => {
            let (link, device) = (&*shared.link()?, Some(access.device.as_str()));
            Claim {
                link,
                template,
                parameters,
                device,
                key,
            }
            .renew()
        },
        Some(RenewalDoor::Claim { .. }) | None => register::ask(
            &access.http()?,
            &access.device,
            key,
            &serde_json::Value::Null,
        ),
    }
}

fn store(shared: &Shared, grant: &Grant) -> Result<()> {
    // The server's next certificate may be of an authority that is new. Its present one may be of one that it does not name.
    let file = shared.folder.file(folder::AUTHORITIES);
    let known = certificate::read(&file).unwrap_or_default();
    if grant.authorities.iter().any(|one| !known.contains(one)) {
        certificate::write(&file, &[grant.authorities.clone(), known].concat())?;
    }
    certificate::write(
        &shared.folder.file(folder::NEXT_CERTIFICATE),
        &grant.chain.all,
    )
}

/// Forces a reconnect, which tries the new certificate first.
fn try_over_mqtt(shared: &Shared, chain: &Chain) -> Result<()> {
    let (link, before) = shared.state.update(|state| {
        state.is_redial_wanted = true;
        (state.dialed.take(), state.connects)
    });
    if let Some(link) = link {
        link.close();
    }
    let (began, patience) = (Instant::now(), shared.settings.timeout * 2);
    shared.rest_until(patience, |state| state.connects > before);
    if shared.access.chain()?.as_ref() == Some(chain) {
        return Ok(());
    }
    let why = shared.state.with(|state| state.live.renewal_error.clone());
    Err(match why.filter(|_| began.elapsed() < patience) {
        Some(reason) => Error::Protocol { reason },
        None => Error::timeout("a connection with the new certificate"),
    })
}

/// Checks that the server accepts a certificate. The response also provides the server's time.
fn try_over_https(shared: &Shared, chain: Option<&Chain>) -> Result<()> {
    let path = format!("/api/v1/devices/{}", shared.access.device);
    let answer = shared.access.http_with(chain)?.send("GET", &path, None)?;
    if answer.status != 404 {
        answer.success()?;
    }
    Ok(())
}
