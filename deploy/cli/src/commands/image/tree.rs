//! The flag `--tree` of `image ls` and `images`: every image with its platforms below it.

use serde_json::Value;
use shoal_cli_client::Filters;
use shoal_cli_client::context::Context;
use shoal_cli_client::look::Look as _;
use shoal_render::{human, output, terminal};

/// Width of the output if standard output is no terminal.
const DEFAULT_WIDTH: usize = 80;

/// The column with the names gets at least this width. Columns that leave it less are not shown.
const MINIMUM_NAME_WIDTH: usize = 12;

const SPACING: &str = "   ";

const WARNING: &str = "WARNING: This is an experimental feature. The output may change and shouldn't \
                       be depended on.";

/// Prints the images that `filters` selects, with their platforms.
pub(super) async fn print(context: &Context, all: bool, filters: &Filters) -> anyhow::Result<()> {
    super::platform::require(&context.client, "--tree", 47).await?;
    let images = context
        .client
        .get("/images/json")
        .query_if("all", all)
        .query("manifests", "1")
        .filters(filters)
        .json()
        .await?;
    let images = human::printable_json(&images, human::printable);

    // As in docker, `--all` also shows images without any name. A filter for them does so, too.
    let shows_unnamed = all || filters.has("dangling");
    let images = images.items("").iter();
    let images: Vec<_> = images
        .filter(|image| shows_unnamed || has_name(image))
        .collect();

    let is_terminal = terminal::stdout_is_terminal();
    let width = terminal::size()
        .filter(|_| is_terminal)
        .map_or(DEFAULT_WIDTH, |(_, columns)| usize::from(columns));
    output::exact_text(Tree::of(images).render(width, is_terminal))
}

/// Returns whether an image has a tag or a digest in a repository.
fn has_name(image: &Value) -> bool {
    let names = image.texts("RepoTags").into_iter();
    names
        .chain(image.texts("RepoDigests"))
        .any(|name| !name.starts_with("<none>"))
}

/// One line with values: an image, or one of its platforms.
#[derive(Debug)]
struct Entry {
    id: String,
    disk_usage: i64,
    content_size: i64,
    in_use: bool,
    /// Whether the content is stored on the daemon's machine.
    available: bool,
}

#[derive(Debug)]
struct Image {
    /// The longest name comes first, because the values stand beside the last name.
    names: Vec<String>,
    entry: Entry,
    /// The platforms with their names, such as `linux/amd64`.
    platforms: Vec<(String, Entry)>,
}

impl Image {
    fn of(image: &Value) -> Self {
        let manifests = image.items("Manifests").iter();
        let platforms: Vec<_> = manifests
            .filter(|manifest| manifest.text("Kind") == "image")
            .map(platform)
            .collect();
        let entry = Entry {
            id: image.text("Id").to_owned(),
            disk_usage: image.number("Size"),
            content_size: platforms.iter().map(|(_, entry)| entry.content_size).sum(),
            in_use: image.number("Containers") > 0
                || platforms.iter().any(|(_, entry)| entry.in_use),
            available: true,
        };

        let mut names = image.texts("RepoTags");
        names.sort_by_key(|name| std::cmp::Reverse(name.chars().count()));
        Self {
            names,
            entry,
            platforms,
        }
    }
}

fn platform(manifest: &Value) -> (String, Entry) {
    let platform = manifest.at("ImageData.Platform");
    let parts = ["os", "architecture", "variant"].map(|part| platform.text(part));
    let name = match parts {
        ["", ..] => "unknown".to_owned(),
        [os, architecture, ""] => format!("{os}/{architecture}"),
        parts => parts.join("/"),
    };
    let entry = Entry {
        id: manifest.text("ID").to_owned(),
        disk_usage: manifest.number("Size.Total"),
        content_size: manifest.number("Size.Content"),
        in_use: !manifest.items("ImageData.Containers").is_empty(),
        available: manifest.truth("Available"),
    };
    (name, entry)
}

/// How a cell is shown on a terminal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Style {
    Plain,
    Heading,
    Name,
    /// For content that is not there.
    Faint,
    Warning,
    Mark,
}

impl Style {
    fn paint(self, text: &str, colors: bool) -> String {
        let code = match self {
            _ if !colors => return text.to_owned(),
            Self::Plain => return text.to_owned(),
            Self::Heading => "1",
            Self::Name => "1;34",
            Self::Faint => "2",
            Self::Warning => "93",
            Self::Mark => "30;106",
        };
        format!("\x1b[{code}m{text}\x1b[0m")
    }
}

/// A column with values. The names stand in a column of their own before these.
#[derive(Debug)]
struct Column {
    title: &'static str,
    width: usize,
    is_right_aligned: bool,
    value: fn(&Entry) -> String,
}

impl Column {
    fn pad(&self, text: &str) -> String {
        let width = self.width;
        match self.is_right_aligned {
            true => format!("{text:>width$}"),
            false => format!("{text:width$}"),
        }
    }
}

static COLUMNS: [Column; 4] = [
    Column {
        title: "ID",
        width: 12,
        is_right_aligned: false,
        value: |entry| human::short_id(&entry.id).to_owned(),
    },
    Column {
        title: "DISK USAGE",
        width: 10,
        is_right_aligned: true,
        value: |entry| human::decimal_size3(entry.disk_usage),
    },
    Column {
        title: "CONTENT SIZE",
        width: 12,
        is_right_aligned: true,
        value: |entry| human::decimal_size3(entry.content_size),
    },
    Column {
        title: MARKS,
        width: 5,
        is_right_aligned: false,
        value: |entry| if entry.in_use { "U" } else { "" }.to_owned(),
    },
];

/// Title of the column with the mark `U` for images that a container uses.
const MARKS: &str = "EXTRA";

#[derive(Debug)]
struct Tree(Vec<Image>);

impl Tree {
    /// Sorts the images by age, the newest first.
    fn of(mut images: Vec<&Value>) -> Self {
        images.sort_by_key(|image| std::cmp::Reverse(image.number("Created")));
        Self(images.into_iter().map(Image::of).collect())
    }

    fn render(&self, width: usize, colors: bool) -> String {
        let (columns, name_width) = self.layout(width);
        let page = Page {
            columns,
            name_width,
            width,
            colors,
        };
        let mut text = page.heading();
        // Images stand apart if at least one of them has platforms.
        let is_spaced = self.0.iter().any(|image| !image.platforms.is_empty());
        for image in &self.0 {
            text.push_str(&page.image(image));
            if is_spaced {
                text.push('\n');
            }
        }
        text
    }

    /// Returns the columns that fit into `width`, and the width of the names before them.
    fn layout(&self, width: usize) -> (&'static [Column], usize) {
        let mut left = width;
        let mut shown = 0;
        for column in &COLUMNS {
            let needed = column.width + SPACING.len();
            if left < needed + MINIMUM_NAME_WIDTH {
                break;
            }
            left -= needed;
            shown += 1;
        }

        let names = self.0.iter().flat_map(|image| &image.names);
        let platforms = self.0.iter().flat_map(|image| &image.platforms);
        let widest = names
            .map(|name| name.chars().count())
            .chain(platforms.map(|(name, _)| BRANCH.chars().count() + name.chars().count()))
            .chain(
                self.0
                    .iter()
                    .filter(|image| image.names.is_empty())
                    .map(|_| UNTAGGED.len()),
            )
            .chain([HEADING.len()])
            .max();
        (
            COLUMNS.get(..shown).unwrap_or_default(),
            left.min(widest.unwrap_or_default()),
        )
    }
}

const HEADING: &str = "IMAGE";
const UNTAGGED: &str = "<untagged>";
const BRANCH: &str = "├─ ";
const LAST_BRANCH: &str = "└─ ";

/// Layout of the output.
struct Page {
    columns: &'static [Column],
    name_width: usize,
    width: usize,
    colors: bool,
}

impl Page {
    fn heading(&self) -> String {
        let legend = "Info -> ";
        let mark = " U ";
        let meaning = "In Use";
        let indent = self
            .width
            .saturating_sub(legend.len() + mark.len() + meaning.len() + 1);
        let titles = self.columns.iter().map(|column| {
            let title = column.pad(column.title);
            format!("{SPACING}{}", Style::Heading.paint(&title, self.colors))
        });
        format!(
            "{}\n{:indent$}{legend}{}{meaning}\n\n{}{}\n",
            Style::Warning.paint(WARNING, self.colors),
            "",
            Style::Mark.paint(mark, self.colors),
            self.name(HEADING, Style::Heading),
            titles.collect::<String>(),
        )
    }

    fn image(&self, image: &Image) -> String {
        let mut text = String::new();
        let (last, others) = match image.names.split_last() {
            Some((last, others)) => (self.name(last, Style::Name), others),
            None => (self.name(UNTAGGED, Style::Faint), &[][..]),
        };
        // A name without values beside it may use the whole line.
        for name in others {
            let name = human::ellipsis(name, self.width);
            text.push_str(&format!("{}\n", Style::Name.paint(&name, self.colors)));
        }
        text.push_str(&format!("{last}{}\n", self.values(&image.entry)));

        for (index, (name, entry)) in image.platforms.iter().enumerate() {
            let is_last = index + 1 == image.platforms.len();
            let branch = if is_last { LAST_BRANCH } else { BRANCH };
            let name = self.name(&format!("{branch}{name}"), style(entry));
            text.push_str(&format!("{name}{}\n", self.values(entry)));
        }
        text
    }

    fn name(&self, name: &str, style: Style) -> String {
        let width = self.name_width;
        let name = human::ellipsis(name, width);
        style.paint(&format!("{name:width$}"), self.colors)
    }

    fn values(&self, entry: &Entry) -> String {
        let value = |column: &Column| {
            let value = (column.value)(entry);
            if column.title == MARKS && self.colors && !value.is_empty() {
                return format!(
                    "{SPACING}{}  ",
                    Style::Mark.paint(&format!(" {value} "), true)
                );
            }
            let value = column.pad(&value);
            format!("{SPACING}{}", style(entry).paint(&value, self.colors))
        };
        self.columns.iter().map(value).collect()
    }
}

fn style(entry: &Entry) -> Style {
    match entry.available {
        true => Style::Plain,
        false => Style::Faint,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn images() -> Value {
        let amd64 = json!({"ID": "sha256:aaaaaaaaaaaaaaaa", "Available": true, "Kind": "image",
            "Size": {"Content": 1_000_000, "Total": 3_000_000},
            "ImageData": {"Platform": {"os": "linux", "architecture": "amd64"}, "Containers": ["c"]}});
        let arm = json!({"ID": "sha256:bbbbbbbbbbbbbbbb", "Available": false, "Kind": "image",
            "Size": {"Content": 0, "Total": 0},
            "ImageData": {"Platform": {"os": "linux", "architecture": "arm", "variant": "v7"}}});
        let attestation = json!({"ID": "sha256:cccccccccccccccc", "Available": true,
            "Kind": "attestation", "Size": {"Content": 500, "Total": 500}});
        json!([
            {"Id": "sha256:111111111111111", "RepoTags": ["web:1", "registry.example.com/team/web:latest"],
                "Created": 100, "Size": 4_261_502, "Containers": -1, "Manifests": [amd64, arm, attestation]},
            {"Id": "sha256:222222222222222", "RepoTags": null, "Created": 200, "Size": 1000},
        ])
    }

    /// The expected text is the output of the docker CLI 28.5 for the same images.
    #[test]
    fn the_tree_reads_as_dockers() {
        let images = images();
        let text = Tree::of(images.items("").iter().collect()).render(80, false);
        let lines: Vec<&str> = text.lines().skip(3).map(str::trim_end).collect();
        assert_eq!(
            lines,
            [
                "IMAGE                           ID             DISK USAGE   CONTENT SIZE   EXTRA",
                "<untagged>                      222222222222          1kB             0B",
                "",
                "registry.example.com/team/web:latest",
                "web:1                           111111111111       4.26MB            1MB   U",
                "├─ linux/amd64                  aaaaaaaaaaaa          3MB            1MB   U",
                "└─ linux/arm/v7                 bbbbbbbbbbbb           0B             0B",
                "",
            ]
        );
        assert!(text.starts_with("WARNING: "), "{text}");
    }

    #[test]
    fn images_without_a_name_are_known() {
        for (image, expected) in [
            (json!({"RepoTags": ["web:1"]}), true),
            (
                json!({"RepoTags": [], "RepoDigests": ["web@sha256:1"]}),
                true,
            ),
            (json!({"RepoTags": null, "RepoDigests": null}), false),
            (
                json!({"RepoTags": ["<none>:<none>"], "RepoDigests": ["<none>@<none>"]}),
                false,
            ),
        ] {
            assert_eq!(has_name(&image), expected, "{image}");
        }
    }

    #[test]
    fn columns_that_do_not_fit_are_left_out() {
        let images = images();
        let text = Tree::of(images.items("").iter().collect()).render(30, false);
        let lines: Vec<&str> = text.lines().skip(3).map(str::trim_end).collect();
        let expected = [
            "IMAGE             ID",
            "<untagged>        222222222222",
            "",
            "registry.example.com/team/web…",
            "web:1             111111111111",
            "├─ linux/amd64    aaaaaaaaaaaa",
            "└─ linux/arm/v7   bbbbbbbbbbbb",
            "",
        ];
        assert_eq!(lines, expected);
    }

    #[test]
    fn colors_change_no_text() {
        let images = images();
        let tree = Tree::of(images.items("").iter().collect());
        let mut colored = tree.render(100, true);
        while let Some(start) = colored.find('\x1b') {
            let length = colored
                .get(start..)
                .and_then(|rest| rest.find('m'))
                .unwrap();
            colored.replace_range(start..=start + length, "");
        }
        let words =
            |text: &str| -> Vec<String> { text.split_whitespace().map(str::to_owned).collect() };
        assert_eq!(words(&colored), words(&tree.render(100, false)));
    }
}
