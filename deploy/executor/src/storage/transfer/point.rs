//! Both parts of a pass that copies an offered point.

use shoal_backup::{Offered, copy_failure};
use shoal_copier::{Control, Pass, Summary, Target};
use shoal_engine::volume::Description;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::volume::Mark;

use super::greeting::{self, Answer, FORMAT, Request};
use super::send::{check_format, copy};
use super::{Stream, Transfers};

impl Transfers {
    pub(super) async fn send_point(
        &self,
        mut stream: impl Stream,
        peer: NodeId,
        request: &Request,
    ) -> Result<(), Failure> {
        let offered = self.admit_reader(peer, request);
        let answer = match &offered {
            Ok(_) => Answer::Ready(Description::default()),
            Err(refusal) => Answer::Refused(refusal.clone()),
        };
        greeting::write(&mut stream, &answer).await?;
        let offered = offered?;

        let control = Control::default();
        control.limit(offered.bytes_per_second);
        let ended = offered.ended.clone();
        let pass = copy(
            stream,
            offered.folder.clone(),
            offered,
            Pass::Repeated,
            control.clone(),
        );
        self.run(pass, &control, ended.cancelled()).await
    }

    fn admit_reader(&self, peer: NodeId, request: &Request) -> Result<Offered, Failure> {
        check_format(request)?;
        let worker = self.worker.as_ref();
        let worker = worker.ok_or_else(|| Failure::unavailable("the source offers no points"))?;
        let offered = worker.offered(request.attempt, Some(peer), request.mark)?;
        self.check_id_map(request, "the volume")?;
        Ok(offered)
    }

    pub(crate) async fn receive_point(
        &self,
        mut stream: impl Stream,
        ticket: u64,
        mark: Mark,
        target: Target,
        control: &Control,
    ) -> Result<Summary, Failure> {
        let request = Request {
            format: FORMAT,
            mark,
            attempt: ticket,
            is_last_pass: true,
            is_point: true,
            id_map: self.id_map.clone(),
        };
        greeting::ask(&mut stream, &request).await?;

        let own = control.clone();
        let pass = async move {
            shoal_copier::receive(stream, target, &own)
                .await
                .map_err(copy_failure)
        };
        self.run(pass, control, std::future::pending()).await
    }
}
