//! Where a node's files are on a host with the package, and who owns them.
//!
//! The state directory holds everything that belongs to one node: configuration, certificates and data. A new disk therefore leaves
//! nothing of the old node behind, and a volume that is not mounted cannot be mistaken for lost data.
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use rustix::process::{Gid, Uid, geteuid};
use rustix::thread::{set_thread_groups, set_thread_res_gid, set_thread_res_uid};

use crate::config::Config;
use crate::error::RunError;
use isx_durable::first_start::{Found, consume_mark, find_mark};
use isx_security::joining::{CONFIG, DATA_DIR, FounderFiles, JoinFilesError};

/// The state directory of `isxd.service`. `isxd@NAME.service` has `NAME` below it.
pub const STATE_DIR: &str = "/var/lib/isx";
const CONFIG_DIR: &str = "/etc/isx";
const USER: &str = "isx";

/// The file to read for `--config`. If a unit's file in `/etc/isx` does not exist, the one in its state directory counts.
pub fn find_config(path: &Path) -> PathBuf {
    let unit = path
        .file_stem()
        .filter(|_| path.parent() == Some(Path::new(CONFIG_DIR)) && matches!(path.try_exists(), Ok(false)));
    match unit {
        Some(name) if name == "isxd" => Path::new(STATE_DIR).join(CONFIG),
        Some(name) => Path::new(STATE_DIR).join(name).join(CONFIG),
        None => path.to_owned(),
    }
}

/// Whether the path is where the units look.
pub fn is_installed(path: &Path) -> bool {
    std::path::absolute(path).is_ok_and(|path| path.starts_with(STATE_DIR) || path.starts_with(CONFIG_DIR))
}

/// The command that starts the node whose files are in `dir`, or what has to happen first.
pub fn start_command(dir: &Path) -> String {
    let instance = dir
        .strip_prefix(STATE_DIR)
        .ok()
        .filter(|rest| rest.iter().count() <= 1 && Account::named(USER).is_some());
    let (unit, file) = match instance.map(Path::to_string_lossy) {
        None => return format!("isxd run --config {}", dir.join(CONFIG).display()),
        Some(name) if name.is_empty() => ("isxd".to_owned(), Path::new(CONFIG_DIR).join(CONFIG)),
        Some(name) => (
            format!("isxd@{name}"),
            Path::new(CONFIG_DIR).join(format!("{name}.toml")),
        ),
    };
    match file.exists() {
        true => format!(
            "move {} away, because it takes precedence; then systemctl enable --now {unit}",
            file.display()
        ),
        false => format!("systemctl enable --now {unit}"),
    }
}

/// The user that root acts as, so that it checks that user's rights and creates no files that the service cannot open.
#[derive(Debug, Clone)]
pub struct Account {
    uid: u32,
    /// The primary group comes first.
    groups: Vec<u32>,
}

impl Account {
    fn named(name: &str) -> Option<Self> {
        let ids = |flag| {
            let output = Command::new("id").args([flag, name]).output().ok()?;
            let ids: Vec<u32> = String::from_utf8_lossy(&output.stdout)
                .split_whitespace()
                .flat_map(str::parse)
                .collect();
            (!ids.is_empty()).then_some(ids)
        };
        Some(Self {
            uid: ids("-u")?[0],
            groups: ids("-G")?,
        })
    }

    /// For root: the owner of a directory, if that is another user.
    pub fn owner(dir: &Path) -> Option<Self> {
        let found = dir
            .metadata()
            .ok()
            .filter(|found| found.uid() != 0 && geteuid().is_root())?;
        Self::named(&found.uid().to_string()).or(Some(Self {
            uid: found.uid(),
            groups: vec![found.gid()],
        }))
    }

    /// For root: the user that will run a node. That is `isx` for a data directory that is where the units look and has no store yet.
    pub fn for_data(data_dir: &Path) -> Option<Self> {
        let is_new = geteuid().is_root() && is_installed(data_dir) && !data_dir.join("state.redb").exists();
        Self::owner(data_dir).or_else(|| is_new.then(|| Self::named(USER))?)
    }

    /// For root: gives a new node's state directory, which may be a new volume, to the user `isx`.
    pub fn prepare(dir: &Path) -> Result<Option<Self>, RunError> {
        let is_new = geteuid().is_root() && is_installed(dir) && !dir.join(CONFIG).exists();
        let Some(account) = is_new.then(|| Self::named(USER)).flatten() else {
            return Ok(None);
        };
        let give = || {
            if !dir.exists() {
                std::fs::create_dir_all(dir)?;
            }
            let parent = dir.parent().filter(|parent| *parent == Path::new(STATE_DIR));
            let paths = [dir.canonicalize()?, dir.join(DATA_DIR)]
                .into_iter()
                .chain(parent.map(Path::to_owned));
            paths
                .filter(|path| path.exists())
                .try_for_each(|path| std::os::unix::fs::lchown(path, Some(account.uid), Some(account.groups[0])))
        };
        give().map_err(|source| RunError::Write {
            path: dir.to_owned(),
            source,
        })?;
        Ok(Some(account))
    }

    /// Linux keeps credentials per thread.
    fn assume(&self) -> io::Result<()> {
        let (uid, groups) = (
            Uid::from_raw(self.uid),
            Vec::from_iter(self.groups.iter().copied().map(Gid::from_raw)),
        );
        set_thread_groups(&groups)?;
        set_thread_res_gid(groups[0], groups[0], groups[0])?;
        Ok(set_thread_res_uid(uid, uid, uid)?)
    }
}

/// Runs `work` with the rights of `account`. A root that may not change its user, as in some containers, runs it as itself.
pub fn act_as<T: Send>(account: Option<Account>, work: impl FnOnce() -> T + Send) -> T {
    let Some(account) = account else { return work() };
    let joined = std::thread::scope(|scope| {
        let thread = scope.spawn(|| {
            let _ = account.assume();
            work()
        });
        thread.join()
    });
    joined.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// Copies a founder's folder from `isxctl cluster init` into `dir`, and moves its first-start marker there.
pub fn install(folder: &Path, dir: &Path) -> Result<Config, RunError> {
    let refused = |why: String| RunError::InitData {
        path: dir.to_owned(),
        why,
    };
    let config = Config::load(&folder.join(CONFIG))?;
    if config.data_dir != folder.join(DATA_DIR) {
        return Err(refused(format!(
            "node.data_dir must be \"{DATA_DIR}\"; mount the volume at the state directory instead"
        )));
    }
    let failed = |error| match error {
        JoinFilesError::Exists(path) => refused(format!(
            "`{}` exists, so a node is installed there already",
            path.display()
        )),
        JoinFilesError::File(isx_security::ca::FileError::Write { path, source }) => RunError::Write { path, source },
        JoinFilesError::System(source) => RunError::Write {
            path: dir.to_owned(),
            source,
        },
        other => refused(crate::shell::chain(&other)),
    };
    if dir.join(CONFIG).exists() {
        return Err(failed(JoinFilesError::Exists(dir.join(CONFIG))));
    }
    if !matches!(find_mark(&config.data_dir, config.cluster, config.node), Ok(Found::Own)) {
        return Err(refused(format!(
            "`{}` has no valid first-start marker: it was used, or is more than 7 days old. If {name} has run, use `isxctl node add \
             --replaces {name}`. If it has never run, first use `isxd init-data --never-started` with the folder's configuration",
            folder.display(),
            name = config.name
        )));
    }
    let named = [config.ca.clone(), config.certificate.clone(), config.key.clone()]
        .into_iter()
        .chain(config.ca_key.clone());
    let named = Vec::from_iter(named.chain(config.gateway_files.iter().flatten().cloned()));
    let files =
        FounderFiles::read(folder, named.iter().filter_map(|path| path.strip_prefix(folder).ok())).map_err(failed)?;
    act_as(Account::prepare(dir)?, || files.install(dir)).map_err(failed)?;
    // The folder may be on a read-only medium. Its marker then expires.
    let _ = consume_mark(&config.data_dir);
    Ok(config)
}
