//! The calls of the transaction service. [`TransactionalProducer`](crate::TransactionalProducer) is built on them.

use crate::client::Client;
use crate::error::ClientError;
use crate::retry::Repeat;
use crate::routes::Want;
use imprint_proto::v1;
use imprint_proto::v1::transaction_service_client::TransactionServiceClient;
use std::time::Duration;

/// The calls about transactions of a [`Client`]: for operators, and for programs that build their own batches.
#[derive(Debug, Clone)]
pub struct Transactions {
    client: Client,
}

impl Client {
    /// The calls about transactions. To write in one, see [`Client::transactional_producer`].
    pub fn transactions(&self) -> Transactions {
        Transactions {
            client: self.clone(),
        }
    }
}

/// Any node answers, and every call may be repeated.
macro_rules! call {
    ($client:expr, $method:ident, $request:expr) => {
        $client.ask(
            Want::Any,
            Repeat::Harmless,
            Duration::ZERO,
            $request,
            |channel, request| async move {
                TransactionServiceClient::new(channel)
                    .$method(request)
                    .await
            },
        )
    };
}

impl Transactions {
    /// All transactional ids, without their partitions.
    pub async fn list(&self) -> Result<Vec<v1::TransactionDescription>, ClientError> {
        let (mut all, mut page_token) = (Vec::new(), String::new());
        loop {
            let request = v1::ListTransactionsRequest {
                page_size: 0,
                page_token,
            };
            let reply = call!(self.client, list, request).await?;
            all.extend(reply.transactions);
            page_token = reply.next_page_token;
            if page_token.is_empty() {
                return Ok(all);
            }
        }
    }

    /// A transactional id's latest transaction.
    pub async fn describe(&self, id: &str) -> Result<v1::TransactionDescription, ClientError> {
        let request = v1::DescribeTransactionRequest {
            transactional_id: id.to_owned(),
        };
        let reply = call!(self.client, describe, request).await?;
        Ok(reply.transaction.unwrap_or_default())
    }

    /// Aborts an open transaction without its producer. `number` is from [`Transactions::describe`].
    pub async fn abort(&self, id: &str, number: u64) -> Result<(), ClientError> {
        let request = v1::AbortTransactionRequest {
            transactional_id: id.to_owned(),
            number,
        };
        call!(self.client, abort, request).await.map(drop)
    }

    /// Takes over a transactional id: fences its previous producer and aborts what that has open.
    pub async fn init(
        &self,
        id: &str,
        timeout: Duration,
    ) -> Result<v1::TransactionalIdentity, ClientError> {
        let request = v1::InitTransactionsRequest {
            transactional_id: id.to_owned(),
            timeout_ms: u32::try_from(timeout.as_millis())
                .unwrap_or(u32::MAX)
                .max(1),
            token: self.client.options().ambient.random_u64(),
        };
        let reply = call!(self.client, init, request).await?;
        Ok(reply.producer.unwrap_or_default())
    }

    /// Adds a partition to the producer's transaction, and opens one if none is open.
    pub async fn add(
        &self,
        producer: &v1::TransactionalIdentity,
        topic: &str,
        partition: u32,
    ) -> Result<(), ClientError> {
        let request = v1::AddToTransactionRequest {
            producer: Some(producer.clone()),
            partitions: vec![v1::PartitionRef {
                topic: topic.to_owned(),
                partition,
            }],
        };
        call!(self.client, add, request).await.map(drop)
    }

    /// Adds a consumer group's offsets to the producer's transaction, and opens one if none is open.
    pub async fn commit_offsets(
        &self,
        producer: &v1::TransactionalIdentity,
        offsets: v1::CommitOffsetsRequest,
    ) -> Result<(), ClientError> {
        let request = v1::CommitTransactionOffsetsRequest {
            producer: Some(producer.clone()),
            offsets: Some(offsets),
        };
        call!(self.client, commit_offsets, request).await.map(drop)
    }

    /// Commits or aborts, and returns the identity for the next transaction.
    pub async fn end(
        &self,
        request: v1::EndTransactionRequest,
    ) -> Result<v1::TransactionalIdentity, ClientError> {
        let reply = call!(self.client, end, request).await?;
        Ok(reply.producer.unwrap_or_default())
    }
}
