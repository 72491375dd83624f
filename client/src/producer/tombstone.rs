//! Tombstones: messages whose value is null. A frame has no null payload, so a header marks an empty one.

use super::NewMessage;
use imprint_proto::batch::{HeaderValue, UserHeader};
use imprint_proto::kafka::{EXTRA_HEADER, ExtraBuilder};
use std::sync::LazyLock;

static NULL_VALUE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut extra = ExtraBuilder::default();
    extra.null_value();
    extra.build().unwrap_or_default()
});

static HEADER: LazyLock<UserHeader<'static>> =
    LazyLock::new(|| UserHeader::new(EXTRA_HEADER, HeaderValue::Raw(&NULL_VALUE)));

impl<'a> NewMessage<'a> {
    /// A message with a null value. In a compacted topic it deletes the earlier messages of `key`; an empty payload does not.
    ///
    /// ```no_run
    /// # async fn example(producer: imprint_client::Producer) -> Result<(), imprint_client::ProduceError> {
    /// use imprint_client::NewMessage;
    ///
    /// producer.send(NewMessage::tombstone(b"customer-7")).await?.wait().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub fn tombstone(key: &'a [u8]) -> Self {
        NewMessage {
            key: Some(key),
            headers: std::slice::from_ref(&*HEADER),
            ..NewMessage::default()
        }
    }

    /// The header that makes a message with an empty payload a tombstone, to send beside other headers.
    pub fn tombstone_header() -> UserHeader<'static> {
        *HEADER
    }
}
