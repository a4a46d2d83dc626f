// Nodes, events and the log for C++17. Included by tenure.hpp.
// tenure.hpp includes its parts in the order in which they need each other.
#ifndef TENURE_HPP
#include "tenure.hpp"
#endif

#ifndef TENURE_NODE_HPP
#define TENURE_NODE_HPP

namespace tenure {

// An event of a node. The views are valid only during the callback.
struct Event {
  // A tenure_event_kind; ignore those you do not know.
  int32_t kind;
  uint64_t session;
  uint64_t token;
  milliseconds remaining;
  std::string_view key;
  std::string_view name;
  std::string_view text;
};

// A change of a peer. The view is valid only during the callback.
struct PeerChange {
  // The tenure_peer_state that the function was told last, and the one from now on.
  tenure_peer_state old;
  tenure_peer_state now;
  uint64_t incarnation;
  std::string_view node;
};

// Passes events or changes to a function until it is destroyed. After that the function does not
// run, unless it is the function itself that destroys the subscription: then it still runs to its
// end.
class Subscription {
 public:
  using Function = std::function<void(const Event&)>;
  using PeerFunction = std::function<void(const PeerChange&)>;

  Subscription(Subscription&& other) noexcept = default;
  Subscription& operator=(Subscription&& other) noexcept {
    std::swap(node_, other.node_);
    std::swap(number_, other.number_);
    std::swap(end_, other.end_);
    std::swap(function_, other.function_);
    return *this;
  }
  ~Subscription() {
    if (function_) end_(node_, number_, nullptr);
  }

  static Result<Subscription> open(tenure_node node, Function f) {
    Subscription s(node, box(std::move(f)));
    tenure_error err;
    if (tenure_node_subscribe(node, &Subscription::call, s.function_.get(), &s.number_, &err) !=
        TENURE_OK) {
      s.function_.reset();
      return Error(err);
    }
    return s;
  }

  // Events of a watch: TENURE_EVENT_KIND_HELD (name is the holder's, text its metadata) and
  // TENURE_EVENT_KIND_FREED.
  static Result<Subscription> watch(tenure_node node, std::string_view name, uint32_t flags,
                                    Function f) {
    Subscription s(node, box(std::move(f)));
    s.end_ = &tenure_node_unwatch;
    tenure_error err;
    if (tenure_node_watch(node, detail::bytes(name), flags, &Subscription::call, s.function_.get(),
                          &s.number_, &err) != TENURE_OK) {
      s.function_.reset();
      return Error(err);
    }
    return s;
  }

  static Result<Subscription> watch_peers(tenure_node node, PeerFunction f) {
    Subscription s(node, box(std::move(f)));
    s.end_ = &tenure_node_unwatch;
    tenure_error err;
    if (tenure_node_watch_peers(node, &Subscription::call_peers, s.function_.get(), &s.number_,
                                &err) != TENURE_OK) {
      s.function_.reset();
      return Error(err);
    }
    return s;
  }

 private:
  // Holds a std::shared_ptr to the function, whose address is the callback's `user`.
  using Box = std::shared_ptr<void>;
  template <class F>
  static Box box(F f) {
    return std::make_shared<std::shared_ptr<F>>(std::make_shared<F>(std::move(f)));
  }
  Subscription(tenure_node node, Box function) noexcept
      : node_(node), function_(std::move(function)) {}

  static void call(void* user, const tenure_event* e) noexcept {
    detail::contained([&] {
      // A copy of the pointer, in case the function destroys the subscription.
      const std::shared_ptr<Function> f = *static_cast<std::shared_ptr<Function>*>(user);
      (*f)(Event{e->kind, e->session, e->token, detail::from_ms(e->remaining_ms),
                 detail::view(e->key), detail::view(e->name), detail::view(e->text)});
    });
  }
  static void call_peers(void* user, const tenure_peer_change* c) noexcept {
    detail::contained([&] {
      const std::shared_ptr<PeerFunction> f = *static_cast<std::shared_ptr<PeerFunction>*>(user);
      (*f)(PeerChange{static_cast<tenure_peer_state>(c->old),
                      static_cast<tenure_peer_state>(c->now), c->incarnation,
                      detail::view(c->node)});
    });
  }

  tenure_node node_;
  uint64_t number_ = 0;
  int32_t (*end_)(tenure_node, uint64_t, tenure_error*) = &tenure_node_unsubscribe;
  Box function_;
};

// Statements of one operator, with what SET has changed. For one thread at a time.
class Statements {
 public:
  static Result<Statements> open(tenure_node node) {
    tenure_statements s;
    tenure_error err;
    if (tenure_statements_open(node, &s, &err) != TENURE_OK) return Error(err);
    return Statements(s);
  }

  // Executes a statement such as "SHOW LOCKS" and returns its answer in JSON. See
  // tenure_statements_answer().
  Result<std::string> execute(std::string_view statement) {
    tenure_error err;
    if (tenure_execute(get(), detail::bytes(statement), &err) != TENURE_OK) return Error(err);
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_statements_answer(get(), buf, len, needed, e);
    });
  }

  tenure_statements get() const noexcept { return handle_.get(); }

 private:
  explicit Statements(tenure_statements s) noexcept : handle_(s) {}
  detail::Handle<tenure_statements, tenure_statements_free> handle_;
};

// A node. Its destructor closes it, and waits for at most a second.
class Node {
 public:
  // Opens a node in memory.
  static Result<Node> open() { return open_with(tenure_config{0}); }
  static Result<Node> open(const Config& config) { return open_with(config.get()); }
  // For example Node::open({{"data_dir", "/var/lib/x"}, {"node_id", "a"}}).
  static Result<Node> open(Config::Settings settings) {
    auto config = Config::of(settings);
    if (!config) return config.error();
    return open_with(config->get());
  }
  // The same with a std::map<std::string, std::string>, or another range of pairs of texts.
  template <class Range, class = typename Range::value_type::second_type>
  static Result<Node> open(const Range& settings) {
    auto config = Config::of(settings);
    if (!config) return config.error();
    return open_with(config->get());
  }

  // Opens a client of the cluster whose members have these `addresses` ("host:port,..."). The
  // client is no member itself, needs no disk, and does not wait for a member.
  static Result<Node> connect(std::string_view addresses, Config::Settings settings = {}) {
    auto config = Config::of(settings);
    if (!config) return config.error();
    return connect(addresses, *config);
  }
  static Result<Node> connect(std::string_view addresses, const Config& config) {
    tenure_node n;
    tenure_error err;
    if (tenure_client_open(detail::bytes(addresses), config.get(), &n, &err) != TENURE_OK)
      return Error(err);
    return Node(n);
  }

  Node(Node&&) noexcept = default;
  Node& operator=(Node&& other) noexcept {
    if (this != &other) {
      end();
      handle_ = std::move(other.handle_);
    }
    return *this;
  }
  ~Node() { end(); }

  // Takes over an open node.
  static Node adopt(tenure_node handle) noexcept { return Node(handle); }

  // The node's own session.
  Result<Session> session() const {
    tenure_session s;
    tenure_error err;
    if (tenure_node_session(get(), &s, &err) != TENURE_OK) return Error(err);
    return Session(s);
  }
  // Opens another session, which is another identity in this process.
  Result<Session> open_session(std::string_view name, milliseconds ttl) {
    tenure_session s;
    tenure_error err;
    if (tenure_session_open(get(), detail::bytes(name), detail::ms(ttl), &s, &err) != TENURE_OK)
      return Error(err);
    return Session(s);
  }
  Result<Gate> gate(std::string_view name) { return gate_with(name, tenure_config{0}); }
  Result<Gate> gate(std::string_view name, const Config& config) {
    return gate_with(name, config.get());
  }
  Result<Gate> gate(std::string_view name, Config::Settings settings) {
    auto config = Config::of(settings);
    if (!config) return config.error();
    return gate_with(name, config->get());
  }

  Result<std::string> id() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_id(get(), buf, len, needed, e);
    });
  }
  // JSON.
  Result<std::string> status() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_status(get(), buf, len, needed, e);
    });
  }
  // JSON.
  Result<std::string> locks(std::string_view prefix, size_t limit) const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_locks(get(), detail::bytes(prefix), limit, buf, len, needed, e);
    });
  }
  // JSON: what granters have promised.
  Result<std::string> promises(std::string_view prefix, size_t limit) const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_promises(get(), detail::bytes(prefix), limit, buf, len, needed, e);
    });
  }
  // Claims a tick of a job and returns its fencing token. Of all callers in the cluster one gets
  // it; for the others the status is TENURE_BUSY. `tick` is the instant at which the job is due by
  // its timetable, the same one for all callers, whatever their clocks show.
  Result<uint64_t> once(std::string_view job, std::chrono::system_clock::time_point tick) const {
    uint64_t token = 0;
    tenure_error err;
    const auto since = std::chrono::floor<milliseconds>(tick.time_since_epoch());
    if (tenure_node_once(get(), detail::bytes(job), since.count(), &token, &err) != TENURE_OK)
      return Error(err);
    return token;
  }
  // JSON: the last claimed ticks of jobs.
  Result<std::string> job_ticks(std::string_view prefix, size_t limit) const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_job_ticks(get(), detail::bytes(prefix), limit, buf, len, needed, e);
    });
  }
  // Waits until the node can be used. A member of a cluster needs a majority for that; any other
  // node can be used as soon as it is opened.
  Result<void> wait_ready(milliseconds timeout) const {
    return detail::checked(
        [&](tenure_error* e) { return tenure_node_wait_ready(get(), detail::ms(timeout), e); });
  }
  // JSON: the members of the cluster, and its leader.
  Result<std::string> members() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_members(get(), buf, len, needed, e);
    });
  }
  // Transfers the leadership to a member. An empty name stands for the voter with the longest
  // log.
  Result<void> transfer_leader(std::string_view to = {}) {
    return detail::checked(
        [&](tenure_error* e) { return tenure_node_transfer_leader(get(), detail::bytes(to), e); });
  }
  // Removes a member for good. Its data directory is refused from then on.
  Result<void> remove_member(std::string_view name) {
    return detail::checked(
        [&](tenure_error* e) { return tenure_node_remove_member(get(), detail::bytes(name), e); });
  }
  // Makes a token with which the node of this id can join, once. The node takes it as its
  // setting join_token.
  Result<std::string> join_token(std::string_view node_id, milliseconds ttl) {
    char token[65];
    size_t needed = 0;
    tenure_error err;
    if (tenure_node_join_token(get(), detail::bytes(node_id), detail::ms(ttl), token, sizeof token,
                               &needed, &err) != TENURE_OK)
      return Error(err);
    return std::string(token);
  }
  // The rights and shares of the cluster's clients; empty while none are set.
  Result<std::string> rights() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_rights(get(), buf, len, needed, e);
    });
  }
  // Replaces them. See tenure_node_set_rights().
  Result<void> set_rights(std::string_view rights) {
    return detail::checked(
        [&](tenure_error* e) { return tenure_node_set_rights(get(), detail::bytes(rights), e); });
  }
  // JSON: the numbers of sessions and locks of each client.
  Result<std::string> client_usage() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_client_usage(get(), buf, len, needed, e);
    });
  }
  // JSON: the offices for which gates campaign, their holders and candidates.
  Result<std::string> gates() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_gates(get(), buf, len, needed, e);
    });
  }
  // Has the holder of a gate's office hand it over to the node `to`, or to the next candidate.
  // Returns the new holder's epoch. See tenure_node_switchover().
  Result<uint64_t> switchover(std::string_view gate, std::string_view to, milliseconds timeout) {
    uint64_t epoch = 0;
    tenure_error err;
    if (tenure_node_switchover(get(), detail::bytes(gate), detail::bytes(to), detail::ms(timeout),
                               &epoch, nullptr, &err) != TENURE_OK)
      return Error(err);
    return epoch;
  }
  // Answers an HTTP request with the whole response. `headers` are lines `Name: value`. See
  // tenure_node_ops().
  Result<std::string> ops(std::string_view method, std::string_view target,
                          std::string_view headers = {}) {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_ops(get(), detail::bytes(method), detail::bytes(target),
                             detail::bytes(headers), buf, len, needed, e);
    });
  }
  // Opens a place for the statements of one operator. See docs/statements.md.
  Result<Statements> statements() const { return Statements::open(get()); }
  // Executes one statement and returns its answer in JSON.
  Result<std::string> execute(std::string_view statement) const {
    auto opened = statements();
    if (!opened) return opened.error();
    return opened->execute(statement);
  }
  // Destroy the subscription before the node.
  Result<Subscription> subscribe(Subscription::Function f) {
    return Subscription::open(get(), std::move(f));
  }
  // Reports the holder of the lock: first the present one, then each change. Destroy the
  // subscription before the node.
  Result<Subscription> watch(std::string_view key, Subscription::Function f) {
    return Subscription::watch(get(), key, 0, std::move(f));
  }
  // The same for all locks whose names begin with the prefix.
  Result<Subscription> watch_prefix(std::string_view prefix, Subscription::Function f) {
    return Subscription::watch(get(), prefix, TENURE_WATCH_PREFIX, std::move(f));
  }
  // JSON: the other processes that take part in gossip, and which of them answer.
  Result<std::string> peers() const {
    return detail::fetch([&](char* buf, size_t len, size_t* needed, tenure_error* e) {
      return tenure_node_peers(get(), buf, len, needed, e);
    });
  }
  // Reports the peers: first their present states, then each change. Destroy the subscription
  // before the node.
  Result<Subscription> watch_peers(Subscription::PeerFunction f) {
    return Subscription::watch_peers(get(), std::move(f));
  }
  // Changes the keys that seal the datagrams of gossip. See tenure_node_gossip_key().
  Result<uint32_t> gossip_key(tenure_gossip_key what, uint32_t key = 0) {
    uint32_t number = 0;
    tenure_error err;
    if (tenure_node_gossip_key(get(), what, key, &number, &err) != TENURE_OK) return Error(err);
    return number;
  }
  // Opens a session that takes the place of another one. `secret` is that session's
  // Session::secret(). See tenure_node_take_over().
  Result<Session> take_over(std::string_view name, milliseconds ttl, std::string_view secret,
                            bool keep) {
    tenure_session s;
    tenure_error err;
    if (tenure_node_take_over(get(), detail::bytes(name), detail::ms(ttl), detail::bytes(secret),
                              keep, &s, &err) != TENURE_OK)
      return Error(err);
    return Session(s);
  }
  Result<int> event_fd() const {
    int fd = -1;
    tenure_error err;
    if (tenure_node_event_fd(get(), &fd, &err) != TENURE_OK) return Error(err);
    return fd;
  }
  Result<size_t> dispatch(size_t max) {
    size_t done = 0;
    tenure_error err;
    if (tenure_node_dispatch(get(), max, &done, &err) != TENURE_OK) return Error(err);
    return done;
  }
  // Reports to all gates of the node that the host is alive.
  void beat() noexcept { tenure_node_beat(get(), nullptr); }
  Result<void> close(milliseconds timeout = milliseconds(5'000)) {
    return detail::checked(
        [&](tenure_error* e) { return tenure_node_close(get(), detail::ms(timeout), e); });
  }
  tenure_node get() const noexcept { return handle_.get(); }

 private:
  explicit Node(tenure_node n) noexcept : handle_(n) {}
  static Result<Node> open_with(tenure_config config) {
    tenure_node n;
    tenure_error err;
    if (tenure_node_open(config, &n, &err) != TENURE_OK) return Error(err);
    return Node(n);
  }
  Result<Gate> gate_with(std::string_view name, tenure_config config) {
    tenure_gate g;
    tenure_error err;
    if (tenure_gate_open(get(), detail::bytes(name), config, &g, &err) != TENURE_OK)
      return Error(err);
    return Gate::adopt(g);
  }
  void end() noexcept {
    if (get().id != 0) tenure_node_close(get(), 1000, nullptr);
  }
  detail::Handle<tenure_node, tenure_node_free> handle_;
};

using LogFunction =
    std::function<void(tenure_log_level level, std::string_view target, std::string_view message)>;

// Sets the function that receives the library's log, for the whole process. An empty function
// ends the log. Do not call this from two threads at once.
inline Result<void> set_log(tenure_log_level level, LogFunction f) {
  // Never destroyed, because the library's thread may log while static objects are destroyed.
  static auto* current = new std::shared_ptr<LogFunction>();
  auto* next =
      f ? new std::shared_ptr<LogFunction>(std::make_shared<LogFunction>(std::move(f))) : nullptr;
  const auto call = [](void* user, int32_t lvl, tenure_bytes target,
                       tenure_bytes message) noexcept {
    detail::contained([&] {
      const std::shared_ptr<LogFunction> own = *static_cast<std::shared_ptr<LogFunction>*>(user);
      (*own)(static_cast<tenure_log_level>(lvl), detail::view(target), detail::view(message));
    });
  };
  auto set = detail::checked([&](tenure_error* e) {
    return tenure_log_set(level, next ? static_cast<tenure_log_fn>(call) : nullptr, next, e);
  });
  if (!set) {
    delete next;
    return set;
  }
  delete std::exchange(current, next);
  return set;
}

// As Node::connect().
inline Result<Node> connect(std::string_view addresses, Config::Settings settings = {}) {
  return Node::connect(addresses, settings);
}
inline Result<Node> connect(std::string_view addresses, const Config& config) {
  return Node::connect(addresses, config);
}

}  // namespace tenure

#endif  // TENURE_NODE_HPP
