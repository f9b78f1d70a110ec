//! Selects the files for an archive outside the node, and runs queries over their copies. The caller
//! transfers the files. All calls block.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::Path,
    time::SystemTime,
};

use serde::{Deserialize, Serialize};

use crate::{
    Config, FilePath, Inherited, Query, QueryResult,
    files::Part,
    key::{DAY, HOUR},
    partition::Partition,
    path::store_root,
    read,
    store::Shared,
    write::first_retained_day,
};

/// The file of a day that is over, or the hourly rows of such days.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClosedFile {
    pub modified: SystemTime,
    /// A half-open range of Unix milliseconds that contains the time of every record.
    #[serde(rename = "times")]
    pub time_range: (u64, u64),
}

impl ClosedFile {
    pub fn is_needed_by(&self, query: &Query, path: &FilePath) -> bool {
        let (parts, (from, to)): (&[Part], _) = match query {
            Query::Samples { range, .. } => (&[Part::Samples], range.millis()),
            Query::Series { range, step, .. } => {
                let (from, to) = range.millis();
                if [from, to, *step].iter().all(|time| time % HOUR == 0) {
                    (&[Part::Hourly], (from, to))
                } else {
                    // Without its day file, an hourly row counts at the start of its hour.
                    (
                        &[Part::Samples, Part::Hourly],
                        (from, to.saturating_add(HOUR)),
                    )
                }
            },
            Query::Devices { range, .. } => {
                let (from, to) = range.millis();
                if from % HOUR == 0 && to % HOUR == 0 {
                    (&[Part::Hourly], (from, to))
                } else {
                    (&[Part::Samples, Part::Hourly], (from, to))
                }
            },
            Query::Timeline { range, .. } => (&[Part::Changes, Part::Events], range.millis()),
            Query::FirstChanges { after, .. } => (&[Part::Changes], (after.millis(), u64::MAX)),
            Query::Outages { range, .. } => (&[Part::Changes], (range.from.millis(), u64::MAX)),
        };

        parts.contains(&path.part) && self.time_range.0 < to && self.time_range.1 > from
    }
}

impl Inherited {
    /// Lists the closed files by relative path. Leaves out samples and hourly rows during a rollup,
    /// so that the hourly rows of an archive cover its samples.
    pub fn closed_files(&self, origin: Option<u64>) -> io::Result<BTreeMap<String, ClosedFile>> {
        let root = self.root(origin);
        let manifest = self.manifest(origin)?;
        let today = self.environment().now().millis() / DAY;

        let mut closed_files = Vec::new();
        let mut is_rolling_up = false;
        for (name, (_, modified)) in &manifest {
            let path = FilePath::parse(name)?;
            let Some(period) = path.period(&root).filter(|period| !period.is_set_aside) else {
                continue;
            };

            let time_range = if path.part == Part::Hourly {
                (period.first_day * DAY, period.end_day * DAY)
            } else if period.end_day > today {
                continue;
            } else if let Ok(Some(file)) = Partition::open_for_read(&period.path) {
                is_rolling_up |=
                    path.part == Part::Samples && matches!(file.is_rolled_up(), Ok(false));
                file.time_range(period.first_day)
            } else {
                // The snapshot of this file reports the cause.
                (0, u64::MAX)
            };

            let wal_entry = manifest.get(&format!("{name}-wal"));
            let modified =
                *wal_entry.map_or(modified, |(_, wal_modified)| wal_modified.max(modified));
            closed_files.push((
                path,
                ClosedFile {
                    modified,
                    time_range,
                },
            ));
        }

        closed_files.retain(|(path, _)| {
            let is_changing = is_rolling_up && matches!(path.part, Part::Samples | Part::Hourly);
            !is_changing && !self.is_expired(path)
        });
        Ok(closed_files
            .into_iter()
            .map(|(path, file)| (path.to_string(), file))
            .collect())
    }

    /// Returns whether the retention period of a file has ended. Does no I/O.
    pub fn is_expired(&self, path: &FilePath) -> bool {
        let config = self.config();
        let now = self.environment().now().millis();
        let first_day = first_retained_day(config.retention(path.part), now);
        path.period(&config.folder)
            .is_some_and(|period| period.end_day <= first_day)
    }

    /// Runs a query over the directory `root`, which has copies of `files`.
    pub fn query_copies(&self, root: &Path, files: &[FilePath], query: &Query) -> QueryResult {
        let mut result = QueryResult::default();
        for restored_store in files
            .iter()
            .map(|path| path.restored_store)
            .collect::<BTreeSet<_>>()
        {
            let config = Config {
                folder: store_root(root, restored_store),
                ..self.config().clone()
            };
            let store = Shared::new(config, self.environment());
            result.merge(read::execute_query(&store, query), query);
        }
        result
    }
}
