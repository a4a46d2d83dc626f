// A server around the MasterLease of examples/kvgate/kvrocks.md. It speaks Redis's inline commands.
// It guards the page's header against changes of Tenure, and proves nothing about Kvrocks itself.
// Usage: master_lease_guide NAME. It prints its port.
#include <arpa/inet.h>

#include <cstdio>
#include <functional>
#include <iostream>
#include <iterator>
#include <sstream>
#include <thread>
#include <vector>

#include "check.h"

// These stand in for the declarations that the header gets from Kvrocks.
struct Status {
  enum Code { Ok, NotOK } code = Ok;
  std::string message;
  static Status OK() { return {}; }
};
namespace fmt {
inline std::string format(std::string text, std::string_view argument) {
  return text.replace(text.find("{}"), 2, argument);
}
}  // namespace fmt
#define WARN(...) std::cerr << fmt::format(__VA_ARGS__) << "\n"

#include "master_lease.h"

struct Server {
  std::string name;
  MasterLease lease;
};

struct Connection {
  void Reply(const std::string& reply) {
    if (!MasterLease::HoldBack(this, reply)) send(fd, reply.data(), reply.size(), MSG_NOSIGNAL);
  }

  // PUBLISH writes without being flagged as a write, and DEL finds nothing to write. RESET loses
  // the lease between its write and its reply.
  std::string run(const std::vector<std::string>& words) {
    const std::string& command = words.at(0);
    MasterLease& lease = server.lease;
    if (command == "CLUSTERX")
      return lease.heartbeat(heartbeats, {server.name, true, -1}, words[2], words[3], words[4]);
    if (command == "MODE") {
      const Status status = lease.SetMode(words.at(1), true);
      return status.code == Status::Ok ? "+OK\r\n" : "-ERR " + status.message + "\r\n";
    }
    if (command == "CLUSTER") return lease.reopen() ? "+OK\r\n" : "-ERR\r\n";
    if (command == "DEL") return ":0\r\n";
    const rocksdb::Status status = lease.Write([] { return rocksdb::Status::OK(); });
    if (command == "RESET") lease.reset();
    return status.ok() ? "+OK\r\n" : "-ERR " + status.ToString() + "\r\n";
  }

  void serve() {
    FILE* input = fdopen(fd, "r");
    for (char line[256]; fgets(line, sizeof line, input) != nullptr;) {
      std::istringstream stream(line);
      const std::vector<std::string> words{std::istream_iterator<std::string>(stream), {}};
      const bool writes = words.at(0) == "SET" || words[0] == "DEL" || words[0] == "RESET";
      const MasterLease::Request request(server.lease, this, writes);
      if (!request.rejected) Reply(run(words));
    }
    fclose(input);
  }

  Server& server;
  int fd;
  MasterLease::Connection heartbeats;
};

int main(int argc, char** argv) {
  CHECK(argc == 2);
  Server server{argv[1], {}};
  sockaddr_in address{AF_INET, 0, {htonl(INADDR_LOOPBACK)}, {}};
  socklen_t size = sizeof address;
  const int listener = socket(AF_INET, SOCK_STREAM, 0);
  CHECK(bind(listener, reinterpret_cast<sockaddr*>(&address), size) == 0);
  CHECK(listen(listener, 128) == 0);
  CHECK(getsockname(listener, reinterpret_cast<sockaddr*>(&address), &size) == 0);
  std::cout << ntohs(address.sin_port) << std::endl;
  for (int fd; (fd = accept(listener, nullptr, nullptr)) >= 0;)
    std::thread(&Connection::serve, Connection{server, fd, {}}).detach();
}
