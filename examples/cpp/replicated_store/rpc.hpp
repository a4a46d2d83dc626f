// The example's network protocol, which has nothing to do with Tenure. A connection carries one
// request and one response. A message is a line with its number of strings, and then each string
// after a line with its length. A failed request is answered with a line of text instead.
#pragma once

#include <arpa/inet.h>
#include <unistd.h>

#include <string>
#include <system_error>
#include <thread>
#include <vector>

namespace rpc {

using Message = std::vector<std::string>;

template <class T>
T checked(T result) {
  if (result < 0) throw std::system_error(errno, std::generic_category());
  return result;
}

class Socket {
 public:
  explicit Socket(int fd = socket(AF_INET, SOCK_STREAM, 0)) : fd(checked(fd)) {
    const timeval timeout{5, 0};
    const int on = 1;
    setsockopt(fd, SOL_SOCKET, SO_RCVTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_SNDTIMEO, &timeout, sizeof timeout);
    setsockopt(fd, SOL_SOCKET, SO_REUSEADDR, &on, sizeof on);
  }
  Socket(const Socket&) = delete;
  ~Socket() { close(fd); }

  // Calls `connect` or `bind` with an address of the form IP:PORT.
  void attach(int (*call)(int, const sockaddr*, socklen_t), const std::string& address) const {
    const size_t colon = address.find(':');
    sockaddr_in ip{};
    ip.sin_family = AF_INET;
    ip.sin_addr.s_addr = inet_addr(address.substr(0, colon).c_str());
    ip.sin_port = htons(std::stoi(address.substr(colon + 1)));
    checked(call(fd, reinterpret_cast<sockaddr*>(&ip), sizeof ip));
  }

  void send(const Message& message) const {
    std::string text = std::to_string(message.size()) + '\n';
    for (const std::string& word : message) text += std::to_string(word.size()) + '\n' + word;
    for (size_t sent = 0; sent < text.size();)
      sent += checked(::send(fd, &text[sent], text.size() - sent, MSG_NOSIGNAL));
  }

  Message receive() const {
    Message message;
    for (size_t count = read_number(); count > 0; count--) message.push_back(read(read_number()));
    return message;
  }

  const int fd;

 private:
  std::string read(size_t size) const {
    std::string bytes(size, '\0');
    if (size != 0 && size_t(checked(recv(fd, bytes.data(), size, MSG_WAITALL))) != size)
      throw std::runtime_error("the message is incomplete");
    return bytes;
  }

  size_t read_number() const {
    std::string line = read(1);
    while (line.back() != '\n') line += read(1);
    return std::stoul(line);
  }
};

// Returns the response to a request. Throws unless the request succeeds.
inline Message call(const std::string& address, const Message& request) {
  const Socket peer;
  peer.attach(connect, address);
  peer.send(request);
  return peer.receive();
}

// Answers each request with the result of `handle(Message)`, or with the exception that it throws.
template <class F>
[[noreturn]] void serve(const std::string& address, F handle) {
  const auto answer = [&handle](int fd) {
    const Socket client(fd);
    try {
      client.send(handle(client.receive()));
    } catch (const std::exception& error) {
      const std::string text = std::string("error: ") + error.what() + '\n';
      ::send(fd, text.data(), text.size(), MSG_NOSIGNAL);
    }
  };
  const Socket listener;
  listener.attach(bind, address);
  checked(listen(listener.fd, SOMAXCONN));
  for (;;) {
    const int fd = accept(listener.fd, nullptr, nullptr);
    if (fd >= 0) std::thread(answer, fd).detach();
  }
}

}  // namespace rpc
