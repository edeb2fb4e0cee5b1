//! Where the local cluster is, and how it is reached from there.
use std::path::{Component, Path, PathBuf};

use clap::{ArgMatches, Args};

use crate::args::Global;
use crate::dev::{self, DEV};
use crate::error::CtlError;
use crate::render::shell::Typed;

/// Where the local cluster is.
#[derive(Debug, Clone, Args)]
pub struct DevPlace {
    /// Directory of the local cluster
    #[arg(long, value_name = "DIR", env = VARIABLE)]
    pub dir: Option<PathBuf>,
}

const VARIABLE: &str = "ISX_DEV_DIR";

pub(crate) fn directory(place: &DevPlace) -> PathBuf {
    let usual = || dev::default_directory(|variable| std::env::var(variable).ok());
    plain(&place.dir.clone().unwrap_or_else(usual))
}

/// The directory that the command line or the environment names, if one does.
pub(crate) fn named(matches: &ArgMatches) -> Option<PathBuf> {
    let verb = matches.subcommand_matches("dev").and_then(ArgMatches::subcommand);
    let given = verb.and_then(|(_, verb)| verb.try_get_one::<PathBuf>("dir").ok().flatten().cloned());
    let set = || std::env::var_os(VARIABLE).filter(|value| !value.is_empty());
    Some(plain(&given.or_else(|| set().map(PathBuf::from))?))
}

/// The one absolute path of a directory, whether or not it is there: without links, `.` and `..`.
fn plain(path: &Path) -> PathBuf {
    let path = std::path::absolute(path).unwrap_or_else(|_| path.to_owned());
    let mut plain = PathBuf::new();
    for part in path.components() {
        match part {
            // What stands before it has no links any more, so that its parent is the one that is meant.
            Component::ParentDir => _ = plain.pop(),
            part => plain.push(part),
        }
        plain = plain.canonicalize().unwrap_or(plain);
    }
    plain
}

/// The command line with printed commands that go to the local cluster of this directory, whatever context is current.
pub(crate) fn lead(global: &Global, place: &DevPlace, is_new: bool) -> Result<Typed, CtlError> {
    let (name, is_current) = match is_new {
        // Its context is made, and made current, before anything is printed.
        true => (DEV.to_owned(), true),
        false => dev::context_to(&directory(place))?.unwrap_or((DEV.to_owned(), false)),
    };
    let is_found = is_current && place.dir.is_none() && global.context.is_none();
    let context = (!is_found).then_some(&*name);
    Ok(global.typed.clone().at(context, &[]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_has_one_path() {
        let dir = tempfile::tempdir().expect("a directory");
        let root = dir.path().canonicalize().expect("it is there");
        std::fs::create_dir_all(root.join("a/b")).expect("made");
        std::os::unix::fs::symlink(root.join("a/b"), root.join("link")).expect("a link");
        for (path, wanted) in [
            ("a/b", "a/b"),
            ("a/../a/./b/", "a/b"),
            ("link", "a/b"),
            ("link/../new", "a/new"),
            ("new/../a/b", "a/b"),
            ("new/er", "new/er"),
        ] {
            assert_eq!(plain(&root.join(path)), root.join(wanted), "{path}");
        }
    }
}
