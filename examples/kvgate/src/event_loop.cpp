#include "event_loop.hpp"

#include <errno.h>
#include <netinet/in.h>
#include <netinet/tcp.h>
#include <pthread.h>
#include <string.h>
#include <sys/epoll.h>
#include <sys/eventfd.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>

#include "commands.hpp"
#include "log.hpp"
#include "server.hpp"

namespace kvgate {

namespace {

// Parked requests are retried when the routing changes, and at this interval so that they time out.
constexpr int kParkedRetryMs = 100;

}  // namespace

EventLoop::~EventLoop() {
  if (epoll_ >= 0) ::close(epoll_);
  if (wakeup_ >= 0) ::close(wakeup_);
}

bool EventLoop::start(int listener, const std::string& thread_name, std::string& error) {
  listener_ = listener;
  epoll_ = epoll_create1(EPOLL_CLOEXEC);
  wakeup_ = eventfd(0, EFD_CLOEXEC | EFD_NONBLOCK);
  if (epoll_ < 0 || wakeup_ < 0) {
    error = std::string("cannot create an event loop: ") + strerror(errno);
    return false;
  }
  for (int fd : {wakeup_, listener_}) {
    if (fd < 0) continue;
    epoll_event event{};
    event.events = EPOLLIN;
    event.data.fd = fd;
    if (epoll_ctl(epoll_, EPOLL_CTL_ADD, fd, &event) != 0) {
      error = std::string("cannot watch a socket: ") + strerror(errno);
      return false;
    }
  }
  thread_ = std::thread([this] { run(); });
  pthread_setname_np(thread_.native_handle(), thread_name.c_str());
  return true;
}

void EventLoop::stop() {
  stopping_.store(true);
  if (!thread_.joinable()) return;
  wake();
  thread_.join();
}

void EventLoop::wake() {
  const uint64_t one = 1;
  // This fails only when the counter is full, and then the loop has been woken already.
  const ssize_t written = ::write(wakeup_, &one, sizeof one);
  static_cast<void>(written);
}

void EventLoop::adopt(std::unique_ptr<Connection> connection) {
  {
    std::lock_guard<std::mutex> guard(adopted_mutex_);
    adopted_.push_back(std::move(connection));
  }
  wake();
}

void EventLoop::unpark() {
  unparked_.store(true);
  wake();
}

void EventLoop::park(Connection& connection) {
  if (!connection.parked_since) server_.parking().begin(connection);
  connection.parked = true;
  parked_.push_back(&connection);
}

void EventLoop::run_parked() {
  std::vector<Connection*> waiting;
  waiting.swap(parked_);
  for (Connection* connection : waiting) {
    connection->parked = false;
    serve(connection, 0);
  }
  parked_retry_at_ = std::chrono::steady_clock::now() + std::chrono::milliseconds(kParkedRetryMs);
}

void EventLoop::run() {
  epoll_event events[128];
  while (!stopping_.load()) {
    const int count = epoll_wait(epoll_, events, 128, parked_.empty() ? -1 : kParkedRetryMs);
    for (int i = 0; i < count; ++i) {
      const int fd = events[i].data.fd;
      if (fd == wakeup_) {
        uint64_t counter = 0;
        while (::read(wakeup_, &counter, sizeof counter) > 0) {
        }
        take_adopted();
      } else if (fd == listener_) {
        accept_all();
      } else {
        const auto found = connections_.find(fd);
        if (found != connections_.end()) serve(found->second.get(), events[i].events);
      }
    }
    if (!parked_.empty() &&
        (unparked_.exchange(false) || std::chrono::steady_clock::now() >= parked_retry_at_))
      run_parked();
  }
  connections_.clear();
  std::lock_guard<std::mutex> guard(adopted_mutex_);
  adopted_.clear();
}

void EventLoop::accept_all() {
  for (;;) {
    const int fd = accept4(listener_, nullptr, nullptr, SOCK_CLOEXEC | SOCK_NONBLOCK);
    if (fd < 0) {
      // Out of descriptors: the connection stays in the backlog, and epoll reports it again.
      if (errno == EMFILE || errno == ENFILE) log_line(LogLevel::kWarning, "out of descriptors");
      return;
    }
    const int on = 1;
    setsockopt(fd, IPPROTO_TCP, TCP_NODELAY, &on, sizeof on);
    std::unique_ptr<Connection> connection = std::make_unique<Connection>(fd, server_.next_id());
    server_.count_connection(+1);
    update_epoll(*connection);
    if (!connection->broken) connections_[fd] = std::move(connection);
  }
}

void EventLoop::take_adopted() {
  std::vector<std::unique_ptr<Connection>> arrived;
  {
    std::lock_guard<std::mutex> guard(adopted_mutex_);
    arrived.swap(adopted_);
  }
  for (std::unique_ptr<Connection>& connection : arrived) {
    Connection* const raw = connection.get();
    connections_[raw->fd] = std::move(connection);
    serve(raw, 0);
  }
}

void EventLoop::serve(Connection* connection, uint32_t events) {
  if ((events & (EPOLLIN | EPOLLRDHUP | EPOLLHUP | EPOLLERR)) != 0) read_input(*connection);
  // process() pauses while too much output is unsent, so call it again after flushing.
  bool more_input = true;
  while (more_input && !connection->broken) {
    if (process(*connection)) return;
    if (connection->broken) break;
    more_input = connection->unsent() >= kPauseReadingAt;
    flush(*connection);
    more_input = more_input && connection->unsent() < kPauseReadingAt;
  }
  if (!connection->broken) update_epoll(*connection);
  if (connection->broken) drop(*connection);
}

void EventLoop::read_input(Connection& connection) {
  const ssize_t got = ::recv(connection.fd, chunk_.data(), chunk_.size(), 0);
  if (got > 0) connection.in.append(chunk_.data(), static_cast<size_t>(got));
  if (got == 0 || (got < 0 && errno != EAGAIN && errno != EINTR)) connection.broken = true;
}

bool EventLoop::process(Connection& connection) {
  Args args;
  while (!connection.closing && !connection.parked && connection.unsent() < kPauseReadingAt) {
    if (connection.pending_request) {
      args.swap(*connection.pending_request);
      connection.pending_request.reset();
    } else {
      const RequestParser::Result result = connection.parser.next(connection.in, args);
      if (result == RequestParser::Result::kIncomplete) break;
      if (result == RequestParser::Result::kProtocolError) {
        reply_error(connection.out, connection.parser.error());
        connection.closing = true;
        break;
      }
    }
    if (args.empty()) continue;
    const Lane wanted = lane_of(connection, args);
    if (wanted != Lane::kAny && wanted != lane_) {
      connection.pending_request.emplace(std::move(args));
      connection.parser.discard_consumed(connection.in);
      hand_over(connection, wanted);
      return true;
    }
    if (!run_command(server_, connection, args)) {
      connection.pending_request.emplace(std::move(args));
      park(connection);
      break;
    }
    if (connection.parked_since) server_.parking().end(connection);
    if (connection.broken) return false;
  }
  connection.parser.discard_consumed(connection.in);
  return false;
}

void EventLoop::flush(Connection& connection) {
  while (connection.unsent() > 0) {
    const ssize_t sent = ::send(connection.fd, connection.out.data() + connection.out_sent,
                                connection.unsent(), MSG_NOSIGNAL);
    if (sent < 0) {
      if (errno == EINTR) continue;
      if (errno != EAGAIN) connection.broken = true;
      return;
    }
    connection.out_sent += static_cast<size_t>(sent);
  }
  connection.out.clear();
  connection.out_sent = 0;
  if (connection.closing) connection.broken = true;
}

// Registers the events that the connection now waits for.
void EventLoop::update_epoll(Connection& connection) {
  uint32_t wanted = 0;
  if (connection.unsent() > 0) wanted |= EPOLLOUT;
  if (connection.parked) {
    wanted |= EPOLLRDHUP;  // detect a client that disconnects while parked
  } else if (!connection.closing && connection.unsent() < kPauseReadingAt) {
    wanted |= EPOLLIN;
  }
  if (wanted == connection.watched) return;
  epoll_event event{};
  event.events = wanted;
  event.data.fd = connection.fd;
  const int operation = connection.watched == 0 ? EPOLL_CTL_ADD : EPOLL_CTL_MOD;
  if (epoll_ctl(epoll_, operation, connection.fd, &event) != 0) {
    connection.broken = true;
    return;
  }
  connection.watched = wanted;
}

void EventLoop::hand_over(Connection& connection, Lane lane) {
  if (connection.watched != 0) epoll_ctl(epoll_, EPOLL_CTL_DEL, connection.fd, nullptr);
  connection.watched = 0;
  const auto found = connections_.find(connection.fd);
  std::unique_ptr<Connection> moving = std::move(found->second);
  connections_.erase(found);
  server_.loop_for(lane).adopt(std::move(moving));
}

void EventLoop::drop(Connection& connection) {
  server_.count_connection(-1);
  if (connection.parked_since) server_.parking().end(connection);
  if (connection.parked) parked_.erase(std::find(parked_.begin(), parked_.end(), &connection));
  // A duplicate descriptor may keep the socket open, to feed a replica. Then closing this
  // descriptor would not remove the socket from epoll.
  if (connection.watched != 0) epoll_ctl(epoll_, EPOLL_CTL_DEL, connection.fd, nullptr);
  connections_.erase(connection.fd);
}

}  // namespace kvgate
