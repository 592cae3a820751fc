//! Synchronises the machine's clock with SNTP (RFC 4330): certificates are not valid on a machine
//! whose clock is far off.

use std::net::{Ipv6Addr, UdpSocket};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_base::{Backoff, Tasks};
use rsntp::{AsyncSntpClient, Config};
use rustix::time::{ClockId, Timespec, clock_settime};
use tokio::time::timeout;

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
const RETRY_INITIAL: Duration = Duration::from_secs(1);
/// The interval between synchronisations, and the longest delay between retries.
const SYNC_INTERVAL: Duration = Duration::from_secs(600);
/// Smaller offsets are not corrected: every correction is a jump.
const OFFSET_MIN: Duration = Duration::from_millis(50);
/// 2026-01-01. A clock that shows an earlier time has no battery.
const EARLIEST_TIME: Duration = Duration::from_secs(1_767_225_600);

/// How far the server's clock is ahead of this one, or behind it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Offset {
    ServerAhead(Duration),
    ServerBehind(Duration),
}

/// Sets a clock that was never set to the last change of a file, which the machine has written
/// before it was switched off. That time serves until a time server responds.
pub fn resume_from(file: &str) {
    let written = std::fs::metadata(file).and_then(|file| file.modified());
    if let Some(behind) = time_behind(SystemTime::now(), written.ok()) {
        step_clock(Offset::ServerAhead(behind), file);
    }
}

/// A clock that runs is left alone, as the file may be from a time when it was far ahead.
fn time_behind(now: SystemTime, written: Option<SystemTime>) -> Option<Duration> {
    let earliest = UNIX_EPOCH + EARLIEST_TIME;
    let resumed = written.unwrap_or(earliest).max(earliest);
    resumed.duration_since(now).ok().filter(|_| now < earliest)
}

/// Synchronises the clock periodically while `tasks` run, with the first server that responds.
pub fn keep_synced(servers: Vec<String>, tasks: &Tasks) {
    if servers.is_empty() {
        return;
    }
    let token = tasks.token().clone();
    tasks.spawn_restarting("clock", move || {
        let (servers, token) = (servers.clone(), token.clone());
        async move {
            let mut retry = Backoff::new(RETRY_INITIAL, SYNC_INTERVAL);
            while !token.is_cancelled() {
                let wait = if sync(&servers).await {
                    retry.reset();
                    SYNC_INTERVAL
                } else {
                    retry.next_delay()
                };
                token.run_until_cancelled(tokio::time::sleep(wait)).await;
            }
        }
    });
}

/// Sets the clock by the first server that responds. Returns whether one did.
pub async fn sync(servers: &[String]) -> bool {
    for server in servers {
        match query(server).await {
            Ok(offset) => {
                step_clock(offset, server);
                return true;
            }
            Err(e) => tracing::debug!(server, error = %e, "a time server does not respond"),
        }
    }
    tracing::warn!(
        servers = servers.join(", "),
        "no time server responds; the clock is not changed"
    );
    false
}

fn step_clock(offset: Offset, server: &str) {
    let (now, off) = (SystemTime::now(), format!("{offset:?}"));
    let corrected = match offset {
        Offset::ServerAhead(d) if d >= OFFSET_MIN => now.checked_add(d),
        Offset::ServerBehind(d) if d >= OFFSET_MIN => now.checked_sub(d),
        _ => return,
    };
    let since_epoch = corrected.and_then(|t| t.duration_since(UNIX_EPOCH).ok());
    let Some(since_epoch) = since_epoch else {
        return;
    };
    let time = Timespec {
        tv_sec: since_epoch.as_secs().try_into().unwrap_or(i64::MAX),
        tv_nsec: since_epoch.subsec_nanos().into(),
    };
    match clock_settime(ClockId::Realtime, time) {
        Ok(()) => tracing::info!(server, off, "corrected the clock"),
        Err(e) => tracing::error!(error = %e, off, "cannot set the clock"),
    }
}

/// Queries a server. `server` is a name or an address, with port 123 by default.
async fn query(server: &str) -> Result<Offset, Box<dyn std::error::Error + Send + Sync>> {
    // An IPv6 socket reaches servers of both families. The kernel has no IPv6 sockets after
    // `ipv6.disable=1`.
    let mut config = Config::default();
    if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok() {
        config = config.bind_address((Ipv6Addr::UNSPECIFIED, 0).into());
    }
    let client = AsyncSntpClient::with_config(config);
    // The client's own timeout does not include the resolution of the name.
    let response = timeout(RESPONSE_TIMEOUT, client.synchronize(server)).await??;
    let offset = response.clock_offset();
    let distance = offset.abs_as_std_duration()?;
    Ok(if offset.signum() < 0 {
        Offset::ServerBehind(distance)
    } else {
        Offset::ServerAhead(distance)
    })
}

#[cfg(test)]
mod tests {
    use tokio::net::UdpSocket;

    use super::*;

    /// The seconds between the NTP epoch (1900) and the Unix epoch.
    const EPOCH_OFFSET_SECONDS: u64 = 2_208_988_800;

    #[test]
    fn only_a_clock_that_was_never_set_resumes_from_the_last_shutdown() {
        let (hour, earliest) = (Duration::from_secs(3600), UNIX_EPOCH + EARLIEST_TIME);
        assert_eq!(time_behind(UNIX_EPOCH, None), Some(EARLIEST_TIME));
        assert_eq!(
            time_behind(UNIX_EPOCH, Some(UNIX_EPOCH + hour)),
            Some(EARLIEST_TIME)
        );
        assert_eq!(
            time_behind(UNIX_EPOCH, Some(earliest + hour)),
            Some(EARLIEST_TIME + hour)
        );
        assert_eq!(
            time_behind(earliest + hour, Some(earliest + 2 * hour)),
            None
        );
    }

    fn now_seconds() -> u64 {
        UNIX_EPOCH.elapsed().expect("after 1970").as_secs()
    }

    /// Queries a server whose clock shows this many seconds since 1970.
    async fn query_fake_server(seconds: u64, stratum: u8) -> Option<Offset> {
        query_fake_server_at("127.0.0.1:0", seconds, stratum).await
    }

    async fn query_fake_server_at(address: &str, seconds: u64, stratum: u8) -> Option<Offset> {
        let socket = UdpSocket::bind(address).await.expect("a port");
        let address = socket.local_addr().expect("bound").to_string();
        let serve = async {
            let mut request = [0; 48];
            let (_, client) = socket.recv_from(&mut request).await.expect("a request");
            let mut response = [0; 48];
            (response[0], response[1]) = (0b00_100_100, stratum);
            response[24..32].copy_from_slice(&request[40..]);
            let time = ((seconds + EPOCH_OFFSET_SECONDS) << 32).to_be_bytes();
            response[32..40].copy_from_slice(&time);
            response[40..].copy_from_slice(&time);
            socket.send_to(&response, client).await.expect("sent");
        };
        tokio::join!(query(&address), serve).0.ok()
    }

    #[tokio::test]
    async fn the_offset_is_that_of_the_servers_clock() {
        let is_about = |d: Duration, seconds: u64| d.as_secs().abs_diff(seconds) < 10;
        let now = now_seconds();
        let ahead = query_fake_server(now + 3600, 2).await;
        assert!(matches!(ahead, Some(Offset::ServerAhead(d)) if is_about(d, 3600)));
        let behind = query_fake_server(now - 3600, 2).await;
        assert!(matches!(behind, Some(Offset::ServerBehind(d)) if is_about(d, 3600)));
        // This time is in the NTP era that begins in 2036.
        let in_2050 = 2_530_000_000;
        let ahead = query_fake_server(in_2050, 2).await;
        assert!(matches!(ahead, Some(Offset::ServerAhead(d)) if is_about(d, in_2050 - now)));
    }

    #[tokio::test]
    async fn a_server_is_reached_over_ipv6() {
        assert!(
            query_fake_server_at("[::1]:0", now_seconds(), 2)
                .await
                .is_some()
        );
    }

    #[tokio::test]
    async fn an_unsynchronised_server_is_refused() {
        assert_eq!(query_fake_server(now_seconds(), 16).await, None);
        assert_eq!(query_fake_server(now_seconds(), 0).await, None);
    }
}
