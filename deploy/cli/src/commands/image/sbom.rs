//! The command `image sbom`.

use clap::{Args, ValueEnum};
use shoal_cli_client::context::Context;
use shoal_render::human::printable;
use shoal_render::output;
use shoal_render::table::align;
use shoal_sbom::{Installed, Software};

#[derive(Debug, Clone, Copy, ValueEnum)]
enum Format {
    Table,
    Json,
    Spdx,
}

/// List the software in an image
#[derive(Debug, Args)]
#[command(after_help = "Example:
  shoal image sbom web:1
  shoal image sbom --format spdx web:1")]
pub(super) struct SbomArgs {
    /// Format of the output
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
    /// Name or ID of an image on this node
    image: String,
}

impl SbomArgs {
    pub(super) async fn run(self, context: &Context) -> anyhow::Result<()> {
        let get = |path| context.client.get(path).query("image", &self.image);
        let software: Software = get("/shoal/v1/images/software").decode().await?;

        output::exact_line(match self.format {
            Format::Table => table(&software.packages),
            Format::Json => output::indented(&software)?,
            Format::Spdx => output::indented(&get("/shoal/v1/images/spdx").json().await?)?,
        })?;
        for omission in software.omissions() {
            output::note(format!(
                "WARNING: the list leaves out {}",
                printable(&omission)
            ));
        }
        Ok(())
    }
}

fn table(packages: &[Installed]) -> String {
    let mut lines = vec!["NAME\tVERSION\tTYPE\tSOURCE\tPATH".to_owned()];
    for package in packages {
        let source = package.source.as_ref().map_or("", |source| &source.name);
        let cells = [
            &package.name,
            &package.version,
            package.kind.into_str(),
            source,
            &package.path,
        ];
        lines.push(cells.map(printable).join("\t"));
    }
    align(&lines.join("\n")).trim_end().to_owned()
}
