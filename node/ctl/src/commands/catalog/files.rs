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
    let mut sources = Vec::new();
    for file in files {
        if file.is_dir() {
            read_directory(file, &mut sources)?;
        } else {
            read_file(file, &mut sources)?;
        }
    }
    if sources.is_empty() {
        return Err(CommandError::Usage(
            "there is no resource in these files".to_owned(),
        ));
    }

    let mut locations = BTreeMap::new();
    for SourceDocument { document, file } in &sources {
        let location = format!("{file}, document {}", document.number);
        let kind = document.kind;
        let name = &document.name;
        if let Some(other) = locations.insert((kind, name.clone()), location.clone()) {
            let message = format!("{kind} `{name}` is defined in {other} and in {location}");
            return Err(CommandError::Usage(message));
        }
    }

    sources.sort_by_key(|sources| sources.document.kind.dependency_order());
    Ok(sources)
}

fn file_error(location: &dyn Display, error: &dyn Display) -> CommandError {
    CommandError::Usage(format!("{location}: {error}"))
}

/// Reads a directory recursively, in name order.
fn read_directory(folder: &Path, sources: &mut Vec<SourceDocument>) -> Result<(), CommandError> {
    let location = folder.display();
    let entries = fs::read_dir(folder).map_err(|error| file_error(&location, &error))?;
    let mut paths = Vec::new();
    for entry in entries {
        paths.push(entry.map_err(|error| file_error(&location, &error))?.path());
    }
    paths.sort();

    for path in paths {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        let extension = path.extension().unwrap_or_default().to_ascii_lowercase();
        if name.starts_with('.') {
            continue;
        }
        if path.is_dir() {
            read_directory(&path, sources)?;
        } else if EXTENSIONS.iter().any(|supported| extension == *supported) {
            read_file(&path, sources)?;
        } else if looks_like_resource_file(&name) {
            let path = path.display();
            let extensions = EXTENSIONS.join(", .");
            print_error(format!(
                "{path} is ignored: file names in a folder must end with .{extensions}"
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
        let result = stdin().read_to_end(&mut bytes);
        result.map(|_| bytes)
    } else {
        fs::read(path)
    };
    let bytes = bytes.map_err(|error| file_error(&file, &error))?;
    Ok((file, bytes))
}

fn read_file(path: &Path, sources: &mut Vec<SourceDocument>) -> Result<(), CommandError> {
    let (file, bytes) = read_bytes(path)?;
    let format = Format::detect(&path.to_string_lossy(), &bytes);
    let documents = document::read(&bytes, format).map_err(|error| file_error(&file, &error))?;

    let warnings = document::number_format_warnings(&bytes, format);
    for warning in warnings.iter().take(WARNINGS_MAX) {
        print_error(format!("warning: {file}, {warning}"));
    }
    if warnings.len() > WARNINGS_MAX {
        print_error(format!(
            "warning: {file} has {} more such numbers",
            warnings.len() - WARNINGS_MAX
        ));
    }

    sources.extend(documents.into_iter().map(|document| SourceDocument {
        document,
        file: file.clone(),
    }));
    Ok(())
}
