//! Files that a command line names: what is read is text, and what is written is nothing that is read.
use std::fs::{File, Metadata};
use std::io::{self, Read as _};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};

use clap::ArgMatches;

use crate::error::CtlError;
use crate::exit;
use isx_security::files::identity;

/// A byte order mark in UTF-8, which some programs write at the beginning of a text.
pub(crate) const MARK: &[u8] = "\u{feff}".as_bytes();

/// Arguments that name a file to be written. All others of their type name one that is read.
pub(crate) const WRITTEN: [&str; 5] = ["bundle", "out", "plan_out", "rejects", "svg"];

/// Beginnings of files that are not UTF-8 text: what such a file is, and the command that makes text of it.
const FOREIGN: [(&[u8], &str, &str); 8] = [
    (b"\x1f\x8b", "compressed with gzip", "gzip -dc"),
    (b"\x28\xb5\x2f\xfd", "compressed with zstd", "zstd -dc"),
    (b"\xfd7zXZ", "compressed with xz", "xz -dc"),
    (b"PK\x03\x04", "a ZIP archive", "unzip -p"),
    (b"\xff\xfe", "UTF-16 text", "iconv -f UTF-16 -t UTF-8"),
    (b"\xfe\xff", "UTF-16 text", "iconv -f UTF-16 -t UTF-8"),
    (b"{\0", "UTF-16 text", "iconv -f UTF-16LE -t UTF-8"),
    (b"\0{", "UTF-16 text", "iconv -f UTF-16BE -t UTF-8"),
];

/// Bytes that tell all of [`FOREIGN`] apart, and a byte order mark.
pub(crate) const BEGINNING: usize = 5;

/// What a file that begins like this is, if it is not UTF-8 text, and the command that makes text of it.
pub(crate) fn foreign(beginning: &[u8]) -> Option<(&'static str, &'static str)> {
    let found = FOREIGN.iter().find(|(start, ..)| beginning.starts_with(start));
    found.map(|(_, what, command)| (*what, *command))
}

/// The text of a file, `-` for standard input, without a byte order mark at its beginning.
pub(crate) fn read_text(path: &Path) -> Result<String, CtlError> {
    let name = path.display();
    let failed = |error: io::Error| CtlError::new(exit::USAGE, format!("cannot read `{name}`: {error}"));
    let mut bytes = Vec::new();
    let read = match path == Path::new("-") {
        true => io::stdin().read_to_end(&mut bytes),
        false => File::open(path).and_then(|mut file| file.read_to_end(&mut bytes)),
    };
    read.map_err(failed)?;
    if let Some((what, command)) = foreign(&bytes) {
        let text = format!("`{name}` is {what}; UTF-8 text is needed");
        return Err(CtlError::new(exit::INVALID, text).next(format!("{command} {name}   prints the text")));
    }
    if bytes.starts_with(MARK) {
        bytes.drain(..MARK.len());
    }
    String::from_utf8(bytes).map_err(|error| {
        let at = error.utf8_error().valid_up_to();
        let text = format!("`{name}` is not UTF-8 text: the byte at offset {at} belongs to no character");
        CtlError::new(exit::INVALID, text)
    })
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::render::shell;

    #[test]
    fn a_text_has_one_mark_at_most_and_only_at_its_beginning() {
        let dir = tempfile::tempdir().expect("a directory");
        let file = dir.path().join("text");
        let read = |bytes: &[u8]| {
            std::fs::write(&file, bytes).expect("written");
            read_text(&file)
        };
        assert_eq!(read(b"\xef\xbb\xbf{}"), Ok("{}".to_owned()));
        assert_eq!(read(b""), Ok(String::new()));
        assert_eq!(read(b"\xef\xbb\xbf\xef\xbb\xbf{}"), Ok("\u{feff}{}".to_owned()));
        for (beginning, what, command) in FOREIGN {
            assert!(beginning.len() <= BEGINNING);
            let program = command.split(' ').next().unwrap_or_default();
            assert!(
                shell::PROGRAMS.contains(&program),
                "{program} would be printed as prose"
            );
            let error = read(&[beginning, b"..."].concat()).expect_err("no text").text();
            assert!(error.contains(what) && error.contains(command), "{error}");
        }
        let error = read(b"caf\xe9").expect_err("no text").text();
        assert!(error.contains("offset 3"), "{error}");
    }
}
