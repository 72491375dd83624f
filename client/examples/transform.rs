//! Copies `orders` to `invoices` in upper case, exactly once. After an error or a crash, start it again.

use imprint_client::{Client, ClientOptions, GroupOptions, NewMessage, TransactionOptions};
use std::error::Error;

pub async fn transform(client: Client) -> Result<(), Box<dyn Error + Send + Sync>> {
    // Fences the previous instance and aborts its open transaction.
    let mut producer = client
        .transactional_producer("billing-1", TransactionOptions::default())
        .await?;
    let options = GroupOptions {
        commit_every: None,
        static_name: Some("billing-1".into()),
        ..GroupOptions::default()
    };
    let mut consumer = client
        .group_consumer("billing", &["orders"], options)
        .await?;
    loop {
        let orders = consumer.next_batch(100).await?;
        for order in &orders {
            let payload = &order.payload.to_ascii_uppercase();
            producer
                .send(
                    "invoices",
                    NewMessage {
                        key: order.key(),
                        payload,
                        ..NewMessage::default()
                    },
                )
                .await?;
        }
        producer.send_offsets(&consumer, &orders).await?;
        producer.commit().await?;
    }
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    transform(Client::connect(
        &["localhost:7460"],
        ClientOptions::default(),
    )?)
    .await
}
