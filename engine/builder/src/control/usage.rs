//! `DiskUsage` and `Prune`: what the cache has.

use std::sync::Arc;
use std::time::Duration;

use shoal_buildkit::control::{DiskUsageRequest, PruneRequest, UsageRecord};

use crate::cache::collect;
use crate::cache::filter::Filter;
use crate::cache::prune::{Limits, PruneRequest as CachePruneRequest};
use crate::{BuildError, Services};

pub(super) async fn list(
    services: &Arc<Services>,
    request: &DiskUsageRequest,
) -> Result<Vec<UsageRecord>, BuildError> {
    let filters = filters(&request.filter)?;
    let least_age = duration(request.age_limit)?;
    let now = services.options.clock.now();
    let mut entries = collect::usage(services).await?;
    entries.retain(|entry| {
        let fits = filters.is_empty() || filters.iter().any(|filter| filter.fits(entry));
        fits && now.since(entry.last_used) >= least_age
    });
    Ok(entries.into_iter().map(UsageRecord::from).collect())
}

pub(super) async fn prune(
    services: &Arc<Services>,
    request: PruneRequest,
) -> Result<Vec<UsageRecord>, BuildError> {
    let request = CachePruneRequest {
        filters: filters(&request.filter)?,
        kinds: Vec::new(),
        all: request.all,
        unused_for: duration(request.keep_duration)?,
        limits: Limits {
            reserved_bytes: bytes(request.reserved_space)?,
            max_bytes: bytes(request.max_used_space)?,
            min_free_bytes: bytes(request.min_free_space)?,
        },
    };
    let deleted = collect::prune(services, request).await?;
    Ok(deleted.into_iter().map(UsageRecord::from).collect())
}

/// Parses filters, of which an entry must fit one. Clients without a filter send an empty one.
fn filters(filters: &[String]) -> Result<Vec<Filter>, BuildError> {
    let filters = filters.iter().filter(|filter| !filter.is_empty());
    filters.map(|filter| Filter::parse(filter)).collect()
}

fn duration(nanos: i64) -> Result<Duration, BuildError> {
    let nanos = u64::try_from(nanos);
    let nanos = nanos.map_err(|_| BuildError::invalid("the age of cache entries is negative"))?;
    Ok(Duration::from_nanos(nanos))
}

fn bytes(size: i64) -> Result<u64, BuildError> {
    u64::try_from(size).map_err(|_| BuildError::invalid(format!("invalid size {size}")))
}
