//! The calls behind `imprint mirror`; see `mirror.proto`.

use crate::client::Client;
use crate::error::ClientError;
use crate::unary::Policy;
use imprint_proto::v1;
use std::time::Duration;

/// Added to each attempt, since the node may wait for the source.
const SOURCE_WAIT: Duration = Duration::from_secs(20);

/// Administers links, which copy topics from another cluster.
#[derive(Debug, Clone)]
pub struct Mirrors {
    client: Client,
}

impl Client {
    /// Returns a handle for links. Listing them needs `describe` on the cluster, and everything else `admin` on it.
    pub fn mirrors(&self) -> Mirrors {
        Mirrors {
            client: self.clone(),
        }
    }
}

macro_rules! calls {
    ($(#[$doc:meta] $name:ident($request:ident) -> $response:ident;)*) => {$(
        #[$doc]
        ///
        /// # Errors
        /// `LINK_NOT_FOUND`, `MIRROR_REFUSED`, `SOURCE_UNAVAILABLE`, or one of the [common errors](ClientError#common-errors).
        /// Repeating the call is safe.
        pub async fn $name(&self, request: v1::$request) -> Result<v1::$response, ClientError> {
            let policy = Policy { wait: SOURCE_WAIT, ..Policy::idempotent().large_replies(&self.client) };
            self.client.ask_with(request, policy).await
        }
    )*};
}

impl Mirrors {
    calls! {
        /// Creates a link and its mirrors, or with `dry_run` only reports what it would copy.
        create_link(CreateLinkRequest) -> CreateLinkResponse;
        /// Adds topics to a link, or changes its source's address or its rate.
        update_link(UpdateLinkRequest) -> UpdateLinkResponse;
        /// Deletes a link whose topics are all promoted or deleted.
        delete_link(DeleteLinkRequest) -> DeleteLinkResponse;
        /// The state and lag of links and their mirrors.
        list_links(ListLinksRequest) -> ListLinksResponse;
        /// Lets halted or sealing mirrors try again.
        resume(ResumeMirrorsRequest) -> ResumeMirrorsResponse;
        /// Applies the source's changes of settings that could delete records.
        accept_settings(AcceptMirrorSettingsRequest) -> AcceptMirrorSettingsResponse;
        /// Compares mirrors with their source. Repeat the call until it is `done`.
        verify(VerifyMirrorsRequest) -> MirrorVerification;
        /// Copies a stopped group's final offsets. Repeat the call until it is `done`.
        move_group(MoveGroupRequest) -> MoveGroupResponse;
        /// Gives groups that were used here the source's positions again. Repeat the call until it is `done`.
        follow_groups(FollowGroupsRequest) -> FollowGroupsResponse;
        /// Makes mirrors writable if they equal their source. Repeat the call until it is `done`.
        promote(PromoteMirrorsRequest) -> PromoteMirrorsResponse;
        /// Makes mirrors writable without asking the source.
        fail_over(FailOverMirrorsRequest) -> FailOverMirrorsResponse;
        /// What a move or a promotion would find now.
        preview_switch(PreviewSwitchRequest) -> PreviewSwitchResponse;
        /// The source's ACL bindings and users.
        export_access(ExportLinkAccessRequest) -> ExportLinkAccessResponse;
        /// Adds an exported user, unless the name is taken.
        import_user(ImportUserRequest) -> ImportUserResponse;
    }
}
