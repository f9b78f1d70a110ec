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
    error::sanitize_line,
    files,
    folder::{self, RenewalMethod},
    key::Key,
    provision::{Grant, claim::Claim, est, register},
};

/// Interval between certificate checks. Also the minimum time between renewals if each new certificate is due immediately.
const CHECK_INTERVAL: Duration = Duration::from_hours(1);
const RETRY_DELAY_INITIAL: Duration = Duration::from_secs(10);

pub(super) fn run(shared: &Shared) {
    let mut backoff = Backoff::new(RETRY_DELAY_INITIAL, CHECK_INTERVAL);
    let mut clock_saved_at = 0;
    loop {
        if shared.access.broker.is_some() && shared.wait_for_connection(Duration::MAX).is_err() {
            return;
        }

        let is_running = match renew_if_due(shared, &mut clock_saved_at) {
            Ok(delay) => {
                backoff.reset();
                shared.sleep(delay)
            },
            Err(_) if !shared.sleep(Duration::ZERO) => false,
            Err(error) => {
                tracing::warn!(%error, "cannot renew the certificate");
                shared.update_status(|status| {
                    status.renewal_error = Some(sanitize_line(&error.to_string()));
                });
                shared.sleep(backoff.next_delay(error.retry_after()))
            },
        };
        if !is_running {
            return;
        }
    }
}

/// Renews the certificate if it is due, and returns the delay until the next check.
fn renew_if_due(shared: &Shared, clock_saved_at: &mut i64) -> Result<Duration> {
    let access = &shared.access;
    if access.own_key().is_none() {
        return Ok(Duration::MAX);
    }

    if access.broker.is_none() {
        // A concurrent renewal by the application installs its own certificate.
        let _guard = shared.renewal_lock.lock();
        if let Some(renewed_chain) = pending_certificate(shared)
            .filter(|renewed_chain| try_over_https(shared, Some(renewed_chain)).is_ok())
        {
            install_certificate(shared, &renewed_chain)?;
        }
    }

    if let Ok(connection) = shared.link() {
        jobs::fetch_server_time(shared, &connection);
    }
    if access.server.is_some() && !access.clock.is_fresh() {
        try_over_https(shared, access.chain()?.as_ref())?;
    }
    let now = access.clock.now();
    if access.clock.is_fresh()
        && (now - *clock_saved_at).abs() > clock::DAY
        && files::write_json(&shared.folder.file(folder::CLOCK), &now).is_ok()
    {
        *clock_saved_at = now;
    }

    let renew_at = access.chain()?.map_or(i64::MAX, |chain| chain.renew_at());
    if now < renew_at {
        return Ok(clock::duration(renew_at - now).min(CHECK_INTERVAL));
    }
    renew(shared).map(|_| CHECK_INTERVAL)
}

pub(super) fn renew(shared: &Shared) -> Result<Identity> {
    let not_renewable = || {
        Error::invalid(
            "the certificate",
            "only the certificate in the device's folder can be renewed",
        )
    };
    let key = shared.access.own_key().ok_or_else(not_renewable)?;

    let _guard = shared.renewal_lock.lock();
    let grant = request_certificate(shared, key)?;
    if !shared.sleep(Duration::ZERO) {
        return Err(Error::timeout("a renewal before the client stopped"));
    }

    shared
        .folder
        .reserve()
        .retry_on_disk_full(|| store(shared, &grant))?;
    shared.update_status(|status| status.renewal_error = None);

    if shared.access.broker.is_some() {
        try_over_mqtt(shared, &grant.chain)?;
    } else {
        try_over_https(shared, Some(&grant.chain))?;
        install_certificate(shared, &grant.chain)?;
    }
    Ok(grant.chain.identity(&shared.access.device))
}

/// Returns the renewed certificate that has not been used successfully yet.
pub(super) fn pending_certificate(shared: &Shared) -> Option<Chain> {
    let key = shared.access.own_key()?;
    let chain = Chain::read(&shared.folder.file(folder::NEXT_CERTIFICATE)).ok();
    chain.filter(|chain| key.matches(chain))
}

/// Replaces the certificate with the renewed one, after that has worked.
pub(super) fn install_certificate(shared: &Shared, chain: &Chain) -> Result<()> {
    let path_of = |name| shared.folder.file(name);
    files::rename(
        &path_of(folder::NEXT_CERTIFICATE),
        &path_of(folder::CERTIFICATE),
    )?;
    let expires_at = clock::rfc3339(chain.not_after);
    tracing::info!(until = expires_at, "certificate renewed");
    shared.update_status(|status| status.renewal_error = None);
    Ok(())
}

fn request_certificate(shared: &Shared, key: &Key) -> Result<Grant> {
    let access = &shared.access;

    match &access.settings.broker_door {
        Some(RenewalMethod::Est) => {
            est::request_certificate(&access.http()?, est::RENEW, &access.device, key)
        },
        Some(RenewalMethod::Claim {
            template,
            parameters,
        }) if access.server.is_none() => {
            let connection = &*shared.link()?;
            let device = Some(access.device.as_str());
            Claim {
                connection,
                template,
                parameters,
                device,
                key,
            }
            .renew()
        },
        Some(RenewalMethod::Claim { .. }) | None => register::request_certificate(
            &access.http()?,
            &access.device,
            key,
            &serde_json::Value::Null,
        ),
    }
}

fn store(shared: &Shared, grant: &Grant) -> Result<()> {
    // Merge the CAs: the server's next certificate may come from a new CA, and its current one from
    // a CA that the response omits.
    let ca_path = shared.folder.file(folder::CA_CHAIN);
    let trusted_cas = certificate::read(&ca_path).unwrap_or_default();
    if grant.cas.iter().any(|ca| !trusted_cas.contains(ca)) {
        certificate::write(&ca_path, &[grant.cas.clone(), trusted_cas].concat())?;
    }
    certificate::write(
        &shared.folder.file(folder::NEXT_CERTIFICATE),
        &grant.chain.certificates,
    )
}

/// Forces a reconnect, which tries the new certificate first.
fn try_over_mqtt(shared: &Shared, chain: &Chain) -> Result<()> {
    let (connection, connects_before) = shared.state.update(|state| {
        state.should_reconnect = true;
        (state.connection.take(), state.connects)
    });
    if let Some(connection) = connection {
        connection.close();
    }

    let started_at = Instant::now();
    let timeout = shared.settings.timeout * 2;
    shared.wait_until(timeout, |state| state.connects > connects_before);
    if shared.access.chain()?.as_ref() == Some(chain) {
        return Ok(());
    }

    let error = shared
        .state
        .with(|state| state.status.renewal_error.clone());
    Err(match error.filter(|_| started_at.elapsed() < timeout) {
        Some(reason) => Error::Protocol { reason },
        None => Error::timeout("a connection with the new certificate"),
    })
}

/// Checks that the server accepts a certificate. The response also provides the server's time.
fn try_over_https(shared: &Shared, chain: Option<&Chain>) -> Result<()> {
    let path = format!("/api/v1/devices/{}", shared.access.device);
    let response = shared.access.http_with(chain)?.send("GET", &path, None)?;
    if response.status != 404 {
        response.error_for_status()?;
    }
    Ok(())
}
