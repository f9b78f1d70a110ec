//! The built console: a tar archive of individually compressed files, which are served without
//! recompression.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Read as _},
    path::Path,
    sync::LazyLock,
};

use bytes::Bytes;
use flate2::{
    Compression,
    bufread::{GzDecoder, GzEncoder},
};

/// Made by `node/console/scripts/renew` and checked in: building Umbel needs no Node.js.
static ARCHIVE: &[u8] = include_bytes!("../../../console/console.tar");
static MEMBERS: LazyLock<BTreeMap<String, &'static [u8]>> =
    LazyLock::new(|| archive_files().expect("a test reads the archive"));

/// Environment variable with a directory that a debug build serves instead of the archive, to avoid
/// recompiling.
const DIR_VARIABLE: &str = "UMBEL_CONSOLE_DIR";

/// One file of the console.
pub(super) struct File {
    pub(super) gzip: Bytes,
}

impl File {
    pub(super) fn decompress(&self) -> io::Result<Bytes> {
        let mut decompressed = Vec::new();
        GzDecoder::new(self.gzip.as_ref()).read_to_end(&mut decompressed)?;
        Ok(decompressed.into())
    }
}

/// The file of this name, like `assets/index-1a2b.js`.
pub(super) fn find(name: &str) -> Option<File> {
    let folder = cfg!(debug_assertions).then(|| env::var_os(DIR_VARIABLE));
    let gzip = match folder.flatten() {
        Some(folder) => read(&Path::new(&folder).join(name)).ok()?,
        None => Bytes::from_static(MEMBERS.get(name)?),
    };
    Some(File { gzip })
}

fn archive_files() -> io::Result<BTreeMap<String, &'static [u8]>> {
    let mut archive = tar::Archive::new(ARCHIVE);
    let mut files = BTreeMap::new();

    for entry in archive.entries()? {
        let entry = entry?;
        let start = usize::try_from(entry.raw_file_position()).map_err(io::Error::other)?;
        let size = usize::try_from(entry.size()).map_err(io::Error::other)?;
        let content = ARCHIVE.get(start..start + size);
        if let Some(name) = entry.path()?.to_string_lossy().strip_suffix(".gz") {
            let content = content.ok_or(io::ErrorKind::UnexpectedEof)?;
            files.insert(name.to_owned(), content);
        }
    }
    Ok(files)
}

fn read(path: &Path) -> io::Result<Bytes> {
    let contents = fs::read(path)?;
    let mut gzip = Vec::new();
    GzEncoder::new(contents.as_slice(), Compression::none()).read_to_end(&mut gzip)?;
    Ok(gzip.into())
}
