//! RPC client from a site to the cloud. It tries the last working URL first and fails over to the
//! others.

use std::{
    sync::atomic::{AtomicUsize, Ordering},
    time::Duration,
};

use http_body_util::Full;
use hyper::{Request, StatusCode, body::Bytes, header};
use umbel_web::{ResponseLimits, WebClient};

use super::{
    metrics,
    model::{JOBS_HEADER, LinkError, exchange_path},
    wire::{self, CloudResponse, SiteRequest},
};

/// The largest reply is a manifest, and the API times out after 30 seconds.
const RESPONSE_LIMITS: ResponseLimits = ResponseLimits {
    body_bytes_max: 8 << 20,
    timeout: Duration::from_secs(45),
};

pub(super) struct Dialer {
    web_client: WebClient,
    site: String,
    urls: Vec<String>,
    secret: String,
    /// Number of failovers, which selects the first URL to try.
    failovers: AtomicUsize,
}

impl Dialer {
    pub(super) fn new(
        site: &str,
        urls: &[String],
        ca: Option<&str>,
        secret: String,
    ) -> Result<Self, LinkError> {
        Ok(Self {
            web_client: WebClient::with_ca(ca).map_err(LinkError::Conflict)?,
            site: site.to_owned(),
            urls: urls.to_vec(),
            secret,
            failovers: AtomicUsize::new(0),
        })
    }

    pub(super) fn site(&self) -> &str {
        &self.site
    }

    pub(super) async fn call(&self, request: &SiteRequest) -> Result<CloudResponse, LinkError> {
        let body = Bytes::from(wire::encode(request)?);
        let mut last_error = String::new();
        let first_url_index = self.failovers.load(Ordering::Relaxed) % self.urls.len().max(1);
        for url in self
            .urls
            .iter()
            .cycle()
            .skip(first_url_index)
            .take(self.urls.len())
        {
            match Box::pin(self.post(url, body.clone())).await {
                Ok(response) => return wire::decode(&response),
                Err(error) => last_error = format!("{url}: {error}"),
            }
            self.failovers.fetch_add(1, Ordering::Relaxed);
        }
        Err(LinkError::Conflict(last_error))
    }

    async fn post(&self, url: &str, body: Bytes) -> Result<Bytes, String> {
        let sent_bytes = body.len();
        let request = Request::post(format!("{url}{}", exchange_path(&self.site)))
            .header(header::AUTHORIZATION, format!("Bearer {}", self.secret))
            .header(header::CONTENT_TYPE, "application/octet-stream")
            .header(JOBS_HEADER, "1")
            .body(Full::new(body));
        let (status, response) = self
            .web_client
            .fetch(request.map_err(|error| error.to_string())?, RESPONSE_LIMITS)
            .await?;
        metrics::count_bytes(&self.site, sent_bytes, response.len());
        if status == StatusCode::OK {
            return Ok(response);
        }

        let problem: serde_json::Value = serde_json::from_slice(&response).unwrap_or_default();
        let detail = ["detail", "title"]
            .into_iter()
            .find_map(|field| problem.get(field)?.as_str());
        Err(match detail {
            Some(detail) if status != StatusCode::NOT_FOUND => {
                format!("{detail} ({})", status.as_u16())
            },
            Some(_) | None => {
                format!("{status}; is this the API of an Umbel of release 0.2 or later?")
            },
        })
    }
}
