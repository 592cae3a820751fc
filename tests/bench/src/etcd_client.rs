//! A child process that generates load on etcd, like etcd's `benchmark put` and `benchmark range
//! --consistency=l`.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::{Context, Result, bail};
use kontiki_json::{Value, json};
use serde::{Deserialize, Serialize};
use tonic::transport::{Channel, Endpoint};

use super::child::{ChildRequest, LoadOperation, ServeRequests};
use super::load::{VALUE_BYTES, WRITTEN_KEY_COUNT, Workers, incompressible_value};
use proto::kv_client::KvClient;
use proto::maintenance_client::MaintenanceClient;

#[allow(
    missing_docs,
    unreachable_pub,
    unused_qualifications,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
mod proto {
    tonic::include_proto!("etcdserverpb");
}

/// The name with which the parent starts this kind of child process.
pub const KIND: &str = "etcd-client";

/// The requests that only this kind of child supports.
#[derive(Debug, Serialize, Deserialize)]
pub enum EtcdClientRequest {
    /// Connect to these members, each `HOST:PORT`, with this many connections in all.
    Connect {
        /// The members.
        endpoints: Vec<String>,
        /// How many connections.
        connections: usize,
    },
    /// Return the status of these members.
    Status {
        /// The members.
        endpoints: Vec<String>,
    },
    /// Write the key that readers read.
    Prepare,
}

/// The status of a member.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct MemberState {
    /// Its version.
    pub version: String,
    /// Whether the member leads.
    pub leader: bool,
}

/// The request handler of the child process.
#[derive(Debug, Default)]
pub struct EtcdClient {
    channels: Vec<Channel>,
    workers: Option<Workers>,
}

impl ServeRequests for EtcdClient {
    type Request = EtcdClientRequest;

    async fn serve(&mut self, request: ChildRequest<EtcdClientRequest>) -> Result<Value> {
        match request {
            ChildRequest::Specific(EtcdClientRequest::Connect {
                endpoints,
                connections,
            }) => {
                let mut channels = Vec::with_capacity(connections);
                for n in 0..connections {
                    channels.push(connect(&endpoints[n % endpoints.len()]).await?);
                }
                self.channels = channels;
                Ok(Value::Null)
            }
            ChildRequest::Specific(EtcdClientRequest::Status { endpoints }) => {
                let mut states = Vec::new();
                for endpoint in &endpoints {
                    states.push(state(endpoint).await?);
                }
                Ok(json!(states))
            }
            ChildRequest::Specific(EtcdClientRequest::Prepare) => {
                let channel = self.channels.first().context("not connected")?;
                put(channel.clone(), 0, incompressible_value(0, VALUE_BYTES)).await?;
                Ok(Value::Null)
            }
            ChildRequest::Load(load) => {
                let channels = &self.channels;
                Workers::handle_load_request(&mut self.workers, load, |work, count| {
                    start_workers(channels, work, count)
                })
                .await
            }
        }
    }
}

async fn connect(endpoint: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{endpoint}"))?.tcp_nodelay(true);
    Ok(endpoint.connect().await?)
}

async fn state(endpoint: &str) -> Result<MemberState> {
    let mut client = MaintenanceClient::new(connect(endpoint).await?);
    let status = client.status(proto::StatusRequest {}).await?.into_inner();
    let member_id = status.header.context("the status has no header")?.member_id;
    if status.leader == 0 {
        bail!("{endpoint} knows no leader");
    }
    Ok(MemberState {
        version: status.version,
        leader: status.leader == member_id,
    })
}

fn start_workers(channels: &[Channel], work: LoadOperation, count: usize) -> Result<Workers> {
    if channels.is_empty() {
        bail!("not connected");
    }
    let next = Arc::new(AtomicU64::new(0));
    Ok(Workers::start(count, |worker| {
        let channel = channels[worker % channels.len()].clone();
        let (next, value) = (
            Arc::clone(&next),
            incompressible_value(worker as u64, VALUE_BYTES),
        );
        move || {
            let (channel, value) = (channel.clone(), value.clone());
            let n = next.fetch_add(1, Ordering::Relaxed) % WRITTEN_KEY_COUNT;
            async move {
                match work {
                    LoadOperation::Put => put(channel, n, value).await,
                    LoadOperation::Get => get(channel, 0).await,
                }
            }
        }
    }))
}

fn key(n: u64) -> bytes::Bytes {
    n.to_be_bytes().to_vec().into()
}

async fn put(channel: Channel, n: u64, value: bytes::Bytes) -> Result<()> {
    let request = proto::PutRequest { key: key(n), value };
    KvClient::new(channel).put(request).await?;
    Ok(())
}

async fn get(channel: Channel, n: u64) -> Result<()> {
    let request = proto::RangeRequest {
        key: key(n),
        serializable: false,
    };
    let answer = KvClient::new(channel).range(request).await?.into_inner();
    let found = answer.kvs.first().context("the key does not exist")?;
    if found.key != key(n) || found.value.len() != VALUE_BYTES {
        bail!("another key-value was read");
    }
    Ok(())
}
