//! Lists in messages.

/// Names at most `most` items, and counts the rest: "a, b and 3 more".
pub fn abridged(mut items: impl Iterator<Item = String>, most: usize) -> String {
    let named = Vec::from_iter(items.by_ref().take(most)).join(", ");
    match items.count() {
        0 => named,
        more => format!("{named} and {more} more"),
    }
}

/// Keeps the first `most` sentences, and adds one that counts the other `what`.
pub fn cut(sentences: &mut Vec<String>, most: usize, what: &str) {
    if let more @ 1.. = sentences.len().saturating_sub(most) {
        sentences.truncate(most);
        sentences.push(format!("and {more} more {what}"));
    }
}
