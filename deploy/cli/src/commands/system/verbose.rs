//! The output of `system df -v`: the disk usage of each image, container, volume and entry of the build
//! cache.

use jiff::Timestamp;
use serde_json::Value;
use shoal_cli_client::look::Look as _;
use shoal_render::human;
use shoal_render::listing::{Listing, Row, row};

use crate::commands::container::list::container_row;
use crate::commands::image::image_rows;

const IMAGES: Listing = Listing {
    headers: &[
        ("Repository", "REPOSITORY"),
        ("Tag", "TAG"),
        ("ID", "IMAGE ID"),
        ("CreatedSince", "CREATED"),
        ("Size", "SIZE"),
        ("SharedSize", "SHARED SIZE"),
        ("UniqueSize", "UNIQUE SIZE"),
        ("Containers", "CONTAINERS"),
    ],
    table: "{{.Repository}}\t{{.Tag}}\t{{.ID}}\t{{.CreatedSince}}\t{{.Size}}\t{{.SharedSize}}\t\
        {{.UniqueSize}}\t{{.Containers}}",
    quiet: "{{.ID}}",
};

const CONTAINERS: Listing = Listing {
    headers: &[
        ("ID", "CONTAINER ID"),
        ("Image", "IMAGE"),
        ("Command", "COMMAND"),
        ("LocalVolumes", "LOCAL VOLUMES"),
        ("Size", "SIZE"),
        ("RunningFor", "CREATED"),
        ("Status", "STATUS"),
        ("Names", "NAMES"),
    ],
    table: "{{.ID}}\t{{.Image}}\t{{.Command}}\t{{.LocalVolumes}}\t{{.Size}}\t{{.RunningFor}}\t\
        {{.Status}}\t{{.Names}}",
    quiet: "{{.ID}}",
};

const VOLUMES: Listing = Listing {
    headers: &[
        ("Name", "VOLUME NAME"),
        ("Links", "LINKS"),
        ("Size", "SIZE"),
    ],
    table: "{{.Name}}\t{{.Links}}\t{{.Size}}",
    quiet: "{{.Name}}",
};

const BUILD_CACHE: Listing = Listing {
    headers: &[
        ("ID", "CACHE ID"),
        ("CacheType", "CACHE TYPE"),
        ("Size", "SIZE"),
        ("CreatedSince", "CREATED"),
        ("LastUsedSince", "LAST USED"),
        ("UsageCount", "USAGE"),
        ("Shared", "SHARED"),
    ],
    table: "{{.ID}}\t{{.CacheType}}\t{{.Size}}\t{{.CreatedSince}}\t{{.LastUsedSince}}\t\
        {{.UsageCount}}\t{{.Shared}}",
    quiet: "{{.ID}}",
};

/// Returns the tables of images, containers, volumes and the build cache.
pub(super) fn text(usage: &Value, now: Timestamp) -> Result<String, String> {
    let images = usage
        .items("Images")
        .iter()
        .flat_map(|image| images(image, now))
        .collect();
    let containers = usage
        .items("Containers")
        .iter()
        .map(|container| containers(container, now))
        .collect();
    let volumes = usage.items("Volumes").iter().map(volume).collect();
    let cache = usage.items("BuildCache");
    let own = cache.iter().filter(|entry| !entry.truth("Shared"));
    let own_bytes = own.map(|entry| entry.number("Size")).sum();
    let cache = cache.iter().map(|entry| cached(entry, now)).collect();
    Ok(format!(
        "Images space usage:\n\n{}\nContainers space usage:\n\n{}\nLocal Volumes space \
         usage:\n\n{}\nBuild cache usage: {}\n\n{}",
        IMAGES.render(None, false, images)?,
        CONTAINERS.render(None, false, containers)?,
        VOLUMES.render(None, false, volumes)?,
        human::decimal_size(own_bytes),
        BUILD_CACHE.render(None, false, cache)?
    ))
}

fn images(image: &Value, now: Timestamp) -> Vec<Row> {
    let size = image.number("Size");
    // The API sends -1 if the daemon did not compute the value.
    let shared = image.number("SharedSize").max(0);
    let mut rows = image_rows(image, false, false, now);
    for row in &mut rows {
        let mut put = |name: &str, text: String| row.insert(name.to_owned(), Value::String(text));
        put("SharedSize", human::decimal_size(shared));
        put("UniqueSize", human::decimal_size((size - shared).max(0)));
        put("Containers", image.number("Containers").max(0).to_string());
    }
    rows
}

fn containers(container: &Value, now: Timestamp) -> Row {
    let mut row = container_row(container, false, now);
    row.insert(
        "Size".to_owned(),
        Value::String(human::decimal_size3(container.number("SizeRw"))),
    );
    row
}

fn volume(volume: &Value) -> Row {
    row([
        ("Name", volume.text("Name").to_owned()),
        (
            "Links",
            volume.number("UsageData.RefCount").max(0).to_string(),
        ),
        (
            "Size",
            human::decimal_size3(volume.number("UsageData.Size").max(0)),
        ),
    ])
}

fn cached(entry: &Value, now: Timestamp) -> Row {
    let since = |field: &str| format!("{} ago", human::since(entry.text(field), now));
    row([
        ("ID", human::short_id(entry.text("ID")).to_owned()),
        ("CacheType", entry.text("Type").to_owned()),
        ("Size", human::decimal_size3(entry.number("Size"))),
        ("CreatedSince", since("CreatedAt")),
        ("LastUsedSince", since("LastUsedAt")),
        ("UsageCount", entry.number("UsageCount").to_string()),
        ("Shared", entry.truth("Shared").to_string()),
    ])
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn each_thing_has_its_line() {
        let usage = json!({
            "Images": [{"Id": "sha256:0123456789abcdef", "RepoTags": ["web:1"], "Created": 92_800, "Size": 3000, "SharedSize": 1000, "Containers": 2}],
            "Containers": [{"Id": "fedcba9876543210", "Image": "web:1", "Command": "sleep", "Names": ["/c"], "Created": 92_800, "SizeRw": 5, "SizeRootFs": 9, "Status": "Up", "Mounts": [{"Driver": "local"}]}],
            "Volumes": [{"Name": "v", "UsageData": {"RefCount": 1, "Size": 7}}],
            "BuildCache": [{"ID": "0123456789abcdef", "Type": "regular", "Size": 9, "Shared": false, "UsageCount": 3,
                "CreatedAt": "1970-01-02T01:46:40Z", "LastUsedAt": "1970-01-02T02:46:40Z"}]
        });
        assert_eq!(
            text(&usage, Timestamp::from_second(100_000).unwrap()).unwrap(),
            "Images space usage:\n\n\
             REPOSITORY   TAG       IMAGE ID       CREATED       SIZE      SHARED SIZE   UNIQUE SIZE   CONTAINERS\n\
             web          1         0123456789ab   2 hours ago   3kB       1kB           2kB           2\n\n\
             Containers space usage:\n\n\
             CONTAINER ID   IMAGE     COMMAND   LOCAL VOLUMES   SIZE      CREATED       STATUS    NAMES\n\
             fedcba987654   web:1     \"sleep\"   1               5B        2 hours ago   Up        c\n\n\
             Local Volumes space usage:\n\n\
             VOLUME NAME   LINKS     SIZE\n\
             v             1         7B\n\n\
             Build cache usage: 9B\n\n\
             CACHE ID       CACHE TYPE   SIZE      CREATED       LAST USED           USAGE     SHARED\n\
             0123456789ab   regular      9B        2 hours ago   About an hour ago   3         false\n"
        );
    }
}
