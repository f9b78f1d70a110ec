//! `umbel-loadtest enrol`: measures the provisioning throughput of a node.
//!
//! Like a real device, each one uses its own connection, a shared bootstrap certificate, and a CSR
//! for a P-256 key.

use std::{
    net::SocketAddr,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context as _, Result, ensure};
use clap::Args;
use rcgen::{CertificateParams, KeyPair, PKCS_ECDSA_P256_SHA256};
use rustls::{ClientConfig, client::Resumption, pki_types::ServerName};
use serde::Serialize;
use serde_json::json;
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
    task::JoinSet,
    time::{sleep, timeout},
};
use tokio_rustls::TlsConnector;
use umbel_testbed::{Launcher, Process, usage};

use crate::{cluster::WorkDir, programs::sibling_program, tls::client_config};

/// Timeout for one certificate, and for a new node to load its trusted CAs.
const ENROLL_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_DELAY: Duration = Duration::from_millis(100);
/// Buffer size for one response: two certificates in base64.
const RESPONSE_BYTES: usize = 8 << 10;

/// `umbel-loadtest enrol`
#[derive(Args)]
pub(crate) struct EnrolArgs {
    /// Number of devices.
    #[arg(long, default_value_t = 10_000)]
    devices: usize,
    /// Number of devices that enroll concurrently.
    #[arg(long, default_value_t = 64)]
    at_once: usize,
    /// Path of the umbel binary. Default: next to this program.
    #[arg(long)]
    umbel: Option<PathBuf>,
    /// Directory for the node's data and logs. Default: a temporary directory.
    #[arg(long)]
    folder: Option<PathBuf>,
    /// Write the result to this file as JSON.
    #[arg(long, value_name = "FILE")]
    json: Option<PathBuf>,
}

#[derive(Serialize)]
struct EnrollmentReport {
    devices: usize,
    #[serde(rename = "at_once")]
    concurrency: usize,
    #[serde(rename = "a_second")]
    per_second: f64,
    p50_ms: f64,
    p99_ms: f64,
    #[serde(rename = "cpu_ms_each")]
    cpu_ms_per_device: f64,
}

/// The provisioning endpoint, with the TLS credentials and the CSR.
struct EnrollmentClient {
    address: SocketAddr,
    tls: Arc<ClientConfig>,
    csr: String,
}

/// Measures and prints one line.
pub(crate) async fn run(args: EnrolArgs) -> Result<()> {
    let folder = WorkDir::at(args.folder.as_deref())?;
    let program = sibling_program("umbel", args.umbel.as_deref())?;
    let (node, client) = start(&program, &folder.subdir("enrol")?)?;
    let client = Arc::new(client);

    // An imported CA takes effect after a short delay.
    let started_at = Instant::now();
    while let Err(error) = client.enrol("first").await {
        ensure!(started_at.elapsed() < ENROLL_TIMEOUT, "{error:#}");
        sleep(RETRY_DELAY).await;
    }

    let usage_before = usage(node.id())?;
    let started_at = Instant::now();
    let mut latencies = enroll_all(&client, args.devices, args.at_once).await?;
    let seconds = started_at.elapsed().as_secs_f64();
    let usage_after = usage(node.id())?;

    latencies.sort_unstable();
    let percentile = |percent: usize| {
        let latency = latencies.get(latencies.len() * percent / 100);
        latency
            .or_else(|| latencies.last())
            .map_or(0.0, milliseconds)
    };
    let count = latencies.len();
    let cpu = usage_after.cpu.saturating_sub(usage_before.cpu);
    let report = EnrollmentReport {
        devices: count,
        concurrency: args.at_once,
        per_second: count as f64 / seconds,
        p50_ms: percentile(50),
        p99_ms: percentile(99),
        cpu_ms_per_device: milliseconds(&cpu) / count.max(1) as f64,
    };

    println!(
        "{count} devices, {} at a time: {:.0} enrolments/s, p50 {:.1} ms, p99 {:.1} ms, {:.2} ms of CPU each",
        args.at_once, report.per_second, report.p50_ms, report.p99_ms, report.cpu_ms_per_device
    );
    if let Some(path) = &args.json {
        std::fs::write(path, serde_json::to_vec_pretty(&report)?)
            .with_context(|| path.display().to_string())?;
    }
    Ok(())
}

fn milliseconds(duration: &Duration) -> f64 {
    duration.as_secs_f64() * 1000.0
}

/// Starts a node that provisions clients with a factory bootstrap certificate.
fn start(program: &Path, folder: &Path) -> Result<(Process, EnrollmentClient)> {
    let path = |name: &str| folder.join(name).display().to_string();
    let folders = [path("ca"), path("factory")];
    let [ca_dir, factory_dir] = folders.each_ref().map(String::as_str);
    // Lift the rate limit: it applies per caller, and all requests use one certificate.
    let config = format!(
        "[node]\ndata_dir = \"{}\"\n[http]\nbind = \"127.0.0.1:0\"\n\
         [tls]\nca = \"{ca_dir}/ca.pem\"\ncertificate = \"{ca_dir}/server.pem\"\nkey = \"{ca_dir}/server.key\"\n\
         [api]\nbind = \"127.0.0.1:0\"\nrequests_per_minute = {}\n\
         [[listener]]\nname = \"mqtts\"\nkind = \"tls\"\nbind = \"127.0.0.1:0\"\nidentity = \"certificate\"\n",
        path("data"),
        u32::MAX
    );
    let launcher = Launcher::new(program, folder, &config)?;

    let run_ca_command = |arguments: &[&str]| -> Result<()> {
        let output = launcher.run(&[&["ca", "--dir"][..], arguments].concat())?;
        let stderr = output.error.trim();
        ensure!(output.code == Some(0), "umbel ca {arguments:?}: {stderr}");
        Ok(())
    };
    run_ca_command(&[ca_dir, "init"])?;
    run_ca_command(&[ca_dir, "server", "localhost", "127.0.0.1"])?;
    run_ca_command(&[factory_dir, "init", "--name", "Factory"])?;
    run_ca_command(&[factory_dir, "issue", "batch", "--out", factory_dir])?;

    let node = launcher.start()?;
    let server = format!("http://{}", node.at("http")?);
    run_ca_command(&[
        factory_dir,
        "import",
        "factory",
        "--bootstrap",
        "--server",
        &server,
    ])?;

    let identity = [path("factory/batch.pem"), path("factory/batch.key")].map(PathBuf::from);
    let [certificate, key] = &identity;
    let tls = client_config(&folder.join("ca/ca.pem"), Some((certificate, key)))?;
    let mut tls = ClientConfig::clone(&tls);
    // A new device has no TLS session to resume.
    tls.resumption = Resumption::disabled();

    let address = node.at("api")?;
    let client = EnrollmentClient {
        address,
        tls: Arc::new(tls),
        csr: generate_csr()?,
    };
    Ok((node, client))
}

/// Creates one CSR for all devices. That costs the node the same, and saves key generation here.
fn generate_csr() -> Result<String> {
    let key = KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)?;
    let csr = CertificateParams::default().serialize_request(&key)?;
    Ok(csr.pem()?)
}

/// Enrolls devices with a concurrency of `concurrency`, and returns the latencies.
async fn enroll_all(
    client: &Arc<EnrollmentClient>,
    devices: usize,
    concurrency: usize,
) -> Result<Vec<Duration>> {
    let next_index = Arc::new(AtomicUsize::new(0));
    let mut tasks = JoinSet::new();
    for _ in 0..concurrency.max(1) {
        let client = Arc::clone(client);
        let next_index = Arc::clone(&next_index);
        tasks.spawn(async move {
            let mut latencies = Vec::new();
            loop {
                let n = next_index.fetch_add(1, Ordering::Relaxed);
                if n >= devices {
                    return Ok::<_, anyhow::Error>(latencies);
                }
                let started_at = Instant::now();
                client.enrol(&format!("device-{n}")).await?;
                latencies.push(started_at.elapsed());
            }
        });
    }

    let mut latencies = Vec::with_capacity(devices);
    while let Some(result) = tasks.join_next().await {
        latencies.extend(result??);
    }
    Ok(latencies)
}

impl EnrollmentClient {
    /// Requests a certificate for one device.
    async fn enrol(&self, device: &str) -> Result<()> {
        let response = timeout(ENROLL_TIMEOUT, self.send_request(device)).await;
        let response = response.with_context(|| format!("{device}: no answer in time"))??;
        let is_created = response.starts_with(b"HTTP/1.1 201");
        ensure!(
            is_created,
            "{device}: {}",
            String::from_utf8_lossy(&response)
        );
        Ok(())
    }

    async fn send_request(&self, device: &str) -> Result<Vec<u8>> {
        let body = json!({ "device_id": device, "csr": self.csr }).to_string();
        let request = format!(
            "POST /api/v1/devices/register HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\n\
             Content-Length: {}\r\nConnection: close\r\n\r\n{body}",
            body.len()
        );

        let tcp = TcpStream::connect(self.address).await?;
        tcp.set_nodelay(true)?;
        let name = ServerName::try_from("localhost")?;
        let connector = TlsConnector::from(Arc::clone(&self.tls));
        let mut stream = connector.connect(name, tcp).await?;

        stream.write_all(request.as_bytes()).await?;
        let mut response = Vec::with_capacity(RESPONSE_BYTES);
        stream.read_to_end(&mut response).await?;
        Ok(response)
    }
}
