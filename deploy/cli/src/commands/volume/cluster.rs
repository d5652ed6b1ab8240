//! Fetches and describes the volumes that the cluster knows.

use shoal_api_types::ClusterVolume;
use shoal_cli_client::context::Context;
use shoal_cli_client::{Filters, Request, escape, is_not_found};
use shoal_render::human;
use shoal_render::screen::Line;

const VOLUMES: &str = "/shoal/v1/volumes";

pub(super) fn path(name: &str) -> String {
    format!("{VOLUMES}/{}", escape(name))
}

pub(super) fn request<'a>(context: &'a Context, filters: &Filters) -> Request<'a> {
    context.client.get(VOLUMES).filters(filters)
}

/// Replaces the "not found" of dockerd by an error that says what to do.
pub(crate) async fn explained<T>(
    context: &Context,
    answer: anyhow::Result<T>,
) -> anyhow::Result<T> {
    if answer.as_ref().is_err_and(is_not_found) {
        let probe = context.client.get(VOLUMES).done().await;
        anyhow::ensure!(
            !probe.as_ref().is_err_and(is_not_found),
            "this daemon does not know the volumes of its cluster: use Shoal"
        );
    }
    answer
}

pub(crate) fn size(bytes: u64) -> String {
    human::decimal_size3(bytes.cast_signed())
}

/// Returns the title of a volume, with its size if that is known.
pub(crate) fn sized(volume: &ClusterVolume) -> String {
    let title = human::printable(&volume.title());
    match volume.size_bytes {
        Some(bytes) => format!("{title} ({})", size(bytes)),
        None => title,
    }
}

/// Returns the message with the progress of a move. Steps of ten percent keep logs short.
pub(super) fn message(volume: &ClusterVolume) -> String {
    let message = human::printable(&volume.message);
    match &volume.moving {
        Some(pass) if pass.total_bytes > 0 => {
            let tenths = (pass.done_bytes.saturating_mul(10) / pass.total_bytes).min(10);
            format!("{message}, {}% of {}", tenths * 10, size(pass.total_bytes))
        }
        _ => message,
    }
}

pub(crate) fn line(volume: &ClusterVolume) -> Line {
    Line {
        label: human::printable(&volume.title()),
        words: message(volume),
        bar: None,
    }
}

/// Returns a line for each volume that moves or should move, of the `service` or `stack` with this name. The lines only
/// add to the progress of a command, so an error leaves them out.
pub(crate) async fn move_lines(context: &Context, kind: &str, name: &str) -> Vec<Line> {
    let answer = context
        .known_volumes(&Filters::default().with(kind, name))
        .await;
    let mut volumes = answer.ok().flatten().unwrap_or_default();
    volumes.retain(|volume| volume.moving.is_some() || !volume.move_error.is_empty());
    // Replicas have namesakes on several nodes.
    let with_node = |volume: &ClusterVolume| Line {
        label: format!("{} on {}", line(volume).label, volume.node),
        ..line(volume)
    };
    volumes.iter().map(with_node).collect()
}

#[cfg(test)]
mod tests {
    use shoal_api_types::VolumeMove;

    use super::*;

    #[test]
    fn progress_rises_in_steps_and_ends_at_the_total() {
        let shown = |done_bytes, total_bytes| {
            message(&ClusterVolume {
                message: "copying".to_owned(),
                moving: Some(VolumeMove {
                    done_bytes,
                    total_bytes,
                    ..VolumeMove::default()
                }),
                ..ClusterVolume::default()
            })
        };
        assert_eq!(shown(0, 0), "copying");
        assert_eq!(shown(790, 2000), "copying, 30% of 2kB");
        assert_eq!(shown(9000, 2000), "copying, 100% of 2kB");
    }
}
