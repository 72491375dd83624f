//! The handlers of `imprint.v1.TransactionService`. Their rights are in `node/core/src/calls.rs`.

use super::{Transactions, calls::Act, check_id};
use imprint_node_base::{
    access::{Resource, Right},
    failure::Failure,
    request::CallContext,
};
use imprint_node_state::{
    consumer_groups::pending::AnyCommit,
    transactions::{AbortOpen, Action, End, Init, ProducerEpoch},
};
use imprint_proto::{batch::MAX_PRODUCER_EPOCH, v1};

const DEFAULT_TIMEOUT_MS: u32 = 60_000;
const PAGE_SIZE: u32 = 1000;
const MAX_PARTITIONS: usize = 10_000;

fn transactional_producer(
    given: Option<v1::TransactionalIdentity>,
) -> Result<(String, ProducerEpoch), Failure> {
    let given = given.ok_or_else(|| Failure::invalid("producer", "is required"))?;
    match u16::try_from(given.epoch) {
        Ok(epoch @ 0..=MAX_PRODUCER_EPOCH) => Ok((
            given.transactional_id,
            ProducerEpoch {
                id: given.producer_id,
                epoch,
            },
        )),
        _ => Err(Failure::invalid(
            "producer.epoch",
            format!(
                "{} is out of range; allowed: 0 to {MAX_PRODUCER_EPOCH}",
                given.epoch
            ),
        )),
    }
}

/// Native clients tell an unfinished transaction by its start time.
fn clear_finished_start(described: &mut v1::TransactionDescription) {
    if matches!(
        described.state(),
        v1::TransactionState::Committed | v1::TransactionState::Aborted
    ) {
        described.opened_at_us = None;
    }
}

impl Transactions {
    async fn act_on_transaction(
        &self,
        act: Act,
        context: &CallContext,
    ) -> Result<Option<v1::TransactionalIdentity>, Failure> {
        let transactional_id = act.id.clone();
        let producer = self.act(act, context).await?;
        Ok(Some(v1::TransactionalIdentity {
            transactional_id,
            producer_id: producer.id,
            epoch: producer.epoch.into(),
        }))
    }

    pub(crate) async fn init_transactions(
        &self,
        request: v1::InitTransactionsRequest,
        context: &CallContext,
    ) -> Result<v1::InitTransactionsResponse, Failure> {
        let id = request.transactional_id;
        check_id(&id)?;
        let timeout_ms = match request.timeout_ms {
            0 => DEFAULT_TIMEOUT_MS,
            given => self.check_timeout(given.into())?,
        };
        self.create_topic(context).await?;
        let action = Action::Init(Init {
            timeout_ms,
            token: request.token,
            producer: None,
        });
        let act = Act::new(id, action);
        let producer = self.act_on_transaction(act, context).await?;
        Ok(v1::InitTransactionsResponse { producer })
    }

    pub(crate) async fn add_to_transaction(
        &self,
        request: v1::AddToTransactionRequest,
        context: &CallContext,
    ) -> Result<v1::AddToTransactionResponse, Failure> {
        let (id, producer) = transactional_producer(request.producer)?;
        let count = request.partitions.len();
        if !(1..=MAX_PARTITIONS).contains(&count) {
            return Err(Failure::invalid(
                "partitions",
                format!("{count} entries; allowed: 1 to {MAX_PARTITIONS}"),
            ));
        }
        let names = request.partitions.iter();
        let names: Vec<_> = names.map(|p| (p.topic.as_str(), p.partition)).collect();
        let found = self.find_participants(&names, context).await?;
        let found = found.into_iter().collect::<Result<Vec<_>, _>>()?;
        let action = Self::add_action(producer, &found, None);
        self.act(Act::new(id, action), context).await?;
        Ok(v1::AddToTransactionResponse {})
    }

    pub(crate) async fn commit_transaction_offsets(
        &self,
        request: v1::CommitTransactionOffsetsRequest,
        context: &CallContext,
    ) -> Result<v1::CommitTransactionOffsetsResponse, Failure> {
        let (id, producer) = transactional_producer(request.producer)?;
        let offsets = request
            .offsets
            .ok_or_else(|| Failure::invalid("offsets", "is required"))?;
        let commit = self.groups.whole_commit(offsets, context).await?;
        let place = self
            .groups
            .offsets_partition(&commit.group, context)
            .await?;
        let action = Self::add_action(producer, std::slice::from_ref(&place), None);
        self.act(Act::new(id, action), context).await?;
        self.stage_offsets(&place, producer, AnyCommit::Native(commit), context)
            .await?;
        Ok(v1::CommitTransactionOffsetsResponse {})
    }

    pub(crate) async fn end_transaction(
        &self,
        request: v1::EndTransactionRequest,
        context: &CallContext,
    ) -> Result<v1::EndTransactionResponse, Failure> {
        let (id, producer) = transactional_producer(request.producer)?;
        let action = Action::End(End {
            producer,
            commit: request.commit,
            kafka_connection: None,
        });
        let act = Act {
            id,
            action,
            wait_for_markers: request.wait_for_markers,
        };
        let producer = self.act_on_transaction(act, context).await?;
        Ok(v1::EndTransactionResponse { producer })
    }

    pub(crate) async fn abort_transaction(
        &self,
        request: v1::AbortTransactionRequest,
        context: &CallContext,
    ) -> Result<v1::AbortTransactionResponse, Failure> {
        let (id, number) = (request.transactional_id, request.number);
        let act = Act {
            id: id.clone(),
            action: Action::Abort(AbortOpen { number }),
            wait_for_markers: true,
        };
        self.act(act, context).await?;
        tracing::info!(transactional_id = ?id, number, "a transaction was aborted on request");
        Ok(v1::AbortTransactionResponse {})
    }

    pub(crate) async fn describe_transaction(
        &self,
        request: v1::DescribeTransactionRequest,
        context: &CallContext,
    ) -> Result<v1::DescribeTransactionResponse, Failure> {
        let mut described = self.describe(&request.transactional_id, context).await?;
        clear_finished_start(&mut described);
        Ok(v1::DescribeTransactionResponse {
            transaction: Some(described),
        })
    }

    pub(crate) async fn list_transactions(
        &self,
        request: v1::ListTransactionsRequest,
        context: &CallContext,
    ) -> Result<v1::ListTransactionsResponse, Failure> {
        let size = match request.page_size {
            0 => PAGE_SIZE,
            given => given.min(PAGE_SIZE),
        } as usize;
        // The token is an id, so it has to be one that the caller may see.
        let (mut after, mut transactions) = (request.page_token, Vec::new());
        while transactions.len() <= size {
            let mut page = self.list(&after, PAGE_SIZE, context).await?;
            let last = page
                .get(PAGE_SIZE as usize - 1)
                .map(|last| last.transactional_id.clone());
            page.retain(|one| {
                let id = Resource::TransactionalId(&one.transactional_id);
                self.node.access.may(context, Right::Describe, id)
            });
            transactions.append(&mut page);
            let Some(last) = last else { break };
            after = last;
        }
        let next_page_token = match transactions.len() > size {
            true => transactions[size - 1].transactional_id.clone(),
            false => String::new(),
        };
        transactions.truncate(size);
        transactions.iter_mut().for_each(clear_finished_start);
        Ok(v1::ListTransactionsResponse {
            transactions,
            next_page_token,
        })
    }
}
