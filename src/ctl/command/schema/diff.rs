//! Compares schema files with the cluster's schemas.

use serde_json::{Value, json};

use super::check::{Read, read, together};
use super::{Files, SAMPLE, records};
use crate::command::stored_work;
use crate::environment::{Ended, Environment};
use crate::error::CtlError;
use crate::exit;
use isx_client::Client;
use isx_protocol::schema::bundle::SchemaRecord;
use isx_protocol::schema::diff;
use isx_protocol::schema::diff::Change;

/// What a file changes about a service's schema.
pub(super) struct Difference {
    pub(super) service: String,
    /// Of the schema there is; 0: none.
    pub(super) version: u64,
    pub(super) changes: Vec<Change>,
    pub(super) is_same: bool,
}

pub(super) fn differences(known: &[SchemaRecord], read: &[Read]) -> Result<Vec<Difference>, CtlError> {
    let mut all = Vec::new();
    for new in read {
        let service = new.schema.service.clone();
        let old = known.iter().find(|record| record.schema.service == service);
        let changes = match old {
            None => Vec::new(),
            Some(old) => {
                let old = old.schema.parse();
                let old = old.map_err(|error| CtlError::new(exit::SKEW, error.to_string()))?;
                diff::diff(&old, &new.schema)
            }
        };
        all.push(Difference {
            service,
            version: old.map_or(0, |record| record.schema.version),
            changes,
            is_same: old.is_some_and(|record| record.schema.text == new.text),
        });
    }
    Ok(all)
}

/// The differences, with those marked as breaking that waiting messages or timers do not fit.
pub(super) async fn checked_differences(
    client: &Client,
    known: &[SchemaRecord],
    read: &[Read],
    sample: u32,
) -> Result<Vec<Difference>, CtlError> {
    together(known, read)?;
    let mut all = differences(known, read)?;
    for (difference, new) in all.iter_mut().zip(read) {
        let old = known.iter().find(|record| record.schema.service == difference.service);
        if let Some(old) = old.and_then(|record| record.schema.parse().ok()) {
            stored_work::mark_breaking(client, (&old, &new.schema), sample, &mut difference.changes).await?;
        }
    }
    Ok(all)
}

pub(super) fn difference_text(difference: &Difference) -> String {
    let Difference { service, version, .. } = difference;
    let mut text = match (version, difference.is_same) {
        (0, _) => format!("{service}   v1 is its first schema\n"),
        (_, true) => format!("{service}   v{version} is the same\n"),
        _ => format!("{service}   v{version} -> v{}\n", version + 1),
    };
    for change in &difference.changes {
        let remark = match &change.breaking {
            Some(why) => format!("   breaking: {why}"),
            None if *version > 0 && change.path.starts_with("timer.") && change.text == "new" => {
                "   also for existing entities; it fires at once where it is overdue, unless it is only renamed"
                    .to_owned()
            }
            None => String::new(),
        };
        text += &format!("  {}   {}{remark}\n", change.path, change.text);
    }
    text
}

fn difference_json(difference: &Difference) -> Value {
    let change = |change: &Change| json!({"path": change.path, "change": change.text, "breaking": change.breaking});
    let changes: Vec<Value> = difference.changes.iter().map(change).collect();
    json!({"service": difference.service, "version": difference.version, "same": difference.is_same, "changes": changes})
}

pub(super) async fn show_diff(env: &Environment, files: &Files) -> Ended {
    let read = read(files)?;
    let client = env.connect().await?;
    let all = async { checked_differences(&client, &records(&client, None).await?, &read, SAMPLE).await }.await;
    client.close().await;
    let all = all?;
    if env.wants_document() {
        let items: Vec<Value> = all.iter().map(difference_json).collect();
        return env.print_json(&json!({"schema": "isx.schema.diff/1", "items": items}));
    }
    env.print(&all.iter().map(difference_text).collect::<String>())
}
