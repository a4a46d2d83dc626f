//! Tests of the network's public API, over TCP and over the simulated network.

mod breaker;
mod rpc;
pub mod simulation;

use std::sync::atomic::{AtomicUsize, Ordering::SeqCst};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;

use super::*;
use crate::base::SeededRng;
use crate::waiting::{LIMIT, wait_until_virtual, wait_within};

pub const ECHO: Method = Method(1);
pub const NEVER: Method = Method(2);
pub const FAIL: Method = Method(3);
pub const PANIC: Method = Method(4);
pub const SMALL: Method = Method(6);
pub const TICK: Method = Method(7);
pub const LATE: Method = Method(9);
/// The handler responds to this method with 20,000 copies of the request.
pub const LONG: Method = Method(10);

pub const SECOND: Duration = Duration::from_secs(1);

/// What a [`ProbedHandler`] has observed.
#[derive(Default)]
pub struct HandlerProbe {
    pub input_pause: Mutex<Option<Duration>>,
    pub running: AtomicUsize,
    pub dropped: AtomicUsize,
    pub events: Mutex<Vec<Vec<u8>>>,
    pub closed: Mutex<Vec<Error>>,
    pub opened: Mutex<Vec<Connection>>,
    pub order: Mutex<Vec<String>>,
}

struct RunningGuard(Arc<HandlerProbe>);

impl Drop for RunningGuard {
    fn drop(&mut self) {
        self.0.running.fetch_sub(1, SeqCst);
        self.0.dropped.fetch_add(1, SeqCst);
    }
}

pub struct ProbedHandler(pub Arc<HandlerProbe>);

impl ConnectionHandler for ProbedHandler {
    fn cap(&self, class: ConnectionClass, method: Method) -> usize {
        if method == SMALL { 16 } else { class.payload_cap() }
    }

    fn handle(&self, from: Connection, request: IncomingRequest) -> ResponseFuture {
        let probe = self.0.clone();
        probe.running.fetch_add(1, SeqCst);
        let running = RunningGuard(probe.clone());
        Box::pin(async move {
            let _running = running;
            match request.method {
                NEVER => std::future::pending().await,
                FAIL => Err(Error::new(Status::Busy, "taken").with_token(9)),
                PANIC => panic!("injected panic"),
                LATE => {
                    sleep(Duration::from_millis(20)).await;
                    probe.order.lock().unwrap().push(format!("{:?}", from.0.class));
                    Ok(request.body.clone())
                }
                LONG => Ok(request.body.repeat(20_000).into()),
                TICK => {
                    from.send_event(TICK, &request.body)?;
                    Ok(Bytes::new())
                }
                _ => Ok(request.body.clone()),
            }
        })
    }

    fn event(&self, _: &Connection, _: Method, body: Bytes) {
        self.0.events.lock().unwrap().push(body.to_vec());
    }

    fn input_turn(&self, _: &Connection) -> Option<InputTurn> {
        // The pause starts after the first request, with the later ones in the buffer.
        let has_started = self.0.running.load(SeqCst) > 0;
        let pause = self.0.input_pause.lock().unwrap().take_if(|_| has_started)?;
        Some(Box::pin(sleep(pause)))
    }

    fn opened(&self, connection: &Connection) {
        self.0.opened.lock().unwrap().push(connection.clone());
    }

    fn closed(&self, _: &Connection, reason: &Error) {
        self.0.closed.lock().unwrap().push(reason.clone());
    }
}

struct AllowAll;

impl Admission for AllowAll {
    fn admit(&self, _: &Hello) -> std::result::Result<(), ConnectionRejection> {
        Ok(())
    }
}

/// A test process: its network endpoint and its handler's observations.
pub struct NetProcess {
    pub net: Net,
    pub probe: Arc<HandlerProbe>,
}

impl Peer {
    /// Sends a request on the connection for `class`. The timeout includes the time to connect.
    ///
    /// # Errors
    /// Same as [`Peer::connection`] and [`Connection::call`].
    pub async fn call(
        &self,
        class: ConnectionClass,
        options: CallOptions,
        body: &[u8],
    ) -> Result<Bytes> {
        let start = now();
        let connection = self.connection(class, options.timeout).await?;
        let timeout = options.timeout.saturating_sub(start.elapsed()).max(Duration::from_millis(1));
        connection.call(CallOptions { timeout, ..options }, body).await
    }
}

pub fn hello(name: &str) -> Hello {
    let instance_id = name.bytes().fold(7u128, |n, b| n * 257 + u128::from(b));
    Hello {
        instance_id,
        class: ConnectionClass::Control,
        to: None,
        address: String::new(),
        ..super::hello::tests::hello(name)
    }
}

pub struct NetProcessBuilder {
    pub hello: Hello,
    pub transport: Arc<dyn Transport>,
    pub security: TransportSecurity,
    pub settings: NetSettings,
}

impl NetProcessBuilder {
    /// Uses TCP with long timeouts, so that a stall during the handshake does not fail the test.
    pub fn tcp(name: &str) -> NetProcessBuilder {
        let (connect_timeout, handshake_timeout) = (60 * SECOND, 60 * SECOND);
        NetProcessBuilder {
            hello: hello(name),
            transport: Arc::new(Tcp::default()),
            security: TransportSecurity::Loopback,
            settings: NetSettings { connect_timeout, handshake_timeout, ..NetSettings::default() },
        }
    }

    pub fn build(self) -> NetProcess {
        let probe = Arc::new(HandlerProbe::default());
        let net = Net::new(NetSetup {
            transport: self.transport,
            security: self.security,
            hello: self.hello,
            settings: self.settings,
            handler: Arc::new(ProbedHandler(probe.clone())),
            admission: Arc::new(AllowAll),
            rng: Box::new(SeededRng::new(1)),
        });
        NetProcess { net: net.unwrap(), probe }
    }
}

pub fn id(name: &str) -> NodeId {
    NodeId::new(name).unwrap()
}

pub fn run<F: Future<Output = ()>>(test: F) {
    tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap().block_on(async {
        tokio::time::timeout(*LIMIT, test).await.expect("the test hangs");
    });
}

/// Runs `test` with a virtual clock that advances to the next timer whenever all tasks are idle.
pub fn simulate<F: Future<Output = ()>>(test: F) {
    tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .start_paused(true)
        .build()
        .unwrap()
        .block_on(async {
            tokio::time::timeout(Duration::from_secs(100_000), test).await.expect("the test hangs");
        });
}

pub fn call_options(method: Method) -> CallOptions {
    CallOptions::new(method, 10 * SECOND)
}
