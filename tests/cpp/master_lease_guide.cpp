// A server around the MasterLease of examples/kvgate/kvrocks.md. It speaks Redis's inline commands.
// Usage: master_lease_guide NAME DIRECTORY. It prints its port.
#include <arpa/inet.h>
#include <rocksdb/version.h>

#include <cstdio>
#include <iostream>
#include <sstream>
#include <thread>

#include "check.h"
#include "snippet_0.inc"

struct Server {
  std::string name;
  MasterLease lease;
  rocksdb::DB* db;
};

static std::string reply_to(const tenure::Result<void>& result) {
  return result ? "+OK" : "-ERR " + std::string(result.error().message());
}

static std::string execute(Server& server, std::optional<tenure::HeartbeatReceiver>& receiver,
                           const std::string& line) {
  std::istringstream words(line);
  std::string command, argument, master;
  uint32_t lease_ms = 0;
  uint64_t version = 0;
  words >> command >> argument >> master >> lease_ms >> version;
  if (command == "CLUSTERX")
    return reply_to(server.lease.Heartbeat(receiver, server.name, master, lease_ms, version));
  if (command == "MODE") return reply_to(server.lease.gate.set_mode(argument));
  if (command == "SLAVEOF") return reply_to(server.lease.gate.reset());
  if (command == "INFO") return "+" + server.lease.gate.info("lease_", " ").value();
  rocksdb::WriteBatch batch;
  batch.Put(argument, "value");
  const rocksdb::Status status = server.lease.Write(server.db, {}, &batch);
  return status.ok() ? "+OK" : "-ERR " + status.ToString();
}

static void serve(Server& server, int fd) {
  std::optional<tenure::HeartbeatReceiver> receiver;
  FILE* input = fdopen(fd, "r");
  for (char line[256]; fgets(line, sizeof line, input) != nullptr;) {
    const std::string reply = execute(server, receiver, line) + "\r\n";
    if (send(fd, reply.data(), reply.size(), MSG_NOSIGNAL) < 0) break;
  }
  fclose(input);
}

int main(int argc, char** argv) {
  CHECK(argc == 3);
  const std::string directory = argv[2];
  Server server{argv[1], MasterLease::Open(directory + "/tenure", "block-write").value(), nullptr};
  rocksdb::Options options;
  options.create_if_missing = true;
#if ROCKSDB_MAJOR >= 11
  std::unique_ptr<rocksdb::DB> db;
  CHECK(rocksdb::DB::Open(options, directory + "/db", &db).ok());
  server.db = db.get();
#else
  CHECK(rocksdb::DB::Open(options, directory + "/db", &server.db).ok());
#endif

  sockaddr_in address{AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {}};
  socklen_t size = sizeof address;
  const int listener = socket(AF_INET, SOCK_STREAM, 0);
  CHECK(bind(listener, reinterpret_cast<sockaddr*>(&address), size) == 0);
  CHECK(listen(listener, 128) == 0);
  CHECK(getsockname(listener, reinterpret_cast<sockaddr*>(&address), &size) == 0);
  std::cout << ntohs(address.sin_port) << std::endl;
  for (int fd; (fd = accept(listener, nullptr, nullptr)) >= 0;)
    std::thread(serve, std::ref(server), fd).detach();
}
