//! Dockerfiles in, readable graphs out.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use prost::Message as _;
use shoal_buildkit::pb;

use crate::{Error, Host, ImageInfo, ImageRequest, Outcome, Request, Target, convert};

mod answer;
mod dump;
mod error;
mod golden;
mod graph;
mod load;
mod sbom;
mod table;

/// Images and files that a test sets up.
#[derive(Debug, Default)]
struct Fake {
    /// Configurations by the name of the image.
    images: BTreeMap<String, String>,
    files: BTreeMap<String, String>,
    warnings: parking_lot::Mutex<Vec<crate::Warning>>,
}

impl Host for Fake {
    fn image<'a>(&'a self, request: ImageRequest) -> BoxFuture<'a, Result<ImageInfo, Error>> {
        let config = self
            .images
            .get(&request.name)
            .ok_or_else(|| Error::new(format!("{}: not found", request.name)));
        let info = config.map(|config| ImageInfo {
            reference: request.name.clone(),
            digest: String::new(),
            config: config.clone().into_bytes(),
        });
        async { info }.boxed()
    }

    fn files<'a>(
        &'a self,
        _definition: pb::Definition,
        paths: &'a [String],
        _limit: u64,
    ) -> BoxFuture<'a, Result<Vec<Option<Vec<u8>>>, Error>> {
        let files = paths.iter().map(|path| self.files.get(path).cloned());
        let files = files.map(|file| file.map(String::into_bytes)).collect();
        async { Ok(files) }.boxed()
    }

    fn warn(&self, warning: crate::Warning) {
        self.warnings.lock().push(warning);
    }
}

fn platform(architecture: &str) -> pb::Platform {
    pb::Platform {
        architecture: architecture.to_owned(),
        os: "linux".to_owned(),
        ..pb::Platform::default()
    }
}

/// A host with the images `base`, which only has a layer, `full` with all settings, and `triggers`.
fn host() -> Fake {
    let image = |config: &str| {
        format!(
            r#"{{"architecture":"amd64","os":"linux","rootfs":{{"type":"layers","diff_ids":["sha256:1"]}},
            "history":[{{"comment":"Imported from -"}}],"config":{config}}}"#
        )
    };
    let full = r#"{"User":"app","ExposedPorts":{"80/tcp":{}},"Env":["PATH=/bin","LANG=C"],"Entrypoint":["old"],
        "Cmd":["x"],"Volumes":{"/v":{}},"WorkingDir":"/home/app","Labels":{"a":"b"},"Shell":["/bin/ash","-c"]}"#;
    let triggers = r#"{"OnBuild":["ARG WHO=you","RUN echo $WHO","COPY --from=base /a /b"]}"#;
    let images = [("base", "{}"), ("full", full), ("triggers", triggers)];
    let images =
        images.map(|(name, config)| (format!("docker.io/library/{name}:latest"), image(config)));
    Fake {
        images: images.into(),
        ..Fake::default()
    }
}

fn request(text: &str, options: &[(&str, &str)]) -> Request {
    let options = options.iter();
    Request {
        file_name: "Dockerfile".to_owned(),
        text: text.into(),
        options: options
            .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()))
            .collect(),
        host_platform: platform("amd64"),
        session: "session".to_owned(),
        ..Request::default()
    }
}

fn run(request: Request, host: &Fake) -> Result<Vec<Target>, Error> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap();
    match runtime.block_on(convert(request, host))? {
        Outcome::Build(targets) => Ok(targets),
        Outcome::Answer(_) => Err(Error::new("the converter answered a question")),
    }
}
