//! Exact numbers. No operation takes longer for a larger exponent.

use std::cmp::Ordering;

/// `digits` times 10 to the power of `exponent`. The digits have no zero at either end, so equal numbers are equal here.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Decimal {
    sign: i8,
    digits: String,
    exponent: i64,
}

/// The digits of a JSON number without leading zeros, and the exponent of the last one.
fn split(text: &str) -> (String, i64) {
    let (mantissa, power) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let beyond = if power.starts_with('-') { i32::MIN } else { i32::MAX };
    let exponent = i64::from(power.parse().unwrap_or(beyond)) - fraction.len() as i64;
    ([whole, fraction].concat().trim_start_matches(['-', '0']).to_owned(), exponent)
}

/// Prints a JSON number as Java's `BigDecimal` does. One that Java can't read, or could not read again, stays as it is.
pub(super) fn as_java_prints(text: &str) -> String {
    if text.len() > 900 || (text != "-0" && !text.contains(['.', 'e', 'E'])) {
        return text.to_owned();
    }
    let (digits, exponent) = split(text);
    let sign = if text.starts_with('-') && !digits.is_empty() { "-" } else { "" };
    let digits = if digits.is_empty() { "0" } else { &digits };
    let magnitude = exponent + digits.len() as i64 - 1;
    if magnitude.abs() > 2_000_000_000 {
        return text.to_owned();
    }
    let with_point = |digits: &str, at: usize| {
        format!("{sign}{}{}{}", &digits[..at], if at < digits.len() { "." } else { "" }, &digits[at..])
    };
    if exponent > 0 || magnitude < -6 {
        return format!("{}E{magnitude:+}", with_point(digits, 1));
    }
    let places = exponent.unsigned_abs() as usize;
    let padded = format!("{digits:0>width$}", width = places + 1);
    with_point(&padded, padded.len() - places)
}

impl Decimal {
    pub(super) fn new(text: &str) -> Self {
        let (all, exponent) = split(text);
        let digits = all.trim_end_matches('0').to_owned();
        if digits.is_empty() {
            return Decimal { sign: 0, digits, exponent: 0 };
        }
        let exponent = exponent + (all.len() - digits.len()) as i64;
        Decimal { sign: if text.starts_with('-') { -1 } else { 1 }, digits, exponent }
    }

    pub(super) fn is_integer(&self) -> bool {
        self.exponent >= 0
    }

    /// One text for all ways to write the number.
    pub(super) fn canonical(&self) -> String {
        let sign = ["-", "0", ""][(self.sign + 1) as usize];
        match self.exponent {
            0..=20 => format!("{sign}{}{}", self.digits, "0".repeat(self.exponent as usize)),
            _ => as_java_prints(&format!("{sign}{}e{}", self.digits, self.exponent)),
        }
    }

    pub(super) fn compare(&self, other: &Self) -> Ordering {
        let magnitude = |it: &Self| it.exponent + it.digits.len() as i64;
        let size = magnitude(self).cmp(&magnitude(other)).then_with(|| self.digits.cmp(&other.digits));
        self.sign.cmp(&other.sign).then(if self.sign < 0 { size.reverse() } else { size })
    }

    /// A number of more than 19 digits counts only as a multiple of itself.
    pub(super) fn is_multiple_of(&self, divisor: &Self) -> bool {
        let (Ok(digits), Ok(modulus)) = (self.digits.parse::<u64>(), divisor.digits.parse::<u64>()) else {
            return self == divisor;
        };
        // The modulus has fewer than 64 factors of 2 or 5, so further zeros change nothing.
        let zeros = (self.exponent - divisor.exponent).min(64);
        let modulus = u128::from(modulus);
        zeros >= 0 && (0..zeros).fold(u128::from(digits) % modulus, |rest, _| rest * 10 % modulus) == 0
    }
}
