//! Unpacks a camera's ZIP archive into one stored file. Entry names never become paths, declared
//! sizes are not trusted, and only entries needed for playback or display are unpacked.

use std::{
    cell::Cell,
    collections::BTreeMap,
    io::{self, BufReader, Read, Seek, SeekFrom, Write},
};

use thiserror::Error;
use umbel_core::cameras::{Entry, FileNameError};
use zip::ZipArchive;

use crate::{MediaError, Upload};

/// Maximum entries per archive: 25 minutes of segments, which fit in one event.
const ENTRIES_MAX: usize = 500;
/// Read limit for the central directory. The library loads all entries into memory before it
/// reports their count.
const DIRECTORY_BYTES_MAX: u64 = 1 << 20;
/// Telegram's size limit for photos.
const PICTURE_BYTES_MAX: u64 = 10 << 20;
/// AES-128.
const KEY_BYTES: u64 = 16;
/// Maximum characters of an entry name in an error message.
const SHOWN_CHARS_MAX: usize = 80;
const BUFFER_BYTES: usize = 64 << 10;
const JPEG: &[u8] = b"\xff\xd8\xff";
const PNG: &[u8] = b"\x89PNG";

/// Error that rejects a whole upload.
#[derive(Debug, Error)]
pub enum ArchiveError {
    #[error("not a complete ZIP archive: {0}")]
    Damaged(String),
    /// One entry is invalid.
    #[error("the entry {name:?} {reason}")]
    Entry { name: String, reason: &'static str },
    #[error("the archive has more than {ENTRIES_MAX} entries")]
    TooManyEntries,
    #[error("the archive unpacks to more than {0} bytes")]
    TooLarge(u64),
    #[error("the archive has neither a picture (.jpg, .png) nor segments (1080p/1.ts) nor aes.key")]
    Empty,
    /// A storage error that the archive did not cause.
    #[error(transparent)]
    Media(#[from] MediaError),
}

/// Destination that receives the unpacked entries in sequence.
pub trait AttachmentWriter: Write {
    /// Starts a new attachment, which receives all subsequent writes.
    fn begin(&mut self, name: &str, content_type: &str);
}

impl AttachmentWriter for Upload {
    fn begin(&mut self, name: &str, content_type: &str) {
        Self::begin(self, name, content_type);
    }
}

/// Unpacks the key, the segments and the first picture, and returns these entries. A bare picture
/// is stored unchanged. Blocking.
pub fn unpack(
    mut file: impl Read + Seek,
    writer: &mut impl AttachmentWriter,
    bytes_max: u64,
) -> Result<Vec<Entry>, ArchiveError> {
    let size = file.seek(SeekFrom::End(0)).map_err(MediaError::from)?;
    let magic = file.rewind().and_then(|()| read_magic(&mut file));
    let magic = magic.map_err(MediaError::from)?;
    if magic.starts_with(JPEG) || magic.starts_with(PNG) {
        if size > PICTURE_BYTES_MAX {
            return Err(ArchiveError::TooLarge(PICTURE_BYTES_MAX));
        }
        copy_entry(Entry::Picture, magic.as_slice().chain(file), size, writer)?;
        return Ok(vec![Entry::Picture]);
    }

    let remaining_bytes = Cell::new(DIRECTORY_BYTES_MAX);
    let inner = BufReader::new(file);
    let mut archive = match ZipArchive::new(LimitedReader {
        inner,
        remaining_bytes: &remaining_bytes,
    }) {
        Err(_) if remaining_bytes.get() == 0 => return Err(ArchiveError::TooManyEntries),
        result => result.map_err(damaged)?,
    };

    // Bound the input: entries may overlap, and a long deflate stream may produce no output.
    remaining_bytes.set(size.saturating_mul(2).saturating_add(DIRECTORY_BYTES_MAX));
    let entries = select_entries(&archive, bytes_max)?;
    for (entry, index) in &entries {
        let file = archive.by_index(*index).map_err(damaged)?;
        let size = file.size();
        copy_entry(*entry, file, size, writer)?;
    }
    Ok(entries.into_keys().collect())
}

/// Validates all entries before any is read. Returns the entries to unpack, with their indexes.
fn select_entries(
    archive: &ZipArchive<impl Read + Seek>,
    bytes_max: u64,
) -> Result<BTreeMap<Entry, usize>, ArchiveError> {
    if archive.len() > ENTRIES_MAX {
        return Err(ArchiveError::TooManyEntries);
    }
    if archive.has_duplicate_names() {
        return Err(damaged("two entries have the same name"));
    }

    let mut selected = BTreeMap::new();
    let mut total_bytes = 0_u64;
    for index in 0..archive.len() {
        let file = archive.by_index_data(index).map_err(damaged)?;
        let name = String::from_utf8_lossy(file.name_raw());
        let entry_error = |reason| ArchiveError::Entry {
            name: name.chars().take(SHOWN_CHARS_MAX).collect(),
            reason,
        };
        let entry = Entry::from_name(&name).map_err(|error| match error {
            FileNameError::Unsafe => entry_error("has `..` or a control character"),
            FileNameError::Unnumbered => {
                entry_error("is a segment whose name does not end in its number")
            },
        })?;

        total_bytes = total_bytes.saturating_add(file.size());
        match entry {
            _ if total_bytes > bytes_max => return Err(ArchiveError::TooLarge(bytes_max)),
            _ if file.is_symlink() => return Err(entry_error("is a symbolic link")),
            None => {},
            Some(Entry::Key) if file.size() != KEY_BYTES => {
                return Err(entry_error("is not a key of 16 bytes"));
            },
            Some(_) if file.size() == 0 => {},
            Some(Entry::Picture) if selected.contains_key(&Entry::Picture) => {},
            Some(Entry::Picture) if file.size() > PICTURE_BYTES_MAX => {
                return Err(entry_error("is a picture of more than 10 MiB"));
            },
            Some(entry) if selected.contains_key(&entry) => {
                return Err(entry_error("appears twice"));
            },
            Some(entry) => selected.extend([(entry, index)]),
        }
    }

    if selected.is_empty() {
        return Err(ArchiveError::Empty);
    }
    Ok(selected)
}

/// Copies an entry that must have exactly `size` bytes. The library verifies the checksum at the
/// end.
fn copy_entry(
    entry: Entry,
    mut reader: impl Read,
    size: u64,
    writer: &mut impl AttachmentWriter,
) -> Result<(), ArchiveError> {
    let magic = read_magic(&mut reader).map_err(damaged)?;
    let content_type = match entry {
        Entry::Key => "application/octet-stream",
        Entry::Segment { .. } => "video/MP2T",
        Entry::Picture if magic.starts_with(PNG) => "image/png",
        Entry::Picture => "image/jpeg",
    };
    let name = entry.attachment_name();
    writer.begin(&name, content_type);

    let mut reader = magic.as_slice().chain(reader);
    let mut buffer = vec![0; BUFFER_BYTES];
    let mut remaining_bytes = size;
    loop {
        let bytes_read = reader.read(&mut buffer).map_err(damaged)?;
        remaining_bytes = match remaining_bytes.checked_sub(bytes_read as u64) {
            Some(0) if bytes_read == 0 => return Ok(()),
            Some(remaining_bytes) if bytes_read > 0 => remaining_bytes,
            Some(_) | None => {
                let reason = "does not have the size that the archive declares";
                return Err(ArchiveError::Entry { name, reason });
            },
        };
        let result = writer.write_all(buffer.get(..bytes_read).unwrap_or_default());
        result.map_err(MediaError::from)?;
    }
}

/// Reads the magic bytes that identify the file type.
fn read_magic(file: &mut impl Read) -> io::Result<Vec<u8>> {
    let mut magic = Vec::new();
    file.take(PNG.len() as u64).read_to_end(&mut magic)?;
    Ok(magic)
}

#[expect(clippy::needless_pass_by_value, reason = "for `map_err`")]
fn damaged(reason: impl ToString) -> ArchiveError {
    ArchiveError::Damaged(reason.to_string())
}

/// Reader with a limit on the total bytes read.
struct LimitedReader<'a, R> {
    inner: R,
    remaining_bytes: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.remaining_bytes.get() == 0 {
            return Err(io::Error::other("its entries overlap"));
        }
        let bytes_read = self.inner.read(buffer)?;
        self.remaining_bytes
            .set(self.remaining_bytes.get().saturating_sub(bytes_read as u64));
        Ok(bytes_read)
    }
}

impl<R: Seek> Seek for LimitedReader<'_, R> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.inner.seek(to)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Cursor;

    use zip::{ZipWriter, write::SimpleFileOptions};

    use super::*;

    const BYTES_MAX: u64 = 1 << 20;
    const KEY: (&str, &[u8]) = ("/aes.key", &[7; 16]);

    #[derive(Default)]
    struct MemoryWriter(Vec<(String, Vec<u8>)>);

    impl Write for MemoryWriter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0.last_mut().unwrap().1.write(bytes)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    impl AttachmentWriter for MemoryWriter {
        fn begin(&mut self, name: &str, content_type: &str) {
            self.0.push((format!("{name} {content_type}"), Vec::new()));
        }
    }

    fn zip(entries: &[(&str, &[u8])]) -> Vec<u8> {
        let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
        for (name, bytes) in entries {
            zip.start_file(*name, SimpleFileOptions::default()).unwrap();
            zip.write_all(bytes).unwrap();
        }
        zip.finish().unwrap().into_inner()
    }

    /// Patches an archive into a form that no library would write.
    fn forged(mut zip: Vec<u8>, original: &[u8], forged: &[u8]) -> Vec<u8> {
        while let Some(offset) = zip
            .windows(original.len())
            .position(|window| window == original)
        {
            zip[offset..offset + forged.len()].copy_from_slice(forged);
        }
        zip
    }

    fn unpacked(file: &[u8]) -> Vec<(String, Vec<u8>)> {
        let mut writer = MemoryWriter::default();
        unpack(Cursor::new(file), &mut writer, BYTES_MAX).unwrap();
        writer.0
    }

    /// Returns the error message and the number of bytes written before the error.
    fn refused(file: &[u8]) -> (String, usize) {
        let mut writer = MemoryWriter::default();
        let error = unpack(Cursor::new(file), &mut writer, BYTES_MAX).unwrap_err();
        let written = writer.0.iter().map(|(_, bytes)| bytes.len());
        (error.to_string(), written.sum())
    }

    #[test]
    fn key_segments_and_first_picture_are_stored_under_normalized_names() {
        let file = zip(&[
            ("notes.txt", b"x"),
            ("/1080p/10.ts", b"ten"),
            ("1080p\\2.ts", b"two"),
            ("玄関 XX.jpg", PNG),
            ("second.jpg", JPEG),
            KEY,
        ]);
        let entries = unpacked(&forged(file, b"XX", b"\xfc\xff"));
        let entries = entries
            .iter()
            .map(|(name, bytes)| (name.as_str(), &bytes[..]));
        let expected = [
            ("aes.key application/octet-stream", KEY.1),
            ("1080p/2.ts video/MP2T", b"two"),
            ("1080p/10.ts video/MP2T", b"ten"),
            ("thumbnail image/png", PNG),
        ];
        assert_eq!(entries.collect::<Vec<_>>(), expected);
        let bare = [JPEG, b"and so on"].concat();
        assert_eq!(unpacked(&bare), [("thumbnail image/jpeg".into(), bare)]);
    }

    #[test]
    fn a_key_alone_and_segments_without_a_folder_are_kept() {
        assert_eq!(unpacked(&zip(&[KEY])).len(), 1);
        let entries = unpacked(&zip(&[("seg1.ts", b"a"), ("Icon\r", b"b")]));
        assert_eq!(entries, [("1.ts video/MP2T".to_owned(), b"a".to_vec())]);
    }

    #[test]
    fn a_malicious_archive_is_rejected_before_any_write() {
        let mut link = ZipWriter::new(Cursor::new(Vec::new()));
        let options = SimpleFileOptions::default();
        link.add_symlink("1080p/1.ts", "elsewhere", options)
            .unwrap();
        let with_entries = |count: usize| {
            let names: Vec<_> = (0..count).map(|n| format!("{n:0200}")).collect();
            let entries: Vec<_> = names.iter().map(|name| (name.as_str(), &b""[..])).collect();
            zip(&entries)
        };
        let two_entries = zip(&[("720p/1.ts", b"a"), ("720p/2.ts", b"b")]);

        for (file, cause) in [
            (zip(&[("720p/1.ts", b"a"), ("../x", b"b")]), "has `..`"),
            (zip(&[("a\\..\\..\\x.jpg", b"b")]), "has `..`"),
            (link.finish().unwrap().into_inner(), "symbolic link"),
            (zip(&[("720p/1.ts", b"a"), ("/720p/01.ts", b"b")]), "twice"),
            (forged(two_entries.clone(), b"2.ts", b"1.ts"), "same name"),
            (with_entries(501), "more than 500 entries"),
            (with_entries(5000), "more than 500 entries"),
            (zip(&[("720p/1.ts", &vec![0; 2 << 20])]), "unpacks to more"),
            (zip(&[("aes.key", b"short")]), "16 bytes"),
            (zip(&[("notes.txt", b"x")]), "neither"),
            (zip(&[KEY, ("720p/clip.ts", b"x")]), "its number"),
            (
                two_entries[..two_entries.len() / 2].to_vec(),
                "complete ZIP",
            ),
            (vec![1; 3 << 20], "complete ZIP"),
        ] {
            let (error, written) = refused(&file);
            assert!(error.contains(cause) && written == 0, "{cause}: {error}");
        }
    }

    #[test]
    fn an_entry_is_not_unpacked_beyond_the_size_that_it_claims() {
        let size = 0x0012_3456_u32;
        let bomb = zip(&[("720p/1.ts", &vec![0; size as usize])]);
        let (_, written) = refused(&forged(bomb, &size.to_le_bytes(), &100_u32.to_le_bytes()));
        assert!(written <= 100, "{written}");
    }
}
