// The background worker, which holds the lease and publishes it in the shared gate.
//
// It campaigns only once the server has left recovery, and never promotes the server. It is the
// only PostgreSQL process in which Tenure runs threads.

#include <postgres.h>

#include <access/xlog.h>
#include <access/xloginsert.h>
#include <catalog/pg_control.h>
#include <common/string.h>
#include <lib/stringinfo.h>
#include <miscadmin.h>
#include <postmaster/bgworker.h>
#include <postmaster/interrupt.h>
#include <storage/fd.h>
#include <storage/ipc.h>
#include <storage/latch.h>
#include <tenure/gate.h>
#include <tenure/handover.h>
#include <tenure/shared_gate.h>
#include <utils/guc.h>
#include <utils/memutils.h>
#include <utils/timestamp.h>
#include <utils/wait_event.h>

#include "pg_tenure.h"

#define POLL_INTERVAL_MS 50
#define RECORD_POLL_INTERVAL_MS 1000
#define SHUTDOWN_STEP_TIMEOUT_MS 10000

static tenure_node node;
static tenure_gate gate;
static tenure_error error;
// The record of the last grant that this process accepted. Its epoch is 0 before the first.
static HandoverRecord accepted;

static tenure_bytes bytes(const char* text) { return (tenure_bytes){text, strlen(text)}; }

// Exits after an error. The postmaster then restarts the worker.
static void require(int32_t status, const char* action) {
  if (status != TENURE_OK) ereport(FATAL, errmsg("cannot %s: %s", action, error.message));
}

// Logs an error that the caller can tolerate.
static bool attempt(int32_t status, const char* action) {
  if (tenure_status_is(status, TENURE_IS_FATAL)) require(status, action);
  if (status != TENURE_OK) ereport(WARNING, errmsg("cannot %s: %s", action, error.message));
  return status == TENURE_OK;
}

// Runs on one of Tenure's threads, where ereport() is not safe.
static void write_log(void* user, int32_t level, tenure_bytes target, tenure_bytes message) {
  dprintf(STDERR_FILENO, "pg_tenure: %.*s\n", (int)message.len, (const char*)message.ptr);
}

static char* read_config_file(void) {
  FILE* file = AllocateFile(config_file, "r");
  if (!file)
    ereport(FATAL, errcode_for_file_access(),
            errmsg("cannot open tenure.config_file \"%s\": %m", config_file));
  StringInfoData text;
  initStringInfo(&text);
  while (pg_get_line_append(file, &text, NULL)) continue;
  FreeFile(file);
  return text.data;
}

static bool is_set(const char* name) {
  char* value;
  require(tenure_node_setting(node, bytes(name), &value, NULL, &error), "read a setting");
  bool has_value = *value != '\0';
  tenure_free(value);
  return has_value;
}

static void open_gate(void) {
  tenure_node_opts options = TENURE_NODE_OPTS_INIT;
  options.config = bytes(read_config_file());
  require(tenure_log_set(TENURE_LOG_LEVEL_WARN, write_log, NULL, &error), "set up logging");
  require(tenure_node_open(&options, &node, &error), "open the Tenure node");
  // By default a node has a random ID, and would not recognize its own record after a restart. It
  // also grants leases to itself, which would fence nothing.
  if (!is_set("node_id") || !(is_set("connect") || is_set("etcd")))
    ereport(FATAL, errcode(ERRCODE_CONFIG_FILE_ERROR),
            errmsg("cannot use \"%s\": set node_id, and either connect or etcd", config_file));
  require(tenure_gate_open(node, bytes("postgres"), NULL, &gate, &error), "open the gate");
  require(tenure_gate_share(gate, shared_gate, &error), "share the gate");
}

static void start_campaign(void) {
  char* node_id;
  require(tenure_node_id(node, &node_id, NULL, &error), "read the node ID");
  record_init(node_id);
  tenure_free(node_id);
  require(tenure_gate_campaign(gate, bytes(lease_key), lease_ttl_ms, bytes(""), &error),
          "campaign for the lease");
}

// The override names one record, and every acceptance stores a record with a new epoch. A forgotten
// override therefore has no effect on a later failover.
static bool is_overridden(const HandoverRecord* last) {
  return strcmp(override_epoch, psprintf(UINT64_FORMAT, last->epoch)) == 0;
}

// Returns whether this server may serve after the writer of a record. Logs a conflict only once.
static bool may_succeed(const char* text, const HandoverRecord* last) {
  static char reported[TENURE_HANDOVER_RECORD_MAX + 1];
  const char* conflict = *text ? record_conflict(last) : NULL;
  if (!conflict || is_overridden(last)) return true;
  if (strcmp(text, reported) != 0)
    ereport(WARNING, errmsg("cannot accept the lease \"%s\": %s", lease_key, conflict),
            errdetail("The handover record is \"%s\".", text),
            errhint("Make this server a standby of the server in the record. If that server is "
                    "lost, set tenure.override_epoch to '" UINT64_FORMAT
                    "' to discard the commits that this server lacks.",
                    last->epoch));
  strlcpy(reported, text, sizeof reported);
  return false;
}

static void accept_or_decline(const tenure_pending_grant* grant) {
  const char* text = grant->record.len ? pnstrdup(grant->record.ptr, grant->record.len) : "";
  HandoverRecord last = record_parse(text);
  if (!may_succeed(text, &last)) {
    attempt(tenure_gate_decline(gate, grant->epoch, &error), "decline the lease");
    ereport(DEBUG1, errmsg("declined the lease \"%s\"", lease_key));
    return;
  }
  HandoverRecord next = record_next(&last, grant->epoch);
  char* next_text = record_format(&next);
  if (!attempt(tenure_gate_accept(gate, next.epoch, bytes(next_text), &error), "accept the lease"))
    return;
  accepted = next;
  ereport(LOG, errmsg("accepted the lease \"%s\"", lease_key),
          errdetail("The handover record was \"%s\", and is now \"%s\".", text, next_text));
}

// A healthy old primary keeps renewing its lease if the failover manager cannot stop it.
static void preempt_predecessor(void) {
  char* text;
  if (!attempt(tenure_gate_record(gate, &text, NULL, &error), "read the handover record")) return;
  HandoverRecord last = record_parse(text);
  if (*text && may_succeed(text, &last) && (record_is_ancestor(&last) || is_overridden(&last)))
    attempt(tenure_gate_preempt(gate, bytes(text), &error), "preempt the old primary");
  tenure_free(text);
}

static void poll_lease(void) {
  static TimestampTz last_record_poll;
  tenure_pending_grant* grant;
  if (!attempt(tenure_gate_wait_for_grant(gate, 0, &grant, &error), "receive the lease")) return;
  if (grant) {
    accept_or_decline(grant);
    tenure_free(grant);
  } else if (tenure_shared_gate_check(shared_gate, NULL) != TENURE_REASON_NONE &&
             TimestampDifferenceExceeds(last_record_poll, GetCurrentTimestamp(),
                                        RECORD_POLL_INTERVAL_MS)) {
    preempt_predecessor();
    last_record_poll = GetCurrentTimestamp();
  }
}

// Returns a flushed position that follows every commit, including asynchronous ones. It comes from
// a new WAL record because XLogFlush() rejects the insert position just after a page header.
static XLogRecPtr flush_wal(void) {
  char payload = 0;
  XLogBeginInsert();
  XLogRegisterData(&payload, sizeof payload);
  XLogRecPtr end = XLogInsert(RM_XLOG_ID, XLOG_NOOP);
  XLogFlush(end);
  return end;
}

static void hand_over(void) {
  if (!attempt(tenure_gate_drain(gate, SHUTDOWN_STEP_TIMEOUT_MS, &error), "drain the gate")) return;
  accepted.min_lsn = flush_wal();
  char* text = record_format(&accepted);
  TimestampTz start = GetCurrentTimestamp();
  int32_t status;
  while ((status = tenure_gate_set_record(gate, accepted.epoch, bytes(text), &error)) ==
             TENURE_ERR_UNAVAILABLE &&
         !TimestampDifferenceExceeds(start, GetCurrentTimestamp(), SHUTDOWN_STEP_TIMEOUT_MS))
    pg_usleep(POLL_INTERVAL_MS * 1000L);
  if (attempt(status, "record the end of WAL for the next primary"))
    ereport(LOG, errmsg("releasing the lease \"%s\"", lease_key),
            errdetail("The handover record is \"%s\".", text));
  attempt(tenure_gate_resign(gate, SHUTDOWN_STEP_TIMEOUT_MS, &error), "release the lease");
}

// Returns false once the worker must exit.
static bool wait_for_next_poll(void) {
  WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, POLL_INTERVAL_MS,
            PG_WAIT_EXTENSION);
  ResetLatch(MyLatch);
  if (ConfigReloadPending) {
    ConfigReloadPending = false;
    ProcessConfigFile(PGC_SIGHUP);
  }
  return !ShutdownRequestPending;
}

void pg_tenure_worker_main(Datum argument) {
  pqsignal(SIGHUP, SignalHandlerForConfigReload);
  pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
  BackgroundWorkerUnblockSignals();
  open_gate();

  while (RecoveryInProgress() && wait_for_next_poll()) continue;
  if (!ShutdownRequestPending) start_campaign();

  MemoryContextSwitchTo(AllocSetContextCreate(TopMemoryContext, "pg_tenure", ALLOCSET_SMALL_SIZES));
  while (wait_for_next_poll()) {
    poll_lease();
    MemoryContextReset(CurrentMemoryContext);
  }

  if (accepted.epoch != 0) hand_over();
  attempt(tenure_node_close(node, SHUTDOWN_STEP_TIMEOUT_MS, &error), "close the Tenure node");
  // With status 0 the postmaster would not restart a worker that was terminated on its own.
  proc_exit(1);
}
