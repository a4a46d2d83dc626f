//! A minimal ZooKeeper client that creates and deletes znodes. Each simulated client has its own
//! connection, and all share one thread.

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpStream;
use tokio::task::JoinSet;

use super::servers::{Servers, Zookeeper};
use super::stats::WorkloadStats;
use super::{BenchResult, bench_error, latencies};

const CREATE: i32 = 1;
const DELETE: i32 = 2;
const EPHEMERAL: i32 = 1;
const NODE_EXISTS: i32 = -110;

struct Connection {
    stream: BufReader<TcpStream>,
    xid: i32,
}

fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    out.extend((bytes.len() as i32).to_be_bytes());
    out.extend(bytes);
}

fn i32_at(bytes: &[u8], offset: usize) -> BenchResult<i32> {
    let field =
        bytes.get(offset..offset + 4).ok_or_else(|| bench_error("truncated ZooKeeper response"))?;
    Ok(i32::from_be_bytes(field.try_into()?))
}

impl Connection {
    async fn open(address: &str) -> BenchResult<Connection> {
        let stream = TcpStream::connect(address).await?;
        stream.set_nodelay(true)?;
        let mut connection = Connection { stream: BufReader::new(stream), xid: 0 };
        let mut connect_request = Vec::new();
        connect_request.extend(0i32.to_be_bytes());
        connect_request.extend(0i64.to_be_bytes());
        connect_request.extend(40_000i32.to_be_bytes());
        connect_request.extend(0i64.to_be_bytes());
        put_bytes(&mut connect_request, &[0; 16]);
        connect_request.push(0);
        connection.send(&connect_request).await?;
        let response = connection.read_frame().await?;
        if i32_at(&response, 4)? <= 0 {
            return Err(bench_error("ZooKeeper rejected the session"));
        }
        Ok(connection)
    }

    async fn send(&mut self, body: &[u8]) -> BenchResult<()> {
        let mut frame = Vec::new();
        put_bytes(&mut frame, body);
        Ok(self.stream.get_mut().write_all(&frame).await?)
    }

    async fn read_frame(&mut self) -> BenchResult<Vec<u8>> {
        let length = self.stream.read_i32().await?;
        let mut bytes = vec![0; usize::try_from(length)?];
        self.stream.read_exact(&mut bytes).await?;
        Ok(bytes)
    }

    /// Sends a request. Returns the error code of the response; 0 means success.
    async fn request(&mut self, opcode: i32, payload: &[u8]) -> BenchResult<i32> {
        self.xid += 1;
        let mut body = Vec::new();
        body.extend(self.xid.to_be_bytes());
        body.extend(opcode.to_be_bytes());
        body.extend(payload);
        self.send(&body).await?;
        loop {
            let response = self.read_frame().await?;
            if i32_at(&response, 0)? == self.xid {
                return i32_at(&response, 12);
            }
        }
    }

    async fn create(&mut self, path: &str, flags: i32) -> BenchResult<i32> {
        let mut payload = Vec::new();
        put_bytes(&mut payload, path.as_bytes());
        put_bytes(&mut payload, b"owner-00");
        payload.extend(1i32.to_be_bytes());
        payload.extend(31i32.to_be_bytes());
        put_bytes(&mut payload, b"world");
        put_bytes(&mut payload, b"anyone");
        payload.extend(flags.to_be_bytes());
        self.request(CREATE, &payload).await
    }

    async fn delete(&mut self, path: &str) -> BenchResult<i32> {
        let mut payload = Vec::new();
        put_bytes(&mut payload, path.as_bytes());
        payload.extend((-1i32).to_be_bytes());
        self.request(DELETE, &payload).await
    }
}

/// Returns the server's role, which is `leader` or `follower` once it has joined the quorum.
pub async fn mode(address: &str) -> BenchResult<String> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(b"srvr").await?;
    let mut response = String::new();
    tokio::time::timeout(Duration::from_secs(2), stream.read_to_string(&mut response)).await??;
    response
        .lines()
        .find_map(|l| l.strip_prefix("Mode: "))
        .map(str::to_owned)
        .ok_or_else(|| bench_error("ZooKeeper reported no mode"))
}

pub async fn pairs(
    zookeeper: &Zookeeper,
    clients: usize,
    seconds: f64,
) -> BenchResult<WorkloadStats> {
    let mut connections = Vec::new();
    for i in 0..clients {
        connections.push(Connection::open(&zookeeper.addresses[i % 3]).await?);
    }
    for path in ["/bench".to_owned()].into_iter().chain((0..clients).map(|i| format!("/bench/{i}")))
    {
        match connections[0].create(&path, 0).await? {
            0 | NODE_EXISTS => {}
            error => return Err(bench_error(format!("cannot create znode {path}: error {error}"))),
        }
    }
    let before = zookeeper.cpu_us()?;
    let (start, duration) = (Instant::now(), Duration::from_secs_f64(seconds));
    let mut tasks = JoinSet::new();
    for (i, mut connection) in connections.into_iter().enumerate() {
        tasks.spawn(async move {
            let (path, mut latencies_ns) = (format!("/bench/{i}/lock"), Vec::new());
            while start.elapsed() < duration {
                let pair_start = Instant::now();
                if connection.create(&path, EPHEMERAL).await? != 0
                    || connection.delete(&path).await? != 0
                {
                    return Err(bench_error("cannot create or delete the lock znode"));
                }
                latencies_ns.push(pair_start.elapsed().as_nanos() as u64);
            }
            BenchResult::Ok(latencies_ns)
        });
    }
    let mut latencies_ns = Vec::new();
    while let Some(result) = tasks.join_next().await {
        latencies_ns.append(&mut result??);
    }
    let (rate, cpu) = (
        latencies_ns.len() as f64 / start.elapsed().as_secs_f64(),
        (zookeeper.cpu_us()? - before) as f64 / latencies_ns.len() as f64,
    );
    Ok(WorkloadStats { rate, cpu, ..latencies(latencies_ns) })
}
