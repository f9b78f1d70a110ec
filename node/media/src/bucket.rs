//! S3-compatible storage: one object per file, accessed with presigned requests (Signature Version
//! 4).

mod large_objects;

use std::{fmt, io, os::unix::fs::FileExt as _, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::stream;
use http_body_util::{BodyExt as _, Empty, Full, StreamBody, combinators::UnsyncBoxBody};
use hyper::{Method, Request, StatusCode, body::Frame, header, http::request::Builder};
use metrics::counter;
use rustls::ClientConfig;
use rusty_s3::{Credentials, S3Action as _, UrlStyle};
use tokio::{
    task::spawn_blocking,
    time::{Instant, sleep},
};
use umbel_core::events::FileId;
use umbel_web::{ResponseLimits, WebClient, WebResponse};

pub use self::large_objects::MultipartUpload;
use crate::{MediaError, folder::hour_of, metrics::BUCKET_FAILURES};

/// Lifetime of a signature. Tolerates almost as much clock skew.
const SIGNATURE_TTL: Duration = Duration::from_mins(15);
/// Timeout of a request without a body.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// Minimum transfer rate, used to scale the timeout with the file size.
const BYTES_PER_SECOND_MIN: u64 = 256 << 10;
/// Size limit for the body of an error response.
const ERROR_BODY_BYTES_MAX: usize = 4 << 10;
const RETRY_PAUSES: [Duration; 3] = [
    Duration::from_millis(100),
    Duration::from_millis(400),
    Duration::from_millis(1600),
];
const CHUNK_BYTES: usize = 128 << 10;

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Address and credentials of a bucket.
#[derive(Clone)]
pub struct Bucket {
    s3: rusty_s3::Bucket,
    credentials: Credentials,
    prefix: String,
    tls: ClientConfig,
    allows_http: bool,
}

impl fmt::Debug for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Bucket").field(&self.s3.name()).finish()
    }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "s3://{}/{}", self.s3.name(), self.prefix)
    }
}

impl Bucket {
    /// Configures a bucket at an endpoint such as `https://s3.example.com`. Uses virtual-hosted
    /// URLs if `is_virtual_host`, otherwise path-style URLs.
    pub fn new(
        endpoint: &str,
        name: &str,
        region: &str,
        is_virtual_host: bool,
        access_key: &str,
        secret: &str,
        tls: ClientConfig,
    ) -> Result<Self, String> {
        let style = if is_virtual_host {
            UrlStyle::VirtualHost
        } else {
            UrlStyle::Path
        };
        let url = endpoint.parse().map_err(|_malformed| "not a valid URL")?;
        let bucket = rusty_s3::Bucket::new(url, style, name.to_owned(), region.to_owned());

        Ok(Self {
            s3: bucket.map_err(|error| error.to_string())?,
            credentials: Credentials::new(access_key, secret),
            prefix: String::new(),
            allows_http: endpoint.starts_with("http://"),
            tls,
        })
    }

    /// Sets the prefix of all object keys.
    #[must_use]
    pub fn with_prefix(self, prefix: &str) -> Self {
        let prefix = prefix.to_owned();
        Self { prefix, ..self }
    }
}

/// A client of a bucket. Keys are relative to its prefix.
pub struct Client {
    bucket: Bucket,
    http: WebClient<Body>,
    counts_failures: bool,
}

impl Client {
    pub fn new(bucket: Bucket) -> Self {
        let http = WebClient::streaming(bucket.tls.clone());
        let http = if bucket.allows_http {
            http.allowing_http()
        } else {
            http
        };
        Self {
            bucket,
            http,
            counts_failures: true,
        }
    }

    /// Keeps this client's failures out of the media metrics.
    #[must_use]
    pub const fn without_metrics(mut self) -> Self {
        self.counts_failures = false;
        self
    }

    fn error(&self, reason: String) -> MediaError {
        counter!(BUCKET_FAILURES).increment(self.counts_failures.into());
        MediaError::Store(reason)
    }

    fn full_key(&self, key: &str) -> String {
        format!("{}{key}", self.bucket.prefix)
    }

    /// Stores an object from memory.
    pub async fn put_bytes(&self, key: &str, bytes: Bytes) -> Result<(), MediaError> {
        let build_body = || {
            Full::new(bytes.clone())
                .map_err(|never| match never {})
                .boxed_unsync()
        };
        self.put_body(key, bytes.len() as u64, &build_body).await
    }

    /// Reads a whole object into memory.
    pub async fn get(&self, key: &str, bytes_max: usize) -> Result<Bytes, MediaError> {
        let bucket = &self.bucket;
        let key = self.full_key(key);
        let action = bucket.s3.get_object(Some(&bucket.credentials), &key);
        let url = action.sign(SIGNATURE_TTL);
        let build_request = || (request(Method::GET, url.as_str()), empty_body());
        let response = self
            .call(&build_request, response_limits(bytes_max))
            .await?;
        if response.is_truncated {
            return Err(self.error(format!("{key} exceeds {bytes_max} bytes")));
        }
        Ok(response.body)
    }

    pub(crate) async fn put(
        &self,
        id: FileId,
        file: std::fs::File,
        size: u64,
    ) -> Result<(), MediaError> {
        let file = Arc::new(file);
        self.put_body(&object_key(id), size, &|| file_body(Arc::clone(&file)))
            .await
    }

    async fn put_body(
        &self,
        key: &str,
        size: u64,
        build_body: &(dyn Fn() -> Body + Sync),
    ) -> Result<(), MediaError> {
        let bucket = &self.bucket;
        let key = self.full_key(key);
        let action = bucket.s3.put_object(Some(&bucket.credentials), &key);
        let limits = ResponseLimits {
            body_bytes_max: ERROR_BODY_BYTES_MAX,
            timeout: REQUEST_TIMEOUT + Duration::from_secs(size / BYTES_PER_SECOND_MIN),
        };

        let url = action.sign(SIGNATURE_TTL);
        let build_request = || {
            // S3 requires the content length in advance.
            let request = request(Method::PUT, url.as_str()).header(header::CONTENT_LENGTH, size);
            (request, build_body())
        };
        self.call(&build_request, limits).await.map(drop)
    }

    pub(crate) async fn read(
        &self,
        id: FileId,
        offset: u64,
        length: usize,
    ) -> Result<Bytes, MediaError> {
        if length == 0 {
            return Ok(Bytes::new());
        }

        let bucket = &self.bucket;
        let key = self.full_key(&object_key(id));
        let action = bucket.s3.get_object(Some(&bucket.credentials), &key);
        let range = format!("bytes={offset}-{}", offset + length as u64 - 1);
        let url = action.sign(SIGNATURE_TTL);
        let build_request = || {
            (
                request(Method::GET, url.as_str()).header(header::RANGE, &range),
                empty_body(),
            )
        };

        let response = self.call(&build_request, response_limits(length)).await?;
        if response.is_truncated || response.body.len() != length {
            return Err(
                self.error("the response does not match the requested byte range".to_owned())
            );
        }
        Ok(response.body)
    }

    /// Idempotent.
    pub async fn delete(&self, key: &str) -> Result<(), MediaError> {
        let bucket = &self.bucket;
        let key = self.full_key(key);
        let action = bucket.s3.delete_object(Some(&bucket.credentials), &key);
        let url = action.sign(SIGNATURE_TTL);
        let build_request = || (request(Method::DELETE, url.as_str()), empty_body());
        match self.call(&build_request, response_limits(0)).await {
            Ok(_) | Err(MediaError::Gone) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Sends a request, and retries after errors such as `InternalError` and `SlowDown`.
    async fn call(
        &self,
        build_request: &(dyn Fn() -> (Builder, Body) + Sync),
        limits: ResponseLimits,
    ) -> Result<WebResponse, MediaError> {
        let started_at = Instant::now();
        let mut retry_delays = RETRY_PAUSES.into_iter();
        let response = loop {
            let (request, body) = build_request();
            let request = request
                .body(body)
                .map_err(|error| self.error(error.to_string()))?;
            let response = self.http.call(request, limits).await;
            let is_final = response
                .as_ref()
                .is_ok_and(|response| !is_retryable(response));
            match retry_delays.next() {
                Some(delay) if !is_final && started_at.elapsed() < limits.timeout => {
                    sleep(delay).await;
                },
                Some(_) | None => break response,
            }
        };

        let response = response.map_err(|error| self.error(error.detail))?;
        if response.status.is_success() {
            return Ok(response);
        }

        let code = error_code(&response);
        if response.status == StatusCode::NOT_FOUND && code == "NoSuchKey" {
            return Err(MediaError::Gone);
        }
        Err(self.error(format!("it answers {} {code}", response.status.as_u16())))
    }
}

pub(crate) fn object_key(id: FileId) -> String {
    format!("{}/{id}", hour_of(id.at))
}

/// The `Code` of an S3 error. The rest of the body may repeat the signed request.
fn error_code(response: &WebResponse) -> String {
    let text = String::from_utf8_lossy(&response.body);
    let code = text.split_once("<Code>").map_or("", |(_, rest)| rest);
    code.chars()
        .take_while(char::is_ascii_alphanumeric)
        .collect()
}

/// S3 reports a stalled upload with status 400, and a concurrent operation with 409.
fn is_retryable(response: &WebResponse) -> bool {
    response.is_transient()
        || (response.status.is_client_error()
            && ["RequestTimeout", "OperationAborted"].contains(&error_code(response).as_str()))
}

fn request(method: Method, url: &str) -> Builder {
    Request::builder().method(method).uri(url)
}

/// Streams a file from its start. Reads by offset, because an abandoned attempt may still be reading.
fn file_body(file: Arc<std::fs::File>) -> Body {
    let chunks = stream::try_unfold((file, 0), async |(file, offset)| {
        let read = spawn_blocking(move || {
            let mut chunk = vec![0; CHUNK_BYTES];
            let read = file.read_at(&mut chunk, offset)?;
            chunk.truncate(read);
            let next = (file, offset + read as u64);
            io::Result::Ok((read > 0).then(|| (Frame::data(Bytes::from(chunk)), next)))
        });
        read.await?
    });
    StreamBody::new(chunks).boxed_unsync()
}

fn empty_body() -> Body {
    Empty::new().map_err(|never| match never {}).boxed_unsync()
}

fn response_limits(bytes: usize) -> ResponseLimits {
    ResponseLimits {
        body_bytes_max: bytes.max(ERROR_BODY_BYTES_MAX),
        timeout: REQUEST_TIMEOUT + Duration::from_secs(bytes as u64 / BYTES_PER_SECOND_MIN),
    }
}

#[cfg(test)]
mod tests {
    use std::{
        io::{BufRead as _, BufReader, Read as _, Write as _},
        net::TcpListener,
        thread::{self, JoinHandle},
    };

    use umbel_core::time::Timestamp;

    use super::*;

    /// A store that gives these responses in order. Its thread returns the bodies of the requests.
    fn store(responses: Vec<(u16, &'static str)>) -> (Client, JoinHandle<Vec<Vec<u8>>>) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        let respond = move |(status, text): (u16, &str)| {
            let mut stream = BufReader::new(listener.accept().unwrap().0);
            let lines = stream
                .by_ref()
                .lines()
                .map(|line| line.unwrap().to_lowercase());
            let head: Vec<_> = lines.take_while(|line| !line.is_empty()).collect();
            let head_contains = |text: &str| head.iter().any(|line| line.contains(text));
            assert!(!head_contains("partnumber=") || head_contains("content-md5: "));
            let length = head
                .iter()
                .find_map(|line| line.strip_prefix("content-length: "));
            let mut body = vec![0; length.map_or(0, |length| length.parse().unwrap())];
            stream.read_exact(&mut body).unwrap();
            let response = format!(
                "HTTP/1.1 {status} X\r\nconnection: close\r\netag: e\r\ncontent-length: {}\r\n\r\n{text}",
                text.len()
            );
            stream.get_mut().write_all(response.as_bytes()).unwrap();
            body
        };
        let server = thread::spawn(move || responses.into_iter().map(respond).collect());
        let tls = umbel_web::client_config(None, None).unwrap();
        let bucket = Bucket::new(&endpoint, "media", "local", false, "key", "secret", tls);
        (Client::new(bucket.unwrap()), server)
    }

    #[tokio::test]
    async fn a_multipart_upload_fails_if_its_last_response_holds_an_error() {
        let (client, server) = store(vec![
            (200, "<UploadId>1</UploadId>"),
            (200, ""),
            (200, ""),
            (200, "<Error><Code>InternalError</Code></Error>"),
        ]);
        let mut upload = client.begin_upload("backup").await.unwrap();
        upload.write(&vec![0; (8 << 20) + 1]).await.unwrap();
        let error = upload.complete().await.unwrap_err().to_string();
        assert!(error.contains("InternalError"), "{error}");
        let bodies = server.join().unwrap();
        assert_eq!([bodies[1].len(), bodies[2].len()], [8 << 20, 1]);
    }

    #[tokio::test]
    async fn a_listing_reads_all_pages() {
        let (client, _server) = store(vec![
            (
                200,
                "<Key>a-1</Key><NextContinuationToken>t</NextContinuationToken>",
            ),
            (200, "<KeyCount>1</KeyCount><Key>a-2</Key>"),
        ]);
        assert_eq!(client.list("a-").await.unwrap(), ["a-1", "a-2"]);
    }

    #[tokio::test]
    async fn an_upload_and_a_download_are_retried_after_a_transient_error() {
        let (client, server) = store(vec![
            (503, "<Code>SlowDown</Code>"),
            (400, "<Code>RequestTimeout</Code>"),
            (200, ""),
            (500, "<Code>InternalError</Code>"),
            (206, "clip"),
            (404, "<Code>NoSuchKey</Code>"),
        ]);
        let id = FileId {
            at: Timestamp::from_millis(5),
            nonce: 1,
        };
        let mut file = tempfile::tempfile().unwrap();
        file.write_all(b"clip").unwrap();
        client.put(id, file, 4).await.unwrap();
        assert_eq!(client.read(id, 0, 4).await.unwrap(), "clip");
        assert!(matches!(client.read(id, 0, 4).await, Err(MediaError::Gone)));
        assert_eq!(
            server.join().unwrap()[..3],
            [b"clip".to_vec(), b"clip".to_vec(), b"clip".to_vec()]
        );
    }
}
