//! Names, compresses and encrypts a repository's objects.
use std::io::Read;
use std::path::Path;

use data_encoding::{HEXLOWER, HEXLOWER_PERMISSIVE};
use ring::aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use ring::{digest, hmac, rand};

use super::invalid;
use crate::error::CtlError;

pub(super) struct Seal(Option<Keys>);

struct Keys {
    id: String,
    names: hmac::Key,
    cipher: LessSafeKey,
}

impl Seal {
    pub(super) fn new(key_file: Option<&Path>) -> Result<Self, CtlError> {
        let Some(path) = key_file else { return Ok(Self(None)) };
        let secret = HEXLOWER_PERMISSIVE
            .decode(
                crate::files::read_text(path, crate::files::TEXT_BYTES_MAX)?
                    .trim()
                    .as_bytes(),
            )
            .ok()
            .filter(|secret| secret.len() == 32);
        let secret = secret.ok_or_else(|| {
            invalid(format!(
                "`{}` is not a key: it must hold 64 hex digits, as from `openssl rand -hex 32`",
                path.display()
            ))
        })?;
        let derive = |purpose: &str| hmac::sign(&hmac::Key::new(hmac::HMAC_SHA256, &secret), purpose.as_bytes());
        Ok(Self(Some(Keys {
            id: HEXLOWER.encode(&derive("isx backup id").as_ref()[..8]),
            names: hmac::Key::new(hmac::HMAC_SHA256, derive("isx backup names").as_ref()),
            cipher: LessSafeKey::new(
                UnboundKey::new(&AES_256_GCM, derive("isx backup cipher").as_ref()).expect("32 bytes"),
            ),
        })))
    }

    pub(super) fn key_id(&self) -> Option<String> {
        self.0.as_ref().map(|keys| keys.id.clone())
    }

    /// With a key, a name does not let anybody confirm a guess of the content.
    pub(super) fn name(&self, content: &[u8]) -> String {
        match &self.0 {
            Some(keys) => HEXLOWER.encode(hmac::sign(&keys.names, content).as_ref()),
            None => HEXLOWER.encode(digest::digest(&digest::SHA256, content).as_ref()),
        }
    }

    /// The cipher authenticates `path`, so objects cannot be swapped.
    pub(super) fn close(&self, path: &str, content: &[u8]) -> Vec<u8> {
        let compressed = zstd::bulk::Compressor::new(1).and_then(|mut compressor| {
            compressor.include_checksum(true)?;
            compressor.compress(content)
        });
        let mut bytes = compressed.expect("compressing in memory");
        if let Some(keys) = &self.0 {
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
    pub(super) fn open(&self, path: &str, mut bytes: Vec<u8>, limit: u64) -> Option<Vec<u8>> {
        let compressed = match &self.0 {
            None => &bytes[..],
            Some(keys) => {
                let (sealed, nonce) = bytes.split_last_chunk_mut()?;
                keys.cipher
                    .open_in_place(Nonce::assume_unique_for_key(*nonce), Aad::from(path), sealed)
                    .ok()?
            }
        };
        let mut content = Vec::new();
        zstd::Decoder::with_buffer(compressed)
            .ok()?
            .take(limit + 1)
            .read_to_end(&mut content)
            .ok()?;
        (content.len() as u64 <= limit).then_some(content)
    }
}
