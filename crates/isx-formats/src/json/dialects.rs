//! Removes the type tags of MongoDB Extended JSON and DynamoDB JSON.
use data_encoding::{BASE64, HEXLOWER};
use jiff::SignedDuration;

use crate::table::{date, number};
use crate::{Result, object, quote};
use isx_protocol::json::DEPTH_MAX;
use isx_protocol::schema::Document;
use isx_protocol::schema::document::{items, text};

const DYNAMODB_TAGS: [&str; 10] = ["S", "N", "B", "BOOL", "NULL", "L", "M", "SS", "NS", "BS"];

type Convert = fn(&str, usize) -> Result<String>;

/// Tags without a counterpart in JSON, such as `$regularExpression`, stay as they are.
pub(super) fn from_mongodb(value: &str, depth: usize) -> Result<String> {
    if value.starts_with('[') {
        return convert_items(value, depth, from_mongodb);
    }
    if !value.starts_with('{') {
        return Ok(value.to_owned());
    }
    let members = Document::parse(value.as_bytes())?;
    match only_member(&members) {
        Some(("$oid" | "$uuid" | "$symbol" | "$date", inner)) if inner.starts_with('"') => Ok(inner.to_owned()),
        Some(("$numberInt" | "$numberLong" | "$numberDouble" | "$numberDecimal", inner)) => quoted_number(inner, depth),
        Some(("$date", inner)) if depth <= DEPTH_MAX => {
            let time = from_mongodb(inner, depth + 1)?
                .parse()
                .ok()
                .and_then(|ms| date::after_1970(SignedDuration::from_millis(ms)));
            Ok(quote(&format!(
                "{}Z",
                time.ok_or_else(|| format!("{value:.60} is not a date"))?
            )))
        }
        Some(("$binary", inner)) if let Some(uuid) = uuid(inner) => Ok(quote(&uuid)),
        _ => convert_members(&members, depth, from_mongodb),
    }
}

/// Binary data of subtype 4 is a UUID.
fn uuid(binary: &str) -> Option<String> {
    let members = Document::parse(binary.as_bytes()).ok()?;
    members.text("subType").filter(|kind| ["04", "4"].contains(&&**kind))?;
    let bytes: [u8; 16] = BASE64
        .decode(members.text("base64")?.as_bytes())
        .ok()?
        .try_into()
        .ok()?;
    Some(
        [0..4, 4..6, 6..8, 8..10, 10..16]
            .map(|part| HEXLOWER.encode(&bytes[part]))
            .join("-"),
    )
}

pub(super) fn is_incremental(record: &Document<'_>) -> bool {
    let keys = record
        .field("Keys")
        .and_then(|keys| Document::parse(keys.as_bytes()).ok());
    record.field("Metadata").is_some() && keys.is_some_and(|keys| is_dynamodb(&keys))
}

pub(super) fn is_dynamodb(record: &Document<'_>) -> bool {
    !record.is_empty() && from_dynamodb(record).is_ok()
}

/// An export to S3 wraps each item in `Item`, and a scan does not.
pub(super) fn from_dynamodb(record: &Document<'_>) -> Result<String> {
    match only_member(record) {
        Some(("Item", item)) => convert_members(&Document::parse(item.as_bytes())?, 0, dynamodb_value),
        _ => convert_members(record, 0, dynamodb_value),
    }
}

fn dynamodb_value(value: &str, depth: usize) -> Result<String> {
    let members = Document::parse(value.as_bytes()).unwrap_or_else(|_| Document::empty());
    match only_member(&members) {
        Some(("S" | "B", inner)) if inner.starts_with('"') => Ok(inner.to_owned()),
        Some(("BOOL" | "SS" | "BS", inner)) => Ok(inner.to_owned()),
        Some(("NULL", _)) => Ok("null".to_owned()),
        Some(("N", inner)) => quoted_number(inner, depth),
        Some(("NS", inner)) => convert_items(inner, depth, quoted_number),
        Some(("L", inner)) => convert_items(inner, depth, dynamodb_value),
        Some(("M", inner)) => convert_members(&Document::parse(inner.as_bytes())?, depth, dynamodb_value),
        _ => Err(format!("{value:.60} is not a DynamoDB value").into()),
    }
}

/// A path without its tags: `pk` for `Item.pk.S`, and `_id` for `_id.$oid`.
pub(super) fn attribute(path: &str) -> &str {
    let path = path.strip_prefix("Item.").unwrap_or(path);
    path.rsplit_once('.')
        .filter(|(_, tag)| tag.starts_with('$') || DYNAMODB_TAGS.contains(tag))
        .map_or(path, |(name, _)| name)
}

fn only_member<'a>(members: &'a Document<'_>) -> Option<(&'a str, &'a str)> {
    members.fields().next().filter(|_| members.len() == 1)
}

fn quoted_number(value: &str, _depth: usize) -> Result<String> {
    text(value)
        .and_then(|text| number::plain(&text))
        .ok_or_else(|| format!("{value:.60} is not a number that JSON can hold").into())
}

fn deeper(depth: usize) -> Result<usize> {
    (depth <= DEPTH_MAX)
        .then_some(depth + 1)
        .ok_or_else(|| format!("nested more than {DEPTH_MAX} deep").into())
}

fn convert_items(array: &str, depth: usize, convert: Convert) -> Result<String> {
    let converted = items(array)?.into_iter().map(|item| convert(item, deeper(depth)?));
    Ok(format!("[{}]", converted.collect::<Result<Vec<_>>>()?.join(",")))
}

fn convert_members(members: &Document<'_>, depth: usize, convert: Convert) -> Result<String> {
    let converted = members
        .fields()
        .map(|(name, value)| match convert(value, deeper(depth)?) {
            Err(problem) if depth == 0 => Err(problem.at(format_args!("field `{name:.40}`"))),
            result => Ok((name, result?)),
        });
    Ok(object(converted.collect::<Result<Vec<_>>>()?))
}
