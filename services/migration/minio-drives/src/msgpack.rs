//! A MessagePack reader that neither allocates nor recurses, so that malicious lengths and deep nesting cannot exhaust memory or
//! the stack.

use rmp::{Marker, decode};

/// The encoding of one complete value. The accessors return `None` for another type, and read nil as an empty collection.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Value<'a>(pub &'a [u8]);

const NIL: Value<'static> = Value(&[0xc0]);

/// The rest of an input. Iteration ends at the first malformed value.
#[derive(Debug)]
pub(crate) struct Values<'a>(pub &'a [u8]);

/// Consumes a marker with its length, and returns the number of bytes and of nested values that follow.
fn header(input: &mut &[u8]) -> Option<(u64, u64)> {
    let marker = Marker::from_u8(*input.split_off_first()?);
    let mut length = |width| Some(input.split_off(..width)?.iter().fold(0, |sum, &byte| sum << 8 | u64::from(byte)));
    Some(match marker {
        Marker::FixPos(_) | Marker::FixNeg(_) | Marker::Null | Marker::True | Marker::False => (0, 0),
        Marker::U8 | Marker::I8 => (1, 0),
        Marker::U16 | Marker::I16 | Marker::FixExt1 => (2, 0),
        Marker::U32 | Marker::I32 | Marker::F32 => (4, 0),
        Marker::U64 | Marker::I64 | Marker::F64 => (8, 0),
        Marker::FixStr(length) => (length.into(), 0),
        Marker::Str8 | Marker::Bin8 => (length(1)?, 0),
        Marker::Str16 | Marker::Bin16 => (length(2)?, 0),
        Marker::Str32 | Marker::Bin32 => (length(4)?, 0),
        Marker::FixExt2 => (3, 0),
        Marker::FixExt4 => (5, 0),
        Marker::FixExt8 => (9, 0),
        Marker::FixExt16 => (17, 0),
        Marker::Ext8 => (length(1)? + 1, 0),
        Marker::Ext16 => (length(2)? + 1, 0),
        Marker::Ext32 => (length(4)? + 1, 0),
        Marker::FixArray(count) => (0, count.into()),
        Marker::Array16 => (0, length(2)?),
        Marker::Array32 => (0, length(4)?),
        Marker::FixMap(count) => (0, 2 * u64::from(count)),
        Marker::Map16 => (0, 2 * length(2)?),
        Marker::Map32 => (0, 2 * length(4)?),
        Marker::Reserved => return None,
    })
}

impl<'a> Iterator for Values<'a> {
    type Item = Value<'a>;

    fn next(&mut self) -> Option<Value<'a>> {
        let mut rest = self.0;
        let mut pending = 1_u64;
        while pending > 0 {
            let (bytes, values) = header(&mut rest)?;
            rest = rest.get(usize::try_from(bytes).ok()?..)?;
            pending = (pending - 1).checked_add(values)?;
        }
        self.0.split_off(..self.0.len() - rest.len()).map(Value)
    }
}

impl<'a> Value<'a> {
    pub fn first(input: &'a [u8]) -> Option<Self> {
        Values(input).next()
    }

    pub fn is_true(self) -> bool {
        self.0 == [Marker::True.to_u8()]
    }

    pub fn integer<T: TryFrom<i64>>(mut self) -> Option<T> {
        decode::read_int::<i64, _>(&mut self.0).ok()?.try_into().ok()
    }

    /// Accepts both strings and binary values.
    pub fn bytes(self) -> Option<&'a [u8]> {
        let binary = self.content(|input| decode::read_bin_len(input).is_ok());
        binary.or_else(|| self.content(|input| decode::read_str_len(input).is_ok()))
    }

    pub fn text(self) -> Option<&'a str> {
        str::from_utf8(self.bytes()?).ok()
    }

    pub fn items(self) -> Option<Values<'a>> {
        self.content(|input| decode::read_array_len(input).is_ok()).map(Values)
    }

    pub fn entries(self) -> Option<impl Iterator<Item = (Self, Self)>> {
        let mut values = Values(self.content(|input| decode::read_map_len(input).is_ok())?);
        Some(std::iter::from_fn(move || values.next().zip(values.next())))
    }

    /// The values of a map under these names, and nil for those that it lacks.
    pub fn fields<const N: usize>(self, names: [&str; N]) -> Option<[Self; N]> {
        let mut fields = [NIL; N];
        for (name, value) in self.entries()? {
            let name = name.bytes()?;
            if let Some(index) = names.iter().position(|wanted| wanted.as_bytes() == name) {
                fields[index] = value;
            }
        }
        Some(fields)
    }

    fn content(mut self, skip_header: impl FnOnce(&mut &'a [u8]) -> bool) -> Option<&'a [u8]> {
        if self.0 == NIL.0 { Some(&[]) } else { skip_header(&mut self.0).then_some(self.0) }
    }
}
