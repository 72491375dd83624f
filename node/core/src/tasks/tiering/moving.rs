//! While this node leads the controller, has the objects verified at a new URL, and then changes the URL.
//!
//! A node that lags may still commit an upload to the old bucket. No replica drops its copy of that file, since an eviction needs a
//! new claim and looks for the objects. So the file is uploaded again.

use super::{CONTROLLER_TIMEOUT, VISIT_EVERY};
use crate::{CONTROLLER, Core, VerifyCopy};
use futures_util::{StreamExt, stream};
use imprint_node_base::{
    failure::{Failure, Reason},
    request::CallContext,
};
use imprint_node_state::{
    controller::custody::{ReportMove, StartMove},
    tiering::may_have_objects,
};
use std::time::Duration;
use tokio::time::{Instant, sleep};

const PARTITIONS_AT_A_TIME: usize = 8;
/// For the largest history file on a slow link.
const CALL_TIMEOUT: Duration = Duration::from_secs(1200);
const AGAIN_AFTER: Duration = Duration::from_secs(2);
/// A partition whose calls fail for this long counts as a mismatch.
const PATIENCE: Duration = Duration::from_secs(30);

pub(super) async fn run(core: &Core) {
    let mut states = core.parts.controller.clone();
    loop {
        let started = states.wait_for(|state| state.sections.custody.moving.is_some());
        let Ok(Some(moving)) = started
            .await
            .map(|state| state.sections.custody.moving.clone())
        else {
            return;
        };
        let is_own = || {
            core.controller().sections.custody.moving.as_ref() == Some(&moving)
                && core.node.led_replica(CONTROLLER).is_some()
        };
        let replaced = async {
            while is_own() {
                sleep(VISIT_EVERY).await;
            }
        };
        tokio::select! {
            biased;
            () = replaced => {}
            () = carry_out(core, &moving) => {}
        }
        sleep(VISIT_EVERY).await;
    }
}

/// Runs until it is dropped.
async fn carry_out(core: &Core, moving: &StartMove) {
    let state = core.controller();
    let partitions = state.indexed_partitions();
    let partitions = partitions.filter(|(topic, ..)| may_have_objects(&topic.settings));
    let mut left = Vec::from_iter(partitions.map(|(topic, partition, _)| VerifyCopy {
        move_id: moving.id,
        topic: topic.name.clone(),
        partition,
        from_offset: 0,
    }));
    loop {
        let checks = Vec::from_iter(left.drain(..).map(|copy| verify(core, copy)));
        let mut checks = stream::iter(checks).buffer_unordered(PARTITIONS_AT_A_TIME);
        let mut problem = None;
        while let Some(checked) = checks.next().await {
            if let Err((copy, why)) = checked {
                problem.get_or_insert(format!("{}/{}: {why}", copy.topic, copy.partition));
                left.push(copy);
                if !moving.waits {
                    break;
                }
            }
        }
        let gives_up = !moving.waits;
        if gives_up || problem.as_ref() != Some(&core.controller().sections.custody.move_problem) {
            let report = ReportMove {
                id: moving.id,
                problem,
                gives_up,
            };
            let context = || CallContext::node(CONTROLLER_TIMEOUT);
            while core
                .control
                .mutate(report.clone(), &context())
                .await
                .is_err()
            {
                sleep(VISIT_EVERY).await;
            }
        }
        if gives_up {
            return std::future::pending().await;
        }
        sleep(AGAIN_AFTER).await;
    }
}

/// The error has the request that begins at the first mismatch.
async fn verify(core: &Core, mut copy: VerifyCopy) -> Result<(), (VerifyCopy, String)> {
    let mut failing_since = None;
    loop {
        let context = CallContext {
            patience: Some(Instant::now() + CONTROLLER_TIMEOUT),
            ..CallContext::node(CALL_TIMEOUT)
        };
        match Box::pin(core.admin.verify_copy(&copy, &context)).await {
            Ok(mut page) => {
                copy.from_offset = page.next_offset.unwrap_or(copy.from_offset);
                match (page.problems.pop(), page.next_offset) {
                    (Some(problem), _) => return Err((copy, problem)),
                    (None, None) => return Ok(()),
                    (None, Some(_)) => failing_since = None,
                }
            }
            Err(Failure {
                reason: Reason::TopicNotFound | Reason::PartitionNotFound,
                ..
            }) => return Ok(()),
            Err(failure)
                if failing_since.get_or_insert_with(Instant::now).elapsed() >= PATIENCE =>
            {
                return Err((copy, failure.message));
            }
            Err(_) => sleep(VISIT_EVERY).await,
        }
    }
}
