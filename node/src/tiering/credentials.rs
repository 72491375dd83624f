//! How this node reaches an S3 server: its settings and files, over the `AWS_*` variables.

use crate::{
    config::{Settings, keys},
    object_stores::S3Access,
    private_file,
};
use object_store::{
    Certificate, ClientOptions, RetryConfig,
    aws::{AmazonS3Builder, AmazonS3ConfigKey as Key},
};
use std::{io, path::Path, time::Duration};

const SECRETS: [Key; 3] = [Key::AccessKeyId, Key::SecretAccessKey, Key::Token];
/// Reads and uploads have retries of their own, and a reader should soon hear of an outage.
const MAX_RETRIES: usize = 2;
const RETRY_WITHIN: Duration = Duration::from_secs(10);

/// The values that must not appear in an error: S3 repeats the key id and the token when it rejects a signature.
pub(super) struct Secrets(Vec<String>);

impl Secrets {
    pub const NONE: Self = Self(Vec::new());

    pub fn hide(&self, text: String) -> String {
        let secrets = self.0.iter().filter(|secret| !secret.is_empty());
        let text = secrets.fold(text, |text, secret| text.replace(secret, "(hidden)"));
        // The server's details follow its code and message. They may have a role's token, or the request in hex.
        match text.split_once("</Message>") {
            Some((head, _)) => format!("{head}</Message>"),
            None => text,
        }
    }
}

/// Reads the files that the settings name. Blocks.
pub(super) fn read(settings: &Settings) -> io::Result<(S3Access, Secrets)> {
    let mut builder = AmazonS3Builder::new();
    if let Some(path) = settings.get(keys::TIER_S3_CA_FILE) {
        builder = builder.with_client_options(trusting(Path::new(&path))?);
    }
    let file = settings.get(keys::TIER_S3_CREDENTIALS_FILE);
    for (name, value) in std::env::vars_os() {
        let name = name.to_string_lossy();
        if let (Ok(key), Some(value)) = (name.to_ascii_lowercase().parse(), value.to_str())
            && name.starts_with("AWS_")
            && !(file.is_some() && SECRETS.contains(&key))
        {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(path) = file {
        let path = Path::new(&path);
        let keys = parse(&private_file::read(path)?);
        for (key, value) in
            keys.map_err(|problem| private_file::named(path, &io::Error::other(problem)))?
        {
            builder = builder.with_config(key, value);
        }
    }
    if let Some(region) = settings.get(keys::TIER_S3_REGION) {
        builder = builder.with_region(region);
    }
    let secrets = SECRETS
        .iter()
        .filter_map(|key| builder.get_config_value(key));
    let secrets = Secrets(secrets.collect());
    let access = S3Access {
        builder: builder.with_retry(RetryConfig {
            max_retries: MAX_RETRIES,
            retry_timeout: RETRY_WITHIN,
            ..RetryConfig::default()
        }),
        endpoint: settings.get(keys::TIER_S3_ENDPOINT),
        may_use_role: settings.get(keys::TIER_S3_ROLE),
    };
    Ok((access, secrets))
}

fn trusting(ca_file: &Path) -> io::Result<ClientOptions> {
    let certificates = Certificate::from_pem_bundle(private_file::read(ca_file)?.as_bytes());
    let certificates = certificates.ok().filter(|all| !all.is_empty());
    let none = || private_file::named(ca_file, &io::Error::other("no PEM certificate found"));
    let certificates = certificates.ok_or_else(none)?.into_iter();
    Ok(certificates.fold(ClientOptions::new(), ClientOptions::with_root_certificate))
}

/// Takes AWS's credentials file with one profile, or a file of variables. An error repeats nothing of the text.
fn parse(text: &str) -> Result<Vec<(Key, String)>, &'static str> {
    let mut found = Vec::new();
    for (name, value) in text.lines().filter_map(|line| line.split_once('=')) {
        let name = name
            .trim()
            .trim_start_matches("export ")
            .to_ascii_lowercase();
        let Some(key) = name.parse().ok().filter(|key| SECRETS.contains(key)) else {
            continue;
        };
        if found.iter().any(|(known, _)| *known == key) {
            return Err("it has several access keys; keep one");
        }
        found.push((key, value.trim().trim_matches(['"', '\'']).to_owned()));
    }
    let has = |key| {
        found
            .iter()
            .any(|(known, value)| *known == key && !value.is_empty())
    };
    match has(Key::AccessKeyId) && has(Key::SecretAccessKey) {
        true => Ok(found),
        false => {
            Err("expected the lines `aws_access_key_id = ...` and `aws_secret_access_key = ...`")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_forms_of_a_credentials_file_are_read() {
        let expected = Ok(vec![
            (Key::AccessKeyId, "id".into()),
            (Key::SecretAccessKey, "a/b=".into()),
        ]);
        let profile =
            "[default]\r\naws_access_key_id = id\r\n# old = x\r\naws_secret_access_key = a/b=\r\n";
        assert_eq!(parse(profile), expected);
        assert_eq!(
            parse("export AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY='a/b='"),
            expected
        );
        assert!(parse(&profile.repeat(2)).is_err());
        assert!(parse("aws_access_key_id = id").is_err());
    }

    #[test]
    fn a_refusal_keeps_its_cause_and_loses_the_credentials() {
        let secrets = Secrets(vec!["AKIA1".into(), String::new()]);
        let said =
            "403: <Code>Denied</Code><Message>AKIA1 is unknown</Message><Token>of a role</Token>";
        assert_eq!(
            secrets.hide(said.into()),
            "403: <Code>Denied</Code><Message>(hidden) is unknown</Message>"
        );
    }
}
