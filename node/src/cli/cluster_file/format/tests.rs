use super::*;

fn wire(text: &str) -> Result<v1::ClusterFile, String> {
    parse::<File>(text)?.to_wire()
}

const CLEAN: &str = "\
topics:
  - name: '007'
    partitions: 2
    config:
      message.format.version: '3.0'
      protected: 'true'
users:
  - name: 'no'
";

#[test]
fn a_file_means_the_same_however_it_is_written() {
    let clean = wire(CLEAN).unwrap();
    assert_eq!(
        (clean.topics[0].name.as_str(), clean.users[0].name.as_str()),
        ("007", "no")
    );
    let json = r#"{"users":[{"name":"no"}],"topics":[{"name":"007","partitions":2,
        "config":{"message.format.version":3.0,"protected":true}}]}"#;
    for variant in [
        CLEAN.replace('\'', ""),
        CLEAN.replace('\n', "\r\n"),
        CLEAN.replace('\n', "  # a note\n\n"),
        CLEAN.trim_end().to_owned(),
        format!("---\n{CLEAN}...\n"),
        format!("{CLEAN}rights:\n"),
        json.to_owned(),
        json.replace(',', ",\r\n\t"),
    ] {
        assert_eq!(wire(&variant).as_ref(), Ok(&clean), "{variant}");
    }
}

#[test]
fn a_mistake_is_named_with_its_place() {
    for (text, says) in [
        ("topics:\n  - name: a\n    partition: 2\n", "`partition`"),
        ("topics:\n  - name: a\n    partition: 2\n", "line 3"),
        ("topics:\n  - name: a\n    partitions: two\n", "line 3"),
        ("topics:\n  - name: a\n\tpartitions: 2\n", "tab"),
        ("topics: []\nusers: []\ntopics: []\n", "duplicate"),
        ("topics: []\n---\nusers: []\n", "single YAML document"),
        ("settings:\n  auth.admins:\n", "null"),
        ("users:\n  - {name: a, password: b}\n", "`password`"),
        ("- name: a\n", "line 1"),
        ("{}", "empty"),
        ("topics:\n", "empty"),
        (
            "rights:\n  - {user: a, right: reed, resource: topic, name: t}\n",
            "rights, entry 1: right: \"reed\"",
        ),
        ("quotas:\n  - {user: a, write: fast}\n", "write: \"fast\""),
    ] {
        let problem = wire(text).expect_err(text);
        assert!(problem.contains(says), "{text}: {problem}");
    }
    for nothing in ["", "\n\n", "# topics\n", "---\n"] {
        assert!(wire(nothing).is_err(), "{nothing:?}");
    }
}

#[test]
fn odd_names_are_read_as_they_were_exported() {
    let mut file = v1::ClusterFile::default();
    let long = "a name with spaces ".repeat(9);
    for name in [
        "null", "~", "no", "007", "*", "a*", "a: b #c", " é\n", &long,
    ] {
        for prefix in [false, true] {
            file.rights.push(v1::Acl {
                user: "u".into(),
                right: AclRight::Read.into(),
                resource: AclResource::TransactionalId.into(),
                name: name.into(),
                prefix,
            });
            file.bindings.push(v1::Binding {
                principal: "User:*".into(),
                host: "*".into(),
                deny: prefix,
                operation: BindingOperation::AlterConfigs.into(),
                resource: BindingResource::Group.into(),
                name: name.into(),
                prefix,
            });
        }
    }
    let written = File::of(file.clone(), &[]);
    for text in [
        serde_saphyr::to_string(&written).unwrap(),
        serde_json::to_string_pretty(&written).unwrap(),
    ] {
        assert_eq!(wire(&text).as_ref(), Ok(&file), "{text}");
        assert_eq!(parse::<File>(&text).unwrap().sections().len(), 8);
    }
}
