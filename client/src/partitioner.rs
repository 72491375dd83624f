//! Which partition a message belongs to.

use imprint_proto::v1;
use xxhash_rust::xxh3::xxh3_64;

/// The partition of `key` among `partitions` by [`Partitioner::Xxh3`]; 0 if there are none. A topic may have another
/// partitioner, which `v1::Topic::partitioner` names.
///
/// The rule is a contract between clients in any language, so that one key always meets the same partition:
/// **the XXH3-64 hash, with seed 0, of the key's bytes, as an unsigned number, modulo the number of
/// partitions**. Text is hashed as UTF-8. The same key stays with its partition as long as the number of
/// partitions does; adding partitions moves keys.
///
/// To check another implementation:
///
/// | key | XXH3-64 | of 3 | of 8 | of 1000 |
/// |---|---|---:|---:|---:|
/// | no bytes | `2d06800538d394c2` | 1 | 2 | 138 |
/// | `a` | `e6c632b61e964e1f` | 1 | 7 | 719 |
/// | `customer-7` | `fbea082c2997ee28` | 2 | 0 | 432 |
/// | `Zoë` (5A 6F C3 AB) | `44e16385af55d1be` | 2 | 6 | 494 |
/// | the bytes 00 to 0F | `8355e3a6f61770db` | 0 | 3 | 19 |
/// | 300 times `x` | `a5d1b4607dc83554` | 2 | 4 | 492 |
///
/// ```
/// assert_eq!(imprint_client::partition_for_key(b"customer-7", 1000), 432);
/// ```
pub fn partition_for_key(key: &[u8], partitions: u32) -> u32 {
    let count = u64::from(partitions.max(1));
    // Below `partitions`, a u32.
    (xxh3_64(key) % count) as u32
}

/// How a producer maps keys to partitions. All producers of a topic must agree, or a key's messages lose their order. So a
/// producer uses [`OfTopic`](Self::OfTopic) unless it is given another.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
#[non_exhaustive]
pub enum Partitioner {
    /// XXH3-64 of the key, as specified at [`partition_for_key`].
    #[default]
    Xxh3,
    /// The default of Kafka's Java client.
    Murmur2,
    /// The default of librdkafka, and so of kcat and most clients in Python, Go and .NET that wrap it.
    Crc32,
    /// The one that the topic names. The first producer that needs it has the cluster settle it: as the one that placed the
    /// stored keys, or else `Murmur2`. Where there is no topic to ask, as in [`partition`](Self::partition), it is `Murmur2`.
    OfTopic,
    /// The default of Sarama: 32-bit FNV-1a as a signed number, whose remainder loses its sign.
    Fnv1a,
}

impl Partitioner {
    /// The partition of `key` among `partitions`; 0 if there are none.
    pub fn partition(self, key: &[u8], partitions: u32) -> u32 {
        match self {
            Self::Xxh3 => partition_for_key(key, partitions),
            Self::Murmur2 | Self::OfTopic => (murmur2(key) & 0x7fff_ffff) % partitions.max(1),
            Self::Crc32 => crc32fast::hash(key) % partitions.max(1),
            Self::Fnv1a => fnv1a(key).cast_signed().unsigned_abs() % partitions.max(1),
        }
    }

    /// Every hash, with its name in `Topic.partitioner` and `GetTopicResponse.key_hash`.
    pub const NAMED: &[(&str, Self)] = &[
        ("xxh3", Self::Xxh3),
        ("murmur2", Self::Murmur2),
        ("crc32", Self::Crc32),
        ("fnv1a", Self::Fnv1a),
    ];

    /// The hash of this name in [`NAMED`](Self::NAMED).
    pub fn named(name: &str) -> Option<Self> {
        let named = Self::NAMED.iter().find(|(known, _)| *known == name);
        named.map(|(_, hash)| *hash)
    }

    /// Its name in [`NAMED`](Self::NAMED), or `auto`.
    pub fn name(self) -> &'static str {
        let named = Self::NAMED.iter().find(|(_, hash)| *hash == self);
        named.map_or("auto", |(name, _)| name)
    }

    /// A topic's hash, if that is settled.
    pub fn of(topic: &v1::Topic) -> Option<Self> {
        match topic.partitioner.as_str() {
            // From a server whose clients all use it.
            "" => Some(Self::Xxh3),
            name => Self::named(name),
        }
    }
}

fn fnv1a(key: &[u8]) -> u32 {
    key.iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}

/// 32-bit MurmurHash2 with Kafka's seed.
fn murmur2(key: &[u8]) -> u32 {
    let mix = |value: u32| value.wrapping_mul(0x5bd1_e995);
    let mut hash = 0x9747_b28c ^ key.len() as u32;
    for chunk in key.chunks(4) {
        let word = chunk
            .iter()
            .rfold(0_u32, |word, byte| (word << 8) | u32::from(*byte));
        hash = match chunk.len() {
            4 => mix(hash) ^ mix(mix(word) ^ (mix(word) >> 24)),
            _ => mix(hash ^ word),
        };
    }
    hash = mix(hash ^ (hash >> 13));
    hash ^ (hash >> 15)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The table of the documentation; its hashes come from another implementation.
    #[test]
    fn the_rule_is_fixed() {
        let bytes: Vec<u8> = (0..16).collect();
        let long = [b'x'; 300];
        let vectors: [(&[u8], [u32; 3]); 6] = [
            (b"", [1, 2, 138]),
            (b"a", [1, 7, 719]),
            (b"customer-7", [2, 0, 432]),
            ("Zoë".as_bytes(), [2, 6, 494]),
            (&bytes, [0, 3, 19]),
            (&long, [2, 4, 492]),
        ];
        for (key, expected) in vectors {
            let found = [3, 8, 1000].map(|count| partition_for_key(key, count));
            assert_eq!(found, expected, "{key:?}");
        }
    }

    /// The expected partitions come from kafka-clients 4.
    #[test]
    fn murmur2_agrees_with_kafka() {
        let keys = ["", "a", "customer-7", "Zoë", "order-éx", "abc"];
        let found = keys.map(|key| Partitioner::Murmur2.partition(key.as_bytes(), 1000));
        assert_eq!(found, [681, 524, 111, 334, 427, 107,]);
    }

    #[test]
    fn keys_spread() {
        let mut seen = [0u32; 8];
        for number in 0..8000u32 {
            seen[partition_for_key(&number.to_be_bytes(), 8) as usize] += 1;
        }
        assert!(
            seen.iter().all(|count| (800..1200).contains(count)),
            "{seen:?}"
        );
    }
}
