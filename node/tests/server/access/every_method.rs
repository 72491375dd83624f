//! Every gRPC method and HTTP route, at every node: anonymously, without each right that it needs, and with exactly those.

use super::{Need, Secured, User, X};
use bytes::Bytes;
use imprint_proto::unary::Encoded;
use imprint_proto::v1::{
    self,
    AclResource::{Cluster, Group, Topic, TransactionalId},
    AclRight::{Admin, Backup, Create, Describe, Read, Write},
};
use prost::{Message, encoding};
use prost_types::{FileDescriptorProto, FileDescriptorSet, field_descriptor_proto::Type};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tonic::{Code, Request, Status, transport::Channel};

/// What a method needs; `None` if it is served anonymously.
#[rustfmt::skip]
fn rule(service: &str, method: &str) -> Option<&'static [Need]> {
    Some(match (service.trim_end_matches("Service"), method) {
        ("Health", "Check" | "Watch") => return None,
        ("ServerReflection", _) | ("Admin", "ListTopics" | "GetStatus" | "GetLimits") | ("Group" | "Transaction", "List")
        | ("Access", "WhoAmI") => &[],
        ("Log", "Send" | "SendText" | "SendStream") => &[(Write, Topic)],
        ("Log", "Poll" | "PollText" | "PollStream" | "Subscribe") => &[(Read, Topic)],
        ("Log", "GetOffsets" | "OffsetForEpoch" | "OffsetForTime") | ("Admin", "GetTopic" | "DescribePartitions") => &[(Describe, Topic)],
        ("Admin", "CreateTopic" | "PreviewTopic") => &[(Create, Topic)],
        ("Admin", "UpdateTopic" | "PreviewTopicUpdate" | "DeleteTopic" | "TrimPartition" | "TrimTopic" | "CompactTopic" | "GiveUpHistory" | "Verify") | ("Operations", "AddPartitions") => &[(Admin, Topic)],
        ("Group", "Join" | "Heartbeat" | "Commit" | "Seek") | ("Queue", "Join" | "Receive" | "Acknowledge" | "Reset" | "Retry" | "AcceptLoss") => &[(Read, Group), (Read, Topic)],
        ("Queue", "Configure") => &[(Admin, Group), (Write, Topic)],
        ("Group" | "Queue", "Leave") => &[(Read, Group)],
        ("Group", "Fetch") => &[(Describe, Group), (Describe, Topic)],
        ("Group" | "Queue", "Describe") => &[(Describe, Group)],
        ("Group", "Delete") => &[(Admin, Group)],
        ("Log", "InitProducer") | ("Transaction", "Init" | "End" | "Abort") => &[(Write, TransactionalId)],
        ("Transaction", "Add") => &[(Write, TransactionalId), (Write, Topic)],
        ("Transaction", "CommitOffsets") => &[(Write, TransactionalId), (Read, Group), (Read, Topic)],
        ("Transaction", "Describe") => &[(Describe, TransactionalId)],
        ("Admin", "GetFeatures") | ("Mirror", "ListLinks") | ("Member", "ListMembers" | "ListMoves")
        | ("Operations", "PlanRebalance" | "CanStop" | "GetReplicationStatus" | "GetTiering" | "DescribeNode" | "GetClusterConfig") => &[(Describe, Cluster)],
        ("Client", "ListClients") => &[(Describe, Cluster)],
        ("Client", "DisconnectClients") => &[(Admin, Cluster)],
        ("Schema", "ListSubjects" | "GetSchema" | "FindSchema" | "CheckSchema") => &[(Read, Topic)],
        ("Schema", "RegisterSchema") => &[(Write, Topic)],
        ("Schema", "DeleteSchema" | "ConfigureSchemas") => &[(Admin, Topic)],
        ("Schema", "ExportSchemas") => &[(Backup, Cluster)],
        ("Schema", "ImportSchemas") => &[(Admin, Cluster)],
        ("Operations", "EraseKey") => &[(Admin, Topic)],
        ("Operations", "ListErasures") => &[(Describe, Topic)],
        ("Operations", "PollVerification" | "VerifyObjects") => &[(Admin, Topic)],
        ("Backup", "PauseCompaction" | "GetCheckpoint" | "ExportOffsets" | "ExportErasures") => &[(Backup, Cluster)],
        ("Tenant", "ListTenants") => &[(Describe, Cluster)],
        ("Tenant", "SetTenant" | "DeleteTenant") => &[(Admin, Cluster)],
        // A sample file has users, and a sample step deletes one.
        ("ClusterFile", _) => &[(Admin, Cluster)],
        // Of a sample's changes the last counts, which deletes a user.
        ("Plan", "Review" | "Confirm") => &[(Admin, Cluster)],
        ("Admin", "SetFeature" | "ReplaceVolume") | ("Access" | "Backup" | "Member" | "Mirror" | "Operations", _) => &[(Admin, Cluster)],
        _ => panic!("{service}/{method} has no rule"),
    })
}

#[tokio::test(flavor = "multi_thread")]
async fn every_grpc_method_follows_its_rule_directly_and_forwarded() {
    let mut secured = Secured::start(3).await;
    let channels = secured.channels();
    let sets = [
        v1::FILE_DESCRIPTOR_SET,
        tonic_health::pb::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
        tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
    ];
    let files = sets
        .map(|set| FileDescriptorSet::decode(set).unwrap().file)
        .concat();
    let mut methods = Vec::new();
    for file in &files {
        for service in &file.service {
            methods.extend(service.method.iter().map(|method| {
                let path = format!("/{}.{}/{}", file.package(), service.name(), method.name());
                (
                    path,
                    rule(service.name(), method.name()),
                    sample(&files, method.input_type()),
                )
            }));
        }
    }
    assert!(methods.len() > 60, "{} methods", methods.len());
    methods.sort_by_key(|(path, ..)| path.ends_with("/DeleteTopic"));

    let mut wrong = Vec::new();
    for (path, rule, request) in methods {
        let mut tries = vec![(None, rule.map(|_| Code::Unauthenticated))];
        let needs = rule.unwrap_or_default();
        let short = match path.contains("Schema") && needs == [(Read, Topic)] {
            // Whoever may write may also read schemas.
            true => vec![((Read, Topic), secured.user_with(&[(Create, Topic)]).await)],
            false => secured.users_short_of(needs).await,
        };
        for (_, user) in short {
            tries.push((Some(user), Some(Code::PermissionDenied)));
        }
        tries.push((Some(secured.user_with(needs).await), None));
        // Like every right, it includes `describe`.
        let backs_up = secured.user_with(&[(Backup, Cluster)]).await;
        if needs
            .iter()
            .any(|(right, _)| ![Describe, Backup].contains(right))
        {
            tries.push((Some(backs_up), Some(Code::PermissionDenied)));
        }
        for (user, refusal) in tries {
            for channel in &channels {
                let status = call(channel, &path, &request, user.as_ref()).await.err();
                let code = status.as_ref().map(Status::code);
                let is_right = match refusal {
                    Some(_) => code == refusal,
                    None if path.contains("LogService") => code.is_none(),
                    // The sample may be invalid, which only an authorized caller learns.
                    None => !matches!(
                        code,
                        Some(Code::Unauthenticated | Code::PermissionDenied | Code::Unimplemented)
                    ),
                };
                if !is_right {
                    let message = status.as_ref().map(Status::message);
                    wrong.push(format!(
                        "{path}: expected {refusal:?}, got {code:?} {message:?}"
                    ));
                }
            }
        }
    }
    wrong.dedup();
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[tokio::test(flavor = "multi_thread")]
async fn every_http_route_follows_its_rule() {
    let mut secured = Secured::start(1).await;
    let needs = [(Describe, Cluster)];
    let without = secured.users_short_of(&needs).await.remove(0).1;
    let with = secured.user_with(&needs).await;
    let address = secured.broker.cluster.nodes[0].addresses().http.to_string();
    for path in imprint_node_server::listener::http::paths() {
        let expected = match path {
            "/livez" | "/readyz" => [200; 3],
            "/" | "/metrics" => [401, 403, 200],
            // `console` enumerates these.
            _ if path.starts_with("/console/") => continue,
            _ => panic!("{path} has no rule"),
        };
        for (user, status) in [None, Some(&without), Some(&with)]
            .into_iter()
            .zip(expected)
        {
            let header = user.map_or(String::new(), |user| {
                format!("Authorization: Bearer {}\r\n", user.token)
            });
            let mut socket = tokio::net::TcpStream::connect(&address).await.unwrap();
            let request = format!("GET {path} HTTP/1.0\r\n{header}\r\n");
            socket.write_all(request.as_bytes()).await.unwrap();
            let mut page = String::new();
            socket.read_to_string(&mut page).await.unwrap();
            assert!(
                page.starts_with(&format!("HTTP/1.0 {status}")),
                "{path}: {page}"
            );
        }
    }
}

/// A message of that type in which every name is [`X`].
fn sample(files: &[FileDescriptorProto], type_name: &str) -> Vec<u8> {
    let mut messages = files.iter().flat_map(|file| &file.message_type);
    let message = messages.find(|message| type_name == format!(".imprint.v1.{}", message.name()));
    let mut out = Vec::new();
    for field in message.iter().flat_map(|message| &message.field) {
        let tag = field.number() as u32;
        let value = match (field.r#type(), field.name()) {
            (Type::String, _) => X.into(),
            (Type::Bytes, "batch") => crate::streams::batch(b"sample").to_vec(),
            (Type::Message, _) if !field.type_name().ends_with("Entry") => {
                sample(files, field.type_name())
            }
            (Type::Bool, "dry_run" | "first") => {
                encoding::bool::encode(tag, &true, &mut out);
                continue;
            }
            _ => continue,
        };
        encoding::bytes::encode(tag, &value, &mut out);
    }
    out
}

/// Calls a method of any kind, up to its first response.
async fn call(
    channel: &Channel,
    path: &str,
    message: &[u8],
    user: Option<&User>,
) -> Result<(), Status> {
    let mut client = tonic::client::Grpc::new(channel.clone());
    client.ready().await.unwrap();
    let messages = tokio_stream::once(Bytes::copy_from_slice(message));
    let request = match user {
        Some(user) => user.request(messages),
        None => Request::new(messages),
    };
    let mut responses = client
        .streaming(request, path.parse().unwrap(), Encoded)
        .await?
        .into_inner();
    let first = responses.message().await?.unwrap_or_default();
    if path.ends_with("/SendStream") {
        responses.message().await?;
    }
    if !path.ends_with("/PollStream") {
        return Ok(());
    }
    let polled = v1::PollStreamResponse::decode(&first[..]).unwrap();
    match polled.reason.as_str() {
        "" => Ok(()),
        "PERMISSION_DENIED" => Err(Status::permission_denied(polled.error)),
        _ => Err(Status::unknown(polled.error)),
    }
}
