//! Maps a container's log options to the shim's log destination, and to the file from which `docker
//! logs` reads.

use std::collections::BTreeMap;
use std::net::{TcpStream, ToSocketAddrs};
use std::path::{Path, PathBuf};
use std::time::Duration;

use regex::Regex;
use serde_json::{Value, json};
use shoal_model::go_regex;
use shoal_proto::error::{ErrorKind, Failure, chain};
use shoal_proto::syntax::go_template::Template;

use super::log_reader::LogFormat;
use crate::container::record::Record;
use crate::container::validate::logging::{Address, Driver, LogOptions};
use crate::task_logs::Budget;
use shoal_runtime::logs::remote::Target;
use shoal_runtime::logs::{fluentd, gelf, journald, syslog};
use shoal_runtime::shim::config::{LogFile, LogSink};
use shoal_runtime::shim::protocol::LOG_FAILURE;

/// Name of the local driver's log file in the container's folder.
const LOCAL_FILE: &str = "local.log";
/// Name of the file that keeps a copy of the log for `docker logs` if the log goes to a log
/// service.
const CACHE_FILE: &str = "cached.log";
/// Paths of the socket on which a local syslog service listens.
const SYSLOG_SOCKETS: [&str; 3] = ["/dev/log", "/var/run/syslog", "/var/run/log"];
const SYSLOG_PORT: u16 = 514;
/// Time limit for each address of a log service that has several.
const PROBE: Duration = Duration::from_secs(2);

/// Returns the path of the json-file driver's log file.
pub(crate) fn json_file(folder: &Path, id: &str) -> PathBuf {
    folder.join(format!("{id}-json.log"))
}

/// Returns the path and format of the file from which the container's log can be read; `None` if
/// there is no such file.
pub(crate) fn readable(record: &Record, folder: &Path) -> Option<(PathBuf, LogFormat)> {
    let options = LogOptions::read(&record.host_config.log_config).ok()?;
    match options.driver {
        Driver::None => None,
        Driver::JsonFile => Some((json_file(folder, &record.id), LogFormat::JsonLines)),
        Driver::Local => Some((folder.join(LOCAL_FILE), LogFormat::Local)),
        Driver::Syslog { .. } | Driver::Journald | Driver::Gelf { .. } | Driver::Fluentd { .. } => {
            options
                .cached
                .then(|| (folder.join(CACHE_FILE), LogFormat::Local))
        }
    }
}

/// Returns the log destination for the shim. Resolves the host name of a log service,
/// which may take time. Blocks.
pub(crate) fn sink(
    record: &Record,
    folder: &Path,
    hostname: &str,
    rotation: Option<Budget>,
) -> Result<LogSink, Failure> {
    let mut options = LogOptions::read(&record.host_config.log_config)?;
    if let Some(budget) = rotation {
        options.max_size_bytes = Some(budget.file_bytes());
        options.max_file = budget.files();
    }
    let mut attributes = attributes(record, &options)?;
    let buffer = options.buffer;
    let cache = options
        .cached
        .then(|| log_file(&options, folder.join(CACHE_FILE)));
    let own_tag = own_tag(record, &options, &attributes, hostname)?;
    let tag = own_tag.as_deref().unwrap_or(short(&record.id)).to_owned();

    Ok(match options.driver.clone() {
        Driver::None => LogSink::None,
        Driver::JsonFile => {
            attributes.extend(own_tag.map(|tag| ("tag".to_owned(), tag)));
            LogSink::JsonFile {
                file: log_file(&options, json_file(folder, &record.id)),
                attributes,
                buffer,
            }
        }
        Driver::Local => LogSink::Local {
            file: log_file(&options, folder.join(LOCAL_FILE)),
            buffer,
        },
        Driver::Syslog {
            address,
            format,
            facility,
        } => LogSink::Syslog {
            settings: syslog::Settings {
                target: target(&address)?,
                format,
                facility,
                tag,
                hostname: hostname.to_owned(),
            },
            buffer,
            cache,
        },
        Driver::Journald if !Path::new(journald::SOCKET).exists() => {
            return Err(failed("journald is not enabled on this host"));
        }
        Driver::Journald => LogSink::Journald {
            fields: journal_fields(record, &tag, attributes),
            buffer,
            cache,
        },
        Driver::Gelf {
            address,
            outage,
            compression,
        } => LogSink::Gelf {
            settings: gelf::Settings {
                target: target(&address)?,
                outage,
                compression,
                fields: gelf_fields(record, hostname, tag, attributes),
            },
            buffer,
            cache,
        },
        Driver::Fluentd {
            address,
            outage,
            has_nanoseconds,
        } => LogSink::Fluentd {
            settings: fluentd::Settings {
                target: target(&address)?,
                outage,
                tag,
                has_nanoseconds,
                fields: fluentd_fields(record, attributes),
            },
            buffer,
            cache,
        },
    })
}

fn log_file(options: &LogOptions, path: PathBuf) -> LogFile {
    LogFile {
        path,
        max_size_bytes: options.max_size_bytes,
        max_file: options.max_file,
        compress: options.compress,
    }
}

fn failed(reason: impl std::fmt::Display) -> Failure {
    Failure::new(ErrorKind::Internal, format!("{LOG_FAILURE}: {reason}"))
}

fn target(address: &Address) -> Result<Target, Failure> {
    let look_up = |host: &str| {
        let found = match host
            .rsplit_once(':')
            .filter(|(name, _)| !name.contains(':') || name.ends_with(']'))
        {
            Some(_) => host.to_socket_addrs(),
            None => (host.trim_matches(['[', ']']), SYSLOG_PORT).to_socket_addrs(),
        }
        .map_err(|error| failed(format_args!("cannot find {host}: {}", chain(&error))))?;
        let mut found: Vec<_> = found.collect();
        // If no probe decides, `localhost` means IPv4, where published ports are.
        found.sort_by_key(|one| !(one.is_ipv4() && one.ip().is_loopback()));
        let first = found.first().copied();
        let first = first.ok_or_else(|| failed(format_args!("{host} has no address")))?;
        // A service often listens on only one address of its name, such as the IPv4 one of `localhost`.
        let has_choice = found.len() > 1 && matches!(address, Address::Tcp(_));
        let answers = |one: &_| has_choice && TcpStream::connect_timeout(one, PROBE).is_ok();
        Ok::<_, Failure>(found.into_iter().find(answers).unwrap_or(first))
    };

    Ok(match address {
        Address::Default => Target::Unix(SYSLOG_SOCKETS.map(PathBuf::from).to_vec()),
        Address::Unix(path) => Target::Unix(vec![path.clone()]),
        Address::Udp(host) => Target::Udp(look_up(host)?),
        Address::Tcp(host) => Target::Tcp(look_up(host)?),
    })
}

/// Checks the syntax of the patterns and of the tag.
pub(crate) fn check_syntax(options: &LogOptions) -> Result<(), Failure> {
    pattern(options.labels_regex.as_deref())?;
    pattern(options.env_regex.as_deref())?;
    let tag = Template::parse(options.tag.as_deref().unwrap_or_default());
    tag.map(drop)
        .map_err(|reason| failed(format_args!("log-tag: {reason}")))
}

fn pattern(text: Option<&str>) -> Result<Option<Regex>, Failure> {
    text.filter(|text| !text.is_empty())
        .map(|text| Regex::new(&go_regex::translate(text)))
        .transpose()
        .map_err(|error| failed(chain(&error)))
}

/// Returns the labels and environment variables that the log options select, sorted by name.
fn attributes(record: &Record, options: &LogOptions) -> Result<Vec<(String, String)>, Failure> {
    let label_pattern = pattern(options.labels_regex.as_deref())?;
    let variable_pattern = pattern(options.env_regex.as_deref())?;
    let wanted = |names: &[String], pattern: &Option<Regex>, name: &str| {
        names.iter().any(|wanted| wanted == name)
            || pattern
                .as_ref()
                .is_some_and(|pattern| pattern.is_match(name))
    };

    let mut found = BTreeMap::new();
    for (label, value) in &record.config.labels {
        if wanted(&options.labels, &label_pattern, label) {
            found.insert(label.clone(), value.clone());
        }
    }

    for (name, value) in record
        .config
        .env
        .iter()
        .flatten()
        .filter_map(|entry| entry.split_once('='))
    {
        if wanted(&options.env, &variable_pattern, name) {
            found.insert(name.to_owned(), value.to_owned());
        }
    }

    Ok(found.into_iter().collect())
}

fn gelf_fields(
    record: &Record,
    hostname: &str,
    tag: String,
    attributes: Vec<(String, String)>,
) -> BTreeMap<String, String> {
    let own = [
        ("host", hostname.to_owned()),
        ("_command", command_line(record)),
        ("_container_id", record.id.clone()),
        ("_container_name", record.name.clone()),
        ("_created", record.created.to_string()),
        ("_image_id", record.image.to_string()),
        ("_image_name", record.image_name()),
        ("_tag", tag),
    ];

    let mut fields = BTreeMap::from(own.map(|(name, value)| (name.to_owned(), value)));
    for (name, value) in attributes {
        fields.insert(
            format!("_{}", name.strip_prefix('_').unwrap_or(&name)),
            value,
        );
    }
    fields
}

fn fluentd_fields(record: &Record, attributes: Vec<(String, String)>) -> BTreeMap<String, String> {
    let own = [
        ("container_id".to_owned(), record.id.clone()),
        ("container_name".to_owned(), format!("/{}", record.name)),
    ];
    own.into_iter().chain(attributes).collect()
}

fn journal_fields(
    record: &Record,
    tag: &str,
    attributes: Vec<(String, String)>,
) -> Vec<(String, String)> {
    let own = [
        ("CONTAINER_ID", record.id[..12].to_owned()),
        ("CONTAINER_ID_FULL", record.id.clone()),
        ("CONTAINER_NAME", record.name.clone()),
        ("CONTAINER_TAG", tag.to_owned()),
        ("IMAGE_NAME", record.image_name()),
        ("SYSLOG_IDENTIFIER", tag.to_owned()),
    ];

    let own = own
        .into_iter()
        .map(|(name, value)| (name.to_owned(), value));
    own.chain(journal_names(attributes)).collect()
}

fn journal_names(attributes: Vec<(String, String)>) -> impl Iterator<Item = (String, String)> {
    attributes
        .into_iter()
        .map(|(name, value)| (journald::field_name(&name), value))
        .filter(|(name, _)| !name.is_empty())
}

/// Returns the attributes of all messages that the journal has, and that the container's copy of the log lacks.
pub(crate) fn journal_attributes(record: &Record) -> Vec<(String, String)> {
    let options = LogOptions::read(&record.host_config.log_config).ok();
    let found = options
        .filter(|options| matches!(options.driver, Driver::Journald))
        .and_then(|options| attributes(record, &options).ok());
    journal_names(found.unwrap_or_default()).collect()
}

/// Expands the template of a log tag, such as `{{.Name}}`. Supports the same fields as dockerd.
/// Returns `None` if the container has no template.
fn own_tag(
    record: &Record,
    options: &LogOptions,
    attributes: &[(String, String)],
    hostname: &str,
) -> Result<Option<String>, Failure> {
    let template = options.tag.as_deref().unwrap_or_default();
    if template.is_empty() || options.driver == Driver::None {
        return Ok(None);
    }

    let fields = tag_data(record, attributes, hostname);
    let expanded = Template::parse(template).and_then(|template| template.strict().render(&fields));
    expanded
        .map(Some)
        .map_err(|reason| failed(format_args!("log-tag: {reason}")))
}

fn tag_data(record: &Record, attributes: &[(String, String)], hostname: &str) -> Value {
    let image = record.image.to_string();
    let image_digest = image.trim_start_matches("sha256:");
    json!({
        "ID": short(&record.id),
        "FullID": record.id,
        "Name": record.name,
        "ImageID": short(image_digest),
        "ImageFullID": image,
        "ImageName": record.image_name(),
        "Command": command_line(record),
        "ContainerID": record.id,
        "ContainerName": format!("/{}", record.name),
        "ContainerEntrypoint": record.path,
        "ContainerArgs": record.args,
        "ContainerImageID": image,
        "ContainerImageName": record.image_name(),
        "ContainerCreated": record.created.to_string(),
        "Config": record.host_config.log_config.config,
        "ContainerEnv": record.config.env,
        "ContainerLabels": record.config.labels,
        "DaemonName": "docker",
        "ExtraAttributes": Value::from_iter(attributes.iter().cloned()),
        "Hostname": hostname,
    })
}

fn command_line(record: &Record) -> String {
    let words = std::iter::once(&record.path).chain(&record.args);
    Vec::from_iter(words.map(String::as_str)).join(" ")
}

/// Returns the first 12 characters of an id, as docker shows it.
fn short(id: &str) -> &str {
    id.get(..12).unwrap_or(id)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::container::record::tests::record;
    use shoal_model::LogConfig;
    use shoal_runtime::logs::remote::Buffer;

    fn subject(kind: &str, options: &[(&str, &str)]) -> Record {
        let mut subject = record(&"a1".repeat(32), "web");
        subject.config.labels = [
            ("com.a".to_owned(), "1".to_owned()),
            ("org.b".to_owned(), "2".to_owned()),
        ]
        .into();
        subject.config.env = Some(vec![
            "COLOUR=red".to_owned(),
            "SIZE=9".to_owned(),
            "OTHER=x".to_owned(),
        ]);
        let config = options
            .iter()
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect();
        subject.host_config.log_config = LogConfig {
            kind: kind.to_owned(),
            config,
        };
        subject
    }

    #[test]
    fn log_attributes_are_labels_variables_and_the_tag() {
        let subject = subject(
            "json-file",
            &[
                ("labels", "com.a"),
                ("env", "COLOUR"),
                ("env-regex", "^SI"),
                (
                    "tag",
                    "{{.Name}}/{{ .ID }}{{index .ContainerLabels \"com.a\"}}{{(.ExtraAttributes nil).SIZE}}@{{.Hostname}}\
                     {{(.ExtraAttributes nil).GONE}}{{.Config.env}}",
                ),
            ],
        );
        let LogSink::JsonFile { attributes, .. } =
            sink(&subject, Path::new("/f"), "node", None).unwrap()
        else {
            panic!()
        };
        let expected = [
            ("COLOUR", "red"),
            ("SIZE", "9"),
            ("com.a", "1"),
            ("tag", "web/a1a1a1a1a1a119@node<no value>COLOUR"),
        ];
        assert_eq!(
            attributes,
            expected.map(|(name, value)| (name.to_owned(), value.to_owned()))
        );
    }

    #[test]
    fn file_drivers_use_the_requested_buffer_mode() {
        let options = [("mode", "non-blocking"), ("max-buffer-size", "64k")];
        for kind in ["json-file", "local"] {
            match sink(&subject(kind, &options), Path::new("/f"), "node", None).unwrap() {
                LogSink::JsonFile { buffer, .. } | LogSink::Local { buffer, .. } => {
                    assert_eq!(buffer, Buffer::Dropping { max_bytes: 65536 }, "{kind}");
                }
                other => panic!("{other:?}"),
            }
        }
    }

    #[test]
    fn invalid_templates_and_patterns_are_refused() {
        for (name, value) in [
            ("tag", "{{.Nope}}"),
            ("tag", "{{.Name"),
            ("labels-regex", "("),
        ] {
            let failure = sink(
                &subject("json-file", &[(name, value)]),
                Path::new("/f"),
                "node",
                None,
            )
            .unwrap_err();
            assert!(
                failure
                    .message
                    .starts_with("failed to initialize logging driver: "),
                "{failure}"
            );
        }
    }

    #[test]
    fn logs_sent_to_a_service_are_readable_from_a_copy() {
        let address = ("syslog-address", "udp://127.0.0.1:5514");
        let with = subject(
            "syslog",
            &[
                address,
                ("tag", "x"),
                ("syslog-facility", "local3"),
                ("syslog-format", "rfc5424"),
            ],
        );
        let LogSink::Syslog {
            settings, cache, ..
        } = sink(&with, Path::new("/f"), "node", None).unwrap()
        else {
            panic!()
        };
        assert_eq!(
            (settings.facility, settings.tag.as_str(), settings.format),
            (19, "x", syslog::Format::Rfc5424)
        );
        assert_eq!(
            settings.target,
            Target::Udp("127.0.0.1:5514".parse().unwrap())
        );
        assert_eq!(
            cache.map(|file| file.path),
            readable(&with, Path::new("/f")).map(|(path, _)| path)
        );

        let without = subject("syslog", &[address, ("cache-disabled", "true")]);
        assert!(readable(&without, Path::new("/f")).is_none());
        assert!(readable(&subject("none", &[]), Path::new("/f")).is_none());
    }
}
