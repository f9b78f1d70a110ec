//! Automatic renewal of server certificates that a CA in the catalog issued.
//!
//! The configured file belongs to the operator and may be read-only, so the renewed certificate is
//! stored in the data directory. It has the same key, and replaces the original for as long as the
//! file contains that original.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use umbel_actors::tasks::{Next, Task, TaskHandle};
use umbel_pki::{
    PkiError, ValidityPeriod, certificate_id, format_unix_time, load_certificates,
    write_certificate,
};
use umbel_services::certificates::Signers;

use crate::{compose::TlsListeners, config::Config, warnings};

/// Folder below the data folder.
const FOLDER: &str = "certificates";
const CHECK_INTERVAL: Duration = Duration::from_hours(1);

/// Loads the chain from `file`, with the renewed leaf if there is one.
pub(crate) fn chain(
    data_dir: &Path,
    file: &Path,
) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let mut chain = load_certificates(file)?;
    if let Some(server_certificate) = chain.first_mut()
        && let Ok(renewed) = load_certificates(&renewal_path(data_dir, server_certificate))
        && let Some(renewed) = renewed.into_iter().next()
    {
        *server_certificate = renewed;
    }
    Ok(chain)
}

/// Returns the path of a certificate's renewal.
fn renewal_path(data_dir: &Path, certificate: &CertificateDer<'_>) -> PathBuf {
    let id = certificate_id(certificate);
    data_dir.join(FOLDER).join(format!("{id}.pem"))
}

/// Starts the task that renews certificates after two thirds of their lifetime. `catalog_changes`
/// signals catalog changes, because the signing CA may appear later.
pub(crate) fn start(
    signers: &Arc<Signers>,
    listeners: TlsListeners,
    catalog_changes: watch::Receiver<u64>,
) -> TaskHandle {
    let task = Task::new("server_certificate_renewal")
        .every(CHECK_INTERVAL)
        .on(catalog_changes);
    task.spawn((Arc::clone(signers), listeners), |(signers, listeners)| {
        let signers = Arc::clone(signers);
        let listeners = listeners.clone();
        Box::pin(async move {
            tokio::task::spawn_blocking(move || renew_due(&signers, &listeners)).await?;
            Ok(Next::Scheduled)
        })
    })
}

/// Renews all configured certificates that are due.
fn renew_due(signers: &Signers, listeners: &TlsListeners) {
    let config = listeners.config();
    let mut renewed = Vec::new();
    for file in server_certificate_files(&config) {
        let location = file.display().to_string();
        match renew(&config.node.data_dir, file, signers) {
            Ok(None) => warnings::set_renewal_error(&location, None),
            Ok(Some(certificate)) => renewed.push((location, certificate)),
            Err(reason) => {
                tracing::warn!(
                    place = location,
                    why = reason,
                    "cannot renew the server certificate yet"
                );
                warnings::set_renewal_error(&location, Some(reason));
            },
        }
    }

    if renewed.is_empty() {
        return;
    }
    if let Err(error) = listeners.reload(&config) {
        tracing::warn!(%error, "cannot load the renewed certificates: they take effect at the next reload");
        return;
    }

    for (location, certificate) in renewed {
        tracing::info!(place = location, "server certificate renewed");
        warnings::record_renewal("server", &certificate);
        warnings::set_renewal_error(&location, None);
    }
}

/// Returns the distinct certificate files.
fn server_certificate_files(config: &Config) -> Vec<&Path> {
    let shared_file = config.tls.as_ref().map(|tls| tls.certificate.as_path());
    let api_file = config.api.as_ref();
    let api_file = api_file.map(|api| api.certificate_files.certificate.as_path());
    let api_file = api_file.filter(|path| Some(*path) != shared_file);
    shared_file.into_iter().chain(api_file).collect()
}

/// Renews a file's certificate if it is due and its CA is in the catalog.
fn renew(
    data_dir: &Path,
    file: &Path,
    signers: &Signers,
) -> Result<Option<CertificateDer<'static>>, String> {
    let to_message = |error: PkiError| error.to_string();
    let configured = load_certificates(file).map_err(to_message)?;
    let active = chain(data_dir, file).map_err(to_message)?;
    let (Some(configured), Some(active)) = (configured.first(), active.first()) else {
        return Ok(None);
    };

    let period = ValidityPeriod::from_certificate(active).map_err(|error| error.to_string())?;
    if signers.now() < period.renewal_due() {
        return Ok(None);
    }

    // Only the issuing CA can renew it.
    let Some(signed) = signers.renew_server(active) else {
        return Ok(None);
    };
    let signed = signed.map_err(|error| error.to_string())?;
    let new_period =
        ValidityPeriod::from_certificate(&signed.der).map_err(|error| error.to_string())?;
    if new_period.not_after <= period.not_after {
        let expires_at = format_unix_time(new_period.not_after);
        return Err(format!(
            "its CA also expires at {expires_at}: use `umbel ca server` to issue one from another CA"
        ));
    }

    write_certificate(&renewal_path(data_dir, configured), &signed.pem).map_err(to_message)?;
    Ok(Some(signed.der))
}
