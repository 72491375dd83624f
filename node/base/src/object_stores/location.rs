//! The URL of a bucket or directory.

use object_store::path::Path;

pub const FORMS: &str =
    "s3://BUCKET/PREFIX, az://CONTAINER/PREFIX, gs://BUCKET/PREFIX or file:///PATH";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Provider {
    S3,
    Azure,
    Gcs,
}

impl Provider {
    /// As in the names of settings.
    pub fn name(self) -> &'static str {
        match self {
            Self::S3 => "s3",
            Self::Azure => "azure",
            Self::Gcs => "gcs",
        }
    }
}

#[derive(Debug, Clone, PartialEq)]
pub struct Remote {
    pub provider: Provider,
    pub bucket: String,
    pub prefix: Path,
    /// A section of S3's credentials file, which also names the server.
    pub profile: Option<String>,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Location {
    Remote(Remote),
    Directory(String),
}

impl Location {
    /// Text without a scheme is a directory. The error repeats nothing that could be a password.
    pub fn parse(url: &str) -> Result<Self, String> {
        if url.chars().any(char::is_control) {
            return Err("it has a control character".to_owned());
        }
        let (provider, rest) = match url.split_once("://") {
            None if !url.is_empty() => return Ok(Self::Directory(url.to_owned())),
            Some(("file", _)) => return directory(url),
            Some(("s3", rest)) => (Provider::S3, rest),
            Some(("az" | "azure", rest)) => (Provider::Azure, rest),
            Some(("gs", rest)) => (Provider::Gcs, rest),
            _ => return Err(format!("expected a directory, {FORMS}")),
        };
        let (rest, profile) = match (provider, rest.rsplit_once("?profile=")) {
            (Provider::S3, Some((rest, profile))) if is_name(profile) => (rest, Some(profile)),
            (Provider::S3, Some(_)) => return Err(format!("a profile's {NAME_RULE}")),
            (Provider::Azure | Provider::Gcs, _) if rest.contains('?') => {
                return Err("it has a query; a token belongs in the credentials file".to_owned());
            }
            _ => (rest, None),
        };
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        if !is_name(bucket) {
            return Err(format!("a bucket's {NAME_RULE}"));
        }
        Ok(Self::Remote(Remote {
            provider,
            bucket: bucket.to_owned(),
            prefix: Path::parse(prefix).map_err(|error| error.to_string())?,
            profile: profile.map(str::to_owned),
        }))
    }
}

const NAME_RULE: &str = "name has letters, digits, '.', '_' and '-'";

pub(super) fn is_name(text: &str) -> bool {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"._-".contains(&byte);
    !text.is_empty() && text.bytes().all(is_plain)
}

fn directory(url: &str) -> Result<Location, String> {
    let url = reqwest::Url::parse(url).ok();
    let url = url.filter(|url| url.query().is_none() && url.fragment().is_none());
    let path = url.and_then(|url| url.to_file_path().ok()?.into_os_string().into_string().ok());
    path.map(Location::Directory)
        .ok_or_else(|| "expected file:///PATH, with three slashes".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_url_is_parsed() {
        for (url, provider, prefix, profile) in [
            ("s3://b", Provider::S3, "", None),
            ("s3://b/x/y/", Provider::S3, "x/y", None),
            ("s3://b/x?profile=new", Provider::S3, "x", Some("new")),
            ("az://b/x", Provider::Azure, "x", None),
            ("azure://b/x", Provider::Azure, "x", None),
            ("gs://b/x", Provider::Gcs, "x", None),
        ] {
            let remote = Remote {
                provider,
                bucket: "b".into(),
                prefix: prefix.into(),
                profile: profile.map(str::to_owned),
            };
            assert_eq!(Location::parse(url), Ok(Location::Remote(remote)));
        }
        for url in ["/mnt/a b", "file:///mnt/a%20b", "file://localhost/mnt/a b"] {
            let directory = Location::Directory("/mnt/a b".into());
            assert_eq!(Location::parse(url), Ok(directory));
        }
    }

    #[test]
    fn a_refusal_repeats_no_secret() {
        for url in [
            "",
            "s3://key:secret@b/x",
            "s3://b/x?profile=secret!",
            "az://b/x?sig=secret",
            "https://secret@host/b",
            "file://secret/x",
        ] {
            assert!(!Location::parse(url).unwrap_err().contains("secret"));
        }
    }
}
