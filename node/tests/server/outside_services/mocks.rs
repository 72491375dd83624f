//! Servers that demand all that their services' documents do, and answer as awkwardly as those allow.

use axum::{
    Router,
    body::to_bytes,
    extract::{Request, State},
    http::{HeaderMap, StatusCode, Uri, request::Parts},
    response::{IntoResponse, Response},
};
use base64::{Engine, engine::general_purpose::STANDARD};
use bytes::Bytes;
use parking_lot::Mutex;
use sha2::{Digest, Sha256};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};
use tokio::net::TcpListener;

/// A shared access signature, as Azure's portal writes it.
pub const SIGNATURE: &str =
    "sv=2022-11-02&ss=b&srt=co&sp=rwdlc&se=2099-01-01T00:00:00Z&sig=a%2Bb%2Fc%3D";
const CHECKSUM: &str = "x-amz-checksum-sha256";

/// Serves until the test's runtime ends. Returns the URL.
pub async fn serve(routes: Router) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    tokio::spawn(axum::serve(listener, routes).into_future());
    url
}

/// Empty if the request lacks it.
pub fn header<'a>(headers: &'a HeaderMap, name: &str) -> &'a str {
    headers
        .get(name)
        .map_or("", |value| value.to_str().unwrap())
}

fn parameter(uri: &Uri, name: &str) -> Option<String> {
    let url = reqwest::Url::parse(&format!("http://host{uri}")).unwrap();
    let found = url.query_pairs().find(|pair| pair.0 == name);
    found.map(|pair| pair.1.into_owned())
}

fn checksum(bytes: &[u8]) -> String {
    STANDARD.encode(Sha256::digest(bytes))
}

/// The S3 bucket `locked`, with Object Lock and a default retention. The first page of each listing is empty.
#[derive(Default)]
pub struct S3 {
    pub objects: BTreeMap<String, Bytes>,
    pub user_agents: BTreeSet<String>,
    /// Of the one multipart upload, by number.
    parts: BTreeMap<u32, Bytes>,
}

impl S3 {
    /// Also returns the endpoint.
    pub async fn start() -> (Arc<Mutex<Self>>, String) {
        let s3 = Arc::new(Mutex::new(Self::default()));
        let routes = Router::new()
            .fallback(s3_request)
            .with_state(Arc::clone(&s3));
        (s3, serve(routes).await)
    }

    fn answer(&mut self, head: &Parts, body: Bytes) -> Response {
        let user_agent = header(&head.headers, "user-agent");
        self.user_agents.insert(user_agent.to_owned());
        let Some(name) = head.uri.path().strip_prefix("/locked/") else {
            return self.list(&head.uri).into_response();
        };
        let is_multipart = parameter(&head.uri, "uploadId").is_some();
        match head.method.as_str() {
            "GET" => self.get(name, header(&head.headers, "range")),
            "PUT" => self.put(name, head, body),
            "POST" if is_multipart => self.complete(name, &String::from_utf8_lossy(&body)),
            "POST" if header(&head.headers, "x-amz-checksum-algorithm") == "SHA256" => {
                "<Result><UploadId>1</UploadId></Result>".into_response()
            }
            "DELETE" if !is_multipart => {
                self.objects.remove(name);
                StatusCode::NO_CONTENT.into_response()
            }
            _ => StatusCode::BAD_REQUEST.into_response(),
        }
    }

    fn put(&mut self, name: &str, head: &Parts, body: Bytes) -> Response {
        let sum = checksum(&body);
        if header(&head.headers, CHECKSUM) != sum {
            return (StatusCode::BAD_REQUEST, "Object Lock needs a checksum").into_response();
        }
        match parameter(&head.uri, "partNumber") {
            Some(number) => self.parts.insert(number.parse().unwrap(), body),
            None => self.objects.insert(name.to_owned(), body),
        };
        [("etag", "1"), (CHECKSUM, sum.as_str())].into_response()
    }

    fn complete(&mut self, name: &str, listed: &str) -> Response {
        let parts = Vec::from_iter(std::mem::take(&mut self.parts).into_values());
        if !parts.iter().all(|part| listed.contains(&checksum(part))) {
            return (StatusCode::BAD_REQUEST, "a part's checksum is missing").into_response();
        }
        self.objects.insert(name.to_owned(), parts.concat().into());
        "<Result><ETag>1</ETag></Result>".into_response()
    }

    fn get(&self, name: &str, range: &str) -> Response {
        let Some(object) = self.objects.get(name) else {
            return StatusCode::NOT_FOUND.into_response();
        };
        let Some((first, last)) = range.trim_start_matches("bytes=").split_once('-') else {
            return object.clone().into_response();
        };
        let [first, last] = [first, last].map(|at| at.parse::<usize>().unwrap());
        let last = last.min(object.len() - 1);
        let headers = [(
            "content-range",
            format!("bytes {first}-{last}/{}", object.len()),
        )];
        (
            StatusCode::PARTIAL_CONTENT,
            headers,
            object.slice(first..=last),
        )
            .into_response()
    }

    fn list(&self, uri: &Uri) -> String {
        if parameter(uri, "continuation-token").is_none() {
            return "<Result><NextContinuationToken>next</NextContinuationToken></Result>"
                .to_owned();
        }
        let prefix = parameter(uri, "prefix").unwrap_or_default();
        let has_delimiter = parameter(uri, "delimiter").is_some();
        let entries = self.objects.iter().filter_map(|(name, object)| {
            let (below, size) = (name.strip_prefix(&prefix)?, object.len());
            Some(match below.split_once('/').filter(|_| has_delimiter) {
                Some((dir, _)) => format!("<CommonPrefixes><Prefix>{prefix}{dir}/</Prefix></CommonPrefixes>"),
                None => format!(
                    "<Contents><Key>{name}</Key><Size>{size}</Size><LastModified>2026-01-01T00:00:00Z</LastModified></Contents>"
                ),
            })
        });
        let entries = String::from_iter(BTreeSet::from_iter(entries));
        format!("<Result>{entries}</Result>")
    }
}

async fn s3_request(State(s3): State<Arc<Mutex<S3>>>, request: Request) -> Response {
    let (head, body) = request.into_parts();
    let body = to_bytes(body, usize::MAX).await.unwrap();
    s3.lock().answer(&head, body)
}

/// An Azure container with the directory `p/1`, for holders of [`SIGNATURE`]. The first page of each listing is empty.
pub async fn azure_request(uri: Uri, headers: HeaderMap) -> Result<&'static str, StatusCode> {
    if parameter(&uri, "sig").as_deref() != Some("a+b/c=") || headers.contains_key("authorization")
    {
        return Err(StatusCode::FORBIDDEN);
    }
    match (uri.path(), parameter(&uri, "marker")) {
        ("/container", None) => Ok("<Results><Blobs/><NextMarker>next</NextMarker></Results>"),
        ("/container", Some(_)) => Ok(
            "<Results><Blobs><BlobPrefix><Name>p/1/</Name></BlobPrefix></Blobs><NextMarker/></Results>",
        ),
        _ => Err(StatusCode::NOT_FOUND),
    }
}
