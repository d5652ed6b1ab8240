//! Orders the data that a node may remove.

use shoal_engine::builder::cache::Usage;
use shoal_engine::image::TaskImage;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Removal {
    Image(TaskImage),
    Cache(Usage),
}

/// Puts the data first that was not used for the longest time. The cache keeps its order, because an entry can only
/// go after the entries that lie on it.
pub(super) fn plan(mut images: Vec<TaskImage>, cache: Vec<Usage>) -> Vec<Removal> {
    images.sort_by_key(|image| (image.last_used, image.id));
    let mut images = images.into_iter().peekable();

    let mut removals = Vec::new();
    for entry in cache {
        while let Some(image) = images.next_if(|image| image.last_used < entry.last_used) {
            removals.push(Removal::Image(image));
        }
        removals.push(Removal::Cache(entry));
    }
    removals.extend(images.map(Removal::Image));
    removals
}

#[cfg(test)]
mod tests {
    use shoal_engine::image::Digest;
    use shoal_proto::time::Timestamp;

    use super::*;

    fn image(last_used: i64) -> TaskImage {
        TaskImage {
            id: Digest::of(&last_used.to_be_bytes()),
            last_used: Timestamp(last_used),
            sources: Vec::new(),
        }
    }

    fn entry(last_used: i64) -> Usage {
        Usage {
            id: last_used.to_string(),
            last_used: Timestamp(last_used),
            ..Usage::default()
        }
    }

    #[test]
    fn the_oldest_data_goes_first_and_the_cache_keeps_its_order() {
        assert_eq!(
            plan([9, 1, 5].map(image).into(), [3, 7, 2].map(entry).into()),
            [
                Removal::Image(image(1)),
                Removal::Cache(entry(3)),
                Removal::Image(image(5)),
                Removal::Cache(entry(7)),
                Removal::Cache(entry(2)),
                Removal::Image(image(9))
            ]
        );
    }
}
