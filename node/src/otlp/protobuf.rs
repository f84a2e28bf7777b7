//! Writes the Protocol Buffers wire format.

const VARINT: u8 = 0;
const FIXED64: u8 = 1;
const LENGTH_DELIMITED: u8 = 2;

/// An encoded message. Each method appends one field.
#[derive(Debug, Default)]
pub struct Message(Vec<u8>);

impl Message {
    pub fn varint(&mut self, field: u8, value: u64) -> &mut Self {
        self.tag(field, VARINT);
        self.push_varint(value);
        self
    }

    pub fn fixed64(&mut self, field: u8, value: u64) -> &mut Self {
        self.tag(field, FIXED64);
        self.0.extend(value.to_le_bytes());
        self
    }

    /// Bytes, a string or a nested message.
    pub fn bytes(&mut self, field: u8, value: impl AsRef<[u8]>) -> &mut Self {
        self.tag(field, LENGTH_DELIMITED);
        self.push_varint(value.as_ref().len() as u64);
        self.0.extend_from_slice(value.as_ref());
        self
    }

    pub fn into_bytes(self) -> Vec<u8> {
        self.0
    }

    fn tag(&mut self, field: u8, wire_type: u8) {
        self.push_varint(u64::from(field) << 3 | u64::from(wire_type));
    }

    fn push_varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value as u8 | 0x80);
            value >>= 7;
        }
        self.0.push(value as u8);
    }
}

impl AsRef<[u8]> for Message {
    fn as_ref(&self) -> &[u8] {
        &self.0
    }
}
