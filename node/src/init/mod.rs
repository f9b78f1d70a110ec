//! `umbel init`: sets up and starts a node that other machines can reach.
//!
//! Each step keeps the files that exist, so a repeated command completes an interrupted one.

mod certificates;
mod config_file;
mod layout;
mod service;
mod summary;

use std::{fs, path::PathBuf, time::Duration};

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;
use tokio::time::{Instant, sleep};
use umbel_cluster::meta::{ClusterIdentity, JoinToken};
use umbel_ctl::{
    commands::client::{Client, Method},
    output::print_error,
    ownership::create_folder,
};

use self::{config_file::Existing, layout::Layout, service::Service};
use crate::{cli::InitArgs, config::Config, datadir, membership, preflight, private};

const READY_TIMEOUT: Duration = Duration::from_mins(2);
const POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Runs the command and returns the text to print.
pub(crate) async fn run(args: &InitArgs) -> Result<String> {
    let layout = Layout::select(args.dir.as_deref())?;
    let existing = Existing::read(&layout)?;
    let mut service = Service::detect(&layout);
    let names = certificates::names(&args.hosts)?;
    let host = names.first().context("no host name")?;
    if let Some(token) = args.join.as_ref().and(args.token.as_ref()) {
        token.trim().parse::<JoinToken>().context("--token")?;
    }

    let path = layout.config();
    if existing == Existing::Generated {
        config_file::check_flags(&path, args)?;
        certificates::create_missing(&layout, &names, args)?;
        print_error(format_args!(
            "note: {} exists and is kept: to change a setting, edit that file",
            path.display()
        ));
    } else {
        let data_dir = select_data(&layout, existing, args)?;
        let text = config_file::render(&layout, &data_dir, host, args)?;
        certificates::create_missing(&layout, &names, args)?;
        service.stop()?;
        if data_dir != layout.data_dir {
            create_folder(&data_dir).with_context(|| data_dir.display().to_string())?;
            print_error(format_args!(
                "note: only an empty node can join, so this node now uses {}. \
                 Its standalone data is kept in {}, and is not part of the cluster",
                data_dir.display(),
                layout.data_dir.display()
            ));
        }
        config_file::write(&layout, existing, &text)?;
    }

    let hint = || format!("correct {}, then run this command again", path.display());
    let loaded = preflight::load_and_check(Some(&path)).with_context(hint)?;
    let config = &loaded.config;
    let join_result = match Box::pin(preflight::check_environment(&loaded, Some(&path))).await {
        Ok(_) => Box::pin(enter_cluster(config, &layout, args)).await,
        Err(error) => Err(error.into()),
    };
    // Without the new file, the next run can apply other flags.
    if join_result.is_err() && existing == Existing::Absent && !datadir::is_in_use(&layout.data_dir)
    {
        fs::remove_file(&path).with_context(|| path.display().to_string())?;
        join_result.context("no configuration was saved: correct the cause or the flags (--any-port selects free ports), then run this command again")?;
    } else {
        join_result.with_context(hint)?;
    }
    if args.no_start {
        return Ok(summary::prepared(&layout, host));
    }

    let http = config.http.as_ref().context("`http.bind` is off");
    let server_url = format!("http://{}", http.with_context(hint)?.bind);
    let deadline = Instant::now() + READY_TIMEOUT;
    while service.is_starting(&config.node.data_dir) {
        ensure!(
            Instant::now() < deadline,
            "the node of an earlier run does not start: stop the process in {}",
            layout.pid_file.display()
        );
        sleep(POLL_INTERVAL).await;
    }
    service.start(&config.node.data_dir)?;
    let client = Box::pin(wait_until_ready(&server_url, &mut service)).await?;
    Box::pin(certificates::enable_issuing(&client, &layout, args)).await?;
    summary::ready(&layout, config, host, &server_url, &service.describe())
}

/// Chooses the data directory, and rejects data that the new configuration could not use.
fn select_data(layout: &Layout, existing: Existing, args: &InitArgs) -> Result<PathBuf> {
    let is_joining = args.join.is_some();
    let mut data_dir = layout.data_dir.clone();
    // The package starts a standalone node. Its unit allows writes only below that node's directory.
    if is_joining && existing == Existing::Shipped && data_dir.join("log").exists() {
        data_dir.push("joined");
    }

    private::check(&data_dir)?;
    ensure!(
        !is_joining || !data_dir.join("log").exists(),
        "nothing was changed: {} holds the data of a node, and only an empty node can join: \
         stop the node, and move the contents of that directory away",
        data_dir.display()
    );
    Ok(data_dir)
}

/// Creates or joins a cluster, unless the node is a member already.
async fn enter_cluster(config: &Config, layout: &Layout, args: &InitArgs) -> Result<()> {
    if !args.cluster && args.join.is_none() {
        return Ok(());
    }
    let path = layout.config();
    let Some(link) = &config.cluster.link else {
        bail!(
            "{} configures a standalone node: move that file away, then run this command again",
            path.display()
        );
    };
    let seed = args.join.as_deref().map(config_file::seed_address);
    if let Some(seed) = &seed {
        ensure!(
            link.seeds.contains(seed),
            "`cluster.seeds` in {} does not contain `{seed}`: correct that file or --join",
            path.display()
        );
    }
    if ClusterIdentity::load(&config.node.data_dir)?.is_some() {
        return Ok(());
    }

    let outcome = match seed.and(args.token.as_deref()) {
        Some(token) => Box::pin(membership::join(config, &[], token.trim())).await,
        None => Box::pin(membership::init(config)).await,
    };
    private::chown_to_owner(&config.node.data_dir)?;
    outcome.map(drop)
}

async fn wait_until_ready(server: &str, service: &mut Service<'_>) -> Result<Client> {
    let deadline = Instant::now() + READY_TIMEOUT;
    loop {
        service.check_alive()?;
        // A client looks for the local admin token only once.
        let client = Client::new(server)?;
        match Box::pin(check_ready(&client)).await {
            Ok(()) => return Ok(client),
            Err(error) if Instant::now() >= deadline => {
                bail!("the node is not ready: {error}\n{}", service.describe());
            },
            Err(_) => sleep(POLL_INTERVAL).await,
        }
    }
}

async fn check_ready(client: &Client) -> Result<()> {
    let reply = client
        .request(Method::GET, &["readyz"], &[], None, None)
        .await?;
    ensure!(reply.status == 200, "{}", reply.body);

    let users = client.get(&["api", "v1", "users"], &[]).await?;
    ensure!(
        users.pointer("/items/0").is_some_and(Value::is_object),
        "the first user does not exist yet"
    );
    Ok(())
}
