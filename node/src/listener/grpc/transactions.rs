//! `imprint.v1.TransactionService`.

use super::services::{answer, open};
use crate::core::Core;
use imprint_proto::v1::{self, transaction_service_server::TransactionService};
use std::{sync::Arc, time::Duration};
use tonic::{Request, Response, Status};

pub(super) struct Transactions(pub Arc<Core>);

macro_rules! service {
    ($($rpc:ident($request:ident) -> $response:ident = $method:ident;)*) => {
        #[tonic::async_trait]
        impl TransactionService for Transactions {$(
            async fn $rpc(&self, request: Request<v1::$request>) -> Result<Response<v1::$response>, Status> {
                let (context, request) = open(&self.0, request, Duration::ZERO);
                let result = self.0.$method(request, &context).await;
                answer(&self.0, &context, result)
            }
        )*}
    };
}

service! {
    init(InitTransactionsRequest) -> InitTransactionsResponse = init_transactions;
    add(AddToTransactionRequest) -> AddToTransactionResponse = add_to_transaction;
    commit_offsets(CommitTransactionOffsetsRequest) -> CommitTransactionOffsetsResponse = commit_transaction_offsets;
    end(EndTransactionRequest) -> EndTransactionResponse = end_transaction;
    list(ListTransactionsRequest) -> ListTransactionsResponse = list_transactions;
    describe(DescribeTransactionRequest) -> DescribeTransactionResponse = describe_transaction;
    abort(AbortTransactionRequest) -> AbortTransactionResponse = abort_transaction;
}
