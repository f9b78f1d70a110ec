//! Logs to standard error. The agent also logs to `logs/device.log`, and keeps at most one rotated file.

use std::{
    fs,
    io::{self, Seek as _, SeekFrom, Write},
    path::PathBuf,
};

use parking_lot::Mutex;
use tracing::Level;
use tracing_subscriber::{
    filter::Targets, fmt::MakeWriter, layer::SubscriberExt as _, util::SubscriberInitExt as _,
};

use crate::{files, folder::Folder};

const FILE: &str = "logs/device.log";
const FILE_BYTES_MAX: u64 = 1 << 20;

struct Log(Mutex<Option<PathBuf>>);

pub(super) fn to_terminal() {
    init_subscriber(None);
}

pub(super) fn to_terminal_and_file(folder: &Folder) {
    init_subscriber(folder.path().is_dir().then(|| folder.file(FILE)));
}

fn init_subscriber(file: Option<PathBuf>) {
    let variable = std::env::var_os("UMBEL_EDGE_LOG");
    let level = variable.and_then(|level| level.to_str()?.parse().ok());
    // Log only this crate: libraries log the data that they send, including tokens.
    let filter = Targets::new().with_target("umbel_edge", level.unwrap_or(Level::INFO));
    let layer = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_target(false);
    let layer = layer.with_writer(Log(Mutex::new(file)));

    // An embedding program may have installed its own subscriber.
    drop(
        tracing_subscriber::registry()
            .with(layer)
            .with(filter)
            .try_init(),
    );
}

impl<'a> MakeWriter<'a> for Log {
    type Writer = &'a Self;

    fn make_writer(&'a self) -> Self::Writer {
        self
    }
}

impl Write for &Log {
    /// Never fails: a line that cannot be written is dropped.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        drop(io::stderr().write_all(line));
        let file = self.0.lock();
        if let Some(path) = &*file
            && files::create_folder(files::parent(path)).is_ok()
            && let Ok(mut file) = files::open(path)
            && let Ok(size) = file.seek(SeekFrom::End(0))
            && file.write_all(line).is_ok()
            && size > FILE_BYTES_MAX
        {
            drop(fs::rename(path, files::with_suffix(path, ".1")));
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
