//! Amazon S3, and servers with its API.

use super::{
    Access, Opened, Remote, Secrets, SetupError, assignment, check_endpoint, check_header,
    variables,
};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Key};
use std::collections::BTreeMap;

const SECRETS: [Key; 3] = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token];
/// With a profile, only the credentials file sets these.
const SERVER: [Key; 4] = [
    Key::Region,
    Key::DefaultRegion,
    Key::Endpoint,
    Key::S3Endpoint,
];

pub(super) fn open(remote: &Remote, access: &Access) -> Result<Opened, SetupError> {
    let profile = remote.profile.as_deref();
    let has_other_keys = access.may_use_role || variables("AWS_ACCESS_KEY_ID").next().is_some();
    let file = access
        .read_credentials(|text| parse(text, profile, has_other_keys))?
        .flatten();
    if profile.is_some() && file.is_none() {
        let problem = "a URL with a profile needs a credentials file";
        return Err(SetupError::Client(problem.to_owned()));
    }
    // A bucket with Object Lock refuses an upload without a checksum. SHA-256 is already computed for the signature.
    let checksum = std::env::var("AWS_CHECKSUM_ALGORITHM").unwrap_or_else(|_| "sha256".to_owned());
    let from_variables = variables("AWS_")
        .filter_map(|(name, value)| Some((name.parse::<Key>().ok()?, value)))
        .filter(|(key, _)| *key != Key::Checksum)
        .chain((checksum != "none").then_some((Key::Checksum, checksum)));
    let from_settings = [
        (Key::Region, &access.region),
        (Key::S3Endpoint, &access.endpoint),
    ];
    let from_settings = from_settings
        .into_iter()
        .filter_map(|(key, value)| Some((key, value.clone()?)));
    let has_file = file.is_some();
    let is_replaced =
        |key: &Key| has_file && SECRETS.contains(key) || profile.is_some() && SERVER.contains(key);
    let values = from_variables
        .chain(from_settings)
        .filter(|(key, _)| !is_replaced(key));

    // Objects are deleted one by one, and some servers lack DeleteObjects.
    let builder = AmazonS3Builder::new()
        .with_client_options(access.client_options()?)
        .with_retry(access.retry.clone())
        .with_disable_bulk_delete(true);
    let values = values.chain(file.into_iter().flatten());
    let mut builder = values.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    });
    for key in [Key::AccessKeyId, Key::Token, Key::Region] {
        check_header(key, builder.get_config_value(&key))?;
    }
    if builder.get_config_value(&Key::AccessKeyId).is_none() && !access.may_use_role {
        return Err(SetupError::NoCredentials);
    }
    let endpoint = builder.get_config_value(&Key::S3Endpoint);
    if let Some(endpoint) = endpoint.or_else(|| builder.get_config_value(&Key::Endpoint)) {
        let (url, is_plain) = check_endpoint(endpoint)?;
        builder = builder
            .with_allow_http(is_plain)
            .with_config(Key::S3Endpoint, url);
    }
    let secrets = SECRETS
        .iter()
        .filter_map(|key| builder.get_config_value(key));
    let secrets = Secrets(secrets.collect());
    Opened::built(
        builder.with_bucket_name(&remote.bucket).build(),
        remote,
        secrets,
    )
}

/// Takes AWS's credentials file, or a file of variables. Without a `profile` it takes the only section, or `default`. A section that
/// names a server is for a URL with its profile, unless there are no other keys at all.
fn parse(
    text: &str,
    profile: Option<&str>,
    has_other_keys: bool,
) -> Result<Option<Vec<(Key, String)>>, String> {
    let (mut sections, mut section) = (BTreeMap::<&str, Vec<(Key, String)>>::new(), "default");
    let is_wanted = |key: &Key| SECRETS.contains(key) || SERVER.contains(key);
    for line in text.lines().map(str::trim) {
        if let Some(name) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            section = name.0.trim().trim_start_matches("profile ");
        } else if let Some((name, value)) = assignment(line)
            && let Some(key) = name.parse().ok().filter(is_wanted)
        {
            sections.entry(section).or_default().push((key, value));
        }
    }
    let is_general = |name: &&str| {
        *name == "default" || sections[name].iter().all(|(key, _)| *key != Key::Endpoint)
    };
    let all = Vec::from_iter(sections.keys().copied());
    let general = Vec::from_iter(all.iter().copied().filter(is_general));
    let name = match (profile, &general[..], &all[..]) {
        (None, [], [_, ..]) if has_other_keys => return Ok(None),
        (Some(name), ..) | (None, &[name], _) | (None, [], &[name]) => name,
        _ => "default",
    };
    let mut found = sections.remove(name).unwrap_or_default();
    found.retain(|(key, _)| profile.is_some() || SECRETS.contains(key));
    let count = |key| {
        found
            .iter()
            .filter(|(known, value)| *known == key && !value.is_empty())
            .count()
    };
    match (count(Key::AccessKeyId), count(Key::SecretAccessKey)) {
        (1, 1) => Ok(Some(found)),
        (0, _) | (_, 0) => Err(format!(
            "expected the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...` in the profile {name:?}"
        )),
        _ => Err("it has several access keys; keep one".to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DEFAULT: &str = "[default]\r\naws_access_key_id = id\r\n# old = x\r\nregion = r\r\naws_secret_access_key = a/b=\r\n";

    const NEW: &str =
        "[new]\nendpoint_url = https://new\naws_access_key_id = 2\naws_secret_access_key = 3";

    fn values(text: &str, profile: Option<&str>) -> Result<Vec<String>, String> {
        let found = parse(text, profile, false)?.unwrap();
        Ok(found.into_iter().map(|(_, value)| value).collect())
    }

    #[test]
    fn both_forms_of_a_credentials_file_are_read() {
        let variables = "export AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY='a/b='";
        for text in [DEFAULT, &DEFAULT.replace("default", "only"), variables] {
            assert_eq!(values(text, None).unwrap(), ["id", "a/b="]);
        }
        assert!(values(&DEFAULT.repeat(2), None).is_err());
        assert!(values("aws_access_key_id = id", None).is_err());
    }

    #[test]
    fn a_profile_has_its_own_keys_and_server_and_leaves_the_others_in_use() {
        for old in [DEFAULT, &DEFAULT.replace("default", "old")] {
            let text = &format!("{old}{NEW}");
            assert_eq!(values(text, None).unwrap(), ["id", "a/b="]);
            assert_eq!(
                values(text, Some("new")).unwrap(),
                ["https://new", "2", "3"]
            );
            assert!(
                values(text, Some("other"))
                    .unwrap_err()
                    .contains("\"other\"")
            );
        }
        assert_eq!(parse(NEW, None, true), Ok(None));
        assert_eq!(values(NEW, None).unwrap(), ["2", "3"]);
    }
}
