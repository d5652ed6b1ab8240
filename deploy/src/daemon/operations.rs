//! Connects the parts of `shoal-operations`, and starts their loops.

use std::sync::Arc;

use futures::FutureExt;
use shoal_api::{NodeControl, Operations};
use shoal_engine::Engine;
use shoal_executor::Servers;
use shoal_node::Node;
use shoal_operations::admission::Admission;
use shoal_operations::advisories::{Advisories, AdvisoryStore};
use shoal_operations::audit::AuditLog;
use shoal_operations::backups::Backups;
use shoal_operations::events;
use shoal_operations::exposure::Monitor;
use shoal_operations::policy::Checker;
use shoal_operations::tags::Answers;
use tokio_util::sync::CancellationToken;

/// The caller runs the writer of the audit log, which has to outlast the last request.
pub(super) fn start(
    engine: &Engine,
    node: &Node,
    store: Arc<AdvisoryStore>,
    servers: &Servers,
    shutdown: &CancellationToken,
) -> Operations {
    let worker = Arc::clone(&servers.backups);
    let proxy = Arc::clone(&servers.proxy);
    let examine_alone = super::doctor::alone::examiner(node, &proxy);
    let node: Arc<dyn NodeControl> = Arc::new(node.clone());
    let advisories = Arc::new(Advisories::new(store, engine.clone(), Arc::clone(&node)));
    let policy = Checker {
        engine: engine.clone(),
        node: Arc::clone(&node),
        advisories: Arc::clone(&advisories),
    };
    let admission = Arc::new(Admission {
        engine: engine.clone(),
        node: Arc::clone(&node),
        policy: policy.clone(),
        answers: Answers::default(),
    });
    let parts = Operations {
        backups: Arc::new(Backups {
            worker: Arc::clone(&worker),
            admission: Arc::clone(&admission),
        }),
        admission,
        audit_log: Arc::new(AuditLog::new(&engine.options().data_root.join("audit"))),
        exposure: Arc::new(Monitor::new(engine.clone(), Arc::clone(&advisories))),
        advisories,
        policy,
        requests: Arc::new(move || {
            let proxy = Arc::clone(&proxy);
            async move { proxy.counts().await }.boxed()
        }),
        examine_alone,
        usage: Arc::default(),
        membership_changed: Arc::default(),
    };

    for work in [
        worker.run().boxed(),
        Arc::clone(&parts.advisories).run().boxed(),
        Arc::clone(&parts.exposure).run(Arc::clone(&node)).boxed(),
        Arc::clone(&parts.usage)
            .run(engine.clone(), Arc::clone(&parts.requests))
            .boxed(),
        events::run(engine.clone(), node, Arc::clone(&parts.membership_changed)).boxed(),
    ] {
        tokio::spawn(shutdown.clone().run_until_cancelled_owned(work));
    }
    parts
}
