//! Answers that depend on the client's program. Only this module reads `User-Agent`, and no right depends on it.
//!
//! Programs that cannot be changed are known by that header. Shoal's own clients ask by a parameter.

use http::{HeaderMap, header};

use crate::query::Query;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Program {
    Docker,
    Shoal,
    Compose,
    /// Another user of Docker's packages for Go.
    GoSdk,
    PythonSdk,
    Other,
    /// A client without the header, such as `printf … | nc -N`.
    Unnamed,
}

impl Program {
    pub(crate) fn of(headers: &HeaderMap) -> Self {
        let Some(agent) = headers.get(header::USER_AGENT) else {
            return Self::Unnamed;
        };
        let agent = agent.to_str().unwrap_or_default();
        let names = |words: &[&str]| words.iter().any(|word| agent.contains(word));
        match agent {
            "shoal" => Self::Shoal,
            _ if agent.starts_with("Docker-Client/") => Self::Docker,
            _ if agent.starts_with("compose/") => Self::Compose,
            _ if names(&["Docker-Client/", "Go-http-client/"]) => Self::GoSdk,
            _ if names(&["docker-sdk-python", "docker-py", "ansible"]) => Self::PythonSdk,
            _ => Self::Other,
        }
    }

    pub(crate) const fn head_reader(self) -> HeadReader {
        match self {
            Self::Docker | Self::Shoal | Self::GoSdk => HeadReader::Buffered,
            Self::PythonSdk => HeadReader::Lossy,
            Self::Compose | Self::Other | Self::Unnamed => HeadReader::Unknown,
        }
    }
}

/// How a client reads a response's head and the raw stream after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(crate) enum HeadReader {
    /// Both through the same buffer, as `shoal` and Docker's Go packages do.
    Buffered,
    /// Only the head through a buffer, as Docker's SDK for Python does. Output that arrives together with the
    /// head is lost.
    Lossy,
    #[default]
    Unknown,
}

/// A difference from the plain answer of a route.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Adaptation {
    /// A tag may stand for an image that only the nodes of the cluster have.
    ClusterTags,
    /// The up-to-date tasks of a global service include those that its update has yet to create.
    ComingTasks,
    /// Failed updates and jobs have the form that ends the progress bars of Docker's CLI.
    DockerProgress,
    /// A wait for a container follows the order of requests in `docker run`.
    DockerWait,
    /// A container starts only after Compose has subscribed to its events.
    ComposeStart,
    /// A chunk of a log may have several lines. Some programs take each chunk for one line.
    JoinedLines,
}

impl Adaptation {
    pub(crate) fn is_wanted(self, program: Program, query: &Query) -> bool {
        let is_cli = matches!(program, Program::Docker | Program::Shoal);
        match self {
            Self::ClusterTags => query.flag_or("cluster-tags", is_cli),
            Self::ComingTasks => query.flag_or("coming-tasks", is_cli),
            Self::DockerProgress | Self::DockerWait => program == Program::Docker,
            Self::ComposeStart => program == Program::Compose,
            Self::JoinedLines => is_cli,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_overrides_the_default_of_the_program() {
        for (agent, query, expected) in [
            ("Docker-Client/28.0 (linux)", "", true),
            ("shoal", "", true),
            ("shoal", "cluster-tags=0", false),
            ("docker-sdk-python/7", "", false),
            ("curl/8", "cluster-tags=1", true),
        ] {
            let headers = HeaderMap::from_iter([(header::USER_AGENT, agent.parse().unwrap())]);
            let is_wanted =
                Adaptation::ClusterTags.is_wanted(Program::of(&headers), &Query::parse(query));
            assert_eq!(is_wanted, expected, "{agent} {query}");
        }
    }
}
