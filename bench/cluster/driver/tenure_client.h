// Tenure, through the public API and with default settings.
#pragma once
#include <tenure.hpp>

#include "client.h"

class TenureClient final : public Client {
 public:
  TenureClient(const std::string& members, const char* settings)
      : node_(connect(members, settings)), session_(node_.session().value()) {}

  bool call(Request request, Lock& lock) override {
    const auto session = session_.get();
    if (request == Request::Release || request == Request::HandOn)
      return tenure_session_release(session, key(lock), lock.token, nullptr) == TENURE_OK;
    if (request == Request::Wait)
      return tenure_session_acquire(session, key(lock), nullptr, kWaitMs, &lock.token, nullptr) ==
             TENURE_OK;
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
  static constexpr int kWaitMs = 30'000;

  static tenure::Node connect(const std::string& members, const char* settings) {
    auto node = tenure::connect(members, {}, settings ? settings : "").value();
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
