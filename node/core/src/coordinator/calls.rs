//! The encoding of forwarded consumer group requests.

use bytes::Bytes;
use imprint_node_base::failure::{Failure, Reason};
use imprint_proto::v1;
use prost::Message;
use std::time::Duration;
use tokio::time::Instant;

macro_rules! calls {
    ($($name:ident($request:ty) = $number:literal;)*) => {
        /// A call, by pinned number, with its request.
        #[derive(Debug, Clone)]
        pub(super) enum GroupCall { $($name($request),)* }

        impl GroupCall {
            pub fn method(&self) -> u32 {
                match self { $(Self::$name(_) => $number,)* }
            }

            pub fn request(&self) -> Bytes {
                match self { $(Self::$name(request) => request.encode_to_vec().into(),)* }
            }

            pub fn decode(method: u32, request: Bytes) -> Result<Self, Failure> {
                let unreadable = |error| Failure::internal(format!("a consumer group request can't be decoded: {error}"));
                match method {
                    $($number => <$request>::decode(request).map(Self::$name).map_err(unreadable),)*
                    other => Err(Failure::new(
                        Reason::Unsupported,
                        format!("this node does not support consumer group method {other}"),
                    )),
                }
            }
        }
    };
}

calls! {
    Join(v1::JoinGroupRequest) = 1;
    Heartbeat(v1::GroupHeartbeatRequest) = 2;
    Leave(v1::LeaveGroupRequest) = 3;
    Commit(v1::CommitOffsetsRequest) = 4;
    Fetch(v1::FetchOffsetsRequest) = 5;
    Describe(v1::DescribeGroupRequest) = 6;
    Seek(v1::SeekGroupRequest) = 7;
    // An older coordinator would take a Seek without a position for one to the start.
    Shift(v1::SeekGroupRequest) = 53;
    Delete(v1::DeleteGroupRequest) = 8;
    List(v1::ListGroupsRequest) = 9;
    Export(v1::ExportOffsetsRequest) = 10;
    Restore(v1::RestoreOffsetsRequest) = 11;
    JoinShare(v1::JoinGroupRequest) = 12;
    LeaveShare(v1::LeaveGroupRequest) = 13;
    MakeShare(String) = 14;
    CheckIdleShare(String) = 15;
    Mirror(Bytes) = 16;
    ExportCopies(()) = 17;
    ExportUnfollowed(()) = 18;
}

impl GroupCall {
    /// The group, if the call hands its committed offsets to a consumer or takes new ones from it.
    pub fn reader(&self) -> Option<&str> {
        match self {
            Self::Join(request) => Some(&request.group),
            Self::Heartbeat(request) => Some(&request.group),
            Self::Commit(request) => Some(&request.group),
            Self::Fetch(request) => Some(&request.group),
            _ => None,
        }
    }

    /// How long it may wait for something to happen.
    pub fn wait(&self) -> Duration {
        match self {
            Self::Heartbeat(request) => Duration::from_millis(u64::from(request.max_wait_ms)),
            _ => Duration::ZERO,
        }
    }

    /// The same call, which waits no longer than until then.
    pub fn until(&self, until: Instant) -> Self {
        match self {
            Self::Heartbeat(request) => {
                let left = until.saturating_duration_since(Instant::now()).as_millis();
                Self::Heartbeat(v1::GroupHeartbeatRequest {
                    max_wait_ms: u32::try_from(left).unwrap_or(u32::MAX),
                    ..request.clone()
                })
            }
            other => other.clone(),
        }
    }
}
