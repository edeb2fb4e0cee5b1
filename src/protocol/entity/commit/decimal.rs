//! Exact addition of JSON numbers. The spelling of a sum is a stored format, so it does not come from a library.

/// Most digits of a decimal.
const DIGITS_MAX: u32 = 38;

/// Computes `left + sign * right`. The result has as many decimal places as the more precise operand.
pub(super) fn add(left: &str, right: &str, sign: i128) -> Result<String, String> {
    let are_integers = [left, right].iter().all(|text| !text.contains(['.', 'e', 'E']));
    let sum = || {
        let (left, right) = (read(left)?, read(right)?);
        let places = left.1.max(right.1).max(0);
        let scaled =
            |(units, own): (i128, i64)| units.checked_mul(10_i128.checked_pow((places - own).try_into().ok()?)?);
        let units = scaled(left)?.checked_add(scaled(right)?.checked_mul(sign)?)?;
        let fits = match are_integers {
            true => i64::try_from(units).is_ok(),
            false => places <= DIGITS_MAX.into() && units.unsigned_abs() < 10_u128.pow(DIGITS_MAX),
        };
        fits.then(|| write(units, places as usize))
    };
    sum().ok_or_else(|| {
        let sum = format!("{left:.60} {} {right:.60}", if sign < 0 { '-' } else { '+' });
        match are_integers {
            true => format!("{sum} overflows a 64-bit integer"),
            false => format!("{sum} overflows a decimal of {DIGITS_MAX} digits"),
        }
    })
}

/// Returns the digits as an integer, and the number of decimal places.
fn read(text: &str) -> Option<(i128, i64)> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let places = fraction.len() as i64 - i64::from(exponent.parse::<i32>().ok()?);
    Some(([whole, fraction].concat().parse().ok()?, places))
}

fn write(units: i128, places: usize) -> String {
    if places == 0 {
        return units.to_string();
    }
    let digits = format!("{:01$}", units.unsigned_abs(), places + 1);
    let (whole, fraction) = digits.split_at(digits.len() - places);
    format!("{}{whole}.{fraction}", if units < 0 { "-" } else { "" })
}
