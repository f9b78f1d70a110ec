//! Certificates of servers that are renewed by themselves, if an authority of the catalog made them.
//!
//! A file that the configuration names is its operator's, and the node may not be allowed to write it. So the certificate that
//! follows lies in the data folder. It is for the same key, and is shown in place of the one that it follows, as long as the
//! file has that one.

use std::{
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use umbel_actors::tasks::{Next, Task, TaskHandle};
use umbel_pki::{Period, PkiError, certificate_id, load_certificates, shown, write_certificate};
use umbel_services::certificates::Signers;

use crate::{cautions, compose::TlsListeners, config::Config};

/// Folder below the data folder.
const FOLDER: &str = "certificates";
/// How often it is looked whether one is due.
const LOOK_EVERY: Duration = Duration::from_hours(1);

/// The chain that a server shows whose configuration names this file.
pub(crate) fn chain(data: &Path, file: &Path) -> Result<Vec<CertificateDer<'static>>, PkiError> {
    let mut chain = load_certificates(file)?;
    if let Some(leaf) = chain.first_mut()
        && let Ok(next) = load_certificates(&next_of(data, leaf))
        && let Some(next) = next.into_iter().next()
    {
        *leaf = next;
    }
    Ok(chain)
}

/// Where the certificate lies that follows one.
fn next_of(data: &Path, certificate: &CertificateDer<'_>) -> PathBuf {
    let id = certificate_id(certificate);
    data.join(FOLDER).join(format!("{id}.pem"))
}

/// Renews certificates when two thirds of their life are over, from now on. `heard` changes with the catalog: whoever can sign
/// may come late.
pub(crate) fn start(
    signers: &Arc<Signers>,
    listeners: TlsListeners,
    heard: watch::Receiver<u64>,
) -> TaskHandle {
    let task = Task::new("server_certificate_renewal")
        .every(LOOK_EVERY)
        .on(heard);
    task.spawn((Arc::clone(signers), listeners), |(signers, listeners)| {
        let (signers, listeners) = (Arc::clone(signers), listeners.clone());
        Box::pin(async move {
            tokio::task::spawn_blocking(move || look(&signers, &listeners)).await?;
            Ok(Next::Scheduled)
        })
    })
}

/// Looks at every certificate that the configuration names.
fn look(signers: &Signers, listeners: &TlsListeners) {
    let config = listeners.config();
    let mut renewed = Vec::new();
    for file in files(&config) {
        let place = file.display().to_string();
        match renew(&config.node.data_dir, file, signers) {
            Ok(None) => cautions::not_renewed(&place, None),
            Ok(Some(certificate)) => renewed.push((place, certificate)),
            Err(why) => {
                tracing::warn!(place, why, "cannot renew the server certificate yet");
                cautions::not_renewed(&place, Some(why));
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
    for (place, certificate) in renewed {
        tracing::info!(place, "server certificate renewed");
        cautions::renewed("server", &certificate);
        cautions::not_renewed(&place, None);
    }
}

/// The files of certificates, each once.
fn files(config: &Config) -> Vec<&Path> {
    let of_all = config.tls.as_ref().map(|tls| tls.certificate.as_path());
    let of_api = config.api.as_ref();
    let of_api = of_api.map(|api| api.pair.certificate.as_path());
    let of_api = of_api.filter(|own| Some(*own) != of_all);
    of_all.into_iter().chain(of_api).collect()
}

/// Renews the certificate of a file, if it is due and made here.
fn renew(
    data: &Path,
    file: &Path,
    signers: &Signers,
) -> Result<Option<CertificateDer<'static>>, String> {
    let told = |error: PkiError| error.to_string();
    let named = load_certificates(file).map_err(told)?;
    let used = chain(data, file).map_err(told)?;
    let (Some(named), Some(used)) = (named.first(), used.first()) else {
        return Ok(None);
    };
    let period = Period::of(used).map_err(|error| error.to_string())?;
    if signers.now() < period.renewal_due() {
        return Ok(None);
    }
    // Whoever made it renews it.
    let Some(signed) = signers.renew_server(used) else {
        return Ok(None);
    };
    let signed = signed.map_err(|error| error.to_string())?;
    let next = Period::of(&signed.der).map_err(|error| error.to_string())?;
    if next.not_after <= period.not_after {
        let end = shown(next.not_after);
        return Err(format!(
            "its CA also expires at {end}: use `umbel ca server` to issue one from another CA"
        ));
    }
    write_certificate(&next_of(data, named), &signed.pem).map_err(told)?;
    Ok(Some(signed.der))
}
