// Tenure, through the public API and with default settings.
#pragma once
#include <tenure.hpp>

#include "client.h"

class TenureClient final : public Client {
 public:
  explicit TenureClient(const std::string& members)
      : node_(connect(members)), session_(node_.session().value()) {}

  bool call(Request request, Lock& lock) override {
    const auto session = session_.get();
    if (request == Request::Release)
      return tenure_session_release(session, key(lock), lock.token, nullptr) == TENURE_OK;
    return tenure_session_try_acquire(session, key(lock), nullptr, &lock.token, nullptr) ==
           TENURE_OK;
  }

  void start(Request request, Lock& lock) override {
    const auto session = session_.get();
    const int32_t status =
        request == Request::Release
            ? tenure_session_release_async(session, key(lock), lock.token, complete, &lock, nullptr)
            : tenure_session_acquire_async(session, key(lock), nullptr, /*timeout_ms=*/0, complete,
                                           &lock, nullptr, nullptr);
    if (status != TENURE_OK) lock.done(false);
  }

  // The library reconnects by itself.
  bool is_broken() const override { return false; }

 private:
  static tenure::Node connect(const std::string& members) {
    auto node = tenure::connect(members).value();
    node.wait_ready(std::chrono::seconds(30)).value();
    return node;
  }

  static tenure_bytes key(const Lock& lock) { return {lock.key.data(), lock.key.size()}; }

  static void complete(void* user, int32_t status, uint64_t token, const tenure_error*) {
    auto& lock = *static_cast<Lock*>(user);
    lock.token = token;
    lock.done(status == TENURE_OK);
  }

  tenure::Node node_;
  tenure::Session session_;
};
