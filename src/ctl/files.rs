//! Files that a command line names: what is read is text, and what is written is nothing that is read.
use std::fs::{File, Metadata};
use std::io::{self, ErrorKind};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::ArgMatches;

use crate::error::CtlError;
use crate::exit;
use isx_protocol::error::{Code, WireError};
use isx_protocol::syntax;
use isx_security::files::identity;

/// Arguments that name a file to be written. All others of their type name one that is read.
pub(crate) const WRITTEN: [&str; 5] = ["bundle", "out", "plan_out", "rejects", "svg"];

/// The limit of settings, lists of keys, and other files that have none of their own.
pub(crate) const TEXT_BYTES_MAX: usize = 1 << 20;

/// The text of a file, or of standard input for `-`.
pub(crate) fn read_text(path: &Path, limit: usize) -> Result<String, CtlError> {
    isx_text::read(path, limit).map_err(|error| {
        let text = format!("cannot read `{}`: {error}", path.display());
        match error.kind() {
            ErrorKind::FileTooLarge => WireError::new(Code::TooLarge, text).into(),
            ErrorKind::InvalidData => CtlError::new(exit::INVALID, text),
            _ => CtlError::new(exit::USAGE, text),
        }
    })
}

/// Also refuses a character that only looks like part of TOML's syntax.
pub(crate) fn read_toml(path: &Path, limit: usize) -> Result<String, CtlError> {
    let text = read_text(path, limit)?;
    match syntax::toml_mistake(&text) {
        Some(mistake) => Err(CtlError::new(
            exit::INVALID,
            format!("`{}` has {mistake}", path.display()),
        )),
        None => Ok(text),
    }
}

/// Opens a file of records, which may have any size.
pub(crate) fn open(path: &Path) -> Result<isx_text::Stream, CtlError> {
    isx_text::open(path)
        .map_err(|error| CtlError::new(exit::USAGE, format!("cannot open `{}`: {error}", path.display())))
}

pub(crate) fn unreadable(path: &Path, problem: &isx_formats::Problem) -> CtlError {
    let exit = if problem.is_io { exit::UNEXPECTED } else { exit::INVALID };
    CtlError::new(exit, format!("cannot read `{}`: {}", path.display(), problem.text))
}

pub(crate) fn temporary_file_error(error: io::Error) -> CtlError {
    CtlError::new(
        exit::UNEXPECTED,
        format!(
            "cannot use a temporary file in {}: {error}",
            std::env::temp_dir().display()
        ),
    )
}

/// Refuses a command line on which a file is to be written that is read too, by whatever name or link, or to which standard input or
/// output is redirected. Nothing has been opened for writing by then.
pub(crate) fn check_written(matches: &ArgMatches) -> Result<(), String> {
    let (mut read, mut written) = (standard(), Vec::new());
    collect(matches, &mut read, &mut written);
    for (flag, path) in &written {
        if path == Path::new("-") {
            // For other programs `-` is standard output. A file of this name would surprise people.
            let flag = flag.replace('_', "-");
            return Err(format!(
                "--{flag} takes a file or directory, and `-` is none; `./-` has that name (nothing was changed)"
            ));
        }
        let Some(target) = std::fs::metadata(path).ok().as_ref().and_then(identity) else {
            continue;
        };
        if let Some((_, what)) = read.iter().find(|(other, _)| *other == target) {
            let flag = flag.replace('_', "-");
            let name = path.display();
            return Err(format!(
                "--{flag} {name} would overwrite {what}; name another file (nothing was changed)"
            ));
        }
    }
    Ok(())
}

/// Whether two names lead to one file.
pub(crate) fn is_one_file(a: &Path, b: &Path) -> bool {
    let [a, b] = [a, b].map(|path| std::fs::metadata(path).ok().as_ref().and_then(identity));
    a.is_some() && a == b
}

type Read = ((u64, u64), String);

/// Files to which standard input and output are redirected.
fn standard() -> Vec<Read> {
    let of = |stream: &dyn AsFd| -> Option<Metadata> {
        let file = File::from(stream.as_fd().try_clone_to_owned().ok()?);
        file.metadata().ok()
    };
    let streams = [
        (of(&io::stdin()), "the file that standard input comes from"),
        (of(&io::stdout()), "the file that standard output goes to"),
        (of(&io::stderr()), "the file that standard error goes to"),
    ];
    let known = streams
        .into_iter()
        .filter_map(|(of, what)| Some((identity(&of?)?, what.to_owned())));
    known.collect()
}

/// The files that a command line names, those of commands below it too.
fn collect(matches: &ArgMatches, read: &mut Vec<Read>, written: &mut Vec<(String, PathBuf)>) {
    for id in matches.ids() {
        let Ok(Some(paths)) = matches.try_get_many::<PathBuf>(id.as_str()) else {
            continue;
        };
        for path in paths {
            if WRITTEN.contains(&id.as_str()) {
                written.push((id.to_string(), path.clone()));
            } else if let Some(file) = std::fs::metadata(path).ok().as_ref().and_then(identity) {
                read.push((file, format!("`{}`, which the command reads", path.display())));
            }
        }
    }
    if let Some((_, below)) = matches.subcommand() {
        collect(below, read, written);
    }
}
