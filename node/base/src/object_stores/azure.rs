//! Azure Blob Storage.

use super::{
    Access, Opened, Remote, Secrets, SetupError, assignment, check_endpoint, check_header,
    location::is_name, variables,
};
use object_store::azure::{AzureConfigKey as Key, MicrosoftAzureBuilder};

const SECRETS: [Key; 4] = [Key::AccessKey, Key::SasKey, Key::Token, Key::ClientSecret];
/// `object_store`'s names of the ways to sign in without a role, and what each needs.
const CREDENTIAL_TYPES: [(&str, &[Key]); 4] = [
    ("bearer_token", &[Key::Token]),
    ("access_key", &[Key::AccessKey]),
    (
        "client_secret",
        &[Key::ClientId, Key::ClientSecret, Key::AuthorityId],
    ),
    ("sas_token", &[Key::SasKey]),
];

pub(super) fn open(remote: &Remote, access: &Access) -> Result<Opened, SetupError> {
    let file = access.read_credentials(parse)?;
    let has_file = file.is_some();
    let values = variables("AZURE_")
        .chain(variables("IDENTITY_ENDPOINT"))
        .flat_map(values_of);
    let values = values.filter(|(key, _)| !(has_file && SECRETS.contains(key)));
    let values = values.chain(file.into_iter().flatten());
    let builder = MicrosoftAzureBuilder::new()
        .with_client_options(access.client_options()?)
        .with_retry(access.retry.clone());
    let mut builder = values.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    });

    let has = |key: &Key| builder.get_config_value(key).is_some();
    match CREDENTIAL_TYPES
        .iter()
        .find(|(_, needs)| needs.iter().all(has))
    {
        Some((name, _)) => builder = builder.with_config(Key::CredentialType, *name),
        None if access.may_use_role => {}
        None => return Err(SetupError::NoCredentials),
    }
    let endpoint = access.endpoint.clone();
    let endpoint = endpoint.or_else(|| builder.get_config_value(&Key::Endpoint));
    // Only the default endpoint and an account key's signatures contain the name, but `object_store` always asks for one.
    let needs_name = endpoint.is_none() || builder.get_config_value(&Key::AccessKey).is_some();
    match builder.get_config_value(&Key::AccountName) {
        Some(name) if is_name(&name) => {}
        None if !needs_name => builder = builder.with_account("unnamed"),
        _ => {
            let problem =
                "AccountName or AZURE_STORAGE_ACCOUNT_NAME must be the name of a storage account";
            return Err(SetupError::Client(problem.to_owned()));
        }
    }
    check_header(Key::Token, builder.get_config_value(&Key::Token))?;
    if let Some(endpoint) = endpoint {
        let (url, is_plain) = check_endpoint(endpoint)?;
        builder = builder.with_allow_http(is_plain).with_endpoint(url);
    }
    let secrets = SECRETS
        .iter()
        .filter_map(|key| builder.get_config_value(key));
    let secrets = Secrets(secrets.collect());
    Opened::built(
        builder.with_container_name(&remote.bucket).build(),
        remote,
        secrets,
    )
}

/// Takes the names of `object_store`, of the Azure CLI, and of the parts of a connection string.
fn values_of((name, value): (String, String)) -> Vec<(Key, String)> {
    let key = match name.as_str() {
        "azure_storage_connection_string" => return connection_string(&value),
        "azure_storage_account" | "accountname" => Some(Key::AccountName),
        "azure_storage_key" | "accountkey" => Some(Key::AccessKey),
        "sharedaccesssignature" => Some(Key::SasKey),
        "blobendpoint" => Some(Key::Endpoint),
        name => name.parse().ok(),
    };
    Vec::from_iter(key.filter(|_| !value.is_empty()).map(|key| (key, value)))
}

fn connection_string(text: &str) -> Vec<(Key, String)> {
    let parts = Vec::from_iter(text.split(';').filter_map(assignment));
    let part = |name: &str| Some(&parts.iter().find(|part| part.0 == name)?.1);
    // A later BlobEndpoint replaces it.
    let endpoint = part("accountname").zip(part("endpointsuffix"));
    let endpoint = endpoint
        .map(|(account, suffix)| (Key::Endpoint, format!("https://{account}.blob.{suffix}")));
    endpoint
        .into_iter()
        .chain(parts.into_iter().flat_map(values_of))
        .collect()
}

/// Takes a connection string, or a file of variables.
fn parse(text: &str) -> Result<Vec<(Key, String)>, String> {
    let lines = text
        .lines()
        .filter(|line| !line.trim_start().starts_with('#'));
    let values = Vec::from_iter(lines.flat_map(|line| match assignment(line) {
        Some(variable) if variable.0.starts_with("azure_") => values_of(variable),
        _ => connection_string(line),
    }));
    match values.is_empty() {
        true => Err("expected a connection string, or lines such as `AZURE_STORAGE_ACCOUNT_NAME=...` and `AZURE_STORAGE_ACCOUNT_KEY=...`".to_owned()),
        false => Ok(values),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_credentials_file_is_read() {
        let keys = vec![
            (Key::AccountName, "a".to_owned()),
            (Key::AccessKey, "k/k==".to_owned()),
        ];
        for text in [
            "export AZURE_STORAGE_ACCOUNT_NAME=a\r\nAZURE_STORAGE_ACCOUNT_KEY='k/k=='\r\n",
            "AZURE_STORAGE_ACCOUNT=a\n# old;AccountKey=x\nAZURE_STORAGE_KEY=k/k==",
            "DefaultEndpointsProtocol=https;AccountName=a;AccountKey=k/k==;\n",
            "AZURE_STORAGE_CONNECTION_STRING=\"AccountName=a;AccountKey=k/k==\"",
        ] {
            assert_eq!(parse(text).as_ref(), Ok(&keys), "{text}");
        }
        let abroad = parse("AccountName=a;EndpointSuffix=core.example").unwrap();
        assert_eq!(
            abroad[0],
            (Key::Endpoint, "https://a.blob.core.example".into())
        );
        assert!(parse("k/k==").is_err());
    }
}
