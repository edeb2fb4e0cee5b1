//! Names, compresses and encrypts a repository's objects.
use std::io::Read;
use std::path::Path;

use data_encoding::HEXLOWER;
use isx_security::sealed::Secret;
use ring::aead::{Aad, LessSafeKey, NONCE_LEN, Nonce};
use ring::{digest, hmac, rand};

use super::invalid;
use crate::error::CtlError;

/// The first key is the current one. The others only open what was written before a change of the key.
pub(super) struct Seal(Vec<Keys>);

struct Keys {
    secret: Secret,
    names: hmac::Key,
    cipher: LessSafeKey,
}

/// The path that authenticates the list of earlier keys.
const EARLIER_KEYS: &str = "earlier keys";
const EARLIER_KEYS_BYTES_MAX: u64 = 1 << 20;

pub(crate) fn read_secret(path: &Path) -> Result<Secret, CtlError> {
    let secret = Secret::parse(&crate::files::read_text(path, crate::files::TEXT_BYTES_MAX)?);
    secret.ok_or_else(|| invalid(format!("`{}` is not a key: {}", path.display(), Secret::FORM)))
}

impl From<Secret> for Keys {
    fn from(secret: Secret) -> Self {
        Self {
            names: hmac::Key::new(hmac::HMAC_SHA256, secret.derive(b"isx backup names").as_ref()),
            cipher: secret.cipher(b"isx backup cipher"),
            secret,
        }
    }
}

impl Keys {
    fn name(&self, content: &[u8]) -> String {
        HEXLOWER.encode(hmac::sign(&self.names, content).as_ref())
    }

    /// Leaves the compressed content in `bytes`.
    fn decrypt(&self, path: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let (sealed, nonce) = bytes.split_last_chunk_mut()?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let length = self.cipher.open_in_place(nonce, Aad::from(path), sealed).ok()?.len();
        bytes.truncate(length);
        Some(bytes)
    }
}

impl Seal {
    pub(super) fn new(key_file: Option<&Path>) -> Result<Self, CtlError> {
        let secret = key_file.map(read_secret).transpose()?;
        Ok(Self(secret.into_iter().map(Keys::from).collect()))
    }

    pub(super) fn key_id(&self) -> Option<String> {
        let id = |keys: &Keys| HEXLOWER.encode(&keys.secret.derive(b"isx backup id").as_ref()[..8]);
        self.0.first().map(id)
    }

    pub(super) fn has(&self, secret: &Secret) -> bool {
        self.0.iter().any(|keys| keys.secret == *secret)
    }

    /// The seal after a change to this key.
    pub(super) fn followed_by(&self, secret: Secret) -> Self {
        let earlier = self.0.iter().map(|keys| keys.secret.clone());
        Self([secret].into_iter().chain(earlier).map(Keys::from).collect())
    }

    /// The earlier keys, encrypted with the current one.
    pub(super) fn wrap_earlier(&self) -> String {
        let earlier = Vec::from_iter(self.0.iter().skip(1).flat_map(|keys| keys.secret.0));
        HEXLOWER.encode(&self.close(EARLIER_KEYS, &earlier))
    }

    /// `None` if they are damaged.
    pub(super) fn unwrap_earlier(&mut self, wrapped: &str) -> Option<()> {
        let sealed = HEXLOWER.decode(wrapped.as_bytes()).ok()?;
        let earlier = self.open(EARLIER_KEYS, sealed, EARLIER_KEYS_BYTES_MAX)?;
        let secrets = earlier.as_chunks().0.iter().copied().map(Secret);
        self.0.extend(secrets.map(Keys::from));
        Some(())
    }

    /// With a key, a name does not let anybody confirm a guess of the content.
    pub(super) fn name(&self, content: &[u8]) -> String {
        match self.0.first() {
            Some(keys) => keys.name(content),
            None => HEXLOWER.encode(digest::digest(&digest::SHA256, content).as_ref()),
        }
    }

    /// Whether the content has this name, under any key.
    pub(super) fn is_name_of(&self, name: &str, content: &[u8]) -> bool {
        self.name(content) == name || self.0.iter().skip(1).any(|keys| keys.name(content) == name)
    }

    /// The cipher authenticates `path`, so objects cannot be swapped.
    pub(super) fn close(&self, path: &str, content: &[u8]) -> Vec<u8> {
        let compressed = zstd::bulk::Compressor::new(1).and_then(|mut compressor| {
            compressor.include_checksum(true)?;
            compressor.compress(content)
        });
        let mut bytes = compressed.expect("compressing in memory");
        if let Some(keys) = self.0.first() {
            let nonce: [u8; NONCE_LEN] = rand::generate(&rand::SystemRandom::new())
                .expect("the system has randomness")
                .expose();
            keys.cipher
                .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), Aad::from(path), &mut bytes)
                .expect("under 64 GiB");
            bytes.extend(nonce);
        }
        bytes
    }

    /// `None` if the object is damaged, or has more than `limit` bytes.
    pub(super) fn open(&self, path: &str, bytes: Vec<u8>, limit: u64) -> Option<Vec<u8>> {
        let compressed = match self.0.split_last() {
            None => bytes,
            // A failed attempt destroys its input.
            Some((oldest, newer)) => {
                let opened = newer.iter().find_map(|keys| keys.decrypt(path, bytes.clone()));
                opened.or_else(|| oldest.decrypt(path, bytes))?
            }
        };
        let mut content = Vec::new();
        zstd::Decoder::with_buffer(&compressed[..])
            .ok()?
            .take(limit + 1)
            .read_to_end(&mut content)
            .ok()?;
        (content.len() as u64 <= limit).then_some(content)
    }
}
