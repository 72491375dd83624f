//! Google Cloud Storage.

use super::{Access, Opened, Remote, Secrets, SetupError, check_endpoint, check_header, variables};
use object_store::{
    ClientConfigKey,
    gcp::{GoogleCloudStorageBuilder, GoogleConfigKey as Key},
};

/// Each is enough to sign in.
const CREDENTIALS: [Key; 4] = [
    Key::ApplicationCredentials,
    Key::ServiceAccount,
    Key::ServiceAccountKey,
    Key::BearerToken,
];

pub(super) fn open(remote: &Remote, access: &Access) -> Result<Opened, SetupError> {
    let file =
        access.read_credentials(
            |text| match serde_json::from_str::<serde_json::Value>(text) {
                Ok(json) if json.is_object() => Ok(text.to_owned()),
                _ => Err("expected the JSON key of a service account".to_owned()),
            },
        )?;
    let values = variables("GOOGLE_").filter_map(|(name, value)| Some((name.parse().ok()?, value)));
    let values = values.filter(|(key, _)| !(file.is_some() && CREDENTIALS.contains(key)));
    let values = values.chain(file.clone().map(|key| (Key::ServiceAccountKey, key)));
    let builder = GoogleCloudStorageBuilder::new()
        .with_client_options(access.client_options()?)
        .with_retry(access.retry.clone());
    let mut builder = values.fold(builder, |builder, (key, value)| {
        builder.with_config(key, value)
    });

    let has = |key: &Key| builder.get_config_value(key).is_some();
    if !CREDENTIALS.iter().any(has) && !access.may_use_role {
        return Err(SetupError::NoCredentials);
    }
    check_header(
        Key::BearerToken,
        builder.get_config_value(&Key::BearerToken),
    )?;
    let endpoint = access.endpoint.clone();
    if let Some(endpoint) = endpoint.or_else(|| builder.get_config_value(&Key::BaseUrl)) {
        let (url, is_plain) = check_endpoint(endpoint)?;
        let allow_http = Key::Client(ClientConfigKey::AllowHttp);
        builder = builder
            .with_config(allow_http, is_plain.to_string())
            .with_config(Key::BaseUrl, url);
    }
    let secrets = [Key::ServiceAccountKey, Key::BearerToken];
    let secrets = Secrets(
        secrets
            .iter()
            .filter_map(|key| builder.get_config_value(key))
            .collect(),
    );
    Opened::built(
        builder.with_bucket_name(&remote.bucket).build(),
        remote,
        secrets,
    )
}
