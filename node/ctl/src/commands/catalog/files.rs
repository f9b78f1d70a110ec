//! Reads resources from files and directories.

use std::{
    collections::BTreeMap,
    fmt::Display,
    fs,
    io::{Read as _, stdin},
    path::{Path, PathBuf},
};

use umbel_core::catalog::document::{self, Document, Format};

use super::super::failure::CommandError;
use crate::output::print_error;

/// Extensions of the files that are read in a directory.
const EXTENSIONS: [&str; 4] = ["yaml", "yml", "json", "toml"];

/// Maximum number of warnings per file.
const WARNINGS_MAX: usize = 20;

/// A resource document and its source file.
pub(in crate::commands) struct SourceDocument {
    pub(in crate::commands) document: Document,
    pub(in crate::commands) file: String,
}

/// Reads the resources of all files, in dependency order.
pub(super) fn read(files: &[PathBuf]) -> Result<Vec<SourceDocument>, CommandError> {
    let mut found = Vec::new();
    for file in files {
        if file.is_dir() {
            read_directory(file, &mut found)?;
        } else {
            read_file(file, &mut found)?;
        }
    }
    if found.is_empty() {
        return Err(CommandError::Usage(
            "there is no resource in these files".to_owned(),
        ));
    }
    let mut places = BTreeMap::new();
    for SourceDocument { document, file } in &found {
        let place = format!("{file}, document {}", document.number);
        let (kind, name) = (document.kind, &document.name);
        if let Some(other) = places.insert((kind, name.clone()), place.clone()) {
            let twice = format!("{kind} `{name}` is defined in {other} and in {place}");
            return Err(CommandError::Usage(twice));
        }
    }
    found.sort_by_key(|found| found.document.kind.dependency_order());
    Ok(found)
}

fn file_error(place: &dyn Display, error: &dyn Display) -> CommandError {
    CommandError::Usage(format!("{place}: {error}"))
}

/// Reads a directory recursively, in name order.
fn read_directory(folder: &Path, found: &mut Vec<SourceDocument>) -> Result<(), CommandError> {
    let shown = folder.display();
    let entries = fs::read_dir(folder).map_err(|error| file_error(&shown, &error))?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(|error| file_error(&shown, &error))?.path());
    }
    paths.sort();
    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let ending = path.extension().unwrap_or_default().to_ascii_lowercase();
        if name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            read_directory(&path, found)?;
        } else if EXTENSIONS.iter().any(|known| ending == *known) {
            read_file(&path, found)?;
        } else if looks_like_resource_file(&name) {
            let path = path.display();
            let endings = EXTENSIONS.join(", .");
            print_error(format!(
                "{path} is ignored: file names in a folder must end with .{endings}"
            ));
        }
    }
    Ok(())
}

/// Returns whether a file looks like a resource file despite its extension, such as one that an
/// editor appended.
fn looks_like_resource_file(name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    let mut parts = name.split('.').skip(1);
    parts.any(|part| EXTENSIONS.contains(&part) || ["jsonl", "ndjson"].contains(&part))
}

/// Returns a file's display name and contents. `-` is standard input.
pub(in crate::commands) fn read_bytes(path: &Path) -> Result<(String, Vec<u8>), CommandError> {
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
    let bytes = bytes.map_err(|error| file_error(&file, &error))?;
    Ok((file, bytes))
}

fn read_file(path: &Path, found: &mut Vec<SourceDocument>) -> Result<(), CommandError> {
    let (file, bytes) = read_bytes(path)?;
    let format = Format::detect(&path.to_string_lossy(), &bytes);
    let documents = document::read(&bytes, format).map_err(|error| file_error(&file, &error))?;
    let warnings = document::respelled_numbers(&bytes, format);
    for warning in warnings.iter().take(WARNINGS_MAX) {
        print_error(format!("warning: {file}, {warning}"));
    }
    if warnings.len() > WARNINGS_MAX {
        print_error(format!(
            "warning: {file} has {} more such numbers",
            warnings.len() - WARNINGS_MAX
        ));
    }
    found.extend(documents.into_iter().map(|document| SourceDocument {
        document,
        file: file.clone(),
    }));
    Ok(())
}
