//! Export: all entities of a service as JSON lines or CSV, in key order. A document comes out as it was put.
use std::io::{self, Write as _};
use std::path::Path;

use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use crate::files::temporary_file_error;
use crate::screen::Lines;
use isx_client::ListQuery;
use isx_formats::CsvWriter;
use isx_protocol::export::export_line;
use isx_security::files::Draft;

/// The format of an export.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
pub enum ExportFormat {
    /// One JSON object per line
    Jsonl,
    /// One column per field, for spreadsheets
    Csv,
}

/// Where the lines go.
enum Sink {
    /// A file that is there when all are in it.
    File(Draft),
    Output(Lines),
}

impl Sink {
    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self {
            Sink::File(draft) => draft.write_all(line),
            Sink::Output(out) => out.write(line),
        }
    }

    fn finish(self) -> io::Result<()> {
        match self {
            Sink::File(draft) => draft.finish(),
            Sink::Output(out) => out.finish(),
        }
    }
}

pub(crate) async fn export(
    env: &Environment,
    service: &str,
    prefix: String,
    out: Option<&Path>,
    format: ExportFormat,
) -> Ended {
    let failed = |error: io::Error| {
        let name = out.map_or("standard output".to_owned(), |path| format!("`{}`", path.display()));
        CtlError::new(exit::UNEXPECTED, format!("cannot write to {name}: {error}"))
    };
    let mut sink = match out {
        Some(path) => Sink::File(Draft::replacing(path).map_err(failed)?),
        None => Sink::Output(Lines::new()),
    };
    let client = env.connect().await?;
    let mut table = match format {
        ExportFormat::Csv => Some(
            CsvWriter::new(super::children::schema_of(&client, service).await?.as_ref())
                .map_err(temporary_file_error)?,
        ),
        ExportFormat::Jsonl => None,
    };
    if table.is_none()
        && out
            .and_then(Path::extension)
            .is_some_and(|ending| ending.eq_ignore_ascii_case("csv"))
    {
        env.say_even_if_quiet("warning: the file will hold JSON lines; --format csv writes CSV");
    }
    let bar = env.progress(None, "export {spinner} {pos} entities  {per_sec}");
    let mut query = ListQuery {
        service: service.to_owned(),
        prefix,
        documents: true,
        ..ListQuery::default()
    };
    let mut count = 0;

    loop {
        let page = client.list_states(&query).await?;
        for item in &page.items {
            let mut line = export_line(&item.key, item.expires_ms, &item.document);
            if let Some(extras) = &item.extras {
                isx_protocol::export::add_extras(&mut line, (item.version, item.updated_ms), extras);
            }
            if let Some(table) = &mut table {
                table.add(&line).map_err(temporary_file_error)?;
                continue;
            }
            match sink.write(&line) {
                Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(exit::OK),
                other => other.map_err(failed)?,
            }
        }
        count += page.items.len() as u64;
        bar.set_position(count);
        match page.next {
            Some(next) => query.resume = Some(next),
            None => break,
        }
    }
    match table
        .map_or(Ok(()), |table| table.finish(|line| sink.write(line)))
        .and_then(|()| sink.finish())
    {
        Err(error) if error.kind() == io::ErrorKind::BrokenPipe => return Ok(exit::OK),
        other => other.map_err(failed)?,
    }
    bar.finish_and_clear();
    client.close().await;
    env.say(&format!("{count} exported"));
    env.say(
        "an export leaves out history, messages, open reservations and the schema; `isxctl backup create` keeps them",
    );
    Ok(exit::OK)
}
