//! `import`. A thread reads and checks the records (`source`), `flow` writes them concurrently (`put`), and `ending` reports.
//!
//! Each record is stored or rejected with its reason. Only an error that would meet every record stops the import.
mod affected;
mod children;
mod ending;
mod flow;
mod mark;
mod put;
mod rejects;
mod shapes;
mod source;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, ValueEnum};

use self::children::StoredChildren;
use self::flow::Flow;
use self::mark::{Mark, Reached};
use self::rejects::Rejects;
use crate::args::span;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::render::shell::Typed;
use crate::{exit, files};
use isx_formats::{Options, Problem};

/// What to import, and how.
#[derive(Debug, Clone, Default, Args)]
pub struct ImportArgs {
    /// Input file, which may be gzipped, or - for standard input
    file: PathBuf,
    #[command(flatten)]
    options: Options,
    /// What to do with a key that the file repeats; the default rejects the later record
    #[arg(long, value_enum, value_name = "ACTION")]
    duplicates: Option<Duplicates>,
    /// Let a record remove the fields that it lacks from a stored entity
    #[arg(long, conflicts_with = "merge")]
    replace: bool,
    /// Put exported entities back even if they have sent messages or run actions since the export
    #[arg(long, conflicts_with = "merge")]
    force: bool,
    /// Number of concurrent requests
    #[arg(long, default_value_t = 256, value_parser = clap::value_parser!(u32).range(1..=4096))]
    parallel: u32,
    /// Maximum records per second
    #[arg(long, value_name = "PER_S", value_parser = clap::value_parser!(u32).range(1..))]
    rate: Option<u32>,
    /// Resume an interrupted import of the same file
    #[arg(long, conflicts_with = "resume_from")]
    resume: bool,
    /// Start at this line number, counting from 1
    #[arg(long, value_name = "LINE", value_parser = clap::value_parser!(u64).range(1..))]
    resume_from: Option<u64>,
    /// Keep retrying for this long while the cluster is unavailable
    #[arg(long, value_name = "SPAN", value_parser = span, default_value = "60s")]
    patience: Duration,
    /// Write rejected records to this file, each with its reason
    #[arg(long, value_name = "FILE")]
    rejects: Option<PathBuf>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
enum Duplicates {
    /// The last record wins
    Replace,
    /// The first record wins
    Reject,
}

#[derive(Clone, Default)]
struct Plan {
    args: ImportArgs,
    service: String,
    typed: Typed,
    is_dry: bool,
    /// Records before this line or offset are skipped.
    start: Reached,
}

impl Plan {
    /// The same command from another place in the file.
    fn again(&self, with: &[&str]) -> String {
        self.typed.again(&["--resume", "--resume-from="], with)
    }

    /// Adds the command with the flags that a problem suggests.
    fn suggest(&self, error: CtlError, flags: &[String]) -> CtlError {
        let Some((flag, _)) = flags.first().and_then(|first| first.split_once('=')) else {
            return error;
        };
        let replaced = format!("{flag}=");
        let without = ["--resume", "--resume-from="]
            .into_iter()
            .chain((!["--ignore", "--null"].contains(&flag)).then_some(replaced.as_str()));
        let with = flags
            .iter()
            .flat_map(|flag| flag.splitn(if flag.contains("=-") { 1 } else { 2 }, '='));
        error.next(self.typed.again(&Vec::from_iter(without), &Vec::from_iter(with)))
    }

    fn unreadable(&self, problem: &Problem) -> CtlError {
        self.suggest(files::unreadable(&self.args.file, problem), &problem.flags)
    }

    fn options(&self) -> String {
        format!("{:?} {:?}", self.args.options, self.args.duplicates)
    }

    fn changed_options(&self, earlier_command: &str) -> CtlError {
        let line = self.start.line.to_string();
        CtlError::new(
            exit::CONFLICT,
            "the interrupted import had other options, so the rest would be stored differently",
        )
        .next(earlier_command)
        .next(format!(
            "{}   continues with these",
            self.again(&["--resume-from", &line])
        ))
    }

    fn changed_file(&self) -> CtlError {
        let (file, line) = (self.args.file.display(), self.start.line);
        CtlError::new(
            exit::CONFLICT,
            format!("`{file}` is not the file whose import was interrupted: it differs before line {line}"),
        )
        .next(format!("{}   imports all of it", self.again(&[])))
        .next(format!(
            "{}   continues anyway",
            self.again(&["--resume-from", &line.to_string()])
        ))
    }
}

pub(crate) async fn import(env: &Environment, service: &str, args: ImportArgs) -> Ended {
    let input = files::open(&args.file)?;
    let client = env.connect().await?;
    let mut mark = Mark::new(
        &args.file,
        args.options.encoding,
        service,
        &client.cluster().to_string(),
    );
    let known = mark.as_ref().and_then(Mark::read);
    let start = Reached {
        line: args.resume_from.unwrap_or(1),
        rejects: args.rejects.clone(),
        ..Reached::default()
    };
    let mut plan = Plan {
        args,
        service: service.to_owned(),
        typed: env.global.typed.clone(),
        is_dry: env.global.dry_run,
        start,
    };
    match (&known, &mut mark) {
        _ if !plan.args.resume => {}
        (Some(reached), Some(mark)) => {
            plan.start = reached.clone();
            if mark.proof(reached.offset).as_ref() != Some(&reached.sha256) {
                return Err(plan.changed_file());
            }
            if let Some((_, command)) = reached.options.as_ref().filter(|(known, _)| *known != plan.options()) {
                return Err(plan.changed_options(command));
            }
            plan.args.rejects = plan.args.rejects.or(reached.rejects.clone().filter(|_| !plan.is_dry));
        }
        _ => env.say("no interrupted import of this file is known: beginning at its first line"),
    }
    // A path from the mark was not checked with the command line.
    if let Some(path) = plan
        .args
        .rejects
        .as_ref()
        .filter(|path| files::is_one_file(path, &plan.args.file))
    {
        return Err(CtlError::new(
            exit::USAGE,
            format!("`{}` is the input, so it cannot take the rejects", path.display()),
        ));
    }
    let rejects = Rejects::new(plan.args.rejects.as_deref(), &plan.start)?;
    let schema = super::children::schema_of(&client, service).await;
    let stored_children = StoredChildren::find(&client, schema.iter().flatten().next()).await?;
    let items = source::spawn(input, plan.clone(), schema.clone());
    let tally = Flow::new(
        env,
        &client,
        &plan,
        rejects,
        mark.filter(|_| !plan.is_dry),
        schema.ok().flatten(),
        stored_children,
    )
    .run(items)
    .await?;
    // The draft of a killed run has been copied by now.
    if let Some(draft) = known.and_then(|known| known.draft).filter(|_| !plan.is_dry) {
        let _ = std::fs::remove_file(draft);
    }
    client.close().await;
    tally.report(env, &plan)
}
