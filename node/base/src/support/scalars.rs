//! Numeric and boolean headers as text.

use imprint_proto::batch::HeaderKind;

macro_rules! scalars {
    ($($kind:ident: $type:ty),*) => {
        /// A stored number or boolean as text.
        pub fn scalar_text(kind: HeaderKind, bytes: &[u8]) -> Option<String> {
            match (kind, bytes) {
                (HeaderKind::BOOL, [byte @ (0 | 1)]) => Some((*byte == 1).to_string()),
                $((HeaderKind::$kind, _) => Some(<$type>::from_le_bytes(bytes.try_into().ok()?).to_string()),)*
                _ => None,
            }
        }

        /// The inverse of [`scalar_text`].
        pub fn scalar_bytes(kind: HeaderKind, text: &str) -> Option<Vec<u8>> {
            match kind {
                HeaderKind::BOOL => Some(vec![text.parse::<bool>().ok()?.into()]),
                $(HeaderKind::$kind => Some(text.parse::<$type>().ok()?.to_le_bytes().to_vec()),)*
                _ => None,
            }
        }
    };
}

scalars! {
    INT8: i8, INT16: i16, INT32: i32, INT64: i64, INT128: i128,
    UINT8: u8, UINT16: u16, UINT32: u32, UINT64: u64, UINT128: u128,
    FLOAT32: f32, FLOAT64: f64
}
