//! Encrypts a whole backup with a passphrase.
//!
//! The file has a header, a salt, and chunks of AES-256-GCM. Argon2id derives the key from the
//! passphrase and the salt, so no two files share a key. A chunk's nonce holds its number and whether
//! it is the last one (the STREAM construction), which reveals reordering and truncation. The first
//! chunk is empty, to distinguish a wrong passphrase from later damage. Only the last chunk is short.

use std::io::{self, Cursor, Read};

use anyhow::{Context as _, Result, anyhow};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, Nonce, UnboundKey};

use super::passphrase::{check_passphrase, derive_key};

/// The magic of every backup, and a format that earlier releases report as too new.
const HEADER: &[u8] = b"UMBB\x06";
const SALT_BYTES: usize = 16;
const CHUNK_BYTES: usize = 64 << 10;
const TAG_BYTES: usize = 16;

struct ChunkCipher {
    key: Box<LessSafeKey>,
    chunk_count: u64,
}

impl ChunkCipher {
    fn new(passphrase: &str, salt: &[u8]) -> Result<Self> {
        let key = UnboundKey::new(&AES_256_GCM, derive_key(passphrase, salt)?.expose());
        let key = key.map_err(|_length| anyhow!("cannot derive a key from the passphrase"))?;
        Ok(Self {
            key: Box::new(LessSafeKey::new(key)),
            chunk_count: 0,
        })
    }

    fn next_nonce(&mut self, is_last: bool) -> Nonce {
        let [_, _, _, _, nonce @ ..] =
            ((u128::from(self.chunk_count) << 8) | u128::from(is_last)).to_be_bytes();
        self.chunk_count += 1;
        Nonce::assume_unique_for_key(nonce)
    }

    fn encrypt(&mut self, plaintext: &[u8], is_last: bool) -> Vec<u8> {
        let nonce = self.next_nonce(is_last);
        let mut chunk = plaintext.to_vec();
        self.key
            .seal_in_place_append_tag(nonce, Aad::from(HEADER), &mut chunk)
            .expect("a chunk is far below the size limit of AES-GCM");
        chunk
    }

    fn decrypt(&mut self, mut chunk: Vec<u8>, is_last: bool) -> Option<Vec<u8>> {
        let nonce = self.next_nonce(is_last);
        let length = self
            .key
            .open_in_place(nonce, Aad::from(HEADER), &mut chunk)
            .ok()?
            .len();
        chunk.truncate(length);
        Some(chunk)
    }
}

pub struct Encryptor {
    cipher: ChunkCipher,
    /// The start of the file, until it is returned.
    header: Vec<u8>,
    /// Less than one chunk of plaintext.
    pending: Vec<u8>,
}

impl Encryptor {
    /// Blocks while it derives the key.
    pub fn new(passphrase: &str) -> Result<Self> {
        check_passphrase(passphrase)?;
        let salt: [u8; SALT_BYTES] = rand::random();
        let mut cipher = ChunkCipher::new(passphrase, &salt)?;
        let header = [HEADER, &salt, &cipher.encrypt(&[], false)].concat();
        Ok(Self {
            cipher,
            header,
            pending: Vec::new(),
        })
    }

    /// Returns the next bytes of the file, which may be none.
    pub fn update(&mut self, plaintext: &[u8]) -> Vec<u8> {
        let mut output = std::mem::take(&mut self.header);
        self.pending.extend_from_slice(plaintext);
        for chunk in self.pending.as_chunks::<CHUNK_BYTES>().0 {
            output.extend(self.cipher.encrypt(chunk, false));
        }
        self.pending
            .drain(..self.pending.len() / CHUNK_BYTES * CHUNK_BYTES);
        output
    }

    /// Returns the last bytes of the file.
    pub fn finish(mut self) -> Vec<u8> {
        [self.header, self.cipher.encrypt(&self.pending, true)].concat()
    }
}

/// Reads a backup, and decrypts it if it is encrypted.
pub struct Decryptor<R> {
    input: R,
    cipher: Option<ChunkCipher>,
    plaintext: Cursor<Vec<u8>>,
    has_ended: bool,
}

impl<R: Read> Decryptor<R> {
    pub fn open(mut input: R, passphrase: Option<&str>) -> Result<Self> {
        let mut first_bytes = read_up_to(&mut input, HEADER.len())?;
        let mut cipher = None;
        if first_bytes == HEADER {
            let passphrase =
                passphrase.context("the backup is encrypted: add --passphrase-file")?;
            let mut salt = [0; SALT_BYTES];
            input.read_exact(&mut salt).context("it is truncated")?;
            first_bytes = cipher
                .insert(ChunkCipher::new(passphrase, &salt)?)
                .decrypt(read_up_to(&mut input, TAG_BYTES)?, false)
                .context("this is not the passphrase of the backup, or its header is damaged")?;
        }

        Ok(Self {
            input,
            cipher,
            plaintext: Cursor::new(first_bytes),
            has_ended: false,
        })
    }

    pub const fn is_encrypted(&self) -> bool {
        self.cipher.is_some()
    }
}

impl<R: Read> Read for Decryptor<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let count = self.plaintext.read(buffer)?;
        if count > 0 || buffer.is_empty() || self.has_ended {
            return Ok(count);
        }
        let Some(cipher) = &mut self.cipher else {
            return self.input.read(buffer);
        };

        let chunk = read_up_to(&mut self.input, CHUNK_BYTES + TAG_BYTES)?;
        let is_last = chunk.len() < CHUNK_BYTES + TAG_BYTES;
        let plaintext = cipher.decrypt(chunk, is_last);
        let damaged_error = || io::Error::other("the encrypted backup is damaged or truncated");
        self.plaintext = Cursor::new(plaintext.ok_or_else(damaged_error)?);
        self.has_ended = is_last;
        self.plaintext.read(buffer)
    }
}

fn read_up_to(input: &mut impl Read, limit: usize) -> io::Result<Vec<u8>> {
    let mut buffer = Vec::with_capacity(limit);
    input.take(limit as u64).read_to_end(&mut buffer)?;
    Ok(buffer)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PASSPHRASE: &str = "correct horse battery";

    fn decrypt(file: &[u8], passphrase: &str) -> Result<Vec<u8>> {
        let mut plain = Vec::new();
        Decryptor::open(file, Some(passphrase))?.read_to_end(&mut plain)?;
        Ok(plain)
    }

    #[test]
    fn only_an_unchanged_file_decrypts() {
        let plain = vec![7; 2 * CHUNK_BYTES];
        let mut encryptor = Encryptor::new(PASSPHRASE).unwrap();
        let mut file: Vec<u8> = plain
            .chunks(50_000)
            .flat_map(|part| encryptor.update(part))
            .collect();
        file.extend(encryptor.finish());
        assert_eq!(decrypt(&file, PASSPHRASE).unwrap(), plain);
        assert!(decrypt(&file, "another passphrase").is_err());

        let (header, chunks) = file.split_at(HEADER.len() + SALT_BYTES + TAG_BYTES);
        let chunks: Vec<_> = chunks.chunks(CHUNK_BYTES + TAG_BYTES).collect();
        for changed in [
            [header, chunks[0], chunks[1]].concat(),
            [header, chunks[1], chunks[0], chunks[2]].concat(),
            [&file[..], b"x"].concat(),
        ] {
            assert!(decrypt(&changed, PASSPHRASE).is_err());
        }
    }

    /// The bytes come from OpenSSL's Argon2id and AES-GCM.
    #[test]
    fn the_encrypted_format_is_fixed() {
        let file = hex::decode("554d424206000102030405060708090a0b0c0d0e0ff2177699748b3a91e761de94eecd2a05b690ef59fbff9eead55a2f858fa512fcb05fe3eb").unwrap();
        assert_eq!(decrypt(&file, PASSPHRASE).unwrap(), b"rows");
    }
}
