//! The build context, and the paths that a build needs of the client's folders.

use std::collections::{BTreeMap, BTreeSet};

use shoal_buildkit::pb;

use super::{Converter, Source};
use crate::Error;
use crate::ignore::Ignore;
use crate::llb::{Files, Graph, StepId, source};

/// Name of the folder with the build context.
pub(crate) const CONTEXT: &str = "context";

/// The build context, and which paths of it and of other folders the instructions use.
#[derive(Debug, Default)]
pub(super) struct Context {
    /// Files of the build context.
    pub(super) files: Files,
    pub(super) ignore: Option<Ignore>,
    /// Used paths of each folder of the client. `/` stands for everything.
    used: BTreeMap<StepId, BTreeSet<String>>,
}

impl Context {
    /// Adds the build context to the graph: a folder of the client, or what the client gives in its place.
    pub(super) fn open(input: &Source<'_>, graph: &mut Graph) -> Result<Self, Error> {
        let request = input.request;
        if let Some(definition) = request.inputs.get(CONTEXT) {
            return Ok(Self {
                files: graph.import(definition.clone()),
                ..Self::default()
            });
        }

        let session = session(request, CONTEXT);
        let title = "[internal] load build context";
        let mut step = source::folder(CONTEXT, session, CONTEXT, title);
        let ignore = match &request.ignore {
            Some((name, text)) => Some(Ignore::parse(name, text)?),
            None => None,
        };
        if let Some(ignore) = &ignore {
            exclude(&mut step, ignore);
        }
        let files = graph.add(step);
        Ok(Self {
            files: Some(files),
            ignore,
            used: BTreeMap::from([(files.step, BTreeSet::new())]),
        })
    }

    /// Adds a folder whose transfer is limited to the used paths.
    pub(super) fn add_folder(&mut self, folder: StepId) {
        self.used.entry(folder).or_default();
    }

    /// Remembers that an instruction reads a path. Does nothing for the results of steps.
    pub(super) fn use_path(&mut self, files: Files, path: &str) {
        if let Some(output) = files
            && let Some(paths) = self.used.get_mut(&output.step)
        {
            paths.insert(path.to_owned());
        }
    }

    /// Writes the used paths into the graph. Links on the way to them are transferred, too.
    pub(super) fn limit_folders(&self, graph: &mut Graph) {
        for (folder, paths) in &self.used {
            if paths.is_empty() || paths.contains("/") {
                continue;
            }
            let paths: Vec<_> = paths
                .iter()
                .map(|path| path.trim_start_matches('/').to_owned())
                .collect();
            graph.set_attribute(*folder, source::FOLLOW_PATHS, source::list(&paths));
            graph.add_capability(*folder, "source.local.followpaths");
        }
    }
}

/// Leaves the files that match an ignore file out of a transfer.
pub(super) fn exclude(step: &mut crate::llb::Step, ignore: &Ignore) {
    let patterns = ignore.patterns();
    if patterns.is_empty() {
        return;
    }
    if let pb::op::Op::Source(operation) = &mut step.operation {
        let patterns = source::list(&patterns);
        operation
            .attrs
            .insert(source::EXCLUDE_PATTERNS.to_owned(), patterns);
        step.capabilities.push("source.local.excludepatterns");
    }
}

/// Returns the session that has a folder. Several builds of one client can share a session.
pub(crate) fn session<'a>(request: &'a crate::Request, folder: &str) -> &'a str {
    let option = request.options.get(&format!("local-sessionid:{folder}"));
    option.unwrap_or(&request.session)
}

/// A context that the client gives a name.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct NamedContext {
    /// The name, with the platform if the context is only for this one.
    pub(super) name: String,
    /// Place of the files, such as `local:docs` or `docker-image://alpine`.
    pub(super) place: String,
}

impl Converter<'_> {
    /// Returns the context that replaces a stage or an image, if the client has named one.
    pub(super) fn named_context(
        &self,
        name: &str,
        platform: &pb::Platform,
    ) -> Option<NamedContext> {
        if [super::SCRATCH, CONTEXT].contains(&name.to_lowercase().as_str()) {
            return None;
        }
        let name = match shoal_image::reference::Reference::parse(name) {
            Ok(reference) => reference.familiar(),
            Err(_) => name.to_lowercase(),
        };
        let name = name.strip_suffix(":latest").unwrap_or(&name);
        let with_platform = format!("{name}::{}", super::platform::name(platform));
        let names = [with_platform, name.to_owned()].into_iter();
        names.into_iter().find_map(|name| {
            let place = self.source.request.options.get(&format!("context:{name}"));
            place.cloned().map(|place| NamedContext { name, place })
        })
    }
}
