//! Applies `Change::Reindex`: an entity sends again what others derive from its document, and withdraws what is outdated.
use std::collections::BTreeSet;

use super::schema::unlink;
use crate::entity::timers::schedule;
use crate::entity::write::draft::{Draft, Stop};
use crate::entity::write::effects::Rules;
use isx_protocol::activity::Body;
use isx_protocol::error::Code;
use isx_protocol::key::{Position, check_entity_key};
use isx_protocol::released::ApplyLevel;
use isx_protocol::schema::bundle::Ruleset;
use isx_protocol::schema::column::instant_entry_of;
use isx_protocol::schema::rebuild::Renewal;
use isx_protocol::schema::{Document, Schema, included, index};

/// The keys in `target` that an entity maintains: its entries in an index, or its parent in a service.
pub fn keys(schema: &Schema, target: &str, key: &str, document: &[u8], level: ApplyLevel) -> BTreeSet<String> {
    let Ok(document) = Document::parse(document) else {
        return BTreeSet::new();
    };
    if let Some((_, name)) = index::parts(target) {
        let values = schema
            .index(name)
            .into_iter()
            .flat_map(|field| field.entry_values_at(&document, level));
        return values.map(|value| index::entry_key(&value, key)).collect();
    }
    let parents = schema.parents_of(&document).into_iter();
    let parents = parents.filter(|(_, service, key)| service == target && check_entity_key(key).is_ok());
    parents.map(|(.., key)| key).collect()
}

/// `indexed` says whether the caller's schema has the index. A shard whose schema disagrees refuses the write.
pub(crate) fn resend(
    rules: &dyn Rules,
    renewal: &Renewal,
    indexed: bool,
    stale: &[String],
    updated_ms: u64,
    draft: &mut Draft<'_>,
) -> Result<(), Stop> {
    let rebuilds = rules.level().rebuilds_derived_data();
    match (renewal, rules.ruleset().filter(|_| rebuilds)) {
        (Renewal::Timers, _) if rules.level().has_lasting_timers() => return schedule::renew(rules, draft),
        // Level 2 has no such timers, and takes their stored form for a parent.
        (Renewal::Timers, Some(ruleset)) => return relink(ruleset, &renewal.encoded()[1..], stale, draft),
        (Renewal::Parent(service), Some(ruleset)) => return relink(ruleset, service, stale, draft),
        (Renewal::Children, Some(ruleset)) => return unlink_undeclared(&ruleset.own.schema, stale, draft),
        _ => {}
    }
    let (position, field) = (draft.position, &renewal.encoded());
    let (service, key) = (position.parts().0, position.parts().1.unwrap_or_default());
    let schema = rules.ruleset().map(|rules| &rules.own.schema);
    let schema = schema.filter(|schema| schema.index(field).is_some());
    if schema.is_some() != indexed {
        let text = format!("the shard of {position} has not heard of the newest schema of {service}");
        return draft.refuse(Code::SchemaBehind, text);
    }
    let index = index::service_of(service, field);
    let own = schema
        .zip(draft.before)
        .map(|(schema, document)| keys(schema, &index, key, document, rules.level()));
    let own = own.unwrap_or_default();
    for entry in stale {
        if index::entity_of(entry) != Some(key) {
            let text = format!("the entry `{entry}` of {index} is not about {position}");
            return draft.refuse(Code::BadRequest, text);
        }
        // Level 1 clients that drop an index do not name its instants.
        let instant = instant_entry_of(entry).filter(|_| rebuilds && !indexed);
        for entry in [entry]
            .into_iter()
            .chain(&instant)
            .filter(|&entry| !own.contains(entry))
        {
            draft.send(Position::new(&index, entry), Body::Delete);
        }
    }
    // Sending a whole list for each of its stale entries would take quadratic time.
    if stale.is_empty() || own.len() == 1 {
        let fields = schema.and_then(|schema| schema.index(field)?.entry_fields(&Document::parse(draft.before?).ok()?));
        for entry in &own {
            let document = included::encode_entry((draft.version, updated_ms), fields.as_deref());
            draft.send(Position::new(&index, entry), Body::Put { document });
        }
    }
    Ok(())
}

fn unlink_undeclared(schema: &Schema, stale: &[String], draft: &mut Draft<'_>) -> Result<(), Stop> {
    let children = stale.iter().filter_map(|child| child.split_once(' '));
    children
        .filter(|(relation, _)| schema.child_relation(relation).is_none())
        .try_for_each(|(relation, key)| unlink(relation, key, draft))
}

fn relink(rules: &Ruleset, service: &str, stale: &[String], draft: &mut Draft<'_>) -> Result<(), Stop> {
    let schema = &rules.own.schema;
    let Some(parent) = schema.parent_field(service).and(rules.related.get(service)) else {
        let text = format!("the schema of {} has no parent in `{service}`", schema.service);
        return draft.refuse(Code::SchemaBehind, text);
    };
    let json = draft.before.cloned().unwrap_or_default();
    let own = keys(schema, service, "", &json, draft.level);
    for key in stale.iter().filter(|&key| !own.contains(key)) {
        draft.send(Position::new(service, key), Body::Leave { relation: None });
    }
    if let (Some(key), Ok(document)) = (own.first(), Document::parse(&json)) {
        let (relation, values) = (None, parent.feeds(&schema.service, &document));
        draft.send(Position::new(service, key), Body::Attach { relation, values });
    }
    Ok(())
}
