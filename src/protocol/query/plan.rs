//! Chooses the index range that a query reads, and defines the order of its result.
//!
//! The result is ordered by *rank*, a byte string that is computed from a document. If the index provides the order, the rank is
//! the key that the entity's entry would have without truncation. A *cut* is a boundary between ranks; a continuation holds one.
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::ops::Range;

use super::filter::Filter;
use super::{CONDITIONS_MAX, Failure, IndexState, Query};
use crate::id::base32;
use crate::key::{ENTITY_KEY_BYTES_MAX, Position};
use crate::path::Path;
use crate::predicate::Operator;
use crate::schema::column::missing;
use crate::schema::column::{COLUMNS_MAX, Column, INSTANT, encode, stored};
use crate::schema::rebuild::Derived;
use crate::schema::{Document, Field, FieldType, Schema, index};
use crate::{grammar, listing};

/// Truncation leaves at least this many bytes of a value in its entry.
const STEM_BYTES: usize = index::VALUE_BYTES_MAX - 4;

pub(super) struct Plan {
    pub(super) access: Access,
    filters: Vec<Filter>,
    order: Order,
    /// The wanted entity keys.
    keys: Range<Vec<u8>>,
    /// Where the previous page ended.
    pub(super) resume: Option<Vec<u8>>,
}

enum Order {
    Any,
    Key { descending: bool },
    Columns(Vec<Column>),
}

/// One way to find a query's candidates.
#[derive(Default)]
pub(super) struct Access {
    /// The index, or the queried service itself.
    pub(super) service: String,
    /// The keys to read.
    range: Range<Vec<u8>>,
    pub(super) backward: bool,
    pub(super) is_unbuilt: bool,
    pub(super) has_list: bool,
    /// The fields that its entries hold.
    pub(super) included: Vec<String>,
    is_compound: bool,
    /// The encoded values of the leading columns that conditions fix, and their number.
    prefix: String,
    fixed: usize,
    /// The other columns.
    free: Vec<Column>,
    has_bounds: bool,
    provides_order: bool,
    /// It misses entities that lack the sort field.
    is_sparse: bool,
    /// It needs instants that the index does not have yet.
    lacks_instants: bool,
}

impl Plan {
    pub(super) fn new<E>(query: &Query, state: &IndexState, token_prefix: &str) -> Result<Self, Failure<E>> {
        let schema = state.schema.as_ref().map(|text| text.parse()).transpose();
        let schema = schema.map_err(|error| Failure::Invalid(error.to_string()))?;
        let (filters, order) = parse(query, schema.as_ref()).map_err(Failure::Invalid)?;
        let mut plan = Self {
            access: Access::default(),
            filters,
            order,
            keys: key_range(query).map_err(Failure::Invalid)?,
            resume: None,
        };
        let indexes = schema.iter().flat_map(Schema::indexes);
        let mut choices: Vec<Access> = match plan.order {
            Order::Any | Order::Key { .. } if plan.filters.is_empty() => vec![Access {
                service: query.service.clone(),
                range: plan.keys.clone(),
                backward: matches!(plan.order, Order::Key { descending: true }),
                provides_order: true,
                ..Access::default()
            }],
            _ => indexes
                .filter_map(|field| plan.access_by(&query.service, field, state))
                .collect(),
        };
        if choices.is_empty() {
            return Err(Failure::Invalid(plan.no_index(&query.service, schema.as_ref())));
        }
        if let Some(fields) = &query.index_only {
            plan.keep_covering(fields, &mut choices).map_err(Failure::Invalid)?;
        }
        choices.sort_by_key(|access| Reverse(access.score()));
        // Later pages stay with the index of the first, even if a better one has been built since.
        for access in choices {
            plan.access = access;
            if plan.access.lacks_instants {
                return Err(Failure::Unbuilt(format!(
                    "{} compares timestamps as text until `isxctl upgrade finalize` has run and the cluster has rebuilt it",
                    plan.access.service
                )));
            }
            plan.resume = query.resume.as_ref().and_then(|token| {
                let token = listing::unbind(token, &plan.scope(query))?;
                plan.cut_of(token.strip_prefix(token_prefix)?)
            });
            if plan.resume.is_some() == query.resume.is_some() {
                return Ok(plan);
            }
        }
        Err(Failure::Continuation(query.resume.clone().unwrap_or_default()))
    }

    /// Keeps the indexes that include all that the query needs.
    fn keep_covering(&self, fields: &[String], choices: &mut Vec<Access>) -> Result<(), String> {
        if !choices.iter().any(Access::is_index) {
            return Err("an index-only query needs a condition or an order that selects an index".to_owned());
        }
        let path = |name: &String| grammar::loose_path(name).unwrap_or_else(|_| Path::field(name));
        let mut paths = Vec::from_iter(fields.iter().filter(|name| !name.is_empty()).map(path));
        paths.extend(self.filters.iter().map(|filter| filter.predicate.path.clone()));
        if let Order::Columns(columns) = &self.order {
            paths.extend(columns.iter().map(|column| column.path.clone()));
        }
        let needed = BTreeSet::from_iter(paths.iter().map(|path| path.root().0.to_owned()));
        let lacking =
            |access: &Access| Vec::from_iter(needed.iter().filter(|name| !access.included.contains(name)).cloned());
        if let Some(closest) = choices.iter().min_by_key(|access| lacking(access).len())
            && !lacking(closest).is_empty()
        {
            return Err(format!(
                "{} does not include `{:.200}`: an index-only query needs an `[index.NAME]` whose `include` has all its fields",
                closest.service,
                lacking(closest).join("`, `")
            ));
        }
        choices.retain(|access| lacking(access).is_empty());
        Ok(())
    }

    pub(super) fn index(&self) -> Option<String> {
        self.access.is_index().then(|| self.access.service.clone())
    }

    fn filters_on<'p>(&'p self, column: &'p Column) -> impl Iterator<Item = &'p Filter> {
        self.filters
            .iter()
            .filter(|filter| filter.predicate.path == column.path)
    }

    /// Returns `None` if this index does not help, or may lack matching entities.
    fn access_by(&self, service: &str, field: &Field, state: &IndexState) -> Option<Access> {
        let name = index::service_of(service, &field.name);
        let derived = Derived::Index(name.clone());
        let is_textual = field.kind == FieldType::Timestamp && state.upgrading.contains(&derived);
        let columns = field.columns();
        let mut access = Access {
            is_unbuilt: state.unbuilt.contains(&derived),
            service: name,
            has_list: columns.iter().any(Column::is_list),
            included: field.included().map(str::to_owned).collect(),
            is_compound: matches!(field.kind, FieldType::Index(_)),
            ..Access::default()
        };
        for column in &columns {
            let op = if column.is_list() {
                Operator::Contains
            } else {
                Operator::Eq
            };
            let Some(filter) = self.filters_on(column).find(|filter| filter.predicate.op == op) else {
                break;
            };
            let value = &filter.predicate.value;
            let part = if is_textual {
                field.written(value)
            } else {
                access.part(column, Some(value))
            };
            access.prefix += &part?;
            access.fixed += 1;
        }
        access.free = columns[access.fixed..].to_vec();
        if access.free.iter().any(Column::is_list) {
            return None;
        }
        (access.provides_order, access.backward) = self.order.served_by(&access.free);
        let Some(first) = columns.get(access.fixed) else {
            let prefix = index::prefix(stored(&access.prefix)).into_bytes();
            access.range = [&prefix[..], &self.keys.start].concat()..[&prefix[..], &self.keys.end].concat();
            return Some(access);
        };
        access.bound(first, self.filters_on(first))?;
        access.lacks_instants = is_textual;
        let needs_value = self.filters_on(first).any(Filter::needs_value);
        if needs_value && !access.is_compound && encode(&first.kind, "\"\"").is_none() {
            let present = starting_with(&index::prefix(missing(&first.kind))).end;
            access.range.start = present.max(access.range.start);
        }
        access.is_sparse = !access.is_compound && !needs_value;
        let sorts = access.provides_order && matches!(self.order, Order::Columns(_));
        // A sparse index cannot find the entities that a condition such as `missing` asks for.
        let is_blind = access.is_sparse && self.filters_on(first).next().is_some();
        (access.fixed > 0 || needs_value || sorts && !is_blind).then_some(access)
    }

    fn no_index(&self, service: &str, schema: Option<&Schema>) -> String {
        let mut paths: Vec<String> = self
            .filters
            .iter()
            .map(|filter| format!("`{}`", filter.predicate.path))
            .collect();
        if let Order::Columns(columns) = &self.order {
            paths.extend(columns.iter().map(|column| format!("`{}`", column.path)));
        }
        paths.dedup();
        let (mut known, mut is_indexed) = (Vec::new(), false);
        for columns in schema.into_iter().flat_map(Schema::indexes).map(Field::columns) {
            is_indexed |= columns
                .iter()
                .any(|column| paths.contains(&format!("`{}`", column.path)));
            let names = columns
                .iter()
                .map(Column::to_string)
                .collect::<Vec<String>>()
                .join(", ");
            known.push(if columns.len() > 1 { format!("({names})") } else { names });
        }
        let known = if known.is_empty() {
            "no field has one".to_owned()
        } else {
            format!("there is one over {}", known.join(", "))
        };
        if is_indexed {
            format!(
                "no index of {service} serves this query: an index needs `=` or a range on its first field, and `contains` on a list; {known}"
            )
        } else {
            format!("there is no index over {} of {service}; {known}", paths.join(" or "))
        }
    }

    /// The key of the entity that an entry nominates, if that key is wanted.
    pub(super) fn candidate<'e>(&self, entry: &'e str) -> Option<&'e str> {
        let key = if self.access.is_index() {
            index::entity_of(entry)?
        } else {
            entry
        };
        (&self.keys.start[..]..&self.keys.end[..])
            .contains(&key.as_bytes())
            .then_some(key)
    }

    /// Returns `None` if the document does not match.
    pub(super) fn rank(&self, key: &str, json: &[u8]) -> Option<Vec<u8>> {
        let text = str::from_utf8(json).ok()?;
        if !self.filters.iter().all(|filter| filter.holds(text)) {
            return None;
        }
        let (access, document) = (&self.access, Document::parse(json).ok()?);
        let mut value = String::new();
        if access.provides_order && access.is_index() {
            value += &access.prefix;
            for column in &access.free {
                // A value of an earlier type ranks as a missing one.
                value += &access
                    .part(column, column.value(&document))
                    .or_else(|| access.part(column, None))?;
            }
        } else if let Order::Columns(columns) = &self.order {
            value.extend(columns.iter().map(|column| column.part(column.value(&document))));
        } else {
            return Some(key.into());
        }
        let value = if self.ranks_are_entries() {
            stored(&value)
        } else {
            &value
        };
        Some(index::entry_key(value, key).into_bytes())
    }

    fn ranks_are_entries(&self) -> bool {
        self.access.provides_order && !matches!(self.order, Order::Columns(_))
    }

    /// Converts between a range of ranks and a range of entries, in either direction. The result covers its argument.
    pub(super) fn cover(&self, range: Range<Vec<u8>>) -> Option<Range<Vec<u8>>> {
        if self.ranks_are_entries() {
            return Some(range);
        }
        self.access.provides_order.then(|| widen(range))
    }

    /// The entries that this page and later ones have to read.
    pub(super) fn entries(&self) -> Range<Vec<u8>> {
        let Range { start, end } = self.access.range.clone();
        match self.resume.clone().and_then(|cut| self.cover(cut.clone()..cut)) {
            Some(around) if self.access.backward => start..end.min(around.end),
            Some(around) => start.max(around.start)..end,
            None => start..end,
        }
    }

    pub(super) fn position(&self, key: &[u8]) -> Position {
        match key {
            [0xff] => Position::end_of(&self.access.service),
            _ => Position([self.access.service.as_bytes(), &[0], key].concat().into()),
        }
    }

    pub(super) fn key_of(&self, position: &[u8]) -> Option<Vec<u8>> {
        let rest = position.strip_prefix(self.access.service.as_bytes())?;
        rest.strip_prefix(&[0]).map(<[u8]>::to_vec)
    }

    /// What a continuation is bound to. The ends of ranges are left out, because a program may compute them from the clock.
    pub(super) fn scope(&self, query: &Query) -> String {
        let condition = |Filter { predicate, .. }: &Filter| match predicate.op {
            Operator::Lt | Operator::Le | Operator::Gt | Operator::Ge => format!("{} {}", predicate.path, predicate.op),
            _ => predicate.to_string(),
        };
        let conditions = BTreeSet::from_iter(self.filters.iter().map(condition));
        let keys = listing::scope(&query.prefix, &query.from, query.to.as_deref());
        conditions
            .into_iter()
            .fold(keys, |scope, condition| scope + "\n" + &condition)
    }

    pub(super) fn token(&self, cut: &[u8]) -> String {
        base32().encode(&self.position(cut).0) + &self.fingerprint()
    }

    fn cut_of(&self, token: &str) -> Option<Vec<u8>> {
        let encoded = token.strip_suffix(&self.fingerprint())?;
        let cut = self.key_of(&base32().decode(encoded.as_bytes()).ok()?)?;
        let Range { start, end } = &self.access.range;
        (!self.ranks_are_entries() || (start..=end).contains(&&cut)).then_some(cut)
    }

    /// Identifies the meaning of ranks. It is empty for a look-up of one value, whose continuations level 1 programs share.
    fn fingerprint(&self) -> String {
        let Access {
            prefix, free, backward, ..
        } = &self.access;
        if self.ranks_are_entries() && free.is_empty() && !backward {
            return String::new();
        }
        let order = match &self.order {
            Order::Any => String::new(),
            Order::Key { .. } => "key".to_owned(),
            Order::Columns(columns) => FieldType::Index(columns.clone()).encoding(),
        };
        let meaning = format!(
            "{prefix} {} {order} {backward}",
            FieldType::Index(free.clone()).encoding()
        );
        format!("-{:08x}", crc32c::crc32c(meaning.as_bytes()))
    }
}

impl Access {
    fn is_index(&self) -> bool {
        self.fixed + self.free.len() > 0
    }

    fn part(&self, column: &Column, json: Option<&str>) -> Option<String> {
        if self.is_compound {
            Some(column.part(json))
        } else {
            let kind = column.kind.item();
            json.map_or_else(|| Some(missing(kind).to_owned()), |json| encode(kind, json))
        }
    }

    /// Sets the range from the conditions on the first free column.
    fn bound<'f>(&mut self, column: &Column, filters: impl Iterator<Item = &'f Filter>) -> Option<()> {
        let is_instant = !self.is_compound && column.kind == FieldType::Timestamp;
        let mut range = starting_with(if is_instant { INSTANT } else { &self.prefix });
        for Filter { predicate, .. } in filters {
            let is_lower = match predicate.op {
                Operator::Gt | Operator::Ge => !column.descending,
                Operator::Lt | Operator::Le => column.descending,
                _ => continue,
            };
            let value = self.prefix.clone() + &self.part(column, Some(&predicate.value))?;
            let equal = starting_with(&if self.is_compound { value } else { index::prefix(&value) });
            // Different numbers can share an encoding.
            let is_strict =
                matches!(predicate.op, Operator::Gt | Operator::Lt) && !matches!(column.kind, FieldType::Number { .. });
            let bound = if is_lower == is_strict { equal.end } else { equal.start };
            if is_lower {
                range.start = range.start.max(bound);
            } else {
                range.end = range.end.min(bound);
            }
            self.has_bounds = true;
        }
        self.range = widen(range);
        Some(())
    }

    /// Higher is better. There are no statistics, so the plan does not depend on the data.
    fn score(&self) -> impl Ord + use<> {
        (
            !self.is_sparse,
            !self.is_unbuilt && !self.lacks_instants,
            self.provides_order && self.fixed > 0,
            self.fixed,
            self.has_bounds,
            self.provides_order,
            Reverse(self.free.len()),
            !self.is_compound,
        )
    }
}

impl Order {
    /// Whether an index with these free columns has this order, and whether ranks descend.
    fn served_by(&self, free: &[Column]) -> (bool, bool) {
        match self {
            Order::Any => (true, false),
            Order::Key { descending } => (free.is_empty(), *descending),
            Order::Columns(columns) => {
                let fits = |backward: bool| {
                    let is_same =
                        |(a, b): (&Column, &Column)| a.path == b.path && (a.descending != b.descending) == backward;
                    columns.len() <= free.len() && columns.iter().zip(free).all(is_same)
                };
                (fits(false) || fits(true), fits(true))
            }
        }
    }
}

fn parse(query: &Query, schema: Option<&Schema>) -> Result<(Vec<Filter>, Order), String> {
    let typed = || schema.ok_or_else(|| format!("{} has no schema, so no index", query.service));
    let mut filters = Vec::new();
    for (at, text) in query.conditions.iter().enumerate() {
        let count = filters.len() + query.conditions.len() - at;
        if count <= CONDITIONS_MAX {
            filters.extend(Filter::parse(text, typed()?)?);
        }
        let count = count.max(filters.len());
        if count > CONDITIONS_MAX {
            return Err(format!(
                "where: {count} conditions exceed the limit of {CONDITIONS_MAX}"
            ));
        }
    }
    if matches!(query.sort.as_str(), "key" | "-key") && schema.is_none_or(|schema| schema.field("key").is_none()) {
        let descending = query.sort.starts_with('-');
        return Ok((filters, Order::Key { descending }));
    }
    let mut columns = Vec::new();
    for (at, text) in query.sort.split_terminator(',').enumerate() {
        if at == COLUMNS_MAX {
            return Err(format!("sort: at most {COLUMNS_MAX} fields are allowed"));
        }
        let column = Column::parse(text.trim(), typed()?).map_err(|why| format!("sort: {why}"))?;
        if !column.kind.is_scalar() {
            return Err(format!(
                "sort: `{}` has the type {}, which has no order",
                column.path,
                column.kind.name()
            ));
        }
        let fixes = |filter: &Filter| filter.predicate.op == Operator::Eq && filter.predicate.path == column.path;
        if !filters.iter().any(fixes) {
            columns.push(column);
        }
    }
    let order = if columns.is_empty() {
        Order::Any
    } else {
        Order::Columns(columns)
    };
    Ok((filters, order))
}

fn key_range(query: &Query) -> Result<Range<Vec<u8>>, String> {
    let to = query.to.as_deref();
    for (name, key) in [
        ("prefix", &*query.prefix),
        ("from", &*query.from),
        ("to", to.unwrap_or_default()),
    ] {
        if key.len() > ENTITY_KEY_BYTES_MAX {
            return Err(format!("{name}: a key has at most {ENTITY_KEY_BYTES_MAX} bytes"));
        }
    }
    let Range { start, end } = starting_with(&query.prefix);
    Ok(start.max(query.from.clone().into_bytes())..end.min(to.map_or(vec![0xff], Vec::from)))
}

/// UTF-8 never contains the byte 0xff.
pub(super) fn starting_with(prefix: &str) -> Range<Vec<u8>> {
    prefix.into()..[prefix.as_bytes(), &[0xff]].concat()
}

/// Extends a range over all values that truncation may confuse with its ends.
fn widen(Range { mut start, mut end }: Range<Vec<u8>>) -> Range<Vec<u8>> {
    let is_long = |key: &[u8]| key.len() > STEM_BYTES && !key[..STEM_BYTES].contains(&b' ');
    if is_long(&start) {
        start.truncate(STEM_BYTES);
    }
    if is_long(&end) {
        end.truncate(STEM_BYTES);
        end.push(0xff);
    }
    start..end
}
