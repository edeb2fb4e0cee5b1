//! Opens an S3 bucket with the settings that the AWS command line tool reads.
use std::collections::BTreeMap;
use std::path::PathBuf;

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey, Checksum};
use object_store::prefix::PrefixStore;
use object_store::{Certificate, ClientConfigKey, ClientOptions, ObjectStore, RetryConfig};

use super::invalid;
use super::retries::root_cause;
use crate::error::CtlError;
use crate::exit;

/// What a profile can set, as the name of its variable without `AWS_`.
const PROFILE_KEYS: [&str; 6] = [
    "access_key_id",
    "secret_access_key",
    "session_token",
    "region",
    "endpoint_url",
    "ca_bundle",
];
const CREDENTIAL_KEYS: &[&str] = PROFILE_KEYS.split_at(3).0;

/// By the name of the variable, in lower case and without `AWS_`.
type Settings = BTreeMap<String, String>;

pub(super) fn open(name: &str, rest: &str, instance_credentials: bool) -> Result<Box<dyn ObjectStore>, CtlError> {
    let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    if bucket.is_empty()
        || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || ".-_".contains(c))
        || prefix.contains('?')
    {
        let text = "an S3 URL is s3://BUCKET/PREFIX; the endpoint and the credentials come from AWS_ variables";
        return Err(CtlError::new(exit::USAGE, text));
    }
    let builder = configured(instance_credentials)?.with_bucket_name(bucket);
    let value = |key| builder.get_config_value(&key);
    if value(AmazonS3ConfigKey::AccessKeyId).is_none() && !instance_credentials {
        let text = format!(
            "no credentials for {name}: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or AWS_PROFILE, or pass --instance-credentials"
        );
        return Err(CtlError::new(exit::NOT_ALLOWED, text));
    }
    // The library panics on values that cannot be part of a request.
    let endpoint = value(AmazonS3ConfigKey::S3Endpoint).or_else(|| value(AmazonS3ConfigKey::Endpoint));
    let sent = [
        AmazonS3ConfigKey::AccessKeyId,
        AmazonS3ConfigKey::Token,
        AmazonS3ConfigKey::Region,
    ]
    .map(value);
    if sent
        .iter()
        .chain([&endpoint])
        .flatten()
        .any(|text| !text.chars().all(|c| c.is_ascii_graphic()))
    {
        return Err(invalid(
            "an AWS_ variable contains a space, a line break or a character outside ASCII",
        ));
    }
    let is_plain = match endpoint.map(|url| reqwest::Url::parse(&url)) {
        None => false,
        Some(Ok(url)) if ["http", "https"].contains(&url.scheme()) => url.scheme() == "http",
        Some(_) => {
            return Err(invalid(
                "AWS_ENDPOINT_URL must be a URL that starts with https:// or http://",
            ));
        }
    };
    _ = rustls::crypto::ring::default_provider().install_default();
    // The repository retries by itself, and says so.
    let retry = RetryConfig {
        max_retries: 0,
        ..RetryConfig::default()
    };
    let mut builder = builder.with_allow_http(is_plain).with_retry(retry);
    if is_plain && !instance_credentials {
        builder = builder.with_config(AmazonS3ConfigKey::Client(ClientConfigKey::NoSystemCertificates), "true");
    }
    let store = builder.build().map_err(|error| match root_cause(&error) {
        cause if cause.contains("CA certificates") => invalid(format!(
            "cannot use {name}: {cause}; install ca-certificates, or set AWS_CA_BUNDLE"
        )),
        cause => invalid(format!("cannot use {name}: {cause}")),
    })?;
    let prefix =
        object_store::path::Path::parse(prefix).map_err(|error| CtlError::new(exit::USAGE, error.to_string()))?;
    Ok(Box::new(PrefixStore::new(store, prefix)))
}

fn configured(instance_credentials: bool) -> Result<AmazonS3Builder, CtlError> {
    let variables = std::env::vars_os().filter_map(|(name, value)| {
        let name = name.to_str()?.strip_prefix("AWS_")?.to_ascii_lowercase();
        Some((name, value.into_string().ok().filter(|value| !value.is_empty())?))
    });
    // A profile's keys would take the place of the role that the caller asked for.
    let settings = match instance_credentials {
        true => variables.collect(),
        false => with_profile(variables.collect())?,
    };
    // The library limits the time of a whole transfer. `Retries` limits the time without progress instead.
    let mut options = ClientOptions::new().with_timeout_disabled();
    if let Some(path) = settings.get("ca_bundle") {
        let unusable = |why: String| invalid(format!("cannot use the CA bundle {path}: {why}"));
        let pem = std::fs::read(path).map_err(|error| unusable(error.to_string()))?;
        let certificates = Certificate::from_pem_bundle(&pem).map_err(|error| unusable(root_cause(&error)))?;
        if certificates.is_empty() {
            return Err(unusable("it has no certificate".to_owned()));
        }
        options = certificates
            .into_iter()
            .fold(options, ClientOptions::with_root_certificate);
    }
    // Object Lock needs a checksum on each write, and some stores lack bulk deletes.
    let mut builder = AmazonS3Builder::new()
        .with_client_options(options)
        .with_checksum_algorithm(Checksum::SHA256)
        .with_disable_bulk_delete(true);
    for (name, value) in settings {
        if let Ok(key) = format!("aws_{name}").parse() {
            builder = builder.with_config(key, value);
        }
    }
    Ok(builder)
}

/// Adds what the profile sets. With keys in the environment, only a profile that `AWS_PROFILE` names is read.
fn with_profile(mut settings: Settings) -> Result<Settings, CtlError> {
    let (named, has_keys) = (settings.get("profile").cloned(), settings.contains_key("access_key_id"));
    if has_keys && named.is_none() {
        return Ok(settings);
    }
    let profile = named.as_deref().unwrap_or("default");
    let (mut found, home) = (false, std::env::home_dir().unwrap_or_default().join(".aws"));
    for (variable, file) in [("shared_credentials_file", "credentials"), ("config_file", "config")] {
        let path = settings.get(variable).map_or_else(|| home.join(file), PathBuf::from);
        let text = match isx_security::files::read_credentials(&path) {
            Err(error) if named.is_some() && error.kind() != std::io::ErrorKind::NotFound => {
                return Err(invalid(format!("cannot read {}: {error}", path.display())));
            }
            // A service may not be allowed into its home.
            text => text.unwrap_or_default(),
        };
        for (key, value) in entries_of(&text, profile) {
            found = true;
            let key = key.strip_prefix("aws_").unwrap_or(&key);
            // Credentials from two sources do not fit together.
            if PROFILE_KEYS.contains(&key) && !(has_keys && CREDENTIAL_KEYS.contains(&key)) {
                settings.entry(key.to_owned()).or_insert_with(|| value.to_owned());
            }
        }
    }
    if named.is_some() && !found && !has_keys {
        let text = format!("AWS_PROFILE names `{profile}`, which is in neither ~/.aws/credentials nor ~/.aws/config");
        return Err(CtlError::new(exit::NOT_ALLOWED, text));
    }
    Ok(settings)
}

/// The entries below `[NAME]` or `[profile NAME]`, with keys in lower case.
fn entries_of<'a>(text: &'a str, profile: &str) -> Vec<(String, &'a str)> {
    let (mut entries, mut is_inside) = (Vec::new(), false);
    for line in text.lines().map(str::trim) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_inside = section.trim().strip_prefix("profile ").unwrap_or(section).trim() == profile;
        } else if let Some((key, value)) = line.split_once('=').filter(|(_, value)| is_inside && !value.is_empty()) {
            entries.push((key.trim().to_ascii_lowercase(), value.trim()));
        }
    }
    entries
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_profile_fills_in_what_the_environment_lacks() {
        let dir = tempfile::TempDir::new().unwrap();
        let credentials = "[default]\r\naws_access_key_id = other\r\n[ prod ] ; main\r\n# region = no\r\n\
                           AWS_ACCESS_KEY_ID=id\r\naws_secret_access_key = a=b \r\naws_session_token = token\r\n";
        std::fs::write(dir.path().join("c"), credentials).unwrap();
        std::fs::write(dir.path().join("f"), "[profile prod]\nregion = eu\nendpoint_url =\n").unwrap();
        let read = |variables: &[(&str, &str)]| {
            let files = [("shared_credentials_file", "c"), ("config_file", "f")];
            let files = files.map(|(name, file)| (name.to_owned(), dir.path().join(file).display().to_string()));
            let variables = variables
                .iter()
                .map(|&(name, value)| (name.to_owned(), value.to_owned()));
            let settings = with_profile(variables.chain(files).collect())?;
            Ok::<_, CtlError>(
                PROFILE_KEYS
                    .map(|key| settings.get(key).cloned().unwrap_or_default())
                    .join(","),
            )
        };
        assert_eq!(read(&[]).unwrap(), "other,,,,,");
        assert_eq!(read(&[("profile", "prod")]).unwrap(), "id,a=b,token,eu,,");
        assert_eq!(
            read(&[("profile", "prod"), ("access_key_id", "own")]).unwrap(),
            "own,,,eu,,"
        );
        assert_eq!(read(&[("profile", "typo")]).unwrap_err().exit, exit::NOT_ALLOWED);
    }
}
