//! The logical types that JSON has as text: dates, timestamps and decimals.

use apache_avro::{Schema, schema::DecimalSchema};
use jiff::{
    SignedDuration,
    civil::{DateTime, Time},
    fmt::temporal::Pieces,
};
use num_bigint::BigInt;

/// Converting a number takes time in the square of its digits.
const MAX_DIGITS: usize = 1000;
const SECOND_NANOS: i128 = 1_000_000_000;
/// A civil time, since the library's timestamps end before the last day of the year 9999.
const EPOCH: DateTime = DateTime::constant(1970, 1, 1, 0, 0, 0, 0);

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
        Schema::Date => Some(86_400 * SECOND_NANOS),
        Schema::TimestampMillis => Some(1_000_000),
        Schema::TimestampMicros => Some(1000),
        Schema::TimestampNanos => Some(1),
        _ => None,
    }
}

/// `None` if the schema is no date or timestamp, or the number is beyond the year 9999.
pub(super) fn time_text(schema: &Schema, number: i64) -> Option<String> {
    let nanos = i128::from(number) * nanos_per_unit(schema)?;
    let since = SignedDuration::new(
        (nanos / SECOND_NANOS).try_into().ok()?,
        (nanos % SECOND_NANOS) as i32,
    );
    let time = EPOCH.checked_add(since).ok()?;
    Some(match schema {
        Schema::Date => time.date().to_string(),
        _ => format!("{time}Z"),
    })
}

/// `None` also if the text is more precise than the type.
pub(super) fn parse_time(schema: &Schema, text: &str) -> Option<i64> {
    let (unit, pieces) = (nanos_per_unit(schema)?, Pieces::parse(text).ok()?);
    let offset_seconds = match schema {
        Schema::Date => 0,
        _ => pieces.to_numeric_offset()?.seconds(),
    };
    let time = pieces
        .date()
        .to_datetime(pieces.time().unwrap_or(Time::midnight()));
    let nanos = time.duration_since(EPOCH).as_nanos() - i128::from(offset_seconds) * SECOND_NANOS;
    (nanos % unit == 0).then(|| i64::try_from(nanos / unit).ok())?
}

pub(super) fn decimal_text(scale: usize, bytes: &[u8]) -> Result<String, String> {
    let unscaled = BigInt::from_signed_bytes_be(bytes);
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

/// The unscaled number in two's complement. `None` if the text has more digits than the type allows, before or after the point.
pub(super) fn parse_decimal(schema: &DecimalSchema, text: &str) -> Option<Vec<u8>> {
    let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
    let (whole, fraction) = mantissa.split_once('.').unwrap_or((mantissa, ""));
    let (unsigned, exponent) = (
        whole.strip_prefix('-').unwrap_or(whole),
        exponent.parse::<i16>().ok()?,
    );
    if unsigned.is_empty()
        || !unsigned
            .bytes()
            .chain(fraction.bytes())
            .all(|byte| byte.is_ascii_digit())
        || text
            .len()
            .max(schema.scale)
            .max(exponent.unsigned_abs().into())
            > MAX_DIGITS
    {
        return None;
    }
    let digits: BigInt = format!("{whole}{fraction}").parse().ok()?;
    let shift = schema.scale as i32 + i32::from(exponent) - fraction.len() as i32;
    let factor = BigInt::from(10).pow(shift.unsigned_abs());
    let unscaled = match shift {
        0.. => digits * factor,
        _ => (&digits % &factor == BigInt::ZERO).then(|| digits / factor)?,
    };
    let fits = unscaled.magnitude().to_string().len() <= schema.precision.get();
    fits.then(|| unscaled.to_signed_bytes_be())
}
