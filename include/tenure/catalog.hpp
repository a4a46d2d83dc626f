/// @file
/// The schema catalog: hosts, changes and transaction leases. See docs/guides/catalog.md.
///
/// A change is a list of steps, such as create or drop, that commit atomically. A host's position
/// records how far it has applied the changes. A transaction holds a catalog lease on the objects
/// that it reads.
///
/// @warning Experimental: this API may change in any release.
#ifndef TENURE_CATALOG_HPP
#define TENURE_CATALOG_HPP

#include "catalog.h"
#include "node.hpp"

namespace tenure {

/// See #tenure_catalog_effect. The string views are valid only during the callback.
struct CatalogEffect {
  CatalogAction action;
  uint64_t id;
  uint64_t parent;
  uint64_t version;
  std::string_view kind;
  std::string_view name;
  std::string_view former_name;
  /// std::nullopt if the definition is unchanged.
  std::optional<std::string_view> payload;
};

/// See #tenure_catalog_batch.
struct CatalogBatch {
  std::string_view position;
  bool is_reset;
  std::vector<CatalogEffect> effects;
};

/// See #tenure_catalog_step. Fields that the action does not use are empty.
struct CatalogStep {
  CatalogAction action;
  std::string_view kind;
  std::string_view name;
  std::string_view payload;
  std::string_view parent;
  std::string_view new_name;
};

/// A host that stores the catalog's definitions with its data. If a callback throws, the call
/// counts as failed. The library keeps the host alive until the Catalog is destroyed. The host must
/// therefore not own the Catalog, or neither would ever be destroyed.
class CatalogHost {
 public:
  virtual ~CatalogHost() = default;
  /// Durably stores a batch with its position. See #tenure_catalog_apply_fn.
  virtual Result<void> apply(const CatalogBatch& batch) = 0;
  /// Validates a change. Return an error to reject the change. See #tenure_catalog_check_fn for the
  /// thread rules.
  virtual Result<void> check(const std::vector<CatalogStep>&) { return {}; }
};

/// See #tenure_catalog_committed.
struct CommittedChange {
  std::string position;
  bool converged;
  std::string pending_hosts;
};

/// A catalog object, in the version that a lease has read. The string views are valid
/// until the lease ends.
struct CatalogObject {
  uint64_t id;
  uint64_t version;
  std::string_view kind;
  std::string_view name;
  std::string_view payload;
};

namespace detail {

struct CatalogHostCalls {
  static CatalogHost& of(void* user) { return **static_cast<std::shared_ptr<CatalogHost>*>(user); }

  static int32_t apply(void* user, const tenure_catalog_batch* b, tenure_error* err) noexcept {
    return run_callback(err, [&] {
      CatalogBatch batch{view(b->position), b->is_reset != 0, {}};
      batch.effects.reserve(b->effect_count);
      for (size_t i = 0; i < b->effect_count; i++) {
        const tenure_catalog_effect& e = b->effects[i];
        CatalogEffect effect{static_cast<CatalogAction>(e.action),
                             e.id,
                             e.parent,
                             e.version,
                             view(e.kind),
                             view(e.name),
                             view(e.former_name),
                             std::nullopt};
        if (e.payload.ptr != nullptr) effect.payload = view(e.payload);
        batch.effects.push_back(effect);
      }
      return of(user).apply(batch);
    });
  }
  static int32_t check(void* user, const tenure_catalog_step* first, size_t count,
                       tenure_error* err) noexcept {
    return run_callback(err, [&] {
      std::vector<CatalogStep> steps;
      steps.reserve(count);
      for (size_t i = 0; i < count; i++) {
        const tenure_catalog_step& s = first[i];
        steps.push_back({static_cast<CatalogAction>(s.action), view(s.kind), view(s.name),
                         view(s.payload), view(s.parent), view(s.new_name)});
      }
      return of(user).check(steps);
    });
  }
};

}  // namespace detail

/// A host's connection to the catalog. The destructor closes the connection, waits for running
/// callbacks and releases the host. No callback runs after the destructor returns. See
/// tenure_catalog_free().
class [[nodiscard]] Catalog {
 public:
  /// Steps that commit atomically. The destructor rolls back an uncommitted change.
  class [[nodiscard]] Change {
   public:
    /// Creates an object, as a child of `on` if that is given.
    Result<void> create(std::string_view kind, std::string_view name, std::string_view payload,
                        std::string_view on = {}) {
      tenure_catalog_step step = make(TENURE_CATALOG_ACTION_CREATE, kind, name);
      step.payload = detail::bytes(payload);
      step.parent = detail::bytes(on);
      return add(step);
    }
    /// Replaces a definition. Unless `expected` is 0, the object must have that version.
    Result<void> alter(std::string_view kind, std::string_view name, std::string_view payload,
                       uint64_t expected = 0) {
      tenure_catalog_step step = make(TENURE_CATALOG_ACTION_ALTER, kind, name);
      step.payload = detail::bytes(payload);
      step.expected = expected;
      return add(step);
    }
    Result<void> rename(std::string_view kind, std::string_view name, std::string_view new_name) {
      tenure_catalog_step step = make(TENURE_CATALOG_ACTION_RENAME, kind, name);
      step.new_name = detail::bytes(new_name);
      return add(step);
    }
    /// Drops an object and, with `cascade`, its children.
    Result<void> drop(std::string_view kind, std::string_view name, bool cascade = false) {
      tenure_catalog_step step = make(TENURE_CATALOG_ACTION_DROP, kind, name);
      if (cascade) step.flags = TENURE_CATALOG_CASCADE;
      return add(step);
    }
    /// Adds any step, such as one with TENURE_CATALOG_CONDITIONAL.
    Result<void> add(const tenure_catalog_step& step) {
      return detail::call(tenure_catalog_change_add, handle_.get(), &step);
    }
    /// Commits the change and waits for it to converge: all hosts have applied it, and no
    /// transaction uses an older version. If the change has not converged within `wait`, the call
    /// still succeeds, with `converged` false. After Status::Unavailable the outcome is unknown:
    /// call commit() again, which is idempotent. The outcome may also be unknown after
    /// Status::Closed and Status::Poisoned. After any other error, nothing was committed.
    Result<CommittedChange> commit(milliseconds wait) {
      tenure_catalog_committed done = TENURE_CATALOG_COMMITTED_INIT;
      tenure_error err;
      if (tenure_catalog_change_commit(handle_.get(), detail::ms(wait), &done, &err) != TENURE_OK)
        return Error(err);
      const auto* position = reinterpret_cast<const char*>(done.position);
      return CommittedChange{std::string(position, sizeof done.position), done.converged != 0,
                             std::string(detail::view(done.pending_hosts))};
    }

   private:
    friend class Catalog;
    explicit Change(tenure_catalog_change c) noexcept : handle_(c) {}
    static tenure_catalog_step make(int32_t action, std::string_view kind, std::string_view name) {
      tenure_catalog_step step = TENURE_CATALOG_STEP_INIT;
      step.action = action;
      step.kind = detail::bytes(kind);
      step.name = detail::bytes(name);
      return step;
    }
    detail::Handle<tenure_catalog_change, tenure_catalog_change_free> handle_;
  };

  /// A transaction's lease. If finish() was not called, the destructor ends the lease as if the
  /// transaction had been rolled back.
  class [[nodiscard]] Lease {
   public:
    /// Returns an object as of the time the lease was opened. After Status::Replaced, restart the
    /// transaction.
    Result<CatalogObject> get(std::string_view kind, std::string_view name) const {
      return object([&](tenure_catalog_object* out, tenure_error* e) {
        return tenure_catalog_lease_get(handle_.get(), detail::bytes(kind), detail::bytes(name),
                                        out, e);
      });
    }
    /// Returns a child by index, from 0. Fails with Status::NotFound after the last one.
    Result<CatalogObject> child(std::string_view kind, std::string_view name, size_t index) const {
      return object([&](tenure_catalog_object* out, tenure_error* e) {
        return tenure_catalog_lease_child(handle_.get(), detail::bytes(kind), detail::bytes(name),
                                          index, out, e);
      });
    }
    /// Returns whether an object read through the lease has changed since the lease was opened. If
    /// so, the lease stays valid, but it blocks further changes of that object, so finish the
    /// transaction soon.
    bool replaced() const noexcept {
      bool replaced = false;
      tenure_catalog_lease_replaced(handle_.get(), &replaced, nullptr);
      return replaced;
    }
    /// Ends the lease. Call it after the transaction takes effect. Acknowledge the transaction only
    /// if this call succeeds.
    Result<void> finish() { return detail::call(tenure_catalog_lease_finish, handle_.get()); }

   private:
    friend class Catalog;
    explicit Lease(tenure_catalog_lease l) noexcept : handle_(l) {}
    template <class F>
    static Result<CatalogObject> object(F&& get) {
      tenure_catalog_object o = TENURE_CATALOG_OBJECT_INIT;
      tenure_error err;
      if (get(&o, &err) != TENURE_OK) return Error(err);
      return CatalogObject{o.id, o.version, detail::view(o.kind), detail::view(o.name),
                           detail::view(o.payload)};
    }
    detail::Handle<tenure_catalog_lease, tenure_catalog_lease_free> handle_;
  };

  /// Registers a host. Its callbacks may start before this returns.
  /// @param node The node.
  /// @param host The host.
  /// @param kinds The supported object kinds, such as "collection,index".
  /// @param position The host's stored position; empty if it has no data.
  static Result<Catalog> open(const Node& node, std::shared_ptr<CatalogHost> host,
                              std::string_view kinds, std::string_view position = {}) {
    if (!host) return Error(Status::InvalidArgument, "cannot open the catalog: the host is null");
    auto user = std::make_unique<std::shared_ptr<CatalogHost>>(std::move(host));
    tenure_catalog_opts opts = TENURE_CATALOG_OPTS_INIT;
    opts.position = detail::bytes(position);
    opts.kinds = detail::bytes(kinds);
    opts.user = user.get();
    opts.free = &detail::destroy<std::shared_ptr<CatalogHost>>;
    opts.apply_batch = &detail::CatalogHostCalls::apply;
    opts.check_batch = &detail::CatalogHostCalls::check;
    tenure_catalog c;
    tenure_error err;
    if (tenure_catalog_open(node.get(), &opts, &c, &err) != TENURE_OK) return Error(err);
    static_cast<void>(user.release());
    return Catalog(c);
  }

  Result<Change> change() {
    tenure_catalog_change c;
    tenure_error err;
    if (tenure_catalog_change_begin(get(), &c, &err) != TENURE_OK) return Error(err);
    return Change(c);
  }
  /// Opens a transaction's lease. Blocks only while this host is behind in applying changes.
  Result<Lease> lease() const {
    tenure_catalog_lease l;
    tenure_error err;
    if (tenure_catalog_lease_open(get(), &l, &err) != TENURE_OK) return Error(err);
    return Lease(l);
  }
  Result<void> close(milliseconds timeout = default_close_timeout) {
    return detail::call(tenure_catalog_close, get(), detail::ms(timeout));
  }
  tenure_catalog get() const noexcept { return handle_.get(); }

 private:
  explicit Catalog(tenure_catalog c) noexcept : handle_(c) {}
  detail::Handle<tenure_catalog,
                 detail::close_and_free<tenure_catalog, tenure_catalog_close, tenure_catalog_free>>
      handle_;
};

}  // namespace tenure

#endif  // TENURE_CATALOG_HPP
