//! A watch channel for openraft that wakes its waiters in FIFO order. tokio's watch channel wakes
//! them in random order, which would make the simulation nondeterministic.

use std::sync::Arc;

use openraft::rt::watch::{RecvError, SendError, Watch, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, RwLock, RwLockReadGuard};
use tokio::sync::Notify;

/// The channel.
pub(crate) struct OrderedWatch;

struct Channel<T> {
    value: RwLock<T>,
    state: Mutex<ChannelState>,
    changed: Notify,
}

struct ChannelState {
    version: u64,
    senders: usize,
    receivers: usize,
}

/// The sending end.
pub(crate) struct Sender<T>(Arc<Channel<T>>);

/// The receiving end.
pub(crate) struct Receiver<T> {
    channel: Arc<Channel<T>>,
    seen_version: u64,
}

impl<T> Channel<T> {
    fn notify(&self) {
        self.state.lock().version += 1;
        self.changed.notify_waiters();
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Self {
        self.0.state.lock().senders += 1;
        Sender(Arc::clone(&self.0))
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut state = self.0.state.lock();
        state.senders -= 1;
        if state.senders == 0 {
            drop(state);
            self.0.changed.notify_waiters();
        }
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Self {
        self.channel.state.lock().receivers += 1;
        Receiver {
            channel: Arc::clone(&self.channel),
            seen_version: self.seen_version,
        }
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.channel.state.lock().receivers -= 1;
    }
}

impl Watch for OrderedWatch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(init: T) -> (Sender<T>, Receiver<T>) {
        let channel = Arc::new(Channel {
            value: RwLock::new(init),
            state: Mutex::new(ChannelState {
                version: 0,
                senders: 1,
                receivers: 1,
            }),
            changed: Notify::new(),
        });
        let receiver = Receiver {
            channel: Arc::clone(&channel),
            seen_version: 0,
        };
        (Sender(channel), receiver)
    }
}

impl<T: OptionalSend + OptionalSync> WatchSender<OrderedWatch, T> for Sender<T> {
    fn send(&self, value: T) -> Result<(), SendError<T>> {
        if self.0.state.lock().receivers == 0 {
            return Err(SendError(value));
        }
        let old = std::mem::replace(&mut *self.0.value.write(), value);
        drop(old);
        self.0.notify();
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let modified = modify(&mut self.0.value.write());
        if modified {
            self.0.notify();
        }
        modified
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        let mut state = self.0.state.lock();
        state.receivers += 1;
        Receiver {
            channel: Arc::clone(&self.0),
            seen_version: state.version,
        }
    }
}

impl<T: OptionalSend + OptionalSync> WatchReceiver<OrderedWatch, T> for Receiver<T> {
    async fn changed(&mut self) -> Result<(), RecvError> {
        loop {
            let mut changed = std::pin::pin!(self.channel.changed.notified());
            changed.as_mut().enable();
            {
                let state = self.channel.state.lock();
                if state.version != self.seen_version {
                    self.seen_version = state.version;
                    return Ok(());
                }
                if state.senders == 0 {
                    return Err(RecvError(()));
                }
            }
            changed.await;
        }
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.channel.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.channel.value.read();
        self.seen_version = self.channel.state.lock().version;
        value
    }
}
