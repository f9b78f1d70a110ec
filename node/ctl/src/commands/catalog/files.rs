//! Resources in files and folders.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs,
    io::{Read as _, stdin},
    path::{Path, PathBuf},
};

use umbel_core::catalog::document::{self, Document, Format};

use super::super::failure::Failure;
use crate::output::complain;

/// What is read in a folder; everything else there is for somebody else.
const ENDINGS: [&str; 4] = ["yaml", "yml", "json", "toml"];

/// The most warnings that are printed for one file.
const WARNINGS_MAX: usize = 20;

/// A resource and the file it stands in.
pub(in crate::commands) struct Found {
    pub(in crate::commands) document: Document,
    pub(in crate::commands) file: String,
}

/// The resources of all files, in an order in which each finds what it needs.
pub(super) fn read(files: &[PathBuf]) -> Result<Vec<Found>, Failure> {
    let mut found = Vec::new();
    for file in files {
        if file.is_dir() {
            folder(file, &mut found)?;
        } else {
            one(file, &mut found)?;
        }
    }
    if found.is_empty() {
        return Err(Failure::Usage(
            "there is no resource in these files".to_owned(),
        ));
    }
    let mut places = BTreeMap::new();
    for Found { document, file } in &found {
        let place = format!("{file}, document {}", document.number);
        let (kind, name) = (document.kind, &document.name);
        if let Some(other) = places.insert((kind, name.clone()), place.clone()) {
            let twice = format!("{kind} `{name}` is defined in {other} and in {place}");
            return Err(Failure::Usage(twice));
        }
    }
    found.sort_by_key(|found| found.document.kind.dependency_order());
    Ok(found)
}

fn wrong(place: &dyn Display, error: &dyn Display) -> Failure {
    Failure::Usage(format!("{place}: {error}"))
}

/// The files of a folder and of those in it, by name.
fn folder(folder: &Path, found: &mut Vec<Found>) -> Result<(), Failure> {
    let shown = folder.display();
    let entries = fs::read_dir(folder).map_err(|error| wrong(&shown, &error))?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(|error| wrong(&shown, &error))?.path());
    }
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
        if name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            self::folder(&path, found)?;
        } else if ENDINGS.iter().any(|known| ending == *known) {
            one(&path, found)?;
        } else if is_meant(&name) {
            let path = path.display();
            let endings = ENDINGS.join(", .");
            complain(format!(
                "{path} is ignored: file names in a folder must end with .{endings}"
            ));
        }
    }
    Ok(())
}

/// Whether a name looks like that of resources, though it has another ending: editors add one, and programs have their own.
fn is_meant(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut parts = name.split('.').skip(1);
    parts.any(|part| ENDINGS.contains(&part) || ["jsonl", "ndjson"].contains(&part))
}

/// What to call a file, and its bytes; `-` is standard input.
pub(in crate::commands) fn bytes(path: &Path) -> Result<(String, Vec<u8>), Failure> {
    let file = if path == Path::new("-") {
        "standard input".to_owned()
    } else {
        path.display().to_string()
    };
    let bytes = if path == Path::new("-") {
        let mut bytes = Vec::new();
        let read = stdin().read_to_end(&mut bytes);
        read.map(|_| bytes)
    } else {
        fs::read(path)
    };
    let bytes = bytes.map_err(|error| wrong(&file, &error))?;
    Ok((file, bytes))
}

fn one(path: &Path, found: &mut Vec<Found>) -> Result<(), Failure> {
    let (file, bytes) = bytes(path)?;
    let format = Format::of(&path.to_string_lossy(), &bytes);
    let documents = document::read(&bytes, format).map_err(|error| wrong(&file, &error))?;
    let warnings = document::respelled_numbers(&bytes, format);
    for warning in warnings.iter().take(WARNINGS_MAX) {
        complain(format!("warning: {file}, {warning}"));
    }
    if warnings.len() > WARNINGS_MAX {
        complain(format!(
            "warning: {file} has {} more such numbers",
            warnings.len() - WARNINGS_MAX
        ));
    }
    found.extend(documents.into_iter().map(|document| Found {
        document,
        file: file.clone(),
    }));
    Ok(())
}
