//! A TCP proxy that can lose what comes back, and keep what goes there for later.

use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicUsize, Ordering},
    },
};

use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
    sync::watch,
};

/// What happens to the bytes from the server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Replies {
    /// They are passed on.
    Pass,
    /// They are read and thrown away: the server has done what it was asked, and the client never hears of it.
    Lost,
}

/// Whether requests are held.
#[derive(Clone, Copy)]
struct Holds {
    /// How often they were held and let go: odd while they are held.
    changes: u64,
    /// The first that is held over a connection.
    first: fn(&[u8]) -> bool,
    /// Requests that close their connection.
    refused: fn(&[u8]) -> bool,
}

/// A proxy on a port of the loopback; ends when dropped.
pub struct Proxy {
    /// Where it listens.
    pub address: SocketAddr,
    server: watch::Sender<Option<String>>,
    replies: watch::Sender<Replies>,
    holds: watch::Sender<Holds>,
    traffic: Arc<Traffic>,
}

#[derive(Default)]
struct Traffic {
    connections: AtomicUsize,
    reply_bytes: AtomicUsize,
}

impl Proxy {
    /// Listens; connections wait until [`lead_to`](Self::lead_to) says where to.
    ///
    /// # Panics
    /// When there is no port.
    pub async fn start() -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let (server, to) = watch::channel(None);
        let (replies, mode) = watch::channel(Replies::Pass);
        let (holds, held) = watch::channel(Holds { changes: 0, first: |_| true, refused: |_| false });
        let traffic = Arc::default();
        tokio::spawn(accept(listener, Arc::clone(&traffic), to, mode, held));
        Self { address, server, replies, holds, traffic }
    }

    /// Where the server is.
    pub fn lead_to(&self, server: &str) {
        self.server.send_replace(Some(server.to_owned()));
    }

    /// How many connections were ever made to it.
    #[must_use]
    pub fn connections(&self) -> usize {
        self.traffic.connections.load(Ordering::Relaxed)
    }

    /// How many bytes the server has sent over all connections.
    #[must_use]
    pub fn reply_bytes(&self) -> usize {
        self.traffic.reply_bytes.load(Ordering::Relaxed)
    }

    /// From now on, also for connections that are open. One that lost a byte loses all that follows, too.
    pub fn replies(&self, replies: Replies) {
        self.replies.send_replace(replies);
    }

    /// Over each connection that is open now, keeps the next request that is a `first`, and all that either side says
    /// or does after it, until [`release`](Self::release). Later connections pass.
    pub fn hold(&self, first: fn(&[u8]) -> bool) {
        self.holds.send_modify(|holds| *holds = Holds { changes: holds.changes | 1, first, ..*holds });
    }

    /// Closes every connection that sends a request for which `refused` returns true.
    pub fn refuse(&self, refused: fn(&[u8]) -> bool) {
        self.holds.send_modify(|holds| holds.refused = refused);
    }

    /// What was held goes to the server now.
    pub fn release(&self) {
        self.holds.send_modify(|holds| holds.changes += holds.changes & 1);
    }
}

/// Host and port in a database's URL, for [`Proxy::lead_to`].
///
/// # Panics
/// When it names no server.
#[must_use]
pub fn server_of(url: &str) -> &str {
    let (_, rest) = url.split_once("://").unwrap();
    let rest = rest.split('/').next().unwrap();
    rest.rsplit('@').next().unwrap()
}

async fn accept(
    listener: TcpListener,
    traffic: Arc<Traffic>,
    to: watch::Receiver<Option<String>>,
    mode: watch::Receiver<Replies>,
    held: watch::Receiver<Holds>,
) {
    let (mut gone, all) = (to.clone(), to);
    let serving = async {
        while let Ok((client, _)) = listener.accept().await {
            traffic.connections.fetch_add(1, Ordering::Relaxed);
            tokio::spawn(carry(client, Arc::clone(&traffic), all.clone(), mode.clone(), held.clone()));
        }
    };
    tokio::select! {
        () = serving => {}
        () = async { while gone.changed().await.is_ok() {} } => {}
    }
}

async fn carry(
    client: TcpStream,
    traffic: Arc<Traffic>,
    mut to: watch::Receiver<Option<String>>,
    mode: watch::Receiver<Replies>,
    held: watch::Receiver<Holds>,
) {
    let Ok(server) = to.wait_for(Option::is_some).await.map(|to| to.clone().unwrap_or_default()) else {
        return;
    };
    let Ok(server) = TcpStream::connect(server).await else { return };
    let (from_client, to_client) = client.into_split();
    let (from_server, to_server) = server.into_split();
    let asked = AtomicBool::new(false);
    tokio::join!(
        ask(from_client, to_server, held.clone(), &asked),
        answer(from_server, to_client, mode, held, &asked, &traffic)
    );
}

/// Passes requests on. `asked`: one was held, if that began after this connection.
async fn ask(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mut held: watch::Receiver<Holds>,
    asked: &AtomicBool,
) {
    let began = held.borrow().changes;
    let mut buffer = vec![0; 64 * 1024];
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        let holds = *held.borrow();
        if (holds.refused)(&buffer[..read]) {
            return;
        }
        if is_held(holds, began) && (holds.first)(&buffer[..read]) {
            asked.store(true, Ordering::Relaxed);
        }
        if asked.load(Ordering::Relaxed) && !let_go(&mut held, began).await {
            return;
        }
        if to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
}

/// Waits while requests are held, if that began after `began`. False at the proxy's end.
async fn let_go(held: &mut watch::Receiver<Holds>, began: u64) -> bool {
    held.wait_for(|holds| !is_held(*holds, began)).await.is_ok()
}

fn is_held(holds: Holds, began: u64) -> bool {
    holds.changes % 2 == 1 && holds.changes != began
}

async fn answer(
    mut from: OwnedReadHalf,
    mut to: OwnedWriteHalf,
    mode: watch::Receiver<Replies>,
    mut held: watch::Receiver<Holds>,
    asked: &AtomicBool,
    traffic: &Traffic,
) {
    let began = held.borrow().changes;
    let mut buffer = vec![0; 64 * 1024];
    let mut lost = false;
    while let Ok(read @ 1..) = from.read(&mut buffer).await {
        traffic.reply_bytes.fetch_add(read, Ordering::Relaxed);
        lost |= *mode.borrow() == Replies::Lost;
        if asked.load(Ordering::Relaxed) && !let_go(&mut held, began).await {
            return;
        }
        if !lost && to.write_all(&buffer[..read]).await.is_err() {
            return;
        }
    }
    let_go(&mut held, began).await;
}
