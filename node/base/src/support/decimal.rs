//! Compares decimal numbers as they are written, exactly and at any length.

use std::cmp::Ordering;

/// `None` unless both are numbers: digits with an optional sign, point and exponent.
pub fn compare(left: &str, right: &str) -> Option<Ordering> {
    let ((left_sign, left), (right_sign, right)) = (parse(left)?, parse(right)?);
    Some(match (left_sign, right_sign) {
        (1, 1) => left.cmp(&right),
        (-1, -1) => right.cmp(&left),
        _ => left_sign.cmp(&right_sign),
    })
}

/// The sign, and the magnitude as the position of the first significant digit and those digits.
fn parse(text: &str) -> Option<(i8, (i64, String))> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let unsigned = mantissa.strip_prefix(['-', '+']).unwrap_or(mantissa);
    let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
    let all = [whole, fraction].concat();
    if all.is_empty() || !all.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    let digits = all.trim_start_matches('0');
    let exponent = i64::from(exponent.parse::<i32>().ok()?);
    let position = exponent + digits.len() as i64 - fraction.len() as i64;
    let sign = if mantissa.starts_with('-') { -1 } else { 1 };
    let sign = if digits.is_empty() { 0 } else { sign };
    Some((sign, (position, digits.trim_end_matches('0').to_owned())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_compare_by_value_however_they_are_written() {
        let ascending: [&[&str]; 11] = [
            &["-1000", "-1e3"],
            &["-5", "-5.0"],
            &["-0.01"],
            &["0", "-0.00", "0e9"],
            &["0.05", ".050", "5E-2"],
            &["0.99999999999999999999"],
            &["1", "+1.", "001"],
            &["951.6", "951.60"],
            &["1000", "1e+3"],
            &["9007199254740992"],
            &["9007199254740993"],
        ];
        let ranks = ascending.iter().enumerate();
        let all = ranks.flat_map(|(rank, texts)| texts.iter().map(move |text| (rank, *text)));
        let all = Vec::from_iter(all);
        for (rank, text) in &all {
            for (other_rank, other) in &all {
                let expected = Some(rank.cmp(other_rank));
                assert_eq!(compare(text, other), expected, "{text} and {other}");
            }
        }
    }

    #[test]
    fn other_text_is_no_number() {
        for text in [
            "", "-", ".", "1,000", "1 000", "1.2.3", "1e", "e1", "--1", "NaN", "inf",
        ] {
            assert_eq!(compare(text, "1"), None, "{text}");
        }
    }
}
