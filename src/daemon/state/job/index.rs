//! Compares one entity with its entries in an index.
//!
//! An entry is wrong only if no update was under way before it was read, and the entity has the same version afterwards.
use super::Step;
use crate::entity::document::subject::Subject;
use crate::entity::messages::index_updates::PairRow;
use crate::entity::messages::message::partner_row;
use crate::entity::schemas::derived;
use crate::entity::write::context::{Context, Delta};
use crate::entity::write::draft::outcome;
use crate::entity::write::machine;
use crate::rows::{State, StateError};
use isx_protocol::job::{Examined, Fact, Item, Judged, Verdict};
use isx_protocol::key::Position;
use isx_protocol::request::Change;
use isx_protocol::schema::rebuild::Renewal;
use isx_protocol::schema::{Document, included, index};

fn checksum(fields: Option<&[u8]>) -> u32 {
    fields.map_or(0, crc32c::crc32c)
}

impl Step<'_> {
    pub(super) fn compare(
        &mut self,
        (name, is_declared, mends): (&str, bool, bool),
        item: &Item,
        subject: &mut Subject,
        context: Context,
        state: &mut dyn State,
        delta: &mut Delta,
    ) -> Result<Judged, StateError> {
        let (head, (service, key)) = (&subject.head, subject.position.parts());
        if service == name {
            let fields = included::decode_entry(&head.document).map(|entry| entry.fields);
            return Ok(Judged::done(None, "").with_fact(Fact {
                is_gone: !head.exists,
                checksum: checksum(fields),
                ..Fact::default()
            }));
        }
        let field = index::parts(name).unwrap_or_default().1;
        let schema = self.rules.schema().filter(|_| is_declared && head.exists);
        let own = schema
            .map(|schema| {
                derived::keys(
                    schema,
                    name,
                    key.unwrap_or_default(),
                    &head.document,
                    self.rules.level(),
                )
            })
            .unwrap_or_default();
        let entries = match &item.stale {
            Some(entry) if own.contains(entry) => Vec::new(),
            Some(entry) => vec![Position::new(name, entry)],
            None => Vec::from_iter(own.iter().map(|entry| Position::new(name, entry))),
        };
        let Some(examined) = &item.examined else {
            for entry in &entries {
                self.note_read(0);
                if PairRow::read(&partner_row(&subject.position, entry), state)?
                    .is_some_and(|pair| pair.partner.outstanding() > 0)
                {
                    return Ok(Judged::done(Verdict::OnTheWay, ""));
                }
            }
            return Ok(match entries.is_empty() {
                true => Judged::done(None, ""),
                false => Judged::Continue(
                    Box::new(Examined {
                        next: head.version,
                        ..Examined::default()
                    }),
                    entries,
                ),
            });
        };
        let fields = schema.and_then(|schema| {
            schema
                .index(field)?
                .entry_fields(&Document::parse(&head.document).ok()?)
        });
        let is_wrong = |(_, fact): &(Position, Fact)| match item.stale {
            Some(_) => !fact.is_gone,
            None => fact.is_gone || fact.checksum != checksum(fields.as_deref()),
        };
        if examined.next != head.version {
            return Ok(Judged::done(Verdict::OnTheWay, ""));
        } else if !item.facts.iter().any(is_wrong) {
            return Ok(Judged::done(None, ""));
        }
        self.write.change = Change::Reindex {
            field: Renewal::Entries(field.to_owned()),
            indexed: is_declared,
            stale: Vec::from_iter(item.stale.clone()),
        };
        if mends
            && outcome(machine::perform(
                &self.write,
                subject,
                context,
                self.rules,
                state,
                delta,
            ))?
            .is_err()
        {
            return Ok(Judged::Later);
        }
        Ok(match &item.stale {
            // The key of the entry is a value that the entity no longer has, and may have erased. So a job does not store it.
            Some(_) => Judged::done(Verdict::Stale, ""),
            None => Judged::done(Verdict::Missing, ""),
        })
    }
}
