//! Reads text files in the encodings that editors and spreadsheets use.

use std::{
    fs::{self, File},
    io::{self, Read},
    path::Path,
};

/// Reads and decodes a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// Reads `source` to its end and decodes it.
pub fn read_from(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let text = umbel_core::text::decode(&bytes).map_err(io::Error::other)?;
    Ok(text.into_owned())
}

/// Reads a file without decoding it, or standard input for `-`.
pub fn read_bytes(path: &Path) -> io::Result<Vec<u8>> {
    if path != Path::new("-") {
        return fs::read(path);
    }
    let mut bytes = Vec::new();
    io::stdin().read_to_end(&mut bytes)?;
    Ok(bytes)
}
