//! Encrypts a long file so that a reader can start anywhere in it. docs/internals/recovery.md has the format.
use std::fmt;
use std::fs::File;
use std::io::{self, BufRead, Read, Write};
use std::os::unix::fs::FileExt;

use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{hmac, rand};

const MAGIC: &[u8; 16] = b"isx encrypted 1\n";
const SALT_BYTES: usize = 32;
const HEADER_BYTES: u64 = (MAGIC.len() + SALT_BYTES) as u64;
/// Every frame but the last has this much content, and the last one has less.
const FRAME_BYTES: u64 = 64 << 10;
const TAG_BYTES: u64 = 16;

/// The key of a key file.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(pub [u8; 32]);

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Secret")
    }
}

fn random<const N: usize>() -> [u8; N] {
    let mut bytes = [0; N];
    rand::SecureRandom::fill(&rand::SystemRandom::new(), &mut bytes).expect("the system has randomness");
    bytes
}

impl Secret {
    /// What a key file must hold.
    pub const FORM: &str = "it must hold 64 hex digits, as from `openssl rand -hex 32`";

    /// A key that only this process has.
    pub fn random() -> Self {
        Self(random())
    }

    /// Reads the text of a key file.
    pub fn parse(text: &str) -> Option<Self> {
        let bytes = data_encoding::HEXLOWER_PERMISSIVE.decode(text.trim().as_bytes()).ok()?;
        bytes.try_into().ok().map(Self)
    }

    /// A subkey.
    pub fn derive(&self, purpose: &[u8]) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &self.0), purpose)
    }

    /// An AES-256-GCM key for one purpose.
    pub fn cipher(&self, purpose: &[u8]) -> LessSafeKey {
        LessSafeKey::new(UnboundKey::new(&AES_256_GCM, self.derive(purpose).as_ref()).expect("32 bytes"))
    }
}

/// Each file has its own key, so a frame's number is enough.
fn nonce(frame: u64) -> Nonce {
    let mut nonce = [0; NONCE_LEN];
    nonce[4..].copy_from_slice(&frame.to_be_bytes());
    Nonce::assume_unique_for_key(nonce)
}

/// Whether a [`Writer`] has made the file.
pub fn is_sealed(file: &File) -> bool {
    let mut start = [0; MAGIC.len()];
    file.read_exact_at(&mut start, 0).is_ok() && start == *MAGIC
}

/// Encrypts what is written to it. The file cannot be read without [`Writer::finish`].
pub struct Writer<W> {
    out: W,
    cipher: LessSafeKey,
    frame: u64,
    content: Vec<u8>,
}

impl<W: Write> Writer<W> {
    /// Writes the header.
    pub fn new(secret: &Secret, mut out: W) -> io::Result<Self> {
        let header = [&MAGIC[..], &random::<SALT_BYTES>()].concat();
        out.write_all(&header)?;
        Ok(Self {
            out,
            cipher: secret.cipher(&header),
            frame: 0,
            content: Vec::new(),
        })
    }

    fn end_frame(&mut self) -> io::Result<()> {
        self.cipher
            .seal_in_place_append_tag(nonce(self.frame), Aad::empty(), &mut self.content)
            .expect("a frame is short");
        self.frame += 1;
        self.out.write_all(&std::mem::take(&mut self.content))
    }

    /// Writes the last frame.
    pub fn finish(mut self) -> io::Result<W> {
        self.end_frame()?;
        self.out.flush()?;
        Ok(self.out)
    }
}

impl<W: Write> Write for Writer<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let taken = bytes.len().min(FRAME_BYTES as usize - self.content.len());
        self.content.extend_from_slice(&bytes[..taken]);
        if self.content.len() == FRAME_BYTES as usize {
            self.end_frame()?;
        }
        Ok(taken)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// Decrypts a file. A wrong key, an altered frame and a missing end all give [`io::ErrorKind::InvalidData`].
pub struct Reader<'a> {
    file: &'a File,
    cipher: LessSafeKey,
    length: u64,
    offset: u64,
    /// The number of the frame that is decrypted, and its content.
    frame: (u64, Vec<u8>),
}

fn unreadable() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "the key is wrong, or the file is damaged")
}

impl<'a> Reader<'a> {
    /// Checks the key and the end of the file.
    pub fn new(secret: &Secret, file: &'a File) -> io::Result<Self> {
        let frames = file
            .metadata()?
            .len()
            .checked_sub(HEADER_BYTES)
            .ok_or_else(unreadable)?;
        let (last, rest) = (frames / (FRAME_BYTES + TAG_BYTES), frames % (FRAME_BYTES + TAG_BYTES));
        let mut header = [0; HEADER_BYTES as usize];
        file.read_exact_at(&mut header, 0)?;
        let mut this = Self {
            file,
            cipher: secret.cipher(&header),
            length: last * FRAME_BYTES + rest.checked_sub(TAG_BYTES).ok_or_else(unreadable)?,
            offset: 0,
            frame: Default::default(),
        };
        this.decrypt(last)?;
        Ok(this)
    }

    /// The length of the content.
    pub fn length(&self) -> u64 {
        self.length
    }

    /// Continues at this offset of the content.
    pub fn at(self, offset: u64) -> Self {
        let offset = offset.min(self.length);
        Self { offset, ..self }
    }

    fn decrypt(&mut self, frame: u64) -> io::Result<()> {
        let length = FRAME_BYTES.min(self.length - frame * FRAME_BYTES) as usize;
        let mut bytes = vec![0; length + TAG_BYTES as usize];
        self.file
            .read_exact_at(&mut bytes, HEADER_BYTES + frame * (FRAME_BYTES + TAG_BYTES))?;
        let opened = self.cipher.open_in_place(nonce(frame), Aad::empty(), &mut bytes);
        opened.map_err(|_| unreadable())?;
        bytes.truncate(length);
        self.frame = (frame, bytes);
        Ok(())
    }
}

impl BufRead for Reader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.frame.0 != self.offset / FRAME_BYTES {
            self.decrypt(self.offset / FRAME_BYTES)?;
        }
        Ok(&self.frame.1[(self.offset % FRAME_BYTES) as usize..])
    }

    fn consume(&mut self, bytes: usize) {
        self.offset += bytes as u64;
    }
}

impl Read for Reader<'_> {
    fn read(&mut self, into: &mut [u8]) -> io::Result<usize> {
        let bytes = self.fill_buf()?.read(into)?;
        self.consume(bytes);
        Ok(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(secret: &Secret, file: &File, offset: u64) -> io::Result<Vec<u8>> {
        let mut content = Vec::new();
        Reader::new(secret, file)?.at(offset).read_to_end(&mut content)?;
        Ok(content)
    }

    #[test]
    fn a_file_opens_only_whole_and_with_its_key() {
        let secret = Secret::random();
        for length in [0, 1, FRAME_BYTES - 1, FRAME_BYTES, 2 * FRAME_BYTES + 5] {
            let content = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
            let mut writer = Writer::new(&secret, tempfile::tempfile().unwrap()).unwrap();
            writer.write_all(&content).unwrap();
            let file = writer.finish().unwrap();
            assert!(is_sealed(&file));
            for offset in [0, length / 2, length] {
                assert_eq!(read(&secret, &file, offset).unwrap(), content[offset as usize..]);
            }
            assert!(read(&Secret::random(), &file, 0).is_err());

            let (stored, mut byte) = (file.metadata().unwrap().len(), [0]);
            file.read_exact_at(&mut byte, HEADER_BYTES).unwrap();
            file.write_all_at(&[!byte[0]], HEADER_BYTES).unwrap();
            assert!(read(&secret, &file, 0).is_err());
            file.write_all_at(&byte, HEADER_BYTES).unwrap();
            for shorter in [stored - 1, stored - TAG_BYTES - length % FRAME_BYTES, 3] {
                file.set_len(shorter).unwrap();
                assert!(read(&secret, &file, 0).is_err(), "{length} cut to {shorter}");
            }
        }
    }
}
