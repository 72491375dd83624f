//! The URL of a bucket.

use crate::object_stores;

const MAX_BYTES: usize = 512;

#[derive(Debug, Clone, Copy)]
pub(crate) enum Location<'a> {
    /// `BUCKET/PREFIX`.
    S3(&'a str),
    Directory(&'a str),
}

impl<'a> Location<'a> {
    /// The error repeats no URL that could hold a password.
    pub fn parse(url: &'a str) -> Result<Self, String> {
        if url.len() > MAX_BYTES {
            return Err(format!("{} bytes long; allowed: {MAX_BYTES}", url.len()));
        }
        match url.split_once("://") {
            _ if url.chars().any(char::is_control) => Err("it has a control character".to_owned()),
            Some(("s3", location)) => match object_stores::bucket_and_prefix(location) {
                Ok(_) => Ok(Self::S3(location)),
                Err(error) => Err(error.to_string()),
            },
            None if url.starts_with('/') => Ok(Self::Directory(url)),
            _ => Err(
                "expected s3://BUCKET/PREFIX, or the absolute path of a directory; \
                 an S3 server's address is the node setting tier.s3_endpoint"
                    .to_owned(),
            ),
        }
    }
}
