//! Control writers with known behavior. The good one syncs before it acknowledges, and the bad one
//! does not. A power-cut campaign is inconclusive if the good writer loses data or the bad one
//! loses none.

use std::{
    fs::{self, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result};
use clap::{Args, ValueEnum};
use rustix::process::{Pid, Signal, kill_process};
use tokio::{
    io::{AsyncBufReadExt, BufReader},
    process::Command,
    time::{sleep, timeout},
};
use umbel_testbed::{Disk, FREEZE_DELAY, FileSystem};

/// More than any campaign writes.
pub(crate) const DISK_BYTES: u64 = 1 << 30;
const RECORD_BYTES: usize = 8;
/// Time a control writes before the cut.
const WRITE_DURATION: Duration = Duration::from_millis(300);

/// Behavior of the control writer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Kind {
    /// Syncs before it acknowledges a write.
    Good,
    /// Acknowledges a write without syncing.
    Bad,
}

/// `umbel-chaos control`
#[derive(Args)]
pub(crate) struct Options {
    #[arg(long)]
    kind: Kind,
    #[arg(long)]
    file: PathBuf,
}

/// Appends numbers to the file and acknowledges each on standard output, until it is killed.
pub(crate) fn write(options: &Options) -> Result<()> {
    let mut file = OpenOptions::new()
        .create(true)
        .append(true)
        .open(&options.file)?;
    if let Some(folder) = options.file.parent() {
        fs::File::open(folder)?.sync_all()?;
    }

    let mut out = io::stdout().lock();
    for number in 1_u64.. {
        file.write_all(&number.to_be_bytes())?;
        if options.kind == Kind::Good {
            file.sync_data()?;
        }
        writeln!(out, "{number}")?;
        out.flush()?;
    }
    Ok(())
}

/// Counts the power cuts, out of `cycles`, that lost acknowledged data.
pub(crate) async fn losses(
    kind: Kind,
    cycles: u32,
    folder: &Path,
    file_system: FileSystem,
) -> Result<u32> {
    let mut losses = 0;
    for _ in 0..cycles {
        let disk = Disk::create(folder, file_system, DISK_BYTES)?;
        let file = disk.path().join("control");
        let acknowledged = cut_power_while_writing(kind, &file, &disk).await?;
        let stored_records = fs::read(&file).map_or(0, |bytes| bytes.len() / RECORD_BYTES);
        losses += u32::from((stored_records as u64) < acknowledged);
    }
    Ok(losses)
}

/// Cuts the power while a writer runs. Returns the last acknowledged number.
async fn cut_power_while_writing(kind: Kind, file: &Path, disk: &Disk) -> Result<u64> {
    let kind = kind.to_possible_value().context("every kind has a name")?;
    let mut child = Command::new(std::env::current_exe()?)
        .args(["control", "--kind", kind.get_name(), "--file"])
        .arg(file)
        .stdout(Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let mut lines = BufReader::new(child.stdout.take().context("piped above")?).lines();

    let mut acknowledged = 0;
    let reading = async {
        while let Some(line) = lines.next_line().await? {
            acknowledged = line.parse()?;
        }
        anyhow::Ok(())
    };
    if let Ok(result) = timeout(WRITE_DURATION, reading).await {
        result?;
    }

    let pid = child.id().context("the control has ended")?;
    kill_process(
        Pid::from_raw(i32::try_from(pid)?).context("process id")?,
        Signal::STOP,
    )?;
    sleep(FREEZE_DELAY).await;
    disk.cut()?;
    child.kill().await?;
    disk.restore()?;
    Ok(acknowledged)
}
