//! Gets the Dockerfile and the ignore file, and finds out where the build context comes from.

use futures::future::join;
use shoal_buildkit::pb;
use shoal_proto::syntax::boolean;

use crate::convert::context::{CONTEXT, session};
use crate::convert::options::CLASSIC;
use crate::convert::remote;
use crate::ignore::Ignore;
use crate::llb::{Graph, file, source};
use crate::{Error, Host, Request};

/// Largest Dockerfile or ignore file in bytes.
const LONGEST_FILE: u64 = 16 << 20;

const IGNORE_FILE: &str = ".dockerignore";

/// Name of a context that is a single download.
const DOWNLOAD: &str = "context";

/// Reads small files, such as the Dockerfile, from the result of a graph.
pub(crate) async fn read(
    host: &dyn Host,
    definition: pb::Definition,
    paths: &[String],
) -> Result<Vec<Option<Vec<u8>>>, Error> {
    let files = host.files(definition, paths, LONGEST_FILE + 1).await?;
    for (path, file) in paths.iter().zip(&files) {
        let length = file.as_ref().map_or(0, Vec::len);
        if u64::try_from(length).unwrap_or(u64::MAX) > LONGEST_FILE {
            return Err(Error::new(format!(
                "{path} is larger than {} MiB",
                LONGEST_FILE >> 20
            )));
        }
    }
    Ok(files)
}

/// Gets the text files that a build begins with. `request` has the options, the inputs, the session and the
/// host's platform.
///
/// # Errors
/// Fails if there is no Dockerfile, or if `host` fails.
pub async fn load(mut request: Request, host: &dyn Host) -> Result<Request, Error> {
    let option = |name: &str| request.options.get(name).cloned();
    let mut name = option("filename").unwrap_or_else(|| "Dockerfile".to_owned());
    let own_folder = option("dockerfilekey");
    let is_classic = option(CLASSIC).is_some();

    let key = option("contextkey").unwrap_or_else(|| CONTEXT.to_owned());
    let keeps_git =
        option("build-arg:BUILDKIT_CONTEXT_KEEP_GIT_DIR").and_then(|text| boolean::parse(&text));
    if let Some(url) = option(&key)
        && let Some(context) = open_remote(&url, keeps_git, is_classic, host).await?
    {
        if context.is_file {
            DOWNLOAD.clone_into(&mut name);
        }
        if own_folder.is_none() {
            let dockerfile = context.definition.clone();
            request.inputs.insert("dockerfile".to_owned(), dockerfile);
        }
        request
            .inputs
            .insert(CONTEXT.to_owned(), context.definition);
    }
    if let Some(folder) = option("contextsubdir")
        && let Some(context) = request.inputs.get_mut(CONTEXT)
    {
        *context = subfolder(context.clone(), &folder)?;
    }

    if is_classic && let Some(context) = request.inputs.get_mut(CONTEXT) {
        *context = without_ignored(context.clone(), &name, host).await?;
    }

    let paths = names(&name);
    let origin = match request.inputs.get("dockerfile") {
        Some(input) if own_folder.is_none() => input.clone(),
        _ => {
            let folder = own_folder.as_deref().unwrap_or("dockerfile");
            let title = format!("[internal] load build definition from {name}");
            source::files(folder, session(&request, folder), folder, &paths, title).definition()
        }
    };
    let has_ignore_file = !request.inputs.contains_key(CONTEXT);
    let ignore = async {
        match has_ignore_file {
            true => ignore_file(&request, host).await,
            false => Ok(None),
        }
    };
    // Each answer of the client takes about as long as a whole build without changes.
    let (files, ignore) = join(read(host, origin.clone(), &paths), ignore).await;
    let mut files = files?.into_iter();
    let mut next = || files.next().flatten();
    let (text, own_ignore, lower_case) = (next(), next(), next());
    request.text = text.or(lower_case).ok_or_else(|| {
        Error::new(format!(
            "failed to read dockerfile: open {name}: no such file or directory"
        ))
    })?;
    request.ignore = match own_ignore {
        Some(ignore) => Some((format!("{name}.dockerignore"), ignore)),
        None => ignore?,
    };
    request.file_name = name;
    request.origin = Some(origin);
    Ok(request)
}

/// Returns the paths that are asked for: the file, its own ignore file, and the name in lower case, which
/// Docker also accepts.
fn names(name: &str) -> Vec<String> {
    let mut names = vec![name.to_owned(), format!("{name}.dockerignore")];
    if let Some(folder) = name.strip_suffix("Dockerfile")
        && (folder.is_empty() || folder.ends_with('/'))
    {
        names.push(format!("{folder}dockerfile"));
    }
    names
}

async fn ignore_file(
    request: &Request,
    host: &dyn Host,
) -> Result<Option<(String, Vec<u8>)>, Error> {
    let paths = [IGNORE_FILE.to_owned()];
    let definition = source::files(
        CONTEXT,
        session(request, CONTEXT),
        &format!("{CONTEXT}-{IGNORE_FILE}"),
        &paths,
        format!("[internal] load {IGNORE_FILE}"),
    );
    let files = read(host, definition.definition(), &paths).await?;
    let text = files.into_iter().next().flatten();
    Ok(text.map(|text| (IGNORE_FILE.to_owned(), text)))
}

/// A build context that the builder gets itself.
struct Remote {
    definition: pb::Definition,
    /// Whether it is only a Dockerfile.
    is_file: bool,
}

/// `keeps_git` tells whether a repository keeps `.git`; with `None`, the URL decides.
async fn open_remote(
    url: &str,
    keeps_git: Option<bool>,
    is_classic: bool,
    host: &dyn Host,
) -> Result<Option<Remote>, Error> {
    // Only contexts accept this short form; `ADD` takes it for a path.
    let url = match url.strip_prefix("github.com/") {
        Some(rest) => {
            let end = rest.find(['#', '?']).unwrap_or(rest.len());
            let (path, rest) = rest.split_at(end);
            format!(
                "https://github.com/{}.git{rest}",
                path.trim_end_matches(".git")
            )
        }
        None => url.to_owned(),
    };
    if let Some(mut repository) = remote::Repository::parse(&url)? {
        repository.keeps_git_folder = keeps_git.or(repository.keeps_git_folder);
        let step = repository.step(format!("[internal] load git source {url}"));
        return Ok(Some(Remote {
            definition: step.definition(),
            is_file: false,
        }));
    }
    if !remote::is_download(&url) {
        return Ok(None);
    }

    let title = "[internal] load remote build context".to_owned();
    let download = remote::download(&url, DOWNLOAD, "", title).definition();
    let paths = [DOWNLOAD.to_owned()];
    let begin = host.files(download.clone(), &paths, 1024).await?;
    let begin = begin.into_iter().next().flatten().unwrap_or_default();
    let is_file = !shoal_syntax::is_archive(&begin);
    Ok(Some(Remote {
        definition: match is_file {
            true => download,
            false => change(download, |files| {
                remote::unpack(files, "/context", is_classic)
            })?,
        },
        is_file,
    }))
}

fn subfolder(context: pb::Definition, folder: &str) -> Result<pb::Definition, Error> {
    let folder = format!("/{}", folder.trim_matches('/'));
    change(context, |files| remote::subfolder(files, &folder))
}

/// Removes the Dockerfile and the ignore file from a context if the latter lists them. Clients of the classic
/// builder have to send both in any case.
async fn without_ignored(
    context: pb::Definition,
    dockerfile: &str,
    host: &dyn Host,
) -> Result<pb::Definition, Error> {
    let mut texts = read(host, context.clone(), &[IGNORE_FILE.to_owned()]).await?;
    let ignore = Ignore::parse(IGNORE_FILE, &texts.pop().flatten().unwrap_or_default())?;
    let mut hidden = vec![IGNORE_FILE, dockerfile];
    hidden.retain(|name| ignore.hides(name));
    if hidden.is_empty() {
        return Ok(context);
    }
    change(context, |files| {
        let mut step = file::FileStep::new(files, "[internal] remove ignored files");
        for name in hidden {
            step.make(pb::file_action::Action::Rm(pb::FileActionRm {
                path: format!("/{name}"),
                allow_not_found: true,
                allow_wildcard: false,
            }));
        }
        step.finish()
    })
}

/// Adds a step to a graph.
fn change(
    definition: pb::Definition,
    step: impl FnOnce(crate::llb::Files) -> crate::llb::Step,
) -> Result<pb::Definition, Error> {
    let mut graph = Graph::default();
    let files = graph.import(definition);
    let files = graph.add(step(files));
    graph
        .definition(Some(files), &pb::SourceInfo::default())
        .map_err(|error| Error::new(format!("the build context is damaged: {error}")))
}
