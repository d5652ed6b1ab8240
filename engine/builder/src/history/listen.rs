//! `ListenBuildHistory`: the running builds, the past ones, and what changes.

use futures::stream::BoxStream;
use futures::{StreamExt, stream};
use shoal_buildkit::control::{
    BuildHistoryEvent, BuildHistoryEventType, BuildHistoryRecord, BuildHistoryRequest,
};
use tokio_stream::wrappers::BroadcastStream;
use tonic::Status;

use super::filter::Filters;
use super::{History, record};
use crate::BuildError;

impl History {
    /// Returns the events that a client asks for, the newest build first, and then those to come unless the client
    /// wants only the present ones.
    ///
    /// # Errors
    /// Fails if a filter or the limit is invalid.
    pub(crate) fn listen(
        &self,
        request: &BuildHistoryRequest,
    ) -> Result<BoxStream<'static, Result<BuildHistoryEvent, Status>>, BuildError> {
        let filters = Filters::parse(&request.filter, self.clock.now())?;
        let limit = match usize::try_from(request.limit) {
            Ok(0) => usize::MAX,
            Ok(limit) => limit,
            Err(_) => {
                let text = format!("invalid limit {}", request.limit);
                return Err(BuildError::invalid(text));
            }
        };
        // Subscribe first, so that no event is lost. The client may get one twice.
        let later = BroadcastStream::new(self.events.subscribe());
        let wanted = request.r#ref.clone();
        let is_wanted = move |id: &str| wanted.is_empty() || wanted == id;

        let mut events = self.present(request.active_only);
        events.retain(|(_, record)| is_wanted(&record.r#ref) && filters.fit(record));
        events.sort_by_key(|(_, record)| std::cmp::Reverse(record::seconds(record.created_at)));
        events.truncate(limit);
        let present = stream::iter(events).map(|(kind, record)| {
            Ok(BuildHistoryEvent {
                r#type: kind as i32,
                record: Some(record),
            })
        });
        if request.early_exit {
            return Ok(present.boxed());
        }
        let later = later.filter_map(move |event| {
            let event = match event {
                Ok(event) => {
                    let record = event.record.as_ref();
                    let fits = record.is_some_and(|record| {
                        let is_deleted = event.r#type == BuildHistoryEventType::Deleted as i32;
                        is_wanted(&record.r#ref) && (is_deleted || filters.fit(record))
                    });
                    fits.then_some(Ok(event))
                }
                Err(error) => Some(Err(Status::data_loss(format!(
                    "the client reads too slowly: {error}"
                )))),
            };
            std::future::ready(event)
        });
        Ok(present.chain(later).boxed())
    }

    fn present(&self, only_running: bool) -> Vec<(BuildHistoryEventType, BuildHistoryRecord)> {
        let running = self.running.all().into_iter();
        let running = running.filter(|build| !build.request.is_internal);
        let mut events: Vec<_> = running
            .map(|build| (BuildHistoryEventType::Started, record::begun(&build)))
            .collect();
        if !only_running {
            let records = self.records();
            let past = records
                .values()
                .map(|record| BuildHistoryRecord::clone(record));
            events.extend(past.map(|record| (BuildHistoryEventType::Complete, record)));
        }
        events
    }
}
