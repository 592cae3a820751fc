//! [`Events`]: sends events to containerd, in their order, also after it has restarted.

use std::io;
use std::time::{Duration, SystemTime};

use containerd_shim_protos::api::ForwardRequest;
use containerd_shim_protos::protobuf::well_known_types::any::Any;
use containerd_shim_protos::protobuf::{Message, MessageField};
use containerd_shim_protos::shim::event::Envelope;
use containerd_shim_protos::shim_async::{Client, EventsClient};
use containerd_shim_protos::ttrpc::{self, context};
use tokio::sync::{mpsc, oneshot};
use tokio::time::{sleep, timeout};

use crate::error::Error;
use crate::sockets;

const CALL_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_secs(1);
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

enum Item {
    Event(Box<ForwardRequest>),
    /// Is dropped when all earlier events are sent.
    Flush {
        _done: oneshot::Sender<()>,
    },
}

#[derive(Clone)]
pub(crate) struct Events {
    namespace: String,
    socket: String,
    queue: mpsc::UnboundedSender<Item>,
}

/// A message of a protobuf package, as containerd names its type.
pub(crate) fn pack<M: Message>(package: &str, message: &M) -> MessageField<Any> {
    MessageField::some(Any {
        type_url: format!("{package}.{}", M::NAME),
        value: message.write_to_bytes().expect("no field is required"),
        ..Default::default()
    })
}

async fn forward(
    client: &mut Option<EventsClient>,
    address: &str,
    request: &ForwardRequest,
) -> ttrpc::Result<()> {
    let connected = match client.take() {
        Some(client) => client,
        None => EventsClient::new(Client::connect(address).await?),
    };
    let context = context::with_duration(CALL_TIMEOUT);
    connected.forward(context, request).await?;
    *client = Some(connected);
    Ok(())
}

async fn forward_all(address: String, mut queue: mpsc::UnboundedReceiver<Item>) {
    let mut client = None;
    while let Some(item) = queue.recv().await {
        while let Item::Event(request) = &item {
            match forward(&mut client, &address, request).await {
                Ok(()) => break,
                Err(refusal @ ttrpc::Error::RpcStatus(_)) => {
                    let (action, cause) = ("send an event".into(), io::Error::other(refusal));
                    Error::Io { action, cause }.log();
                    break;
                }
                Err(_) => sleep(RETRY_DELAY).await,
            }
        }
        // An idle connection would cost memory on both sides.
        if queue.is_empty() {
            client = None;
        }
    }
}

impl Events {
    pub(crate) fn start(namespace: &str) -> Events {
        let socket = std::env::var("TTRPC_ADDRESS").unwrap_or_default();
        let (queue, receiver) = mpsc::unbounded_channel();
        tokio::spawn(forward_all(format!("unix://{socket}"), receiver));
        Events {
            namespace: namespace.to_owned(),
            socket,
            queue,
        }
    }

    pub(crate) fn is_containerd_up(&self) -> bool {
        sockets::is_served(self.socket.as_ref())
    }

    pub(crate) fn send(&self, topic: &str, event: &impl Message) {
        let envelope = Envelope {
            timestamp: MessageField::some(SystemTime::now().into()),
            namespace: self.namespace.clone(),
            topic: topic.to_owned(),
            event: pack("containerd.events", event),
            ..Default::default()
        };
        // The receiver lives as long as the process.
        let _ = self.queue.send(Item::Event(Box::new(ForwardRequest {
            envelope: MessageField::some(envelope),
            ..Default::default()
        })));
    }

    /// Waits for a limited time until containerd has the events so far.
    pub(crate) async fn flush(&self) {
        let (_done, flushed) = oneshot::channel();
        let _ = self.queue.send(Item::Flush { _done });
        let _ = timeout(FLUSH_TIMEOUT, flushed).await;
    }
}
