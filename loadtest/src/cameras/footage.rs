//! Media that the simulated cameras upload. The files in `footage` were drawn for this program: a
//! 320 by 180 yard of rectangles, and nine seconds of H.264 in which a figure crosses it.

use std::io::{Cursor, Write as _};

use aes::cipher::{BlockModeEncrypt as _, KeyIvInit as _, block_padding::Pkcs7};
use anyhow::Result;
use zip::{CompressionMethod, ZipWriter, write::SimpleFileOptions};

/// Duration of the recording.
pub(super) const SECONDS: u64 = 9;

const SEGMENTS: [&[u8]; 3] = [
    include_bytes!("footage/1.m2ts"),
    include_bytes!("footage/2.m2ts"),
    include_bytes!("footage/3.m2ts"),
];
/// Types of activity, each with its picture.
const PICTURES: [(&str, &[u8]); 3] = [
    ("MOTION_SMART", include_bytes!("footage/person.jpg")),
    ("MOTION_ALL", include_bytes!("footage/motion.jpg")),
    ("AUDIO_ALL", include_bytes!("footage/sound.jpg")),
];
/// Header of an MPEG-TS null packet, which players ignore.
const NULL_PACKET: [u8; 4] = [0x47, 0x1f, 0xff, 0x10];
const PACKET_BYTES: usize = 188;

/// ZIP archives shared by all cameras. Encrypting per camera would cost more than the measured
/// work.
pub(super) struct Footage {
    pub(super) recording: Vec<u8>,
    /// Activity type and its thumbnail archive.
    pub(super) thumbnails: Vec<(&'static str, Vec<u8>)>,
}

impl Footage {
    /// Creates the footage, with the recording padded to about `recording_bytes`.
    pub(super) fn new(recording_bytes: usize) -> Result<Self> {
        let key: [u8; 16] = rand::random();
        let mut entries = vec![("/aes.key".to_owned(), key.to_vec())];
        for (number, segment) in (1..).zip(SEGMENTS) {
            let mut plaintext = segment.to_vec();
            while plaintext.len() < recording_bytes / SEGMENTS.len() {
                plaintext.extend(NULL_PACKET);
                plaintext.resize(plaintext.len().next_multiple_of(PACKET_BYTES), 0xff);
            }
            let cipher = cbc::Encryptor::<aes::Aes128>::new(&key.into(), &[0; 16].into());
            let encrypted = cipher.encrypt_padded_vec::<Pkcs7>(&plaintext);
            entries.push((format!("/720p/{number}.ts"), encrypted));
        }

        let zip_thumbnail = |(kind, picture): (_, &[u8])| {
            Ok((
                kind,
                zip(&[("thumbnail.jpg".to_owned(), picture.to_vec())])?,
            ))
        };
        Ok(Self {
            recording: zip(&entries)?,
            thumbnails: PICTURES
                .into_iter()
                .map(zip_thumbnail)
                .collect::<Result<_>>()?,
        })
    }
}

fn zip(entries: &[(String, Vec<u8>)]) -> Result<Vec<u8>> {
    let mut zip = ZipWriter::new(Cursor::new(Vec::new()));
    let options = SimpleFileOptions::default().compression_method(CompressionMethod::Stored);
    for (name, bytes) in entries {
        zip.start_file(name, options)?;
        zip.write_all(bytes)?;
    }
    Ok(zip.finish()?.into_inner())
}
