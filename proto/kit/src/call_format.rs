//! The format number of a call on the cluster port, and the level of the caller.
//!
//! ## Design notes
//! Both numbers are headers, so a manager refuses a call before it decodes a message. The format applies to
//! all messages of the call, in both directions. Managers call each other in the format of their cluster's
//! level. Agents use the first format, which every manager reads.

use shoal_proto::level::FIRST_LEVEL;
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

const FORMAT: &str = "shoal-format";
const LEVEL: &str = "shoal-level";

/// A channel that adds a [`CallFormat`] to each call.
pub type FormatChannel = InterceptedService<Channel, CallFormat>;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CallFormat {
    /// Level that a node needs to read the messages.
    pub format: u32,
    /// Highest level that the caller supports.
    pub level: u32,
}

impl CallFormat {
    /// Returns the format that all releases read, for a caller that supports `level`.
    pub const fn first(level: u32) -> Self {
        Self {
            format: FIRST_LEVEL,
            level,
        }
    }

    /// Reads the headers of a call. Release 485eb5d sends none.
    pub fn of<T>(request: &Request<T>) -> Result<Self, Status> {
        Ok(Self {
            format: number(request, FORMAT)?,
            level: number(request, LEVEL)?,
        })
    }

    /// Returns a request that keeps this format on every channel.
    pub fn request<T>(self, message: T) -> Request<T> {
        self.add_to(Request::new(message))
    }

    fn add_to<T>(self, mut request: Request<T>) -> Request<T> {
        let headers = request.metadata_mut();
        if !headers.contains_key(FORMAT) {
            headers.insert(FORMAT, self.format.into());
            headers.insert(LEVEL, self.level.into());
        }
        request
    }
}

impl Interceptor for CallFormat {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        Ok(self.add_to(request))
    }
}

/// Refuses the calls whose format is newer than the level of this manager.
#[derive(Debug, Clone, Copy)]
pub struct RefuseNewer {
    pub level: u32,
}

impl Interceptor for RefuseNewer {
    fn call(&mut self, request: Request<()>) -> Result<Request<()>, Status> {
        let format = CallFormat::of(&request)?.format;
        if format > self.level {
            return Err(Status::failed_precondition(format!(
                "the message has format {format}, but this manager reads only formats up to {}: \
                 upgrade the manager",
                self.level
            )));
        }
        Ok(request)
    }
}

fn number<T>(request: &Request<T>, header: &'static str) -> Result<u32, Status> {
    let Some(value) = request.metadata().get(header) else {
        return Ok(FIRST_LEVEL);
    };
    let number = value.to_str().ok().and_then(|text| text.parse().ok());
    number.ok_or_else(|| Status::invalid_argument(format!("the header {header} is not a number")))
}
