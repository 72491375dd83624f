//! Users, rights and quotas, on nodes that require authentication.

mod bindings;
mod capacity;
mod clients;
mod closing;
mod cluster_acls;
mod console;
mod dead_letters;
mod every_api;
mod every_method;
mod exports;
mod exposure;
mod kafka;
mod kafka_users;
mod logins;
mod operations;
mod patterns;
mod quotas;
mod samples;
mod schemas;
mod share_fetch;
mod sso;
mod tenants;
mod topic_ids;
mod transactions;
mod users;

use crate::kafka::{Broker, Wire};
use imprint_client::{Client, ClientOptions, Credentials, NewTopic, Security};
use imprint_proto::v1::{self, AclResource, AclRight, BindingOperation, BindingResource};
use kafka_protocol::messages::{SaslAuthenticateRequest, SaslHandshakeRequest};
use std::collections::BTreeMap;
use tonic::{Request, transport::Channel};

const PASSWORD: &str = "correct: horse";
/// The name of the topic, and of every other resource.
const X: &str = "x";

type Need = (AclRight, AclResource);

#[derive(Clone)]
struct User {
    name: String,
    token: String,
}

impl User {
    fn request<T>(&self, message: T) -> Request<T> {
        let mut request = Request::new(message);
        let header = format!("Bearer {}", self.token).parse().unwrap();
        request.metadata_mut().insert("authorization", header);
        request
    }
}

/// A cluster with the topic [`X`]. It has one replica, so all other nodes forward.
struct Secured {
    broker: Broker,
    admin: Client,
    /// By their ACLs.
    users: BTreeMap<String, User>,
    _password_file: tempfile::NamedTempFile,
}

impl Secured {
    async fn start(nodes: u16) -> Self {
        Self::start_with(nodes, &[]).await
    }

    async fn start_with(nodes: u16, more: &[(&str, &str)]) -> Self {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, format!("{PASSWORD}\n")).unwrap();
        let path = file.path().to_str().unwrap();
        let settings = [
            ("auth.required", "true"),
            ("console.messages", "true"),
            ("auth.admin_password_file", path),
        ];
        let broker = Broker::start_with(nodes, &[&settings[..], more].concat()).await;
        let secured = Self {
            admin: connect(&broker, Credentials::password("admin", PASSWORD)),
            broker,
            users: BTreeMap::new(),
            _password_file: file,
        };
        secured.create_topic(X).await;
        secured
    }

    async fn create_topic(&self, name: &str) {
        let topic = NewTopic {
            name: name.into(),
            partitions: 1,
            replication: 1,
            ..NewTopic::default()
        };
        self.admin.admin().create_topic(topic).await.unwrap();
    }

    async fn user_with(&mut self, needs: &[Need]) -> User {
        self.user(needs.iter().map(|need| acl("", *need, X)).collect())
            .await
    }

    /// For each need, a user who lacks it and has the others, and also many rights that must not stand in for it.
    async fn users_short_of(&mut self, needs: &[Need]) -> Vec<(Need, User)> {
        let mut users = Vec::new();
        for &missing @ (right, resource) in needs {
            let others = needs.iter().filter(|need| **need != missing);
            let mut acls: Vec<_> = others.map(|need| acl("", *need, X)).collect();
            for kind in [
                AclResource::Topic,
                AclResource::Group,
                AclResource::TransactionalId,
            ] {
                acls.push(acl(
                    "",
                    (AclRight::Admin, kind),
                    if kind == resource { "xy" } else { X },
                ));
            }
            for other in [AclRight::Read, AclRight::Write, AclRight::Create] {
                if other != right && right != AclRight::Describe {
                    acls.push(acl("", (other, resource), X));
                }
            }
            users.push((missing, self.user(acls).await));
        }
        users
    }

    async fn user(&mut self, acls: Vec<v1::Acl>) -> User {
        self.bound_user(acls, Vec::new()).await
    }

    async fn bound_user(&mut self, mut acls: Vec<v1::Acl>, mut bindings: Vec<v1::Binding>) -> User {
        let key = format!("{acls:?} {bindings:?}");
        if let Some(user) = self.users.get(&key) {
            return user.clone();
        }
        let (access, name) = (self.admin.access(), format!("user-{}", self.users.len()));
        let create = v1::CreateUserRequest {
            name: name.clone(),
            ..Default::default()
        };
        access.create_user(create).await.unwrap();
        acls.iter_mut().for_each(|acl| acl.user.clone_from(&name));
        if !acls.is_empty() {
            access.grant(acls).await.unwrap();
        }
        if !bindings.is_empty() {
            bindings
                .iter_mut()
                .for_each(|one| one.principal = format!("User:{name}"));
            access.create_bindings(bindings).await.unwrap();
        }
        let token = v1::CreateTokenRequest {
            user: name.clone(),
            ..Default::default()
        };
        let token = access.create_token(token).await.unwrap().token;
        self.users
            .entry(key)
            .or_insert(User { name, token })
            .clone()
    }

    fn client(&self, user: &User) -> Client {
        connect(&self.broker, Credentials::token(&user.token))
    }

    /// One for each node, without credentials.
    fn channels(&self) -> Vec<Channel> {
        let servers = self.broker.cluster.servers();
        let endpoints = servers
            .split(',')
            .map(|server| Channel::from_shared(format!("http://{server}")));
        endpoints
            .map(|endpoint| endpoint.unwrap().connect_lazy())
            .collect()
    }

    async fn kafka(&self, node: i32, user: &User) -> Wire {
        let mut wire = self.broker.connect_to(node).await;
        let message = format!("\0{}\0{}", user.name, user.token);
        assert_eq!(sasl_plain(&mut wire, message).await, 0);
        wire
    }
}

fn connect(broker: &Broker, credentials: Credentials) -> Client {
    let servers: Vec<String> = broker
        .cluster
        .servers()
        .split(',')
        .map(String::from)
        .collect();
    let security = Security::default().with_credentials(credentials);
    let options = ClientOptions {
        deadline: crate::kafka::PATIENCE,
        ..ClientOptions::default()
    };
    Client::connect_secure(&servers, options, security).unwrap()
}

/// Returns the error code.
async fn sasl_plain(wire: &mut Wire, message: String) -> i16 {
    let handshake = SaslHandshakeRequest::default().with_mechanism("PLAIN".into());
    assert_eq!(wire.call(1, &handshake).await.error_code, 0);
    let request = SaslAuthenticateRequest::default().with_auth_bytes(message.into());
    wire.call(2, &request).await.error_code
}

fn acl(user: &str, (right, resource): Need, name: &str) -> v1::Acl {
    v1::Acl {
        user: user.into(),
        right: right.into(),
        resource: resource.into(),
        name: if resource == AclResource::Cluster {
            ""
        } else {
            name
        }
        .into(),
        prefix: false,
    }
}

/// It allows, from any host.
fn binding(
    user: &str,
    operation: BindingOperation,
    resource: BindingResource,
    name: &str,
) -> v1::Binding {
    v1::Binding {
        principal: format!("User:{user}"),
        host: "*".into(),
        deny: false,
        operation: operation.into(),
        resource: resource.into(),
        name: name.into(),
        prefix: false,
    }
}
