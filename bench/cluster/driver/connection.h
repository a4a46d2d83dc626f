// The client of etcd and ZooKeeper.
//
// It is meant to cost less than their own libraries, so that the comparison shows their servers at
// their best. It has no threads. One poller serves all asynchronous requests, and a blocking caller
// reads the socket itself. Requests that are ready together share one write.
#pragma once
#include <netdb.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <sys/epoll.h>
#include <sys/socket.h>
#include <unistd.h>

#include <array>
#include <chrono>
#include <condition_variable>
#include <list>
#include <memory>
#include <mutex>
#include <unordered_map>
#include <utility>
#include <vector>

#include "protocol.h"
#include "tls.h"

using Clock = std::chrono::steady_clock;

class Connection;

// Completes the asynchronous requests of all connections, on the thread that starts them.
class Poller {
 public:
  // Only sleeps if no connection has started a request.
  void run_for(Clock::duration duration);

 private:
  friend Connection;
  const int epoll_ = epoll_create1(0);
  std::vector<Connection*> unsent_;
};

// A connection serves either blocking or asynchronous callers at any one time.
class Connection final : public Client {
 public:
  // The connection is broken if the server does not open a session. With an `identity`, it has TLS.
  Connection(const std::string& address, const char* identity, std::unique_ptr<Protocol> protocol,
             Poller& poller)
      : protocol_(std::move(protocol)), poller_(poller) {
    if (identity) tls_.emplace(identity);
    Lock none;
    if (!connect_to(address) || !call(Request::OpenSession, none)) is_broken_ = true;
  }
  ~Connection() override {
    std::erase(poller_.unsent_, this);
    close(socket_);
  }

  bool call(Request request, Lock& lock) override {
    std::unique_lock guard(mutex_);
    if (is_broken_) return false;
    std::optional<bool> result;
    std::condition_variable wake;
    const auto position = callers_.insert(callers_.end(), &wake);
    pending_[protocol_->encode(request, lock.key, output_)] = [&](bool succeeded) {
      result = succeeded;
      wake.notify_one();
    };
    send_output(guard);
    while (!result) {
      if (is_reading_) {
        wake.wait(guard);
      } else {
        receive(guard);
        send_output(guard);
      }
    }
    callers_.erase(position);
    // The oldest caller takes over the socket, because its response should be the next.
    if (!is_reading_ && !callers_.empty()) callers_.front()->notify_one();
    return *result;
  }

  void start(Request request, Lock& lock) override {
    if (is_broken_) return lock.done(false);
    if (!std::exchange(is_polled_, true)) {
      epoll_event event{EPOLLIN, {.ptr = this}};
      if (epoll_ctl(poller_.epoll_, EPOLL_CTL_ADD, socket_, &event) != 0) fail("cannot poll");
    }
    if (output_.empty()) poller_.unsent_.push_back(this);
    pending_[protocol_->encode(request, lock.key, output_)] = std::ref(lock.done);
  }

  bool is_broken() const override { return is_broken_; }

 private:
  friend Poller;
  using Guard = std::unique_lock<std::mutex>;

  bool connect_to(const std::string& address) {
    const size_t colon = address.find(':');
    const auto host = address.substr(0, colon), port = address.substr(colon + 1);
    addrinfo hints{}, *found = nullptr;
    hints.ai_family = AF_INET;
    hints.ai_flags = AI_NUMERICHOST;
    if (getaddrinfo(host.c_str(), port.c_str(), &hints, &found) != 0)
      fail("cannot parse the address " + address);
    const int on = 1;
    setsockopt(socket_, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    const bool is_connected = connect(socket_, found->ai_addr, found->ai_addrlen) == 0;
    freeaddrinfo(found);
    return is_connected && (!tls_ || tls_->shake_hands(socket_));
  }

  // If another thread is writing, that thread also sends what has been added meanwhile.
  void send_output(Guard& guard) {
    if (std::exchange(is_writing_, true)) return;
    while (!output_.empty()) {
      sending_.clear();
      sending_.swap(output_);
      if (tls_) tls_->encrypt(sending_);
      guard.unlock();
      // After a failure, the reader sees the end of the stream and fails the requests.
      if (send(socket_, sending_.data(), sending_.size(), MSG_NOSIGNAL) != ssize_t(sending_.size()))
        shutdown(socket_, SHUT_RDWR);
      guard.lock();
    }
    is_writing_ = false;
  }

  // Reads once, and completes the requests whose responses have arrived.
  void receive(Guard& guard) {
    is_reading_ = true;
    guard.unlock();
    const ssize_t count = recv(socket_, buffer_.data(), buffer_.size(), 0);
    guard.lock();
    is_reading_ = false;
    if (count <= 0) return break_off();
    const std::string_view received(buffer_.data(), count);
    tls_ ? tls_->decrypt(received, input_) : void(input_ += received);
    std::string_view rest = input_;
    while (const auto size = protocol_->frame_size(rest)) {
      if (*size > rest.size()) break;
      if (const auto response = protocol_->decode(rest.substr(0, *size), output_))
        if (const auto request = pending_.extract(response->id))
          request.mapped()(response->succeeded);
      rest.remove_prefix(*size);
    }
    input_.erase(0, input_.size() - rest.size());
  }

  void break_off() {
    is_broken_ = true;
    epoll_ctl(poller_.epoll_, EPOLL_CTL_DEL, socket_, nullptr);
    for (const auto& [id, done] : std::exchange(pending_, {})) done(false);
  }

  const int socket_ = socket(AF_INET, SOCK_STREAM, 0);
  const std::unique_ptr<Protocol> protocol_;
  std::optional<Tls> tls_;
  Poller& poller_;
  std::mutex mutex_;
  std::unordered_map<uint32_t, std::function<void(bool)>> pending_;
  std::list<std::condition_variable*> callers_;
  std::string input_, output_, sending_;
  std::array<char, 16384> buffer_;
  bool is_reading_ = false, is_writing_ = false, is_polled_ = false, is_broken_ = false;
};

inline void Poller::run_for(Clock::duration duration) {
  const auto end = Clock::now() + duration;
  for (auto now = Clock::now(); now < end; now = Clock::now()) {
    for (auto* connection : unsent_) {
      Connection::Guard guard(connection->mutex_);
      connection->send_output(guard);
    }
    unsent_.clear();
    std::array<epoll_event, 64> events;
    const auto timeout = std::chrono::ceil<std::chrono::milliseconds>(end - now);
    const int count = epoll_wait(epoll_, events.data(), events.size(), timeout.count());
    for (int i = 0; i < count; i++) {
      auto* connection = static_cast<Connection*>(events[i].data.ptr);
      Connection::Guard guard(connection->mutex_);
      connection->receive(guard);
      // The protocol may have replied to a ping.
      if (!connection->output_.empty()) unsent_.push_back(connection);
    }
  }
}
