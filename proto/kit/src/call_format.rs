//! The format number of a call between nodes, and the level of the caller.
//!
//! ## Design notes
//! Both numbers are headers, so a node refuses a request or an answer before it decodes a message. A
//! header applies to all messages that follow it. Managers call each other in the format of their cluster's
//! level. Agents use the format of the previous release, and the exchange of images the first format. An answer has
//! the format of its request.
//!
//! So managers below [`OLDEST_LEVEL`] refuse every call of this release, and its managers refuse all such nodes.

use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use http::{HeaderMap, Request, Response};
use shoal_proto::level::{FIRST_LEVEL, OLDEST_LEVEL, TooOld};
use tonic::Status;
use tonic::body::Body;
use tonic::transport::Channel;
use tower::{BoxError, Layer, Service};

const FORMAT: &str = "shoal-format";
const LEVEL: &str = "shoal-level";

/// A node cannot read the messages of a call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("the header {0} is not a number")]
    Malformed(&'static str),
    #[error(
        "the message has format {format}, but its receiver reads only formats up to {level}: upgrade \
         the receiving node"
    )]
    Newer { format: u32, level: u32 },
    #[error(transparent)]
    TooOld(TooOld),
}

impl From<FormatError> for Status {
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Malformed(_) => Self::invalid_argument(error.to_string()),
            FormatError::Newer { .. } | FormatError::TooOld(_) => {
                Self::failed_precondition(error.to_string())
            }
        }
    }
}

/// Returns the format of a request or an answer. Fails if a node with this level cannot read it.
pub fn check(headers: &HeaderMap, level: u32) -> Result<u32, FormatError> {
    let format = number(headers, FORMAT)?;
    if format > level {
        return Err(FormatError::Newer { format, level });
    }
    Ok(format)
}

/// Returns the format of a request. Only Shoal's own services expect a level of their callers.
fn admit<T>(request: &Request<T>, level: u32) -> Result<u32, FormatError> {
    let caller = number(request.headers(), LEVEL)?;
    if caller < OLDEST_LEVEL && request.uri().path().starts_with("/shoal.") {
        return Err(FormatError::TooOld(TooOld::Node(caller)));
    }
    check(request.headers(), level)
}

/// Names the format of a request or an answer.
pub fn set(headers: &mut HeaderMap, format: u32) {
    headers.insert(FORMAT, format.into());
}

/// Returns the highest level that the sender of a request supports.
pub fn caller_level<T>(request: &tonic::Request<T>) -> Result<u32, FormatError> {
    number(request.metadata().as_ref(), LEVEL)
}

fn number(headers: &HeaderMap, name: &'static str) -> Result<u32, FormatError> {
    let Some(value) = headers.get(name) else {
        return Ok(FIRST_LEVEL);
    };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.ok_or(FormatError::Malformed(name))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallFormat {
    /// Level that a node needs to read the messages.
    pub format: u32,
    /// Highest level that the caller supports.
    pub level: u32,
}

impl CallFormat {
    /// Returns the format that all nodes of a cluster read, for a caller that supports `level`.
    pub const fn oldest(level: u32) -> Self {
        Self {
            format: OLDEST_LEVEL,
            level,
        }
    }

    /// Returns a request that keeps this format on every channel.
    pub fn request<T>(self, message: T) -> tonic::Request<T> {
        let mut request = tonic::Request::new(message);
        self.add_to(request.metadata_mut().as_mut());
        request
    }

    /// Returns a channel whose calls have this format.
    pub const fn on(self, channel: Channel) -> FormatChannel {
        FormatChannel {
            channel,
            format: self,
        }
    }

    fn add_to(self, headers: &mut HeaderMap) {
        if !headers.contains_key(FORMAT) {
            set(headers, self.format);
            headers.insert(LEVEL, self.level.into());
        }
    }
}

/// A channel that names the format of each request, and refuses answers that the caller cannot read.
#[derive(Debug, Clone)]
pub struct FormatChannel {
    channel: Channel,
    format: CallFormat,
}

impl Service<Request<Body>> for FormatChannel {
    type Response = Response<Body>;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Response<Body>, BoxError>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        self.channel.poll_ready(context).map_err(BoxError::from)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        self.format.add_to(request.headers_mut());
        let level = self.format.level;
        let calling = self.channel.call(request);
        async move {
            let answer = calling.await?;
            check(answer.headers(), level).map_err(Status::from)?;
            Ok(answer)
        }
        .boxed()
    }
}

/// A layer for a server with this level. It refuses newer requests and old callers, and names the format of each answer.
#[derive(Debug, Clone, Copy)]
pub struct FormatLayer {
    pub level: u32,
}

impl<S> Layer<S> for FormatLayer {
    type Service = FormatServer<S>;

    fn layer(&self, inner: S) -> FormatServer<S> {
        FormatServer {
            inner,
            level: self.level,
        }
    }
}

/// A server below a [`FormatLayer`].
#[derive(Debug, Clone)]
pub struct FormatServer<S> {
    inner: S,
    level: u32,
}

impl<S> Service<Request<Body>> for FormatServer<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
    S::Error: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future = BoxFuture<'static, Result<Response<Body>, S::Error>>;

    fn poll_ready(&mut self, context: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(context)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (format, answering) = match admit(&request, self.level) {
            Ok(format) => (format, self.inner.call(request).left_future()),
            Err(error) => {
                let refusal = Status::from(error).into_http();
                (FIRST_LEVEL, ready(Ok(refusal)).right_future())
            }
        };
        async move {
            let mut answer = answering.await?;
            set(answer.headers_mut(), format);
            Ok(answer)
        }
        .boxed()
    }
}

#[cfg(test)]
mod tests {
    use std::convert::Infallible;

    use tokio_stream::wrappers::TcpListenerStream;
    use tonic::Code;
    use tonic::transport::Server;
    use tower::ServiceExt;

    use super::*;

    async fn empty(_: Request<Body>) -> Result<Response<Body>, Infallible> {
        Ok(Response::default())
    }

    #[tokio::test]
    async fn answers_have_the_format_of_the_request() {
        let server = FormatLayer { level: 3 }.layer(tower::service_fn(empty));
        for (asked, answered, refusal) in [
            (None, 1, None),
            (Some("3"), 3, None),
            (Some("4"), 1, Some(Code::FailedPrecondition)),
            (Some("new"), 1, Some(Code::InvalidArgument)),
        ] {
            let mut request = Request::default();
            if let Some(asked) = asked {
                request.headers_mut().insert(FORMAT, asked.parse().unwrap());
            }

            let answer = server.clone().oneshot(request).await.unwrap();
            assert_eq!(answer.headers()[FORMAT], answered.to_string());
            let status = Status::from_header_map(answer.headers());
            assert_eq!(status.map(|status| status.code()), refusal);
        }
    }

    #[tokio::test]
    async fn a_caller_refuses_a_newer_answer() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let server = FormatLayer { level: 3 }.layer(tower::service_fn(empty));
        let incoming = TcpListenerStream::new(listener);
        tokio::spawn(Server::builder().serve_with_incoming(server, incoming));
        let channel = Channel::from_shared(url).unwrap().connect().await.unwrap();
        let call = |level| {
            let channel = CallFormat { format: 3, level }.on(channel.clone());
            channel.oneshot(Request::default())
        };

        call(3).await.unwrap();
        let refusal = Status::from_error(call(2).await.unwrap_err());
        assert!(refusal.message().contains("format 3"), "{refusal}");
    }
}
