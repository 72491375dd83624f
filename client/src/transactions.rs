//! The calls of the transaction service. [`TransactionalProducer`](crate::TransactionalProducer) is built on them.

use crate::client::Client;
use crate::error::ClientError;
use imprint_proto::{paging::all_pages, v1};
use std::time::Duration;

/// Low-level transaction calls, for operators and for programs that build their own batches.
#[derive(Debug, Clone)]
pub struct Transactions {
    client: Client,
}

impl Client {
    /// Returns a handle for low-level transaction calls. To write transactions, use [`Client::transactional_producer`].
    pub fn transactions(&self) -> Transactions {
        Transactions {
            client: self.clone(),
        }
    }
}

impl Transactions {
    /// Lists all transactional ids, without their partitions.
    ///
    /// # Errors
    /// The [common errors](ClientError#common-errors).
    pub async fn list(&self) -> Result<Vec<v1::TransactionDescription>, ClientError> {
        all_pages(|page_token| async move {
            let request = v1::ListTransactionsRequest {
                page_size: 0,
                page_token,
            };
            let reply = self.client.ask(request).await?;
            Ok((reply.transactions, reply.next_page_token))
        })
        .await
    }

    /// Describes a transactional id's latest transaction.
    ///
    /// # Errors
    /// `TRANSACTIONAL_ID_NOT_FOUND`, or one of the [common errors](ClientError#common-errors).
    pub async fn describe(&self, id: &str) -> Result<v1::TransactionDescription, ClientError> {
        let request = v1::DescribeTransactionRequest {
            transactional_id: id.to_owned(),
        };
        let reply = self.client.ask(request).await?;
        Ok(reply.transaction.unwrap_or_default())
    }

    /// Aborts an open transaction without its producer. `number` is from [`Transactions::describe`].
    ///
    /// # Errors
    /// `TRANSACTIONAL_ID_NOT_FOUND`, `INVALID_TRANSACTION_STATE`, or one of the [common errors](ClientError#common-errors). If
    /// the outcome is unknown, the transaction may have been aborted; repeating the call is safe.
    pub async fn abort(&self, id: &str, number: u64) -> Result<(), ClientError> {
        let request = v1::AbortTransactionRequest {
            transactional_id: id.to_owned(),
            number,
        };
        self.client.ask(request).await.map(drop)
    }

    /// Takes over a transactional id: fences its previous producer and aborts that producer's open transaction.
    ///
    /// # Errors
    /// `TRANSACTION_LIMIT`, `INVALID_ARGUMENT` for a bad id or timeout, or another of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the previous producer may have been fenced.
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
        let reply = self.client.ask(request).await?;
        Ok(reply.producer.unwrap_or_default())
    }

    /// Adds a partition to the producer's transaction, and opens one if none is open.
    ///
    /// # Errors
    /// `TOPIC_NOT_FOUND`, `TRANSACTIONS_DISABLED`, `TRANSACTION_LIMIT`, `TRANSACTION_ABORTED`, `PRODUCER_FENCED`, or one of
    /// the [common errors](ClientError#common-errors). If the outcome is unknown, the partition may have been added; repeating
    /// the call is safe.
    pub async fn add(
        &self,
        producer: &v1::TransactionalIdentity,
        topic: &str,
        partition: u32,
    ) -> Result<(), ClientError> {
        self.add_all(producer, topic, &[partition]).await
    }

    /// As [`Transactions::add`], for several partitions of a topic.
    pub(crate) async fn add_all(
        &self,
        producer: &v1::TransactionalIdentity,
        topic: &str,
        partitions: &[u32],
    ) -> Result<(), ClientError> {
        let named = partitions.iter().map(|&partition| v1::PartitionRef {
            topic: topic.to_owned(),
            partition,
        });
        let request = v1::AddToTransactionRequest {
            producer: Some(producer.clone()),
            partitions: named.collect(),
        };
        self.client.ask(request).await.map(drop)
    }

    /// Adds a consumer group's offsets to the producer's transaction, and opens one if none is open.
    ///
    /// # Errors
    /// `STALE_GENERATION`, `NOT_OWNER` or `UNKNOWN_MEMBER` after a rebalance, `TRANSACTION_ABORTED`, `PRODUCER_FENCED`, or one
    /// of the [common errors](ClientError#common-errors). If the outcome is unknown, the offsets may have been added. They
    /// take effect only if the transaction commits.
    pub async fn commit_offsets(
        &self,
        producer: &v1::TransactionalIdentity,
        offsets: v1::CommitOffsetsRequest,
    ) -> Result<(), ClientError> {
        let request = v1::CommitTransactionOffsetsRequest {
            producer: Some(producer.clone()),
            offsets: Some(offsets),
        };
        self.client.ask(request).await.map(drop)
    }

    /// Commits or aborts, and returns the identity for the next transaction.
    ///
    /// # Errors
    /// `TRANSACTION_ABORTED`, `PRODUCER_FENCED`, `INVALID_TRANSACTION_STATE`, or one of the [common
    /// errors](ClientError#common-errors). If the outcome is unknown, the transaction may have ended as requested: repeat the
    /// same request to find out.
    pub async fn end(
        &self,
        request: v1::EndTransactionRequest,
    ) -> Result<v1::TransactionalIdentity, ClientError> {
        let reply = self.client.ask(request).await?;
        Ok(reply.producer.unwrap_or_default())
    }
}
