// A key-value server on RocksDB with automatic failover: a complete ReplicaHost for both modes.
// Build it, run three of them, each in a directory that exists, and create their group:
//
//     cmake -B build -DCMAKE_PREFIX_PATH="$prefix" && cmake --build build
//     build/replicated_store CLUSTER NAME DIRECTORY IP:PORT [ADVERTISED_IP:PORT]
//     tenure group create g1 --replicas a,b,c --wait
//     tenure group status g1 --wait
//
// conformance.py has a client.
#include <fcntl.h>
#include <rocksdb/utilities/checkpoint.h>

#include <filesystem>
#include <iostream>
#include <tenure/rocksdb/gated_db.hpp>

#include "rpc.hpp"

namespace fs = std::filesystem;
using namespace std::chrono_literals;
using rpc::Message;
using std::stoull, std::to_string;

void check(const rocksdb::Status& status) {
  if (!status.ok()) throw std::runtime_error(status.ToString());
}

class Store : public tenure::ReplicaHost {
 public:
  Store() { check(open()); }

  // Lets Tenure call position(), follow() and promote().
  void join(tenure::Replica& replica) {
    replica_ = &replica;
    gated_.set_gate(replica.gate());
    // GatedDB syncs whatever the group asks for.
    replica.set_persistence("fsync").value();
    replica.start().value();
    std::thread([this] {
      for (;; std::this_thread::sleep_for(200ms)) check_storage();
    }).detach();
  }

  std::vector<tenure::ReplicationMode> modes() const override {
    return {tenure::ReplicationMode::Sync, tenure::ReplicationMode::Async};
  }

  tenure::Result<tenure::Position> position(std::string_view) override { return gated_.position(); }

  tenure::Result<void> follow(std::string_view, const std::optional<tenure::Upstream>& primary,
                              uint64_t epoch) override {
    const uint64_t role = ++role_changes_;
    gated_.detach();
    if (!primary) return {};
    gated_.follow(epoch);
    // Nothing waits for the previous thread: GatedDB rejects whatever that thread still receives.
    std::thread([this, primary, epoch, role] {
      while (role_changes_ == role) pull(*primary, epoch);
    }).detach();
    return {};
  }

  tenure::Result<void> promote(std::string_view, uint64_t epoch) override {
    ++role_changes_;
    return gated_.promote(epoch);
  }

  Message handle(const Message& request) {
    Message response;
    if (request.at(0) == "set") {
      rocksdb::WriteBatch batch;
      check(batch.Put("k" + request.at(1), request.at(2)));
      check(gated_.write({}, &batch));
    } else if (request.at(0) == "get") {
      const rocksdb::Status status = gated_.read([&](rocksdb::DB& db) {
        return db.Get({}, "k" + request.at(1), &response.emplace_back());
      });
      if (status.IsNotFound()) return {};
      check(status);
    } else if (request.at(0) == "pull") {
      const tenure::LogPosition end{stoull(request.at(3)), stoull(request.at(4))};
      const auto check_role = [&] {
        if (!gated_.may_serve_replicas() || gated_.epoch() != stoull(request[1]))
          check(rocksdb::Status::Aborted("not the primary of this epoch"));
      };
      check_role();
      check(gated_.read([&](rocksdb::DB& db) {
        return read_log(db, end, response) ? rocksdb::Status::OK() : read_checkpoint(db, response);
      }));
      // A change of role does not wait for reads.
      check_role();
      if (response[0] == "log") replica_->confirmed(stoull(request[2]), end);
    } else {
      throw std::invalid_argument("expected set, get or pull");
    }
    return response;
  }

 private:
  rocksdb::Status open() {
    rocksdb::Options options;
    options.create_if_missing = true;
    options.WAL_ttl_seconds = 3600;
#if ROCKSDB_MAJOR >= 10
    check(rocksdb::DB::Open(options, "db", &db_));
#else
    rocksdb::DB* db = nullptr;
    check(rocksdb::DB::Open(options, "db", &db));
    db_.reset(db);
#endif
    return gated_.open(db_.get(), db_->DefaultColumnFamily());
  }

  // After a failed write, RocksDB must be reopened. A failure to do so ends the process.
  void check_storage() {
    if (!gated_.has_failed()) return;
    // A damaged copy is resyncing, and is replaced instead.
    if (gated_.log_position().kind == tenure::PositionKind::Resyncing) return;
    replica_->report_unhealthy("cannot write to the database").value();
    do std::this_thread::sleep_for(1s);
    while (!gated_.probe_storage().ok());
    const std::lock_guard lock(reopen_mutex_);
    gated_.close();
    db_.reset();
    check(open());
    replica_->report_healthy().value();
  }

  // Reads the batches after `end`. Returns false unless a log that ends there is a prefix of ours:
  // logs that have a batch with the same epoch and sequence number are equal up to that batch.
  bool read_log(rocksdb::DB& db, tenure::LogPosition end, Message& response) {
    response = {"log"};
    if (end == tenure::LogPosition{gated_.epoch(), db.GetLatestSequenceNumber()}) return true;
    std::unique_ptr<rocksdb::TransactionLogIterator> log;
    if (!db.GetUpdatesSince(end.offset, &log).ok() || !log->Valid()) return false;
    const auto [first, batch] = log->GetBatch();
    if (first + batch->Count() - 1 != end.offset || gated_.epoch_of(*batch) != end.epoch)
      return false;
    for (log->Next(); log->Valid() && response.size() < 1000; log->Next())
      response.push_back(log->GetBatch().writeBatchPtr->Data());
    return true;
  }

  // Reads the name and contents of each file. A real server would stream them.
  rocksdb::Status read_checkpoint(rocksdb::DB& db, Message& response) {
    const std::lock_guard lock(checkpoint_mutex_);
    fs::remove_all("outgoing");
    rocksdb::Checkpoint* checkpoint = nullptr;
    check(rocksdb::Checkpoint::Create(&db, &checkpoint));
    check(std::unique_ptr<rocksdb::Checkpoint>(checkpoint)->CreateCheckpoint("outgoing"));
    response = {"checkpoint"};
    for (const fs::directory_entry& file : fs::directory_iterator("outgoing")) {
      response.push_back(file.path().filename());
      check(rocksdb::ReadFileToString(db.GetEnv(), file.path(), &response.emplace_back()));
    }
    return rocksdb::Status::OK();
  }

  // A failure ends the process, which then restarts with either the old or the new database.
  rocksdb::Status install_checkpoint(const Message& files) noexcept {
    fs::remove_all("incoming");
    fs::create_directory("incoming");
    for (size_t i = 1; i + 1 < files.size(); i += 2) {
      const fs::path file = "incoming" / fs::path(files[i]).filename();
      check(rocksdb::WriteStringToFile(db_->GetEnv(), files[i + 1], file, true));
    }
    sync_directory("incoming");
    db_.reset();
    rpc::checked(renameat2(AT_FDCWD, "incoming", AT_FDCWD, "db", RENAME_EXCHANGE));
    sync_directory(".");
    return open();
  }

  static void sync_directory(const char* path) {
    std::unique_ptr<rocksdb::Directory> directory;
    check(rocksdb::Env::Default()->NewDirectory(path, &directory));
    check(directory->Fsync());
  }

  // Fetches and applies the primary's next records. The request confirms what is on disk.
  void pull(const tenure::Upstream& primary, uint64_t epoch) {
    Message response;
    try {
      const tenure::LogPosition end = gated_.log_position().log;
      response =
          rpc::call(primary.address, {"pull", to_string(epoch), to_string(primary.replica_id),
                                      to_string(end.epoch), to_string(end.offset)});
      if (response.at(0) == "checkpoint") {
        const std::lock_guard lock(reopen_mutex_);
        return check(gated_.resync(epoch, [&] { return install_checkpoint(response); }));
      }
      for (size_t i = 1; i < response.size(); i++) {
        rocksdb::WriteBatch batch(response[i]);
        check(gated_.replicate({}, &batch, epoch));
      }
      if (response.size() == 1) std::this_thread::sleep_for(10ms);
    } catch (const std::exception& error) {
      std::cerr << "cannot replicate from " + primary.node + ": " + error.what() + "\n";
      std::this_thread::sleep_for(100ms);
    }
    // If the primary has just changed, the next pull corrects this report.
    static_cast<void>(replica_->report_link(!response.empty()));
  }

  std::unique_ptr<rocksdb::DB> db_;
  tenure::GatedDB gated_;
  const tenure::Replica* replica_ = nullptr;
  std::atomic<uint64_t> role_changes_{0};
  std::mutex checkpoint_mutex_, reopen_mutex_;
};

int main(int argc, char** argv) {
  if (argc != 5 && argc != 6) {
    std::cerr << "usage: replicated_store CLUSTER NAME DIRECTORY IP:PORT [ADVERTISED_IP:PORT]\n";
    return 64;
  }
  fs::current_path(argv[3]);
  const std::string listen = argv[4];
  // With `failsafe_listen`, the primary keeps serving while Tenure is down. Port 0 picks any port.
  const std::string failsafe = listen.substr(0, listen.find(':')) + ":0";
  const tenure::Node node =
      tenure::connect(argv[1], {{"node_id", argv[2]}, {"failsafe_listen", failsafe}}).value();
  const auto store = std::make_shared<Store>();
  tenure::ReplicaOptions options;
  options.address = argv[argc - 1];
  tenure::Replica replica = tenure::Replica::open(node, "g1", store, options).value();
  store->join(replica);
  rpc::serve(listen, [&](const Message& request) { return store->handle(request); });
}
