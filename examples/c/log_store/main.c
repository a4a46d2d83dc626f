/* A key-value server with automatic failover: a complete host in C, for both modes. With a cluster
 * from `tenure node --dev`, run three of them, create their group, and kill the primary:
 *
 *     cc main.c -o log_store -pthread $(pkg-config --cflags --libs tenure)
 *     ./log_store 127.0.0.1:7001 a DIRECTORY 127.0.0.1:7101    # and likewise b and c
 *     tenure group create g1 --replicas a,b,c --wait
 *
 * A request is one line: `set KEY VALUE`, `set KEY` to delete, or `get KEY`. log.h and net.h do
 * not use Tenure. */
#define _GNU_SOURCE
#include <signal.h>
#include <tenure.h>

#include "log.h"
#include "net.h"

static tenure_replica replica;
static const tenure_gate_ref* gate;

/* Guards the log and the role. Nothing waits for a peer while holding it. */
static pthread_mutex_t mutex = PTHREAD_MUTEX_INITIALIZER;
static pthread_cond_t log_grown = PTHREAD_COND_INITIALIZER;

typedef struct {
  char* address;
  uint64_t epoch, replica_id;
} Upstream;

/* The role. A process starts detached, with neither. */
static uint64_t primary_epoch;
static const Upstream* upstream;

static tenure_bytes text(const char* string) { return (tenure_bytes){string, strlen(string)}; }

/* The log stays failed until a restart, so the server never reports that it is healthy again. */
static bool check_storage(bool is_ok) {
  if (!is_ok) tenure_replica_report_unhealthy(replica, text("cannot write the log"), NULL);
  return is_ok;
}

static bool append(uint64_t epoch, const char* key, const char* value) {
  pthread_cond_broadcast(&log_grown);
  return check_storage(log_append(epoch, key, value));
}

/* Pulls records until the role changes. Each request also confirms what is on disk. */
static void* replicate(void* argument) {
  Upstream* primary = argument;
  pthread_mutex_lock(&mutex);
  while (upstream == primary) {
    char request[128];
    sprintf(request, "pull %" PRIu64 " %" PRIu64 " %" PRIu64 " %" PRIu64 "\n", primary->epoch,
            primary->replica_id, log_epoch_at(log_end()), log_end());
    pthread_mutex_unlock(&mutex);
    char* response = net_call(primary->address, request);
    const bool is_prefix = strncmp(response, "ok\n", 3) == 0;
    const bool has_diverged = strcmp(response, "diverged\n") == 0;
    pthread_mutex_lock(&mutex);
    bool may_continue = false;
    /* After a detach, the position must not change. */
    if (upstream == primary) {
      if (is_prefix) may_continue = check_storage(log_extend(response + 3));
      if (has_diverged) may_continue = check_storage(log_drop_last());
      tenure_replica_report_link(replica, is_prefix || has_diverged, NULL);
    }
    free(response);
    if (!may_continue) {
      pthread_mutex_unlock(&mutex);
      usleep(100000);
      pthread_mutex_lock(&mutex);
    }
  }
  pthread_mutex_unlock(&mutex);
  free(primary->address);
  free(primary);
  return NULL;
}

static int32_t position(void* user, tenure_bytes group, tenure_position* out, tenure_error* err) {
  (void)user, (void)group, (void)err;
  pthread_mutex_lock(&mutex);
  out->offset = log_end();
  out->epoch = log_epoch_at(out->offset);
  out->kind = out->offset == 0 ? TENURE_POSITION_KIND_EMPTY : TENURE_POSITION_KIND_AT;
  pthread_mutex_unlock(&mutex);
  return TENURE_OK;
}

static int32_t follow(void* user, tenure_bytes group, const tenure_upstream* primary,
                      uint64_t epoch, tenure_error* err) {
  (void)user, (void)group, (void)err;
  Upstream* next = NULL;
  if (primary) {
    /* The arguments end with the callback, and a tenure_bytes has no NUL. */
    char* address = allocated(strndup(primary->address.ptr, primary->address.len));
    next = allocated(malloc(sizeof *next));
    *next = (Upstream){address, epoch, primary->replica_id};
  }
  pthread_mutex_lock(&mutex);
  primary_epoch = 0;
  upstream = next;
  pthread_mutex_unlock(&mutex);
  /* The previous thread may be waiting for a paused primary. It ends by itself. */
  if (next) start_thread(replicate, next);
  return TENURE_OK;
}

static int32_t promote(void* user, tenure_bytes group, uint64_t epoch, tenure_error* err) {
  (void)user, (void)group, (void)err;
  pthread_mutex_lock(&mutex);
  upstream = NULL;
  const bool has_record = log_epoch_at(log_end()) == epoch || append(epoch, "", "");
  primary_epoch = has_record ? epoch : 0;
  pthread_mutex_unlock(&mutex);
  return has_record ? TENURE_OK : TENURE_ERR_IO;
}

static void serve_pull(uint64_t epoch, uint64_t replica_id, tenure_log_position end, FILE* reply) {
  const struct timespec deadline = {time(NULL) + 2, 0};
  pthread_mutex_lock(&mutex);
  /* Logs that have a record with the same epoch and offset are equal up to that record. */
  const bool is_prefix = end.offset == 0 || (end.epoch && log_epoch_at(end.offset) == end.epoch);
  if (primary_epoch == epoch && is_prefix) {
    tenure_replica_confirmed(replica, replica_id, end, NULL);
    if (end.offset == log_end()) pthread_cond_timedwait(&log_grown, &mutex, &deadline);
  }
  if (primary_epoch != epoch) {
    fputs("error: not the primary of this epoch\n", reply);
  } else if (is_prefix) {
    fputs("ok\n", reply);
    log_copy(end.offset, reply);
  } else {
    fputs("diverged\n", reply);
  }
  pthread_mutex_unlock(&mutex);
}

static void redirect(FILE* reply) {
  tenure_location* primary = NULL;
  tenure_replica_primary(replica, &primary, NULL);
  const tenure_bytes address = primary ? primary->address : text("later");
  fprintf(reply, "rejected: try %.*s\n", (int)address.len, (const char*)address.ptr);
  tenure_free(primary);
}

static void serve_set(const char* key, const char* value, FILE* reply) {
  tenure_permit permit;
  if (tenure_gate_enter(gate, &permit) != TENURE_REASON_NONE) {
    redirect(reply);
    return;
  }
  pthread_mutex_lock(&mutex);
  const bool is_change = !log_has(key, value);
  /* Finishing a permit that has already ended gives an uncertain verdict. */
  if (primary_epoch != permit.epoch) {
    tenure_permit_leave(&permit);
  } else if (is_change && !append(permit.epoch, key, value)) {
    tenure_permit_storage_failed(&permit);
  }
  const uint64_t offset = log_end();
  pthread_mutex_unlock(&mutex);
  /* These wait for the replicas, whose pulls need the mutex. */
  const int32_t verdict = is_change ? tenure_permit_finish_at(&permit, offset, 5000)
                                    : tenure_permit_finish_observed(&permit, offset, 5000);
  fputs(verdict == TENURE_VERDICT_HELD ? "ok\n" : "error: outcome unknown\n", reply);
}

static void serve(const char* request, FILE* reply) {
  char key[256];
  int value_start;
  uint64_t epoch, replica_id;
  tenure_log_position end;
  if (sscanf(request, "set %255s %n", key, &value_start) == 1) {
    serve_set(key, request + value_start, reply);
  } else if (sscanf(request, "get %255s", key) == 1) {
    pthread_mutex_lock(&mutex);
    const Span value = log_get(key);
    fprintf(reply, "ok %.*s\n", (int)value.size, value.start);
    pthread_mutex_unlock(&mutex);
  } else if (sscanf(request, "pull %" SCNu64 " %" SCNu64 " %" SCNu64 " %" SCNu64, &epoch,
                    &replica_id, &end.epoch, &end.offset) == 4 &&
             epoch != 0) {
    serve_pull(epoch, replica_id, end, reply);
  } else {
    fputs("error: expected set, get or pull\n", reply);
  }
}

static void print_log(void* user, int32_t level, tenure_bytes target, tenure_bytes message) {
  (void)user, (void)level, (void)target;
  fprintf(stderr, "%.*s\n", (int)message.len, (const char*)message.ptr);
}

static void check(int32_t status, const tenure_error* err) {
  if (status != TENURE_OK) errx(1, "%s", err->message);
}

int main(int argc, char** argv) {
  if (argc != 5 && argc != 6)
    errx(64, "usage: log_store CLUSTER NAME DIRECTORY IP:PORT [ADVERTISED_IP:PORT]");
  sigset_t stop;
  sigemptyset(&stop);
  sigaddset(&stop, SIGTERM);
  sigaddset(&stop, SIGINT);
  pthread_sigmask(SIG_BLOCK, &stop, NULL);
  log_open(argv[3]);

  tenure_error err;
  check(tenure_log_set(TENURE_LOG_LEVEL_INFO, print_log, NULL, &err), &err);

  /* With `failsafe_listen`, writes continue while Tenure is down. */
  char failsafe[64];
  snprintf(failsafe, sizeof failsafe, "%.*s:0", (int)strcspn(argv[4], ":"), argv[4]);
  const tenure_pair settings[] = {{text("node_id"), text(argv[2])},
                                  {text("failsafe_listen"), text(failsafe)}};
  tenure_node_opts node_opts = TENURE_NODE_OPTS_INIT;
  node_opts.settings = settings;
  node_opts.setting_count = 2;
  tenure_node node;
  check(tenure_connect(text(argv[1]), &node_opts, &node, &err), &err);

  tenure_replica_host host = TENURE_REPLICA_HOST_INIT;
  host.modes = TENURE_REPLICATION_MODE_SYNC | TENURE_REPLICATION_MODE_ASYNC;
  host.position = position;
  host.follow = follow;
  host.promote = promote;
  tenure_replica_opts opts = TENURE_REPLICA_OPTS_INIT;
  opts.address = text(argv[argc - 1]);
  check(tenure_replica_open(node, text("g1"), &host, &opts, &replica, &err), &err);
  check(tenure_replica_gate(replica, &gate, &err), &err);
  check(tenure_replica_set_persistence(replica, text("fsync"), &err), &err);
  net_serve(argv[4], serve);
  check(tenure_replica_start(replica, &err), &err);

  int received;
  sigwait(&stop, &received);
  /* A primary hands its role over here, so the other threads must still serve its replicas. */
  check(tenure_replica_close(replica, 10000, &err), &err);
  tenure_replica_free(replica);
  check(tenure_node_close(node, 1000, &err), &err);
  tenure_node_free(node);
  return 0;
}
