//! The files of a repository in a bucket of S3, found as restic finds them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use base64::prelude::{BASE64_STANDARD, Engine as _};
use reqwest::header::{CONTENT_LENGTH, RANGE};
use reqwest::{Body, Client, RequestBuilder, Response, StatusCode, Url};
use rusty_s3::{Method, UrlStyle};
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::object::backup::Location;
use shoal_proto::object::backup::order::Repository;

use crate::restic::ANSWER;

const SIGNATURE_SECONDS: u64 = 900;
const FIRST_REGION: &str = "us-east-1";
/// A request without a stream is repeated after these pauses.
const PAUSES: [Duration; 2] = [Duration::from_millis(200), Duration::from_secs(2)];

pub(crate) struct Bucket {
    client: Client,
    place: rusty_s3::Bucket,
    /// Empty, or ends with a slash.
    prefix: String,
    keys: [String; 2],
    /// Restic's options, without `s3.`.
    options: BTreeMap<String, String>,
    /// The location, for messages.
    name: String,
    /// Counts the packs that go up, and the files that this node itself reads.
    pub(crate) moved_bytes: Arc<AtomicU64>,
}

impl Bucket {
    /// Asks the server for the region, unless the target names one.
    pub(crate) async fn open(client: Client, repository: &Repository) -> Result<Self, Failure> {
        let name = repository.location.to_string();
        let Location::S3 {
            url,
            region,
            key_id,
            key,
        } = &repository.location
        else {
            return Err(Failure::invalid(format!("{name} is no bucket")));
        };
        let option = |text: &String| {
            let (key, value) = text.strip_prefix("s3.")?.split_once('=')?;
            Some((key.to_owned(), value.to_owned()))
        };
        let options = BTreeMap::from_iter(repository.options.iter().filter_map(option));
        let lookup = options.get("bucket-lookup").cloned().unwrap_or_default();
        let region = options.get("region").unwrap_or(region).clone();
        let locate = |region| {
            locate(url, &lookup, region)
                .ok_or_else(|| Failure::invalid(format!("{name} is no valid address")))
        };

        let (place, prefix) = locate(if region.is_empty() {
            FIRST_REGION
        } else {
            &region
        })?;
        let keys = [key_id, key].map(|one| unquoted(one.reveal()).to_owned());
        let mut bucket = Self {
            client,
            place,
            prefix,
            keys,
            options,
            name: name.clone(),
            moved_bytes: Arc::default(),
        };
        if region.is_empty()
            && let Some(region) = bucket.ask_region().await?
        {
            bucket.place = locate(&region)?.0;
        }
        Ok(bucket)
    }

    /// A refusal can name the region, too.
    async fn ask_region(&self) -> Result<Option<String>, Failure> {
        let request = self.request(
            Method::Get,
            self.place.base_url().clone(),
            &[("location", "")],
            &[],
        );
        let answer = self.exchange(request).await?;
        let header = answer.headers().get("x-amz-bucket-region");
        let header = header
            .and_then(|value| value.to_str().ok())
            .map(str::to_owned);
        let text = self.text(answer).await?;
        let named = values(&text, "LocationConstraint")
            .chain(values(&text, "Region"))
            .next();
        Ok(header.or(match named {
            None | Some("") => None,
            Some("EU") => Some("eu-west-1".to_owned()),
            Some(region) => Some(region.to_owned()),
        }))
    }

    /// `range` is the value of HTTP's header. A missing file has the kind `NotFound`.
    pub(crate) async fn get(&self, path: &str, range: Option<&str>) -> Result<Response, Failure> {
        let request = self.request(Method::Get, self.url(path), &[], &[]);
        let request = range
            .into_iter()
            .fold(request, |request, range| request.header(RANGE, range));
        self.accepted(self.exchange(request).await?).await
    }

    pub(crate) async fn read(&self, path: &str, range: Option<&str>) -> Result<Vec<u8>, Failure> {
        self.bytes(self.get(path, range).await?).await
    }

    /// Buckets with an object lock insist on the MD5 digest.
    pub(crate) async fn put(
        &self,
        path: &str,
        body: Body,
        length: u64,
        md5: &[u8],
    ) -> Result<(), Failure> {
        let md5 = BASE64_STANDARD.encode(md5);
        let mut headers = vec![("content-md5", md5.as_str())];
        // Only restic can tell the packs with folders, which have to stay out of archives.
        let class = self.options.get("storage-class");
        let class = class.filter(|class| !matches!(class.as_str(), "GLACIER" | "DEEP_ARCHIVE"));
        headers.extend(class.map(|class| ("x-amz-storage-class", class.as_str())));

        let request = self.request(Method::Put, self.url(path), &[], &headers);
        let is_stream = body.as_bytes().is_none();
        let request = request.header(CONTENT_LENGTH, length).body(body);
        let answer = match is_stream {
            true => request.send().await.map_err(|error| self.broken(error))?,
            false => self.exchange(request).await?,
        };
        self.accepted(answer).await.map(drop)
    }

    /// Keys that cannot delete the file get the kind `PermissionDenied`.
    pub(crate) async fn delete(&self, path: &str) -> Result<(), Failure> {
        let request = self.request(Method::Delete, self.url(path), &[], &[]);
        self.accepted(self.exchange(request).await?).await.map(drop)
    }

    /// Returns the sizes of the files in a folder, by their names.
    pub(crate) async fn list(&self, folder: &str) -> Result<BTreeMap<String, u64>, Failure> {
        let prefix = format!("{}{folder}/", self.prefix);
        let is_old = self
            .options
            .get("list-objects-v1")
            .is_some_and(|value| value == "true");
        let mut files = BTreeMap::<String, u64>::new();
        loop {
            let last = files
                .last_key_value()
                .map(|(name, _)| format!("{prefix}{name}"));
            let mut query = vec![("prefix", prefix.as_str())];
            query.extend((!is_old).then_some(("list-type", "2")));
            query.extend(
                last.as_deref()
                    .map(|last| (if is_old { "marker" } else { "start-after" }, last)),
            );
            query.sort_unstable();
            let request = self.request(Method::Get, self.place.base_url().clone(), &query, &[]);
            let page = self
                .text(self.accepted(self.exchange(request).await?).await?)
                .await?;

            let known = files.len();
            let names = values(&page, "Key").filter_map(|key| key.rsplit('/').next());
            let sizes = values(&page, "Size").map(|size| size.parse().unwrap_or(0));
            files.extend(names.map(str::to_owned).zip(sizes));
            match values(&page, "IsTruncated").next() {
                Some("true") if files.len() > known => {}
                Some("false") => return Ok(files),
                _ => {
                    return Err(Failure::unavailable(format!(
                        "{} has cut off its list of {folder}",
                        self.name
                    )));
                }
            }
        }
    }

    fn url(&self, path: &str) -> Url {
        self.place.object_url(&format!("{}{path}", self.prefix))
    }

    /// Both lists must be sorted.
    fn request(
        &self,
        method: Method,
        url: Url,
        query: &[(&str, &str)],
        headers: &[(&str, &str)],
    ) -> RequestBuilder {
        let [key_id, key] = &self.keys;
        let signed = rusty_s3::signing::sign(
            &jiff::Timestamp::now(),
            method,
            url,
            key_id,
            key,
            None,
            self.place.region(),
            SIGNATURE_SECONDS,
            query.iter().copied(),
            headers.iter().copied(),
        );
        let request = self
            .client
            .request(method.to_str().parse().unwrap_or_default(), signed);
        headers.iter().fold(request, |request, (name, value)| {
            request.header(*name, *value)
        })
    }

    async fn exchange(&self, request: RequestBuilder) -> Result<Response, Failure> {
        for pause in PAUSES {
            let Some(attempt) = request.try_clone() else {
                break;
            };
            match self.soon(attempt.send()).await? {
                Ok(answer) if !answer.status().is_server_error() => return Ok(answer),
                _ => tokio::time::sleep(pause).await,
            }
        }
        self.soon(request.send())
            .await?
            .map_err(|error| self.broken(error))
    }

    async fn accepted(&self, answer: Response) -> Result<Response, Failure> {
        let status = answer.status();
        let kind = match status {
            _ if status.is_success() => return Ok(answer),
            StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE => ErrorKind::NotFound,
            StatusCode::FORBIDDEN => ErrorKind::PermissionDenied,
            _ => ErrorKind::Unavailable,
        };
        let text = self.text(answer).await?;
        let reason = values(&text, "Message").next().unwrap_or_default();
        Err(Failure::new(
            kind,
            format!("{} has answered {status}: {reason:.300}", self.name),
        ))
    }

    async fn bytes(&self, mut answer: Response) -> Result<Vec<u8>, Failure> {
        let mut bytes = Vec::new();
        while let Some(chunk) = self
            .soon(answer.chunk())
            .await?
            .map_err(|error| self.broken(error))?
        {
            self.moved_bytes
                .fetch_add(chunk.len() as u64, Ordering::Relaxed);
            bytes.extend_from_slice(&chunk);
        }
        Ok(bytes)
    }

    async fn text(&self, answer: Response) -> Result<String, Failure> {
        Ok(String::from_utf8_lossy(&self.bytes(answer).await?).into_owned())
    }

    async fn soon<T>(&self, step: impl Future<Output = T>) -> Result<T, Failure> {
        let ended = tokio::time::timeout(ANSWER, step).await;
        ended.map_err(|_| Failure::unavailable(format!("{} does not answer", self.name)))
    }

    /// The signature in the URL is a right.
    fn broken(&self, error: reqwest::Error) -> Failure {
        Failure::unavailable(format!(
            "{} does not answer: {}",
            self.name,
            chain(&error.without_url())
        ))
    }
}

/// Returns the bucket and the prefix in an address as restic reads it.
fn locate(url: &str, lookup: &str, region: &str) -> Option<(rusty_s3::Bucket, String)> {
    let (scheme, rest) = url.split_once("://").unwrap_or(("https", url));
    let mut names = rest.split('/').filter(|name| !name.is_empty());
    let host = match names.next()? {
        "s3.amazonaws.com" => &format!("s3.{region}.amazonaws.com"),
        host => host,
    };
    let bucket = names.next()?;
    let prefers_names = [".amazonaws.com", ".aliyuncs.com"]
        .iter()
        .any(|end| host.ends_with(end));
    let style = match lookup == "dns" || lookup != "path" && prefers_names && !bucket.contains('.')
    {
        true => UrlStyle::VirtualHost,
        false => UrlStyle::Path,
    };

    let server = format!("{scheme}://{host}").parse().ok()?;
    let place = rusty_s3::Bucket::new(server, style, bucket.to_owned(), region.to_owned());
    Some((place.ok()?, names.map(|name| format!("{name}/")).collect()))
}

/// Reads a value of AWS's file of credentials.
fn unquoted(value: &str) -> &str {
    let inside = |quote| value.strip_prefix(quote)?.strip_suffix(quote);
    ['`', '"', '\'']
        .into_iter()
        .find_map(inside)
        .unwrap_or(value)
}

/// Returns the texts of the XML elements with this name. The wanted ones are numbers and plain names.
fn values<'a>(xml: &'a str, name: &'a str) -> impl Iterator<Item = &'a str> {
    xml.split('<').filter_map(move |element| {
        let (tag, text) = element.split_once('>')?;
        (tag.split(' ').next() == Some(name)).then_some(text.trim())
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_leads_where_restic_goes() {
        for (url, lookup, expected) in [
            (
                "http://10.0.0.1:9000/shop",
                "",
                "http://10.0.0.1:9000/shop/config",
            ),
            (
                "s3.example.com/shop/a//b",
                "",
                "https://s3.example.com/shop/a/b/config",
            ),
            (
                "https://s3.example.com/shop/a",
                "dns",
                "https://shop.s3.example.com/a/config",
            ),
            (
                "s3.amazonaws.com/shop",
                "",
                "https://shop.s3.eu-west-3.amazonaws.com/config",
            ),
            (
                "s3.amazonaws.com/a.b",
                "auto",
                "https://s3.eu-west-3.amazonaws.com/a.b/config",
            ),
        ] {
            let (bucket, prefix) = locate(url, lookup, "eu-west-3").unwrap();
            assert_eq!(
                bucket.object_url(&format!("{prefix}config")).as_str(),
                expected
            );
        }
    }

    #[test]
    fn keys_and_answers_are_read_in_all_their_forms() {
        assert_eq!(["``a#b`", "\"a\"", "a'"].map(unquoted), ["`a#b", "a", "a'"]);
        let xml =
            "<List><KeyCount>1</KeyCount><Key>a/b</Key><Region xmlns=\"x\">eu</Region></List>";
        assert_eq!(
            Vec::from_iter(values(xml, "Key").chain(values(xml, "Region"))),
            ["a/b", "eu"]
        );
    }
}
