//! Tells the user at once when no server accepts a connection. The command keeps retrying: the cluster may be starting.

use super::output::say;
use futures_util::future::BoxFuture;
use imprint_client::{BoxStream, Client, ClientOptions, ConnectError, Dial, Security, TcpDial};
use parking_lot::Mutex;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// A client that reports, once, that it is waiting for its first connection.
pub fn connect(
    servers: &[String],
    options: ClientOptions,
    security: Security,
) -> Result<Client, ConnectError> {
    let dial = Arc::new(ReportingDial {
        tcp: TcpDial {
            timeout: options.connect_timeout,
        },
        untried: Arc::default(),
    });
    let client = Client::connect_secure_with(servers, options, security, dial.clone())?;
    dial.untried
        .lock()
        .extend(client.servers().map(str::to_owned));
    Ok(client)
}

#[derive(Debug)]
struct ReportingDial {
    tcp: TcpDial,
    /// Servers that have not failed yet; emptied by the first success.
    untried: Arc<Mutex<BTreeSet<String>>>,
}

impl Dial for ReportingDial {
    fn dial(&self, address: &str) -> BoxFuture<'static, io::Result<BoxStream>> {
        let dialing = self.tcp.dial(address);
        let (untried, address) = (Arc::clone(&self.untried), address.to_owned());
        Box::pin(async move {
            let result = dialing.await;
            let mut untried = untried.lock();
            match &result {
                Ok(_) => untried.clear(),
                Err(error) if untried.remove(&address) && untried.is_empty() => {
                    say(&format!(
                        "waiting for a server: {address}: {error}; retrying until --timeout"
                    ));
                }
                Err(_) => {}
            }
            result
        })
    }
}
