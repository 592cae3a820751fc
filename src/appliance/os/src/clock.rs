//! Synchronises the machine's clock with SNTP (RFC 4330): certificates are not valid on a machine
//! whose clock is far off.

use std::io;
use std::net::{Ipv6Addr, UdpSocket};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use kontiki_base::{Backoff, Tasks};
use rsntp::{AsyncSntpClient, Config, KissCode, ProtocolError, SynchronizationError};
use rustix::time::{ClockId, Timespec, clock_settime};
use tokio::time::{Instant, sleep, timeout};

const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);
/// With its jitter it stays above the 15 seconds that RFC 4330 demands between requests.
const RETRY_INITIAL: Duration = Duration::from_secs(20);
/// The longest pause for a server that keeps sending a kiss-of-death.
const KISS_PAUSE_MAX: Duration = Duration::from_hours(4);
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
    if let Some(behind) = time_behind(SystemTime::now(), written.ok())
        && let Err(error) = step_clock(Offset::ServerAhead(behind), file)
    {
        tracing::error!(%error, ?behind, "cannot set the clock");
    }
}

/// A clock that runs is left alone, as the file may be from a time when it was far ahead.
fn time_behind(now: SystemTime, written: Option<SystemTime>) -> Option<Duration> {
    let earliest = UNIX_EPOCH + EARLIEST_TIME;
    let resumed = written.unwrap_or(earliest).max(earliest);
    resumed.duration_since(now).ok().filter(|_| now < earliest)
}

/// Sets the clock by the first server that responds, and keeps it synchronised while `tasks` run.
pub async fn start(servers: Vec<String>, tasks: &Tasks) {
    if servers.is_empty() {
        return;
    }
    let mut client = TimeClient::new(servers);
    let mut delay = client.sync().await;
    tasks.spawn_until_cancelled("clock", async move {
        loop {
            sleep(delay).await;
            delay = client.sync().await;
        }
    });
}

struct TimeServer {
    name: String,
    /// The end of the pause after a kiss-of-death.
    not_before: Instant,
    pauses: Backoff,
}

struct TimeClient {
    servers: Vec<TimeServer>,
    retry: Backoff,
    was_synchronised: bool,
}

impl TimeClient {
    fn new(servers: Vec<String>) -> TimeClient {
        let server = |name| TimeServer {
            name,
            not_before: Instant::now(),
            pauses: Backoff::new(SYNC_INTERVAL * 2, KISS_PAUSE_MAX),
        };
        TimeClient {
            servers: servers.into_iter().map(server).collect(),
            retry: Backoff::new(RETRY_INITIAL, SYNC_INTERVAL),
            was_synchronised: false,
        }
    }

    /// Returns the delay before the next call.
    async fn sync(&mut self) -> Duration {
        let Some((offset, server)) = self.measure(Instant::now()).await else {
            let servers = Vec::from_iter(self.servers.iter().map(|server| server.name.as_str()));
            tracing::warn!(
                servers = servers.join(", "),
                "no time server responds; the clock is not changed"
            );
            return self.retry.next_delay();
        };
        // A step clears the kernel's status, so that comes second.
        let corrected = step_clock(offset, &server)
            .and_then(|()| kontiki_host::clock::mark_synchronised(OFFSET_MIN));
        match &corrected {
            Ok(()) if self.was_synchronised => {}
            Ok(()) => tracing::info!(server, "the clock is synchronised"),
            Err(error) => tracing::error!(%error, ?offset, "cannot set the clock"),
        }
        self.was_synchronised = corrected.is_ok();
        self.retry.reset();
        SYNC_INTERVAL
    }

    /// The offset to the first server that responds, and its name.
    async fn measure(&mut self, now: Instant) -> Option<(Offset, String)> {
        for server in self.servers.iter_mut().filter(|s| s.not_before <= now) {
            match query(&server.name).await {
                Ok(offset) => {
                    server.pauses.reset();
                    return Some((offset, server.name.clone()));
                }
                Err(SynchronizationError::ProtocolError(ProtocolError::KissODeath(
                    code @ (KissCode::RateExceeded | KissCode::AccessDenied),
                ))) => {
                    let pause = server.pauses.next_delay();
                    server.not_before = now + pause;
                    tracing::warn!(server = server.name, ?code, ?pause, "a time server refuses");
                }
                Err(error) => {
                    tracing::debug!(server = server.name, %error, "a time server does not respond");
                }
            }
        }
        None
    }
}

fn step_clock(offset: Offset, source: &str) -> io::Result<()> {
    let now = SystemTime::now();
    let corrected = match offset {
        Offset::ServerAhead(d) if d >= OFFSET_MIN => now.checked_add(d),
        Offset::ServerBehind(d) if d >= OFFSET_MIN => now.checked_sub(d),
        _ => return Ok(()),
    };
    let since_epoch = corrected.and_then(|t| t.duration_since(UNIX_EPOCH).ok());
    let since_epoch = since_epoch.ok_or(io::ErrorKind::InvalidInput)?;
    let time = Timespec {
        tv_sec: since_epoch.as_secs().try_into().unwrap_or(i64::MAX),
        tv_nsec: since_epoch.subsec_nanos().into(),
    };
    clock_settime(ClockId::Realtime, time)?;
    tracing::info!(source, ?offset, "corrected the clock");
    Ok(())
}

/// Queries a server. `server` is a name or an address, with port 123 by default.
async fn query(server: &str) -> Result<Offset, SynchronizationError> {
    // An IPv6 socket reaches servers of both families. The kernel has no IPv6 sockets after
    // `ipv6.disable=1`.
    let mut config = Config::default();
    if UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0)).is_ok() {
        config = config.bind_address((Ipv6Addr::UNSPECIFIED, 0).into());
    }
    let client = AsyncSntpClient::with_config(config);
    // The client's own timeout does not include the resolution of the name.
    let response = timeout(RESPONSE_TIMEOUT, client.synchronize(server)).await;
    let offset = response.map_err(io::Error::from)??.clock_offset();
    let distance = offset.abs_as_std_duration().map_err(io::Error::other)?;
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
        let serve = respond(&socket, seconds, stratum, *b"INIT");
        tokio::join!(query(&address), serve).0.ok()
    }

    /// With the stratum 0, the reference is the code of a kiss-of-death.
    async fn respond(socket: &UdpSocket, seconds: u64, stratum: u8, reference: [u8; 4]) {
        let mut request = [0; 48];
        let (_, client) = socket.recv_from(&mut request).await.expect("a request");
        let mut response = [0; 48];
        (response[0], response[1]) = (0b00_100_100, stratum);
        response[12..16].copy_from_slice(&reference);
        response[24..32].copy_from_slice(&request[40..]);
        let time = ((seconds + EPOCH_OFFSET_SECONDS) << 32).to_be_bytes();
        response[32..40].copy_from_slice(&time);
        response[40..].copy_from_slice(&time);
        socket.send_to(&response, client).await.expect("sent");
    }

    #[tokio::test]
    async fn a_server_is_left_alone_after_a_kiss_of_death() {
        for (code, is_left_alone) in [(b"RATE", true), (b"DENY", true), (b"INIT", false)] {
            let socket = UdpSocket::bind("127.0.0.1:0").await.expect("a port");
            let address = socket.local_addr().expect("bound").to_string();
            let mut client = TimeClient::new(vec![address]);
            let start = Instant::now();
            let kiss = respond(&socket, now_seconds(), 0, *code);
            assert_eq!(tokio::join!(client.measure(start), kiss).0, None);
            let mut asks_after = async |delay| {
                let serve = async {
                    respond(&socket, now_seconds(), 2, [0; 4]).await;
                    std::future::pending().await
                };
                tokio::select! {
                    measured = client.measure(start + delay) => measured.is_some(),
                    never = serve => never,
                }
            };
            assert_eq!(asks_after(SYNC_INTERVAL).await, !is_left_alone);
            assert!(asks_after(KISS_PAUSE_MAX).await);
        }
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
