//! The logical types that JSON has as text: dates, timestamps and decimals.

use apache_avro::{Decimal, Schema, schema::DecimalSchema, types::Value};
use jiff::{Timestamp, civil::Date, tz::Offset};
use num_bigint::BigInt;

/// Converting a number takes time in the square of its digits.
const MAX_DIGITS: usize = 1000;
const DAY_SECONDS: i64 = 86_400;

/// Whether JSON has this logical type as text. Others are treated as their underlying type.
pub(super) fn has_text_form(logical: &str, underlying: &str) -> bool {
    match underlying {
        "int" => logical == "date",
        "long" => logical.starts_with("timestamp-"),
        "bytes" | "fixed" => logical == "decimal",
        _ => false,
    }
}

fn nanos_per_unit(schema: &Schema) -> Option<i128> {
    match schema {
        Schema::TimestampMillis => Some(1_000_000),
        Schema::TimestampMicros => Some(1000),
        Schema::TimestampNanos => Some(1),
        _ => None,
    }
}

/// `None` if the schema is no date or timestamp, or the number is beyond the year 9999.
pub(super) fn time_text(schema: &Schema, number: i64) -> Option<String> {
    if matches!(schema, Schema::Date) {
        let midnight = Timestamp::from_second(number * DAY_SECONDS).ok()?;
        return Some(Offset::UTC.to_datetime(midnight).date().to_string());
    }
    let nanos = i128::from(number) * nanos_per_unit(schema)?;
    let range = Timestamp::MIN.as_nanosecond()..=Timestamp::MAX.as_nanosecond();
    Some(
        Timestamp::from_nanosecond(Some(nanos).filter(|nanos| range.contains(nanos))?)
            .ok()?
            .to_string(),
    )
}

/// `None` also if the text is more precise than the type.
pub(super) fn parse_time(schema: &Schema, text: &str) -> Option<i64> {
    if matches!(schema, Schema::Date) {
        let midnight = Offset::UTC
            .to_timestamp(text.parse::<Date>().ok()?.at(0, 0, 0, 0))
            .ok()?;
        return Some(midnight.as_second() / DAY_SECONDS);
    }
    let (nanos, unit) = (
        text.parse::<Timestamp>().ok()?.as_nanosecond(),
        nanos_per_unit(schema)?,
    );
    (nanos % unit == 0).then(|| i64::try_from(nanos / unit).ok())?
}

pub(super) fn decimal_text(schema: &Schema, decimal: &Decimal) -> Result<String, String> {
    let scale = match schema {
        Schema::Decimal(schema) => schema.scale,
        _ => 0,
    };
    let unscaled = BigInt::from(decimal.clone());
    if scale.max(unscaled.bits() as usize / 4) > MAX_DIGITS {
        return Err(format!("a decimal has more than {MAX_DIGITS} digits"));
    }
    let digits = format!(
        "{:0>width$}",
        unscaled.magnitude().to_string(),
        width = scale + 1
    );
    let (whole, fraction) = digits.split_at(digits.len() - scale);
    let sign = if unscaled < BigInt::ZERO { "-" } else { "" };
    Ok(format!(
        "{sign}{whole}{}{fraction}",
        if scale > 0 { "." } else { "" }
    ))
}

/// `None` if the text has more digits than the type allows, before or after the point.
pub(super) fn parse_decimal(schema: &DecimalSchema, text: &str) -> Option<Value> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, ""));
    let is_plain = |digits: &str| digits.bytes().all(|byte| byte.is_ascii_digit());
    let fraction = fraction.trim_end_matches('0');
    if !is_plain(whole.strip_prefix('-').unwrap_or(whole))
        || whole.trim_start_matches('-').is_empty()
        || !is_plain(fraction)
        || fraction.len() > schema.scale
        || text.len().max(schema.scale) > MAX_DIGITS
    {
        return None;
    }
    let unscaled: BigInt = format!("{whole}{fraction:0<width$}", width = schema.scale)
        .parse()
        .ok()?;
    let fits = unscaled.magnitude().to_string().len() <= schema.precision.get();
    Decimal::new(unscaled.to_signed_bytes_be())
        .ok()
        .filter(|_| fits)
        .map(Value::Decimal)
}
