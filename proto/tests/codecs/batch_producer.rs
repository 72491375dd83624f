//! The producer that a batch names: set by the builder, found by admission and by every reader.

use imprint_proto::batch::{
    AdmissionError, AdmittedBatch, BatchBuilder, BuildError, HeaderValue, MAX_PRODUCER_EPOCH,
    MAX_SEQUENCE, Message, PRODUCER_HEADER_KEY, ProducerHeaderError, ProducerStamp, UserHeader,
    sequence_after, sequence_distance,
};
use imprint_proto::limits::BatchLimits;

const STAMP: ProducerStamp = ProducerStamp {
    producer_id: 0x0102_0304_0506_0708,
    epoch: 7,
    first_sequence: 41,
};

fn message<'a>(payload: &'a [u8], headers: &'a [UserHeader<'a>]) -> Message<'a> {
    Message {
        payload,
        headers,
        ..Message::default()
    }
}

fn admit(builder: BatchBuilder) -> Result<AdmittedBatch, AdmissionError> {
    let batch = builder.build().expect("a batch");
    AdmittedBatch::admit(batch.into_bytes(), 3, &BatchLimits::default()).map_err(|(e, _)| e)
}

#[test]
fn the_stamp_is_filled_in_last_and_read_back_from_every_form() {
    let headers = [UserHeader::text("colour", "red")];
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    builder.push(message(b"one", &headers)).expect("fits");
    builder.push(message(b"two", &[])).expect("fits");
    let batch = builder.build_stamped(STAMP).expect("a batch");
    let limits = BatchLimits::default();
    let admitted = AdmittedBatch::admit(batch.into_bytes(), 3, &limits).expect("admitted");
    assert_eq!(admitted.producer(), Some(STAMP));
    let stamped = admitted.stamp(100, 5).expect("stamped");
    assert_eq!(stamped.producer(), Some(STAMP));
    let mut frames = stamped.frames();
    let first = frames.next().expect("the first");
    assert_eq!(first.payload, b"one");
    let keys: Vec<_> = first
        .headers()
        .map(|header| {
            header
                .expect("well formed")
                .key_str()
                .expect("text")
                .to_owned()
        })
        .collect();
    assert_eq!(keys, ["colour", PRODUCER_HEADER_KEY]);
    assert_eq!(frames.next().expect("the second").user_headers, b"");
}

#[test]
fn another_stamp_makes_the_batch_that_would_have_been_built_with_it() {
    let build = |stamp| {
        let headers = [UserHeader::text("colour", "red")];
        let mut builder = BatchBuilder::for_producer(BatchLimits::default());
        builder.push(message(b"one", &headers)).expect("fits");
        builder.push(message(b"two", &headers)).expect("fits");
        builder.build_stamped(stamp).expect("a batch")
    };
    let other = ProducerStamp {
        producer_id: 9,
        epoch: 8,
        first_sequence: 0,
    };
    assert_eq!(build(STAMP).restamped(other), Ok(build(other)));
    let mut plain = BatchBuilder::new(BatchLimits::default());
    plain.push(message(b"one", &[])).expect("fits");
    let plain = plain.build().expect("a batch");
    assert_eq!(plain.restamped(other), Err(BuildError::NoPlaceForStamp));
}

#[test]
fn the_value_is_an_envelope_of_pinned_bytes() {
    let expected = [
        0, 0, 15, 0, 0, 0, // version, compat, size
        8, 7, 6, 5, 4, 3, 2, 1, // producer id
        7, 0, // epoch
        41, 0, 0, 0, // first sequence
        0, // flags
    ];
    assert_eq!(STAMP.encode()[..], expected);
    assert_eq!(ProducerStamp::decode(&expected), Ok(STAMP));
}

#[test]
fn an_ordinary_batch_names_no_producer() {
    let mut builder = BatchBuilder::new(BatchLimits::default());
    builder.push(message(b"x", &[])).expect("fits");
    assert_eq!(
        builder.clone().build_stamped(STAMP),
        Err(BuildError::NoPlaceForStamp)
    );
    assert_eq!(admit(builder).expect("admitted").producer(), None);
}

#[test]
fn a_batch_for_a_producer_needs_a_stamp_and_a_message() {
    let mut builder = BatchBuilder::for_producer(BatchLimits::default());
    assert_eq!(
        builder.clone().build_stamped(STAMP),
        Err(BuildError::NoMessages)
    );
    builder.push(message(b"x", &[])).expect("fits");
    assert_eq!(builder.build(), Err(BuildError::NoStamp));
}

#[test]
fn a_message_that_does_not_fit_leaves_the_place_for_the_next_one() {
    let limits = BatchLimits {
        max_batch_bytes: 500,
        ..BatchLimits::default()
    };
    let mut builder = BatchBuilder::for_producer(limits);
    let too_long = [0; 200];
    assert!(
        builder
            .push(message(&too_long, &[]))
            .expect_err("too long")
            .is_full()
    );
    builder.push(message(b"fits", &[])).expect("fits");
    let batch = builder.build_stamped(STAMP).expect("a batch");
    let admitted = AdmittedBatch::admit(batch.into_bytes(), 3, &limits).expect("admitted");
    assert_eq!(admitted.producer(), Some(STAMP));
}

#[test]
fn what_a_producer_may_not_say_is_refused_with_the_value() {
    let mut flagged = STAMP.encode().to_vec();
    flagged[20] = 1;
    let mut late_epoch = STAMP.encode().to_vec();
    late_epoch[14..16].copy_from_slice(&(MAX_PRODUCER_EPOCH + 1).to_le_bytes());
    let mut late_sequence = STAMP.encode().to_vec();
    late_sequence[16..20].copy_from_slice(&(MAX_SEQUENCE + 1).to_le_bytes());
    let cases: [(HeaderValue<'_>, ProducerHeaderError); 4] = [
        (
            HeaderValue::Raw(&flagged),
            ProducerHeaderError::Flags { flags: 1 },
        ),
        (
            HeaderValue::Raw(&late_epoch),
            ProducerHeaderError::Epoch { epoch: 32_768 },
        ),
        (
            HeaderValue::Raw(&late_sequence),
            ProducerHeaderError::Sequence {
                first_sequence: 1 << 31,
            },
        ),
        (
            HeaderValue::String("seven"),
            ProducerHeaderError::Kind { kind: 2 },
        ),
    ];
    for (value, expected) in cases {
        let headers = [UserHeader::new(PRODUCER_HEADER_KEY, value)];
        let mut builder = BatchBuilder::new(BatchLimits::default());
        builder.push(message(b"x", &headers)).expect("fits");
        let refused = admit(builder).expect_err("refused");
        assert_eq!(refused, AdmissionError::Producer(expected));
        assert_eq!(refused.rule(), 13);
    }
    let headers = [UserHeader::new(
        PRODUCER_HEADER_KEY,
        HeaderValue::Raw(b"short"),
    )];
    let mut builder = BatchBuilder::new(BatchLimits::default());
    builder.push(message(b"x", &headers)).expect("fits");
    let refused = admit(builder).expect_err("refused");
    assert!(matches!(
        refused,
        AdmissionError::Producer(ProducerHeaderError::Envelope(_))
    ));
}

#[test]
fn sequences_go_on_at_zero_after_the_last() {
    assert_eq!(sequence_after(0, 3), 3);
    assert_eq!(sequence_after(MAX_SEQUENCE, 1), 0);
    assert_eq!(sequence_after(MAX_SEQUENCE - 1, 5), 3);
}

#[test]
fn distances_between_sequences_go_over_the_last_one() {
    assert_eq!(sequence_distance(3, 3), 0);
    assert_eq!(sequence_distance(3, 8), 5);
    assert_eq!(sequence_distance(MAX_SEQUENCE, 2), 3);
    assert_eq!(sequence_distance(2, MAX_SEQUENCE), MAX_SEQUENCE - 2);
    assert_eq!(sequence_distance(4, sequence_after(4, 17)), 17);
}

#[test]
fn a_batch_sent_again_has_the_checksum_of_the_stored_one_at_its_place_and_no_other_has() {
    let again = |payload: &[u8]| {
        let mut builder = BatchBuilder::for_producer(BatchLimits::default());
        builder.push(message(payload, &[])).expect("fits");
        let batch = builder.build_stamped(STAMP).expect("a batch");
        let limits = BatchLimits::default();
        AdmittedBatch::admit(batch.into_bytes(), 3, &limits).expect("admitted")
    };
    let stored = again(b"one").stamp(100, 5).expect("stamped");
    let checksum = stored.header().batch_checksum;
    assert_eq!(again(b"one").checksum_at(100, 5), checksum);
    assert_ne!(again(b"two").checksum_at(100, 5), checksum);
    assert_ne!(again(b"one").checksum_at(101, 5), checksum);
}
