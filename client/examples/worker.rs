//! Takes the jobs of the topic `emails` until Ctrl-C. Start as many as you like.

use imprint_client::{Client, ClientOptions, WorkerOptions};
use std::{error::Error, pin::pin};

pub async fn work(client: Client, stop: impl Future) -> Result<(), Box<dyn Error + Send + Sync>> {
    let options = WorkerOptions::default();
    let mut worker = client.worker("mailers", &["emails"], options).await?;
    let mut stop = pin!(stop);
    loop {
        let job = tokio::select! {
            job = worker.next() => job?,
            _ = &mut stop => return Ok(worker.close().await?),
        };
        let acknowledged = match job.text().filter(|address| address.contains('@')) {
            // Another attempt would not help: it is dead-lettered or kept.
            None => job.reject().await,
            Some(address) if send_email(address).await.is_ok() => {
                worker.accept_and_take_next(job).await
            }
            // It comes again after the queue's backoff.
            Some(_) => job.release().await,
        };
        if let Err(error) = acknowledged {
            eprintln!("the job may be delivered again: {error}");
        }
    }
}

async fn send_email(address: &str) -> std::io::Result<()> {
    println!("sending to {address}");
    Ok(())
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error + Send + Sync>> {
    let client = Client::connect(&["localhost:7460"], ClientOptions::default())?;
    work(client, tokio::signal::ctrl_c()).await
}
