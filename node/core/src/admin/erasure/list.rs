//! Shows erasures. The controller's leader answers, since it knows what each waits for.

use super::copies;
use crate::{
    CONTROLLER,
    admin::Admin,
    forwarded,
    routing::leader::{Effect, confirm_leader},
};
use imprint_node_base::{failure::Failure, request::CallContext, version::KEY_ERASURE};
use imprint_node_state::{
    backend::Replica,
    controller::{
        ControllerState,
        erasures::{ErasurePhase, ErasureRecord},
        protection::is_protected,
    },
};
use imprint_proto::v1::{self, Figure, Missing};
use std::sync::Arc;

const MAX_LISTED: usize = 1_000;

impl Admin {
    pub async fn list_erasures(
        &self,
        request: v1::ListErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ListErasuresResponse, Failure> {
        self.node.check_formed()?;
        Box::pin(self.control.need_feature(KEY_ERASURE, context)).await?;
        let nodes = self.node.cluster.controller_nodes();
        let local = |replica| self.erasures_here(replica, &request, context);
        let leader = self
            .router
            .leader_among(CONTROLLER, nodes.into(), Effect::Reads, context);
        leader.call(forwarded::list_erasures(&request), local).await
    }

    async fn erasures_here(
        &self,
        controller: Arc<dyn Replica>,
        request: &v1::ListErasuresRequest,
        context: &CallContext,
    ) -> Result<v1::ListErasuresResponse, Failure> {
        confirm_leader(controller.as_ref(), context.deadline).await?;
        let (state, name) = (self.node.controller(), request.topic.as_str());
        let (known, is_wanted) = (
            &state.sections.erasures,
            |(_, it): &(u64, ErasureRecord)| it.topic == name,
        );
        let wanted = match request.id {
            0 => Vec::from_iter(known.all_after(0).filter(is_wanted)),
            id => Vec::from_iter(known.get(id).map(|it| (id, it)).filter(is_wanted)),
        };
        if wanted.is_empty() && request.id == 0 && !state.topics.contains_key(name) {
            return Err(Failure::topic_not_found(name));
        }
        let unreached = self.unreached_copies(&state, name, context);
        let last = wanted[wanted.len().saturating_sub(MAX_LISTED)..].iter();
        let erasures = last
            .map(|(id, erasure)| self.describe_erasure(&state, *id, erasure, unreached.clone()));
        Ok(v1::ListErasuresResponse {
            erasures: erasures.collect(),
        })
    }

    pub(super) fn describe_erasure(
        &self,
        state: &ControllerState,
        id: u64,
        erasure: &ErasureRecord,
        mut unreached: Vec<v1::UnreachedCopy>,
    ) -> v1::Erasure {
        let (phase, detail) = match state.erasure_phase(erasure) {
            ErasurePhase::Running if state.sections.erasures.ended.contains_key(&id) => {
                let (phase, why) = of_source(state, id, erasure);
                (phase, why.to_owned())
            }
            ErasurePhase::Running => (
                v1::ErasureState::Running,
                self.node.duties.erasures.detail(erasure.topic_id, id),
            ),
            ErasurePhase::Done => (v1::ErasureState::Done, String::new()),
            ErasurePhase::Stopped(why) => (v1::ErasureState::Stopped, why.to_owned()),
        };
        unreached.extend(copies::in_quarantine(erasure));
        let origin = erasure.key.as_ref().and_then(|key| key.origin.as_ref());
        v1::Erasure {
            id,
            topic: erasure.topic.clone(),
            topic_id: erasure.topic_id,
            state: phase.into(),
            detail,
            begun_us: erasure.begun_us,
            done_us: erasure.done_us,
            tombstones: erasure.tombstones,
            unreached,
            found: Some(match erasure.found {
                (count, true) => Figure::exact(count),
                (count, false) => Figure::partial(count, Missing::Cut),
            }),
            dead_letters: erasure.letters.clone().into_iter().collect(),
            origin: origin.map(|(topic, _)| topic.clone()).unwrap_or_default(),
            repeats: erasure.repeats.len() as u32,
        }
    }
}

/// The state of an erasure that a mirror has recorded, and not finished.
fn of_source(
    state: &ControllerState,
    id: u64,
    erasure: &ErasureRecord,
) -> (v1::ErasureState, &'static str) {
    let (topic, mut running) = (
        &state.topics[&erasure.topic],
        state.erasures_in(erasure.topic_id),
    );
    let why = if running.any(|(_, it)| it.repeats.contains(&id)) {
        "it is of the mirror's source, and is being repeated"
    } else if state.sections.mirrors.of(topic).is_none() {
        return (
            v1::ErasureState::Stopped,
            "its link was deleted before it could be repeated; erase the key again",
        );
    } else if is_protected(&topic.settings) {
        "it is of the mirror's source, and waits while the topic has protected=true"
    } else {
        "it is of the mirror's source, and is repeated once the mirror has its offsets"
    };
    (v1::ErasureState::Running, why)
}
