//! Numbers as people write them, to JSON with the same digits.
use crate::options::Decimal;

/// Thousands separators that are never a decimal mark.
const SPACES: [char; 6] = [' ', '\u{a0}', '\u{202f}', '\u{2009}', '\'', '’'];

pub(super) fn is_digits(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A number as programs write it.
pub(crate) fn plain(text: &str) -> Option<String> {
    parse(text, Decimal::Point).filter(|_| !text.contains(','))
}

pub(super) fn parse(text: &str, decimal: Decimal) -> Option<String> {
    let (mark, separator) = if decimal == Decimal::Point {
        ('.', ',')
    } else {
        (',', '.')
    };
    let negated = text
        .strip_prefix(['-', '−'])
        .or_else(|| text.strip_suffix('-'))
        .or_else(|| text.strip_prefix('(')?.strip_suffix(')'));
    let unsigned = negated.or_else(|| text.strip_prefix('+')).unwrap_or(text);
    let (mantissa, exponent) = unsigned.split_at(unsigned.find(['e', 'E']).unwrap_or(unsigned.len()));
    let (whole, fraction) = mantissa
        .split_once(mark)
        .map_or((mantissa, None), |(whole, fraction)| (whole, Some(fraction)));
    let power = exponent
        .get(1..)
        .map(|power| power.strip_prefix(['+', '-']).unwrap_or(power));
    if !fraction.is_none_or(is_digits) || !power.is_none_or(is_digits) {
        return None;
    }
    let whole = match whole.chars().find(|c| !c.is_ascii_digit()) {
        None if mantissa.is_empty() => return None,
        None => whole.trim_start_matches('0').to_owned(),
        Some(found) if exponent.is_empty() && (found == separator || SPACES.contains(&found)) => ungroup(whole, found)?,
        Some(_) => return None,
    };
    let whole = if whole.is_empty() { "0" } else { &whole };
    Some(
        [
            negated.map_or("", |_| "-"),
            whole,
            fraction.map_or("", |_| "."),
            fraction.unwrap_or(""),
            exponent,
        ]
        .concat(),
    )
}

/// Takes groups of three, and the Indian form 12,34,567.
fn ungroup(whole: &str, separator: char) -> Option<String> {
    let groups = Vec::from_iter(whole.split(separator));
    let [first, middle @ .., last] = &groups[..] else {
        return None;
    };
    let has_width = |width| first.len() <= width && middle.iter().all(|group| group.len() == width);
    let is_grouped = (has_width(3) || (separator == ',' && has_width(2))) && last.len() == 3 && !first.starts_with('0');
    (is_grouped && groups.iter().copied().all(is_digits)).then(|| groups.concat())
}

/// A JSON number without a fraction of zeros. `None` if it is no integer, or has an exponent and so may have been rounded.
pub(super) fn integer(json: &str) -> Option<&str> {
    let (whole, fraction) = json.split_once('.').unwrap_or((json, ""));
    (is_digits(whole.trim_start_matches('-')) && fraction.bytes().all(|byte| byte == b'0')).then_some(whole)
}

/// Excel saves a long id as `1.23457E+15`.
pub(super) fn is_rounded_id(text: &str) -> bool {
    matches!(text.as_bytes(), [b'1'..=b'9', b'.' | b',', digits @ .., b'E', b'+', b'1'..=b'9', b'0'..=b'9'] if digits.iter().all(u8::is_ascii_digit))
}
