//! DescribeUserScramCredentials and AlterUserScramCredentials, on the same users as `imprint user`.

use super::{Call, acls::check_entries, errors};
use crate::{
    access::{
        Right,
        password::{Hash, PasswordRecord},
        users::{MAX_USERS, Users, check_name},
    },
    controller::kafka_access::{ChangeCredentials, CredentialChange},
    failure::Failure,
};
use kafka_protocol::{
    ResponseError::{
        self, DuplicateResource, ResourceNotFound, UnacceptableCredential, UnsupportedSaslMechanism,
    },
    messages::{
        AlterUserScramCredentialsRequest, AlterUserScramCredentialsResponse,
        DescribeUserScramCredentialsRequest, DescribeUserScramCredentialsResponse,
        alter_user_scram_credentials_request::ScramCredentialUpsertion,
        alter_user_scram_credentials_response::AlterUserScramCredentialsResult,
        describe_user_scram_credentials_response::{
            CredentialInfo, DescribeUserScramCredentialsResult,
        },
    },
    protocol::StrBytes,
};
use std::collections::BTreeMap;

const MECHANISMS: [(i8, Hash); 2] = [(1, Hash::Sha256), (2, Hash::Sha512)];

type Refusal = (ResponseError, String);

pub(super) async fn describe(
    call: &Call,
    request: DescribeUserScramCredentialsRequest,
) -> DescribeUserScramCredentialsResponse {
    let mut response = DescribeUserScramCredentialsResponse::default();
    let users = call
        .core
        .users
        .read_users(Right::Describe, &call.context())
        .await;
    (response.error_code, response.error_message) = errors::outcome(&users, errors::code);
    let Ok(users) = users else { return response };
    let mut asked: BTreeMap<StrBytes, usize> = BTreeMap::new();
    for user in request.users.unwrap_or_default() {
        *asked.entry(user.name).or_default() += 1;
    }
    if asked.is_empty() {
        let all = users
            .by_name
            .iter()
            .filter(|(_, user)| user.password.is_some());
        asked.extend(all.map(|(name, _)| (name.clone().into(), 1)));
    }
    for (name, times) in asked {
        let infos = MECHANISMS.iter().filter_map(|(code, hash)| {
            let iterations = credential(&users, &name, *hash)?.iterations.cast_signed();
            Some(
                CredentialInfo::default()
                    .with_mechanism(*code)
                    .with_iterations(iterations),
            )
        });
        let infos = Vec::from_iter(infos);
        let result = DescribeUserScramCredentialsResult::default().with_user(name);
        let refused = |error: ResponseError, message: &'static str| {
            result
                .clone()
                .with_error_code(error.code())
                .with_error_message(Some(message.into()))
        };
        response.results.push(match (times, infos.len()) {
            (2.., _) => refused(DuplicateResource, "the request names the user twice"),
            (_, 0) => refused(ResourceNotFound, "the user has no SCRAM credential"),
            _ => result.with_error_message(None).with_credential_infos(infos),
        });
    }
    response
}

pub(super) async fn alter(
    call: &Call,
    request: AlterUserScramCredentialsRequest,
) -> AlterUserScramCredentialsResponse {
    let deletions = request
        .deletions
        .iter()
        .map(|one| (&one.name, one.mechanism, None));
    let upsertions = request
        .upsertions
        .iter()
        .map(|one| (&one.name, one.mechanism, Some(one)));
    let wanted = Vec::from_iter(deletions.chain(upsertions));
    let outcomes = change(call, &wanted).await.unwrap_or_else(|failure| {
        let refusal = errors::outcome::<()>(&Err(failure), errors::code);
        wanted
            .iter()
            .map(|(name, ..)| (*name, refusal.clone()))
            .collect()
    });
    let results = outcomes.into_iter().map(|(name, (code, message))| {
        AlterUserScramCredentialsResult::default()
            .with_user(name.clone())
            .with_error_code(code)
            .with_error_message(message)
    });
    AlterUserScramCredentialsResponse::default().with_results(results.collect())
}

/// A user, a mechanism, and the new credential if it is not a deletion.
type Wanted<'a> = (&'a StrBytes, i8, Option<&'a ScramCredentialUpsertion>);

/// Returns each user's error code and message.
async fn change<'a>(
    call: &Call,
    wanted: &[Wanted<'a>],
) -> Result<BTreeMap<&'a StrBytes, (i16, Option<StrBytes>)>, Failure> {
    let context = call.context();
    let users = call.core.users.read_users(Right::Alter, &context).await?;
    check_entries("credentials", wanted.len(), MAX_USERS)?;
    let mut checked: BTreeMap<&StrBytes, Result<CredentialChange, Refusal>> = BTreeMap::new();
    for one in wanted {
        let result = match checked.remove(one.0) {
            Some(Ok(_)) => Err((
                DuplicateResource,
                "a request can change only one credential of a user".into(),
            )),
            Some(refused) => refused,
            None => check(call, &users, *one),
        };
        checked.insert(one.0, result);
    }
    let changes = checked.values().flatten();
    let changes = Vec::from_iter(changes.flat_map(|one| with_sibling(&users, one)));
    let actions = changes.iter().map(|one| {
        let verb = if one.password.is_some() {
            "Set"
        } else {
            "Delete"
        };
        let bits = if one.sha512 { 512 } else { 256 };
        format!("{verb}Credential SCRAM-SHA-{bits} of {:?}", one.user)
    });
    let actions = Vec::from_iter(actions);
    let stored = match changes.is_empty() {
        true => Ok(()),
        false => {
            call.core
                .users
                .change_users(
                    Right::Alter,
                    ChangeCredentials { changes },
                    actions,
                    &context,
                )
                .await
        }
    };
    let outcomes = checked.into_iter().map(|(name, result)| match result {
        Ok(_) => (name, errors::outcome(&stored, errors::code)),
        Err((error, message)) => (name, (error.code(), Some(message.into()))),
    });
    Ok(outcomes.collect())
}

/// A password that Imprint has hashed serves both mechanisms, so it ends for both when one gets another.
fn with_sibling(
    users: &Users,
    change: &CredentialChange,
) -> impl Iterator<Item = CredentialChange> + use<> {
    let mut old = users
        .by_name
        .get(&change.user)
        .into_iter()
        .flat_map(|user| user.passwords());
    let is_shared = change.password.is_some()
        && old.any(|one| one.serves(Hash::Sha256) && one.serves(Hash::Sha512));
    let sibling = CredentialChange {
        user: change.user.clone(),
        sha512: !change.sha512,
        password: None,
    };
    [change.clone()]
        .into_iter()
        .chain(is_shared.then_some(sibling))
}

fn check(
    call: &Call,
    users: &Users,
    (name, mechanism, new): Wanted<'_>,
) -> Result<CredentialChange, Refusal> {
    let unacceptable = |failure: Failure| (UnacceptableCredential, failure.message);
    check_name("user", name).map_err(unacceptable)?;
    let Some(&(_, hash)) = MECHANISMS.iter().find(|(code, _)| *code == mechanism) else {
        return Err((
            UnsupportedSaslMechanism,
            format!("{mechanism} is not a SCRAM mechanism"),
        ));
    };
    let password = match new {
        Some(new) => {
            call.core
                .node
                .access
                .check_settable(name)
                .map_err(unacceptable)?;
            let record =
                PasswordRecord::salted(hash, &new.salted_password, &new.salt, new.iterations);
            Some(record.map_err(unacceptable)?)
        }
        None if credential(users, name, hash).is_some() => None,
        None => return Err((ResourceNotFound, "the user has no such credential".into())),
    };
    Ok(CredentialChange {
        user: name.to_string(),
        sha512: hash == Hash::Sha512,
        password,
    })
}

fn credential<'a>(users: &'a Users, name: &str, hash: Hash) -> Option<&'a PasswordRecord> {
    users
        .by_name
        .get(name)?
        .passwords()
        .find(|record| record.serves(hash))
}
