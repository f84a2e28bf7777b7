//! The types without fields: their names, their default values, and the transforms that apply to them.

use super::json::Value;

#[derive(Clone, Copy)]
pub enum Primitive {
    Boolean,
    Int,
    Long,
    Float,
    Decimal {
        precision: usize,
        scale: usize,
    },
    Date,
    Time,
    Timestamp {
        has_zone: bool,
        has_nanoseconds: bool,
    },
    String,
    Uuid,
    Fixed(usize),
    Binary,
    Unknown,
    /// A variant, geometry or geography.
    Opaque,
}

impl Primitive {
    pub fn parse(name: &str) -> Option<Self> {
        Some(match name {
            "boolean" => Self::Boolean,
            "int" => Self::Int,
            "long" => Self::Long,
            "float" | "double" => Self::Float,
            "date" => Self::Date,
            "time" => Self::Time,
            "timestamp" | "timestamptz" | "timestamp_ns" | "timestamptz_ns" => {
                Self::Timestamp { has_zone: name.contains("tz"), has_nanoseconds: name.ends_with("_ns") }
            }
            "string" => Self::String,
            "uuid" => Self::Uuid,
            "binary" => Self::Binary,
            "unknown" => Self::Unknown,
            "variant" | "geometry" | "geography" => Self::Opaque,
            _ if name.starts_with("fixed") => {
                Self::Fixed(number(name.strip_prefix("fixed[")?.strip_suffix(']')?.trim_ascii())?)
            }
            _ => {
                let (name, arguments) = name.strip_suffix(')')?.split_once('(')?;
                let is_crs = |crs: &str| !crs.is_empty() && !crs.contains(')');
                match (name, &arguments.splitn(3, ',').map(str::trim_ascii).collect::<Vec<_>>()[..]) {
                    ("decimal", &[precision, scale]) => Self::Decimal {
                        precision: number(precision).filter(|digits| *digits <= 38)?,
                        scale: number(scale)?,
                    },
                    ("geometry" | "geography", &[crs])
                    | ("geography", &[crs, "spherical" | "vincenty" | "thomas" | "andoyer" | "karney"]) => {
                        is_crs(crs).then_some(Self::Opaque)?
                    }
                    _ => return None,
                }
            }
        })
    }

    pub fn needs_version_3(self) -> bool {
        matches!(self, Self::Unknown | Self::Opaque | Self::Timestamp { has_nanoseconds: true, .. })
    }

    /// Whether `transform` applies to this type. Unknown transforms are tolerated, as the Iceberg format requires.
    pub fn supports(self, transform: &str) -> bool {
        match transform.to_ascii_lowercase().split('[').next().unwrap_or_default() {
            "bucket" => !matches!(self, Self::Boolean | Self::Float | Self::Unknown | Self::Opaque),
            "truncate" => matches!(self, Self::Int | Self::Long | Self::Decimal { .. } | Self::String | Self::Binary),
            "year" | "month" | "day" => matches!(self, Self::Date | Self::Timestamp { .. }),
            "hour" => matches!(self, Self::Timestamp { .. }),
            _ => !matches!(self, Self::Opaque),
        }
    }

    pub fn has_value(self, value: &Value) -> bool {
        match (self, value) {
            (Self::Boolean, Value::Bool(_)) | (Self::Long, Value::Integer(_)) | (Self::String, Value::String(_)) => {
                true
            }
            (Self::Int, Value::Integer(integer)) => i32::try_from(*integer).is_ok(),
            (Self::Float, Value::Number(number)) => number.contains(['.', 'e', 'E']),
            (Self::Decimal { scale, .. }, Value::String(text)) => decimal_scale(text) == Some(scale),
            (Self::Date, Value::String(text)) => is_date(text),
            (Self::Time, Value::String(text)) => is_time(text),
            (Self::Timestamp { has_zone, has_nanoseconds }, Value::String(text)) => {
                let local =
                    if has_zone { text.strip_suffix("+00:00").or(text.strip_suffix('Z')) } else { Some(&text[..]) };
                let fits_64_bits = !has_nanoseconds || ("1677-09-22".."2262-04-11").contains(&&text[..]);
                let parts = local.and_then(|local| local.split_once('T'));
                fits_64_bits && parts.is_some_and(|(date, time)| is_date(date) && is_time(time))
            }
            (Self::Uuid, Value::String(text)) => is_uuid(text),
            (Self::Fixed(bytes), Value::String(text)) => is_hex(text) && text.len() / 2 == bytes,
            (Self::Binary, Value::String(text)) => is_hex(text),
            _ => false,
        }
    }
}

fn is_digits(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit())
}

/// A number without a sign that fits into Iceberg's `int`.
pub fn number(text: &str) -> Option<usize> {
    text.parse().ok().filter(|number| is_digits(text) && *number <= i32::MAX as usize)
}

fn is_hex(text: &str) -> bool {
    text.len().is_multiple_of(2) && text.bytes().all(|byte| byte.is_ascii_hexdigit())
}

pub fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12]) && text.split('-').all(is_hex)
}

fn decimal_scale(text: &str) -> Option<usize> {
    let text = text.strip_prefix('-').unwrap_or(text);
    let (digits, exponent) = text.split_once("E-").unwrap_or((text, "0"));
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    (!whole.is_empty() && is_digits(whole) && is_digits(fraction)).then_some(fraction.len() + number(exponent)?)
}

fn three_numbers(text: &str, separator: char, widths: [usize; 3]) -> Option<[usize; 3]> {
    let mut numbers = text.split(separator).map(number);
    let numbers = [numbers.next()??, numbers.next()??, numbers.next()??];
    text.split(separator).map(str::len).eq(widths).then_some(numbers)
}

fn is_date(text: &str) -> bool {
    match three_numbers(text, '-', [4, 2, 2]) {
        Some([year, 2, 29]) => year.is_multiple_of(if year.is_multiple_of(100) { 400 } else { 4 }),
        Some([_, 2, 30 | 31] | [_, 4 | 6 | 9 | 11, 31]) => false,
        date => matches!(date, Some([_, 1..=12, 1..=31])),
    }
}

fn is_time(text: &str) -> bool {
    let (time, fraction) = text.split_once('.').unwrap_or((text, ""));
    matches!(three_numbers(time, ':', [2, 2, 2]), Some([..24, ..60, ..60]))
        && fraction.len() <= 9
        && is_digits(fraction)
}
