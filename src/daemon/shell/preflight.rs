//! `isxd check-config`: finds what would stop a start or a renewal. It changes nothing, and works while the node runs.
use std::fs::File;
use std::io::{self, ErrorKind};
use std::net::{TcpListener, UdpSocket};
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use rustix::fs::{Access, access};

use super::lanes::plan::Plan;
use super::os::clock::now_ms;
use super::pki::material::Material;
use super::telemetry::chain;
use super::{StartError, check_files};
use crate::config::{Config, PlainHttp};
use crate::lane_files::{self, LaneState};
use isx_security::ca::FileError;

/// Checks with the rights of the calling thread, and returns warnings.
///
/// A configuration may be checked before it is copied to its host. Missing data and foreign addresses are therefore only warnings,
/// unless the node has a store or `is_installed`.
pub fn preflight(config: &Config, is_installed: bool) -> Result<Vec<String>, StartError> {
    check_files(config)?;
    let dir = &config.data_dir;
    // A renewal writes here if it cannot replace the configured file.
    if dir.exists() {
        check_owned(dir)?;
    }
    let store = isx_store::check_directory(dir, config.cluster, config.node);
    let store = store.map_err(|source| StartError::Store {
        path: dir.clone(),
        source: Box::new(source),
    });
    let (plan, files) = Plan::of(config)?;
    for lane in files.with_state(LaneState::Present) {
        let path = lane_files::dir(dir, lane.lane());
        isx_store::check_directory(&path, config.cluster, lane).map_err(|source| StartError::Store {
            path,
            source: Box::new(source),
        })?;
    }
    let surplus = (plan.threads > plan.count && !config.drains_lanes).then(|| {
        format!(
            "runtime.lanes is {}, but the node has {} lanes. It does not start while the others hold replicas (`isxctl top lanes`), \
             unless runtime.drain_lanes is true",
            plan.count, plan.threads
        )
    });
    let mut problems = [store, check_sockets(config)].into_iter().filter_map(Result::err);
    if is_installed || dir.join("state.redb").exists() || dir.join("log.wal").exists() {
        problems.next().map_or(Ok(()), Err)?;
    }
    let warnings = problems.map(|problem| format!("a start on this host would fail: {}", chain(&problem)));
    let gateway = Material::read(config)?.load(config)?.gateway;
    let expired = gateway.filter(|validity| validity.left_ms(now_ms()) == 0);
    let expired =
        expired.map(|_| "the certificate in `http.certificate` has expired, so HTTP clients will refuse it".to_owned());
    Ok(warnings
        .chain(super::os::room::shortage(dir))
        .chain(expired)
        .chain(surplus)
        .collect())
}

/// A start sets the mode of every file, which only its owner may do.
fn check_owned(path: &Path) -> Result<(), FileError> {
    let failed = |source| FileError::Write {
        path: path.to_owned(),
        source,
    };
    let metadata = match path.metadata() {
        // The running node has just removed it.
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        found => found.map_err(failed)?,
    };
    let user = rustix::process::geteuid();
    if !user.is_root() && metadata.uid() != user.as_raw() {
        let why = format!(
            "it belongs to uid {}, and isxd runs as uid {}; use chown",
            metadata.uid(),
            user.as_raw()
        );
        return Err(failed(io::Error::new(ErrorKind::PermissionDenied, why)));
    }
    if let Err(error @ rustix::io::Errno::ROFS) = access(path, Access::WRITE_OK) {
        return Err(failed(error.into()));
    }
    let entries = path
        .read_dir()
        .into_iter()
        .flatten()
        .flatten()
        .map(|entry| entry.path());
    entries
        .filter(|path| !path.ends_with("lost+found") && !path.is_symlink())
        .try_for_each(|path| check_owned(&path))
}

fn check_sockets(config: &Config) -> Result<(), StartError> {
    let is_running = || File::open(&config.data_dir).is_ok_and(|dir| dir.try_lock_shared().is_err());
    let unless_own = |error: io::Error| {
        if error.kind() == ErrorKind::AddrInUse && is_running() {
            Ok(())
        } else {
            Err(error)
        }
    };
    let listen = config.listen;
    UdpSocket::bind(listen)
        .map(drop)
        .or_else(unless_own)
        .map_err(|source| StartError::Bind { listen, source })?;
    let tcp = |key, listen: std::net::SocketAddr| {
        let bound = TcpListener::bind(listen).map(drop).or_else(unless_own);
        // A unit can grant the capability for a privileged port.
        let bound = bound.or_else(|error| {
            if error.kind() == ErrorKind::PermissionDenied && is_running() {
                Ok(())
            } else {
                Err(error)
            }
        });
        bound.map_err(|source| StartError::BindHttp {
            key,
            listen: listen.to_string(),
            source,
        })
    };
    config.http.map_or(Ok(()), |listen| tcp("http.listen", listen))?;
    match &config.http_plain {
        Some(PlainHttp::Loopback(listen)) => tcp("http.plain", *listen),
        // systemd creates runtime directories only when the unit starts.
        Some(PlainHttp::Unix(path))
            if let Some(dir) = path.parent().filter(|dir| dir.exists() || !dir.starts_with("/run")) =>
        {
            let failed = |error: rustix::io::Errno| StartError::BindHttp {
                key: "http.plain",
                listen: path.display().to_string(),
                source: error.into(),
            };
            access(dir, Access::WRITE_OK).map_err(failed)
        }
        _ => Ok(()),
    }
}
