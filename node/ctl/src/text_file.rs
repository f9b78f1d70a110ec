//! Files that people made, however their editor or spreadsheet saved them.

use std::{
    fs::File,
    io::{self, Read},
    path::Path,
};

/// The text of a file.
pub fn read(path: impl AsRef<Path>) -> io::Result<String> {
    read_from(File::open(path)?)
}

/// The same of what is open already.
pub fn read_from(mut source: impl Read) -> io::Result<String> {
    let mut bytes = Vec::new();
    source.read_to_end(&mut bytes)?;
    let text = umbel_core::text::decode(&bytes).map_err(io::Error::other)?;
    Ok(text.into_owned())
}
