//! The routes `/config` and `/mode`. An empty subject stands for the defaults.

use super::routes::{Answer, Api, name_of};
use crate::{failure::Failure, schema_codecs::SchemaBody, schemas::Code};
use imprint_proto::v1;
use serde_json::{Map, Value, json};

const IMPORT: &str = "IMPORT";

/// The two settings of a subject.
#[derive(Clone, Copy, PartialEq)]
pub(super) enum Setting {
    Level,
    Mode,
}

impl Setting {
    /// The setting's names in a PUT and in the response to a GET.
    fn names(self) -> [&'static str; 2] {
        match self {
            Self::Level => ["compatibility", "compatibilityLevel"],
            Self::Mode => ["mode"; 2],
        }
    }

    fn of(self, config: &v1::SchemaConfig) -> Option<&str> {
        match self {
            Self::Level => config.compatibility.as_deref(),
            Self::Mode => config.mode.as_deref(),
        }
    }

    fn own(self, subject: &v1::Subject) -> Option<&str> {
        self.of(subject.config.as_ref()?)
    }
}

impl Api<'_> {
    pub(super) async fn setting(&self, method: &str, setting: Setting, subject: &str) -> Answer {
        if method == "PUT" {
            return self.put(setting, subject).await;
        }
        let [written, read] = setting.names();
        let (own, defaults) = self.one_subject(subject).await?;
        let falls_back = subject.is_empty() || self.query.flag("defaultToGlobal");
        let value = setting
            .own(&own)
            .or(setting.of(&defaults).filter(|_| falls_back));
        let not_set = match setting {
            Setting::Level => Code::LevelNotSet,
            Setting::Mode => Code::ModeNotSet,
        };
        let value = value.ok_or_else(|| {
            not_set.failure(format!("subject {subject:?} has no {written} of its own"))
        })?;
        if method == "DELETE" {
            self.reset(setting, subject).await?;
        }
        Ok(json!({ read: value }))
    }

    async fn reset(&self, setting: Setting, subject: &str) -> Result<(), Failure> {
        self.set(setting, subject, "").await?;
        if setting == Setting::Mode && subject.is_empty() && self.query.flag("recursive") {
            for one in self.list("").await? {
                if setting.own(&one).is_some() {
                    self.set(setting, name_of(&one), "").await?;
                }
            }
        }
        Ok(())
    }

    async fn put(&self, setting: Setting, subject: &str) -> Answer {
        let mut body: Map<String, Value> = self.read()?;
        let [written, _] = setting.names();
        let value = setting
            .names()
            .map(|name| body.remove(name))
            .into_iter()
            .flatten()
            .next();
        // Only a request can ask to normalize, since that says how its client counts Protobuf's messages.
        body.remove("normalize");
        body.iter()
            .try_for_each(|(name, value)| SchemaBody::check_absent(name, value))?;
        let lacks = |code: Code| Err(code.failure(format!("the request lacks \"{written}\"")));
        let value = match (value, setting) {
            (Some(Value::String(value)), _) if !value.is_empty() => {
                Some(value.to_ascii_uppercase())
            }
            (None | Some(Value::Null), Setting::Mode) => None,
            (_, Setting::Mode) => return lacks(Code::InvalidMode),
            (_, Setting::Level) => return lacks(Code::InvalidLevel),
        };
        if setting == Setting::Mode && value.as_deref() == Some(IMPORT) && !self.query.flag("force")
        {
            self.check_empty(subject).await?;
        }
        self.set(setting, subject, value.as_deref().unwrap_or_default())
            .await?;
        Ok(json!({ written: value }))
    }

    /// Refuses to begin an import beside existing versions.
    async fn check_empty(&self, subject: &str) -> Result<(), Failure> {
        let (own, defaults) = self.one_subject(subject).await?;
        if Setting::Mode.own(&own).unwrap_or(defaults.mode()) == IMPORT {
            return Ok(());
        }
        let all = if subject.is_empty() {
            self.list("").await?
        } else {
            vec![own]
        };
        match all
            .iter()
            .find(|one| one.versions.iter().any(|version| !version.deleted))
        {
            Some(one) => Err(Code::NotPermitted.failure(format!(
                "subject {:?} has versions; add force=true to import beside them",
                name_of(one)
            ))),
            None => Ok(()),
        }
    }

    async fn set(&self, setting: Setting, subject: &str, value: &str) -> Result<(), Failure> {
        let of = |wanted| (setting == wanted).then(|| value.to_owned());
        let config = Some(v1::SchemaConfig {
            subject: subject.to_owned(),
            compatibility: of(Setting::Level),
            mode: of(Setting::Mode),
        });
        self.call(v1::ConfigureSchemasRequest { config })
            .await
            .map(drop)
    }
}
