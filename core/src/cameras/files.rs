//! Parses the names of uploads and ZIP entries. Names only classify files and are never used as
//! paths.

/// The attachment name of a recording's encryption key.
pub const KEY: &str = "aes.key";
/// The attachment name of an event's picture.
pub const THUMBNAIL: &str = "thumbnail";

/// Maximum length of an upload's name, as in common file systems.
const FILE_NAME_BYTES_MAX: usize = 255;

/// The upload category that a camera declares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Category {
    /// A recording.
    Activity,
    /// A picture.
    Thumbnail,
}

impl Category {
    /// Case-insensitive.
    pub fn parse(text: &str) -> Option<Self> {
        let categories = [Self::Activity, Self::Thumbnail];
        categories
            .into_iter()
            .find(|category| category.as_str().eq_ignore_ascii_case(text.trim()))
    }

    /// Returns the name used in paths.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Activity => "activity",
            Self::Thumbnail => "thumbnail",
        }
    }
}

/// A file name that invalidates its upload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileNameError {
    /// The name contains a path traversal or control characters.
    Unsafe,
    /// A video segment has no number. Ignoring it would lose data, because a camera deletes a file
    /// after a 200 response.
    Unnumbered,
}

/// Splits a name at slashes and backslashes.
fn split_path(name: &str) -> Result<Vec<&str>, FileNameError> {
    let parts = name.split(['/', '\\']);
    let parts: Vec<_> = parts.filter(|part| !["", "."].contains(part)).collect();
    if parts.contains(&"..") {
        return Err(FileNameError::Unsafe);
    }
    Ok(parts)
}

/// The name of an upload without its folders; `None` if it is unsafe, empty or too long.
pub fn file_name(path: &str) -> Option<&str> {
    let last = split_path(path).ok()?.pop()?;
    (last.len() <= FILE_NAME_BYTES_MAX && !path.contains(char::is_control)).then_some(last)
}

/// Extracts the event ID from a name such as `{event}-{sequence}-{part}.zip`.
pub fn event_id_of_file(name: &str) -> Option<&str> {
    let (stem, _extension) = name.rsplit_once('.')?;
    let is_uuid = |text: &str| text.split('-').map(str::len).eq([8, 4, 4, 4, 12]);
    if let Some(uuid) = stem.get(..36).filter(|prefix| is_uuid(prefix)) {
        return Some(uuid);
    }
    let (rest, part) = stem.rsplit_once('-')?;
    let (event_id, sequence) = rest.rsplit_once('-')?;
    number(part).zip(number(sequence))?;
    (!event_id.is_empty()).then_some(event_id)
}

fn number(digits: &str) -> Option<u64> {
    let is_all_digits = digits.bytes().all(|byte| byte.is_ascii_digit());
    digits.parse().ok().filter(|_| is_all_digits)
}

/// The kind of a ZIP entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Entry {
    /// The encryption key of the segments.
    Key,
    /// About three seconds of a recording.
    Segment {
        /// The resolution: 1080 for `1080p`, or 0 if the folder does not name one.
        lines: u64,
        /// The sequence number in the recording.
        number: u64,
    },
    /// A JPEG or PNG.
    Picture,
}

impl Entry {
    /// Classifies an entry by name. Returns `None` for irrelevant files.
    pub fn from_name(name: &str) -> Result<Option<Self>, FileNameError> {
        let name = name.to_ascii_lowercase();
        let mut parts = split_path(&name)?;
        // macOS packs a `._name` beside each file.
        let Some(file) = parts.pop().filter(|file| !file.starts_with("._")) else {
            return Ok(None);
        };

        let entry = match file.rsplit_once('.') {
            _ if parts.contains(&"__macosx") => None,
            _ if file == KEY => Some(Self::Key),
            Some((stem, "ts")) => Some(Self::parse_segment(parts.last().copied(), stem)?),
            Some((_, "jpg" | "jpeg" | "png")) => Some(Self::Picture),
            Some(_) | None => None,
        };
        if entry.is_some() && name.contains(char::is_control) {
            return Err(FileNameError::Unsafe);
        }
        Ok(entry)
    }

    fn parse_segment(folder: Option<&str>, stem: &str) -> Result<Self, FileNameError> {
        let resolution = folder.and_then(|folder| number(folder.strip_suffix('p')?));
        let digits = stem.rsplit(|c: char| !c.is_ascii_digit()).next();
        Ok(Self::Segment {
            lines: resolution.unwrap_or_default(),
            number: digits.and_then(number).ok_or(FileNameError::Unnumbered)?,
        })
    }

    /// Returns the attachment name for this entry.
    pub fn attachment_name(self) -> String {
        match self {
            Self::Key => KEY.to_owned(),
            Self::Segment { lines: 0, number } => format!("{number}.ts"),
            Self::Segment {
                lines: resolution,
                number,
            } => format!("{resolution}p/{number}.ts"),
            Self::Picture => THUMBNAIL.to_owned(),
        }
    }
}

/// Returns the numbers and names of the highest-resolution segments, in playback order.
pub fn segments<'a>(names: impl Iterator<Item = &'a str>) -> Vec<(u64, &'a str)> {
    let parse_name = |name| match Entry::from_name(name) {
        Ok(Some(Entry::Segment {
            lines: resolution,
            number,
        })) => Some((resolution, number, name)),
        Ok(Some(Entry::Key | Entry::Picture) | None) | Err(_) => None,
    };
    let mut segments: Vec<_> = names.filter_map(parse_name).collect();
    segments.sort_unstable();
    let highest_resolution = segments.last().map(|(resolution, ..)| *resolution);
    let best_segments = segments
        .into_iter()
        .filter(|(resolution, ..)| Some(*resolution) == highest_resolution);
    best_segments
        .map(|(_, number, name)| (number, name))
        .collect()
}

/// The HLS playlist (RFC 8216) of a recording, from the addresses of its key and its segments. Cameras encrypt each segment
/// with an IV of zeros; without the attribute a player would take the segment's number.
pub fn playlist(key: Option<&str>, segment_urls: impl Iterator<Item = String>) -> String {
    let header = "#EXTM3U\n#EXT-X-VERSION:3\n#EXT-X-TARGETDURATION:3\n#EXT-X-MEDIA-SEQUENCE:0\n#EXT-X-PLAYLIST-TYPE:VOD\n";
    let key = key.map(|key| format!("#EXT-X-KEY:METHOD=AES-128,URI=\"{key}\",IV=0x{:032}\n", 0));
    let mut text = header.to_owned();
    text.extend(key);
    text.extend(segment_urls.map(|segment| format!("#EXTINF:3.0,\n{segment}\n")));
    text + "#EXT-X-ENDLIST\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn entries_are_classified_regardless_of_case_and_separator() {
        let segment = Some(Entry::Segment {
            lines: 720,
            number: 7,
        });
        for (name, expected) in [
            ("/aes.key", Some(Entry::Key)),
            ("/720p/7.ts", segment),
            ("clip\\720P\\007.TS", segment),
            ("./Tür – 玄関.JPG", Some(Entry::Picture)),
            ("a..b.png", Some(Entry::Picture)),
            ("__MACOSX/._a.jpg", None),
            ("__MACOSX/a.ts", None),
            ("720p/._a.ts", None),
            ("Icon\r", None),
            ("720p/seg7.ts", segment),
            ("/", None),
        ] {
            assert_eq!(Entry::from_name(name), Ok(expected), "{name}");
        }
        for name in ["../x", "/720p/../../7.ts", "..\\x.jpg", "a\0.jpg", ".."] {
            assert_eq!(Entry::from_name(name), Err(FileNameError::Unsafe), "{name}");
        }
        assert_eq!(
            Entry::from_name("720p/clip.ts"),
            Err(FileNameError::Unnumbered)
        );
    }

    #[test]
    fn a_file_names_its_event() {
        let uuid = "0b7c2f64-91de-4c3a-a5f8-6e2d90b1c7a4";
        for rest in ["-1-0.zip", ".zip", "_thumbnail.zip"] {
            assert_eq!(event_id_of_file(&format!("{uuid}{rest}")), Some(uuid));
        }
        assert_eq!(event_id_of_file("evt_ä-b-12-1.zip"), Some("evt_ä-b"));
        for name in ["clip.zip", "-1-0.zip", "a-b-0.zip", "a-1-0"] {
            assert_eq!(event_id_of_file(name), None, "{name}");
        }
        assert_eq!(file_name("/tmp/up\\a.zip"), Some("a.zip"));
        for name in ["", "/", "../a.zip", "a\n.zip", &"a".repeat(256)] {
            assert_eq!(file_name(name), None, "{name}");
        }
    }

    #[test]
    fn the_highest_resolution_segments_are_in_numeric_order() {
        let names = ["720p/3.ts", "1080p/10.ts", KEY, "1080p/2.ts", THUMBNAIL];
        let best = segments(names.into_iter());
        assert_eq!(best, [(2, "1080p/2.ts"), (10, "1080p/10.ts")]);
        assert_eq!(segments(["720p/3.ts"].into_iter()), [(3, "720p/3.ts")]);
        assert_eq!(segments(["3.ts"].into_iter()), [(3, "3.ts")]);
        let text = playlist(Some("/k"), ["/2.ts".to_owned()].into_iter());
        let end = "URI=\"/k\",IV=0x00000000000000000000000000000000\n#EXTINF:3.0,\n/2.ts\n#EXT-X-ENDLIST\n";
        assert!(text.ends_with(end), "{text}");
    }
}
