//! Reads and checks the records on a thread of its own, because standard input may block and Ctrl-C must still work.
use std::sync::Arc;

use tokio::runtime::Handle;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

use super::put::Put;
use super::{Duplicates, Plan};
use crate::error::CtlError;
use crate::exit;
use crate::key_set::KeySet;
use crate::render::text::now_ms;
use isx_formats::{Detected, Entity, Place, Problem, Record, Sink};
use isx_protocol::export::export_line;
use isx_protocol::schema::{ChildRelation, Schema};
use isx_text::Stream;

const READ_AHEAD: usize = 1_024;
/// For all records that are read and have no outcome yet.
const PENDING_BYTES_MAX: usize = 16 << 20;
/// The entities that a dry run shows.
const PREVIEWED: usize = 3;

pub(super) enum Item {
    Detected(Detected),
    /// An entity as `export` writes it.
    Preview(String),
    Warning(String),
    /// `None` for an entity that has expired.
    Record(Origin, Result<Option<Box<Put>>, Problem>),
    /// The number of records before the start of a resumed import, or why the rest is unreadable.
    End(Result<u64, CtlError>),
}

/// What the rejects file needs of a record.
pub(super) struct Origin {
    pub(super) place: Place,
    pub(super) text: Option<String>,
    _memory: Option<OwnedSemaphorePermit>,
}

struct Source<'a> {
    plan: &'a Plan,
    schema: &'a Result<Option<Schema>, CtlError>,
    items: mpsc::Sender<Item>,
    memory: Arc<Semaphore>,
    runtime: Handle,
    keys: KeySet,
    is_table: bool,
    has_keyless_children: bool,
    has_shared_children: bool,
    has_undeclared_pools: bool,
    skipped: u64,
    previewed: usize,
    failure: Option<CtlError>,
}

pub(super) fn spawn(input: Stream, plan: Plan, schema: Result<Option<Schema>, CtlError>) -> mpsc::Receiver<Item> {
    let ((items, receiver), runtime) = (mpsc::channel(READ_AHEAD), Handle::current());
    std::thread::spawn(move || {
        let (plan, schema, memory) = (&plan, &schema, Arc::new(Semaphore::new(PENDING_BYTES_MAX)));
        let mut source = Source {
            plan,
            schema,
            items,
            memory,
            runtime,
            keys: KeySet::new(),
            is_table: false,
            has_keyless_children: false,
            has_shared_children: false,
            has_undeclared_pools: false,
            skipped: 0,
            previewed: 0,
            failure: None,
        };
        let read = isx_formats::read(input, &plan.args.options, schema.iter().flatten().next(), &mut source);
        let end = match (read, plan.args.resume_from) {
            (Err(problem), _) => Err(source.failure.unwrap_or_else(|| plan.unreadable(&problem))),
            (Ok(lines), Some(first)) if first > lines + 1 => Err(CtlError::new(
                exit::USAGE,
                format!("`{}` has {lines} lines and no line {first}", plan.args.file.display()),
            )),
            _ => Ok(source.skipped),
        };
        let _ = source.items.blocking_send(Item::End(end));
    });
    receiver
}

impl Sink for Source<'_> {
    fn detected(&mut self, mut detected: Detected) {
        self.is_table = detected.is_table;
        if self.schema.is_err() {
            detected.notes = vec!["the schema cannot be read, so the records are not matched to it".to_owned()];
        }
        let _ = self.items.blocking_send(Item::Detected(detected));
    }

    fn warn(&mut self, warning: String) {
        let _ = self.items.blocking_send(Item::Warning(warning));
    }

    fn record(&mut self, record: Record) -> Result<(), Problem> {
        self.failure = self.take(record).err();
        match self.failure.is_some() || self.items.is_closed() {
            true => Err("the import has stopped".into()),
            false => Ok(()),
        }
    }
}

impl Source<'_> {
    fn take(
        &mut self,
        Record {
            place, text, entity, ..
        }: Record,
    ) -> Result<(), CtlError> {
        // JSON has its own types, so it can be imported while the directory is down.
        if let (Err(error), true) = (self.schema, self.is_table) {
            return Err(error.clone());
        }
        let is_skipped = self.plan.start.is_after(place.line, place.offset);
        if (place.offset + 1..place.offset + place.bytes).contains(&self.plan.start.offset) {
            return Err(self.plan.changed_file());
        }
        let mut put = entity.and_then(|entity| self.prepare(entity, is_skipped));
        if let Ok(Some(checked)) = &mut put {
            checked.is_repeat = !self.keys.insert(&checked.write.key)?;
            if checked.is_repeat && self.plan.args.duplicates != Some(Duplicates::Replace) {
                put = Err(format!(
                    "an earlier record has the key `{}` too; check --key-field, or pass --duplicates replace",
                    checked.write.key
                )
                .into());
            }
        }
        if let Ok(Some(checked)) = &mut put
            && let Some(problem) = self.check_children(checked)?
        {
            put = Err(problem);
        }
        if is_skipped {
            self.skipped += 1;
            return Ok(());
        }
        let text = text.filter(|_| self.plan.args.rejects.is_some());
        let held = put.as_ref().map_or_else(
            |problem| problem.text.len(),
            |put| put.as_ref().map_or(0, |put| put.write.change.size()),
        );
        let bytes = (held + text.as_ref().map_or(0, String::capacity)).min(PENDING_BYTES_MAX);
        let _memory = self
            .runtime
            .block_on(self.memory.clone().acquire_many_owned(bytes as u32))
            .ok();
        let _ = self.items.blocking_send(Item::Record(
            Origin { place, text, _memory },
            put.map(|put| put.map(Box::new)),
        ));
        Ok(())
    }

    /// A child's key is unique in its service, so a second parent would take the child from the first.
    /// A rejected record claims none of its children.
    fn check_children(&mut self, put: &mut Put) -> Result<Option<Problem>, CtlError> {
        let children = put.children(self.schema.iter().flatten().next());
        put.has_children = !children.is_empty();
        let mut claimed = Vec::new();
        for child in children {
            let ChildRelation {
                field, service, key, ..
            } = child.relation;
            let Some(child) = child.key else {
                if !std::mem::replace(&mut self.has_keyless_children, true) {
                    self.warn(format!(
                        "some children in `{field}` have no text in `{key}`, so a repeated or resumed import can add them twice"
                    ));
                }
                continue;
            };
            if self.keys.contains((service, &child))? && !self.keys.contains((service, &child, &put.write.key))? {
                if self.plan.args.duplicates != Some(Duplicates::Replace) {
                    let problem = format!(
                        "an earlier record has the child {service}/{child} too; give each child its own `{key}`"
                    );
                    return Ok(Some(problem.into()));
                }
                if !std::mem::replace(&mut self.has_shared_children, true) {
                    self.warn(format!(
                        "several records have the same child, such as {service}/{child}, and any one of them may keep it"
                    ));
                }
            }
            claimed.push((service, child));
        }
        for (service, child) in claimed {
            self.keys.insert((service, &child))?;
            self.keys.insert((service, &child, &put.write.key))?;
        }
        Ok(None)
    }

    fn prepare(&mut self, entity: Entity, is_skipped: bool) -> Result<Option<Put>, Problem> {
        if entity.expires_ms.is_some_and(|ends_ms| ends_ms <= now_ms()) {
            return Ok(None);
        }
        let is_shown = self.plan.is_dry && !is_skipped && self.previewed < PREVIEWED;
        let line = is_shown.then(|| export_line(&entity.key, entity.expires_ms, entity.document.as_bytes()));
        let schema = self.schema.iter().flatten().next();
        let pools = self
            .schema
            .is_ok()
            .then(|| schema.map_or(&[][..], |schema| &schema.pools));
        let is_undeclared = |name: &str| pools.is_some_and(|pools| pools.iter().all(|pool| pool.field != name));
        if !self.has_undeclared_pools
            && let Some((pool, _)) =
                (entity.confirmed.iter()).find(|&(name, &amount)| amount != 0 && is_undeclared(name))
        {
            self.has_undeclared_pools = true;
            self.warn(format!(
                "confirmed amounts are left out for pools that {} does not declare, such as `{pool:.100}`; \
                 to keep them, apply a schema with those pools and import again",
                self.plan.service
            ));
        }
        let put = Put::new(
            &self.plan.service,
            entity,
            (self.plan.args.options.merge, self.plan.args.force),
            schema,
            pools,
        )?;
        if let Some(line) = line {
            self.previewed += 1;
            let _ = self.items.blocking_send(Item::Preview(
                String::from_utf8_lossy(line.trim_ascii_end()).into_owned(),
            ));
        }
        Ok(Some(put))
    }
}
