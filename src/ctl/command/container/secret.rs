//! The one secret of a cluster of containers: the CA's certificate and key, as PEM.
use std::path::Path;

use serde_json::json;

use crate::dev::DevError;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use isx_protocol::id::ClusterId;
use isx_security::bundle::authorities;
use isx_security::ca::Authority;
use isx_security::constraints::Permitted;
use isx_security::files::read_credentials;

pub(super) const CLUSTER_NAME: &str = "isx";

pub(super) fn create(permit: &[Permitted]) -> Result<Authority, CtlError> {
    Ok(Authority::create_for(CLUSTER_NAME, permit).map_err(DevError::from)?)
}

pub(super) fn print_new(env: &Environment, permit: &[Permitted]) -> Ended {
    let authority = create(permit)?;
    let secret = format!("{}{}", authority.certificate_pem(), authority.key_pem());
    env.print_either(&json!({"schema": "isx.container.secret/1", "secret": secret}), &secret)
}

pub(super) fn read(path: &Path) -> Result<Authority, CtlError> {
    // The error below quotes the path, and goes into the container's log.
    if path.to_string_lossy().contains("-----") {
        return Err(CtlError::new(
            exit::INVALID,
            "ISX_SECRET must be the path of the secret's file, not its content",
        ));
    }
    let unusable = |why: String| {
        CtlError::new(
            exit::INVALID,
            format!("cannot use the secret `{}`: {why}", path.display()),
        )
        .next("isxctl container init   prints a secret for a new cluster")
    };
    let text = read_credentials(path).map_err(|error| unusable(error.to_string()))?;
    let loaded = text.find("-----BEGIN PRIVATE KEY").and_then(|key| {
        // The certificates are copied into public files, so they must not include the key.
        let (certificates, key) = text.split_at(key);
        authorities(certificates).ok()?;
        Authority::load(certificates, key).ok()
    });
    loaded.ok_or_else(|| unusable("it does not hold a CA certificate followed by its key".to_owned()))
}

/// All founders derive the same cluster id from the secret.
pub(super) fn cluster_id(authority: &Authority) -> ClusterId {
    ClusterId(
        authority
            .pin()
            .0
            .first_chunk()
            .map_or(0, |bytes| u128::from_be_bytes(*bytes)),
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_is_read_whole_or_refused() {
        let (file, authority) = (tempfile::NamedTempFile::new().unwrap(), create(&[]).unwrap());
        let (certificate, key) = (authority.certificate_pem(), authority.key_pem());
        let pin_of = |text: String| {
            std::fs::write(file.path(), text).unwrap();
            read(file.path()).ok().map(|authority| authority.pin())
        };
        let whole = format!("{certificate}{key}");
        // A terminal, as with `docker run -t`, writes CRLF.
        for text in [
            whole.replace('\n', "\r\n"),
            format!("\u{feff}{whole}"),
            whole.trim_end().to_owned(),
        ] {
            assert_eq!(pin_of(text), Some(authority.pin()));
        }
        assert!(!read(Path::new(&whole)).unwrap_err().message.contains("PRIVATE"));
        let other_key = create(&[]).unwrap().key_pem();
        for text in [
            String::new(),
            key,
            certificate.to_owned(),
            format!("{certificate}{other_key}"),
        ] {
            assert_eq!(pin_of(text), None);
        }
    }
}
