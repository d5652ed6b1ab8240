//! The way of one request: decide, rewrite, forward, and stream the answer.

mod answer;
pub(crate) mod check;
pub(crate) mod decision;
mod forward;
pub(crate) mod matching;
pub(crate) mod rewrite;
pub(crate) mod upload;

use std::convert::Infallible;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use http::header::{
    AUTHORIZATION, CONNECTION, CONTENT_LENGTH, CONTENT_TYPE, LOCATION, UPGRADE, WWW_AUTHENTICATE,
    X_CONTENT_TYPE_OPTIONS,
};
use http::request::Parts;
use http::{HeaderValue, Method, Request, Response, StatusCode, Version};
use hyper::upgrade::OnUpgrade;
use tokio::time::Instant;

use self::answer::{Answer, Exchange};
use self::decision::{BAD_TARGET, Reply, decide};
use self::forward::{Forwarding, NO_ANSWER};
use self::rewrite::{compact, rewrite_request, rewrite_response};
use self::upload::{Received, Upload};
use crate::access_log::Line;
use crate::guard::{Login, Unchecked};
use crate::limits;
use crate::readiness::READY_PATH;
use crate::routing::Destination;
use crate::server::connection::Connection;

/// A request that is ready for a task.
struct Routed {
    request: Request<Upload>,
    destination: Arc<Destination>,
    exchange: Box<Exchange>,
    /// The client's connection after a switch of protocols; `None` if it has asked for none.
    upgrade: Option<OnUpgrade>,
    arrived: Instant,
}

/// Boxed, so that hyper does not keep room for this future in each idle connection.
type Answering = Pin<Box<dyn Future<Output = Result<Response<Answer>, Reply>> + Send>>;

pub(crate) fn handle(
    connection: Arc<Connection>,
    request: Request<Received>,
) -> impl Future<Output = Result<Response<Answer>, Infallible>> + Send {
    let is_http1 = request.version() != Version::HTTP_2;
    let is_head = request.method() == Method::HEAD;
    let routed = begin(&connection, request);

    async move {
        let response = match routed {
            Ok(forwarding) => forwarding.await,
            Err(reply) => Err(reply),
        };

        let mut response = response.unwrap_or_else(|reply| reply.into_response(is_head));
        // Closing an idle connection instead could cross the client's next request, and lose it.
        let is_switch = response.status() == StatusCode::SWITCHING_PROTOCOLS;
        if is_http1 && !is_switch && connection.closing.is_cancelled() {
            response
                .headers_mut()
                .insert(CONNECTION, HeaderValue::from_static("close"));
        }
        if !is_http1 {
            compact(response.headers_mut());
        }
        Ok(response)
    }
}

fn begin(connection: &Arc<Connection>, request: Request<Received>) -> Result<Answering, Reply> {
    let connection = Arc::clone(connection);
    let (mut head, body) = request.into_parts();
    let Some(login) = unchecked_login(&connection, &head) else {
        let routed = route(&connection, Request::from_parts(head, body))?;
        return Ok(Box::pin(forward(connection, routed)));
    };

    // The request counts for its service only after the check.
    connection.activity.note_request(Instant::now());
    Ok(Box::pin(async move {
        if login.check().await.is_none() {
            head.extensions.insert(Unchecked);
        }
        let routed = route(&connection, Request::from_parts(head, body))?;
        forward(connection, routed).await
    }))
}

fn unchecked_login(connection: &Connection, head: &Parts) -> Option<Login> {
    head.headers.get(AUTHORIZATION)?;
    let routing = connection.server.routing.load();
    if routing.guards.is_empty() {
        return None;
    }

    let origin = connection.origin(&routing.settings, &head.headers);
    let destination = decide(head, origin, &routing.sites, &routing.settings).ok()?;
    destination.access.login(&head.headers, origin.visitor)
}

fn route(connection: &Arc<Connection>, request: Request<Received>) -> Result<Routed, Reply> {
    let arrived = Instant::now();
    connection.activity.note_request(arrived);
    let routing = connection.server.routing.load();
    let origin = connection.origin(&routing.settings, request.headers());
    let (mut head, body) = request.into_parts();
    let mut line = (routing.settings.has_access_log).then(|| Line::new(&head, origin, arrived));

    let readiness = &connection.server.readiness;
    let decided = match head.uri.path() {
        // Balancers often check without a host.
        READY_PATH => Err(readiness.answer(&routing, origin.address, arrived)),
        _ => decide(&head, origin, &routing.sites, &routing.settings),
    };
    let admitted = decided.and_then(|destination| {
        if let Some(line) = &mut line {
            line.service = Some(destination.service_name.clone());
        }
        destination.access.admit(&head, origin.visitor)?;
        routing
            .guards
            .hide_login(&destination.route, &mut head.headers);
        let open = Arc::new(connection.open_request(origin)?);
        let has_unknown_length = !body.is_end_stream() && body.size_hint().exact().is_none();
        let client = &connection.address_text;
        rewrite_request(
            &mut head,
            &destination.route,
            origin,
            client,
            has_unknown_length,
        )
        .map_err(|_| BAD_TARGET)?;
        Ok((Arc::clone(destination), open))
    });
    let (destination, open) = admitted.inspect_err(|reply| {
        if let Some(mut line) = line.take() {
            line.status = reply.status().as_u16();
            connection.server.log(line);
        }
    })?;

    let upgrade = head
        .extensions
        .remove()
        .filter(|_| head.headers.contains_key(UPGRADE));
    let stall_limit = match head.version {
        Version::HTTP_2 => limits::QUIET,
        _ => limits::STALL,
    };
    let body = Upload::new(body, &open, stall_limit);
    let measurement = destination.service.meter.begin(arrived);
    Ok(Routed {
        request: Request::from_parts(head, body),
        destination,
        exchange: Box::new(Exchange::new(open, measurement, line)),
        upgrade,
        arrived,
    })
}

async fn forward(connection: Arc<Connection>, routed: Routed) -> Result<Response<Answer>, Reply> {
    let mut exchange = routed.exchange;
    let upload = routed.request.body().progress();
    let client = &mut exchange.measurement;
    let mut forwarding = Forwarding::new(&connection, routed.destination, client, routed.arrived);
    let (response, attempt) = match forwarding.run(routed.request).await {
        Ok(answered) => answered,
        Err(reply) => {
            exchange.fail(reply.status());
            return Err(reply);
        }
    };

    let (mut head, body) = response.into_parts();
    let is_switch = head.status == StatusCode::SWITCHING_PROTOCOLS;
    let upgrades = routed.upgrade.zip(head.extensions.remove::<OnUpgrade>());
    if is_switch && upgrades.is_none() {
        exchange.reject(attempt, NO_ANSWER.status());
        return Err(NO_ANSWER);
    }

    exchange.note_answer(&head, attempt);
    rewrite_response(&mut head);
    let answer = match upgrades.filter(|_| is_switch) {
        Some((client, task)) => {
            tokio::spawn(exchange.tunnel(client, task));
            Answer::Own(None)
        }
        None => Answer::Task {
            body,
            exchange,
            upload,
        },
    };
    Ok(Response::from_parts(head, answer))
}

impl Reply {
    fn status(&self) -> StatusCode {
        match self {
            Self::Text(status, _) | Self::Redirect(status, _) => *status,
            Self::Challenge(_) => StatusCode::OK,
        }
    }

    fn into_response(self, is_head: bool) -> Response<Answer> {
        let mut response = Response::new(Answer::Own(None));
        *response.status_mut() = self.status();
        let headers = response.headers_mut();
        if self.status() == StatusCode::UNAUTHORIZED {
            let challenge = r#"Basic realm="restricted", charset="UTF-8""#;
            headers.insert(WWW_AUTHENTICATE, HeaderValue::from_static(challenge));
        }
        let text = match self {
            Self::Text(_, text) => Bytes::from(text),
            Self::Challenge(text) => Bytes::from(text),
            Self::Redirect(_, location) => match HeaderValue::try_from(location) {
                Ok(location) => {
                    headers.insert(LOCATION, location);
                    Bytes::new()
                }
                Err(_) => return BAD_TARGET.into_response(is_head),
            },
        };

        headers.insert(
            CONTENT_TYPE,
            HeaderValue::from_static("text/plain; charset=utf-8"),
        );
        headers.insert(X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff"));
        headers.insert(CONTENT_LENGTH, text.len().into());
        response.map(|_| Answer::Own((!is_head && !text.is_empty()).then_some(text)))
    }
}
