//! A certificate's subject as Kafka writes it in a principal: RFC 2253, with the choices that Java makes.

use x509_parser::{
    asn1_rs::ToDer,
    x509::{AttributeTypeAndValue, X509Name},
};

/// Any other attribute is written as its number and its encoded value.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

pub(super) fn distinguished_name(name: &X509Name<'_>) -> String {
    let parts = name
        .iter()
        .map(|part| Vec::from_iter(part.iter().map(attribute)).join("+"));
    let mut parts = Vec::from_iter(parts);
    parts.reverse();
    parts.join(",")
}

fn attribute(attribute: &AttributeTypeAndValue<'_>) -> String {
    let number = attribute.attr_type().to_id_string();
    let keyword = KEYWORDS.iter().find(|row| row.0 == number).map(|row| row.1);
    match (keyword, attribute.as_str()) {
        (Some(keyword), Ok(text)) => format!("{keyword}={}", escaped(text)),
        _ => {
            let value = attribute.attr_value().to_der_vec().unwrap_or_default();
            format!("{}=#{}", keyword.unwrap_or(&number), hex::encode(value))
        }
    }
}

fn escaped(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut out = String::new();
    for (at, char) in text.char_indices() {
        if ",=+<>#;\"\\".contains(char) || !inner.contains(&at) {
            out.push('\\');
        }
        out.push(char);
    }
    out
}
