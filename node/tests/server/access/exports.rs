//! What a link reads of a cluster that denies its user something.

use super::{Secured, X, acl, binding};
use imprint_client::{Client, ClientError, Isolation, PollOptions, Position, SeekGroup};
use imprint_proto::v1::{
    self, AclResource, AclRight,
    BindingOperation::{self, All, Describe, DescribeConfigs, Read},
    BindingResource::{self, Cluster, Group, Topic},
};

fn deny(operation: BindingOperation, resource: BindingResource, name: &str) -> v1::Binding {
    v1::Binding {
        deny: true,
        ..binding("*", operation, resource, name)
    }
}

fn is_denied<T>(result: Result<T, ClientError>) -> bool {
    result.is_err_and(|error| error.reason() == Some("PERMISSION_DENIED"))
}

async fn poll(client: &Client, topic: &str) -> Result<v1::PollResponse, ClientError> {
    let reader = client
        .backups()
        .reader()
        .with_isolation(Isolation::Committed);
    reader
        .poll_stored(topic, 0, Position::Offset(0), PollOptions::default())
        .await
}

async fn register(client: &Client, subject: &str, name: &str, refers_to: Option<&str>) {
    let field = refers_to.unwrap_or("int");
    let references = refers_to.map(|name| v1::SchemaReference {
        name: name.into(),
        subject: name.into(),
        version: 1,
    });
    let schema = v1::Schema {
        text: format!(
            r#"{{"type":"record","name":"{name}","fields":[{{"name":"f","type":"{field}"}}]}}"#
        ),
        references: references.into_iter().collect(),
        ..Default::default()
    };
    let request = v1::RegisterSchemaRequest {
        subject: subject.into(),
        schema: Some(schema),
        ..Default::default()
    };
    client.schemas().register(request).await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn an_export_skips_what_is_denied_only_if_asked_to() {
    let mut secured = Secured::start(1).await;
    let admin = secured.admin.clone();
    for topic in ["hidden", "quiet", "secret"] {
        secured.create_topic(topic).await;
    }
    for (group, topic) in [("open", X), ("open", "hidden"), ("private", X)] {
        let seek = SeekGroup {
            group: group.into(),
            topic: topic.into(),
            partitions: Vec::new(),
            to: Position::First,
            dry_run: false,
        };
        admin.groups().seek(seek).await.unwrap();
    }
    register(&admin, "Money", "Money", None).await;
    register(&admin, "Salary", "Salary", None).await;
    register(&admin, "secret-value", "Secret", Some("Salary")).await;
    register(&admin, "x-value", "Order", Some("Money")).await;
    let link = secured
        .user_with(&[(AclRight::Backup, AclResource::Cluster)])
        .await;
    let operator = secured
        .user(vec![acl(
            "",
            (AclRight::Admin, AclResource::ClusterOnly),
            "",
        )])
        .await;
    let (link, operator) = (secured.client(&link), secured.client(&operator));
    let denials = vec![
        deny(All, Topic, "hidden"),
        deny(DescribeConfigs, Topic, "quiet"),
        deny(Read, Topic, "secret"),
        deny(Read, Topic, "Money"),
        deny(Read, Topic, "Salary"),
        deny(Describe, Group, "private"),
    ];
    admin.access().create_bindings(denials).await.unwrap();
    let (backups, schemas) = (link.backups(), link.schemas());
    let export = |skip_denied| {
        schemas.export(v1::ExportSchemasRequest {
            page_token: 0,
            skip_denied,
        })
    };

    assert!(is_denied(backups.partial_checkpoint().await));
    assert!(is_denied(backups.export_offsets().await));
    assert!(is_denied(export(false).await));
    assert!(is_denied(operator.backups().permitted_checkpoint().await));
    assert!(is_denied(poll(&operator, X).await));

    let checkpoint = backups.permitted_checkpoint().await.unwrap();
    let listed = Vec::from_iter(checkpoint.topics.iter().map(|topic| &topic.name));
    assert_eq!(listed, ["quiet", "secret", X]);
    assert!(checkpoint.topics[0].settings.is_empty() && !checkpoint.topics[1].settings.is_empty());
    let withheld = v1::Withheld {
        hidden_topics: 1,
        records: vec!["secret".into()],
        settings: vec!["quiet".into()],
        group_configs: Vec::new(),
    };
    assert_eq!(checkpoint.withheld, Some(withheld));
    let (groups, withheld) = backups.permitted_groups().await.unwrap();
    let positions = groups
        .iter()
        .flat_map(|group| group.topics.iter().map(|one| (&*group.name, &*one.topic)));
    assert_eq!(Vec::from_iter(positions), [("open", X)]);
    assert_eq!(withheld, ["private"]);
    let page = export(true).await.unwrap();
    let versions = page.entries.iter().flat_map(|entry| &entry.version);
    assert_eq!(
        Vec::from_iter(versions.map(|one| &*one.subject)),
        ["Money", "x-value"]
    );
    assert_eq!(
        (page.withheld_topic_subjects, page.withheld_other_subjects),
        (1, 1)
    );
    poll(&link, X).await.unwrap();
    for topic in ["secret", "hidden", "@groups", "@schemas"] {
        assert!(is_denied(poll(&link, topic).await), "{topic}");
    }

    let of_users = deny(Describe, Cluster, "kafka-cluster");
    admin
        .access()
        .create_bindings(vec![of_users])
        .await
        .unwrap();
    assert!(is_denied(backups.permitted_checkpoint().await));
}
