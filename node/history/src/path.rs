//! The path of a file within a history: `[restored/NUMBER/]PART/NAME`.
//!
//! A restore puts the store of each former node into `restored/NUMBER`. These stores belong to the
//! history that contains them, and move with it.

use std::{
    fmt,
    fs::File,
    io,
    path::{Path, PathBuf},
};

use crate::files::{Folder, Part, Period, numbered_entries};

pub(crate) const RESTORED: &str = "restored";

/// A validated relative path. Paths come from other nodes, backups and buckets, and must stay inside
/// the history.
#[derive(Clone, Debug)]
pub struct FilePath {
    /// The number of the restored store that has the file.
    pub restored_store: Option<u64>,
    pub(crate) part: Part,
    pub(crate) name: String,
}

impl FilePath {
    pub fn parse(path: &str) -> io::Result<Self> {
        let parse = || {
            let (restored_store, part, name) = match *path.split('/').collect::<Vec<_>>() {
                [RESTORED, number, part, name] => (Some(number.parse().ok()?), part, name),
                [part, name] => (None, part, name),
                _ => return None,
            };
            let part = Part::ALL
                .into_iter()
                .find(|candidate| candidate.name() == part)?;
            let name = name.to_owned();
            (name != "..").then_some(Self {
                restored_store,
                part,
                name,
            })
        };

        parse().ok_or_else(|| io::Error::other(format!("`{path}` is not a history file")))
    }

    /// Lists all files of the history in `root`.
    pub(crate) fn list(root: &Path) -> io::Result<Vec<Self>> {
        let stores = numbered_entries(&root.join(RESTORED))?;
        let mut paths = Vec::new();
        for restored_store in stores.into_iter().map(Some).chain([None]) {
            for part in Part::ALL {
                let mut names = Folder::new(&store_root(root, restored_store), part).names()?;
                names.sort_unstable();
                paths.extend(names.into_iter().map(|name| Self {
                    restored_store,
                    part,
                    name,
                }));
            }
        }
        Ok(paths)
    }

    /// Creates or truncates the file in the history in `root`.
    pub fn create(&self, root: &Path) -> io::Result<File> {
        self.folder(root).create(&self.resolve(root))
    }

    pub fn resolve(&self, root: &Path) -> PathBuf {
        self.folder(root).path.join(&self.name)
    }

    pub(crate) fn folder(&self, root: &Path) -> Folder {
        Folder::new(&store_root(root, self.restored_store), self.part)
    }

    pub(crate) fn period(&self, root: &Path) -> Option<Period> {
        self.folder(root).parse_period(&self.name)
    }
}

impl fmt::Display for FilePath {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(number) = self.restored_store {
            write!(f, "{RESTORED}/{number}/")?;
        }
        write!(f, "{}/{}", self.part.name(), self.name)
    }
}

pub(crate) fn store_root(root: &Path, restored_store: Option<u64>) -> PathBuf {
    restored_store.map_or_else(
        || root.to_owned(),
        |number| root.join(format!("{RESTORED}/{number}")),
    )
}
