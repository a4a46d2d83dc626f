// The background worker, which holds the lease and publishes it in the shared gate.
//
// It campaigns only while the server has left recovery, has the data (record.c) and is the failover
// manager's primary (manager.c). Any other server only reads the handover record, so it can neither
// depose the holder, nor take a free lease, nor change the record. Two cases need less authority:
//
// - The server that stored the record may take the lease again until its postmaster exits. No other
//   server has committed since, and a manager that is down must not stop a healthy primary.
// - In a new cluster, it is enough that the manager runs the server, because Patroni commits before
//   it takes its leader key.
//
// Every condition is checked again for as long as the gate is closed, so no refusal outlasts its
// cause. The worker never promotes the server, and is the only process with Tenure's threads.

#include <postgres.h>

#include <access/xlog.h>
#include <access/xloginsert.h>
#include <catalog/pg_control.h>
#include <miscadmin.h>
#include <postmaster/bgworker.h>
#include <postmaster/interrupt.h>
#include <storage/ipc.h>
#include <tenure/gate.h>
#include <tenure/handover.h>
#include <tenure/shared_gate.h>
#include <utils/guc.h>
#include <utils/memutils.h>
#include <utils/timestamp.h>

#include "pg_tenure.h"

#define CHECK_INTERVAL_MS 500
#define SHUTDOWN_STEP_TIMEOUT_MS 10000
#define MIN_SESSION_TTL_MS 10000

static tenure_node node;
static tenure_gate gate;
static tenure_error error;
// NULL until the node and the gate are open.
static char* node_id;
// The text of the file with which the node was opened.
static char* settings;
// Why the last reload has kept `settings`, or empty.
static char reload_error[512];
static bool is_campaigning;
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

// Returns NULL and sets `error` if the file is unreadable or invalid.
static char* read_config_file(void) {
  char* text;
  if (tenure_config_read(bytes(config_file), &text, NULL, &error) != TENURE_OK) return NULL;
  char* copy = pstrdup(text);
  tenure_free(text);
  return copy;
}

static const char* get_setting(tenure_node of, const char* name) {
  char* value;
  require(tenure_node_setting(of, bytes(name), &value, NULL, &error), "read a setting");
  char* copy = pstrdup(value);
  tenure_free(value);
  return copy;
}

static bool has_setting(tenure_node of, const char* name, const char* expected) {
  return strcmp(get_setting(of, name), expected) == 0;
}

static const char* check_settings(tenure_node of) {
  // By default a node has a random ID, and would not recognize its own record after a restart. It
  // also grants leases to itself, which would fence nothing.
  if (has_setting(of, "node_id", "") ||
      (has_setting(of, "connect", "") && has_setting(of, "etcd", "")))
    return "set node_id, and either connect or etcd";
  if (!has_setting(of, "gate.mode", "block-write") || !has_setting(of, "gate.start_open", "false"))
    return "remove gate.mode and gate.start_open, and use tenure.mode instead";
  return NULL;
}

static Report misconfigured(const char* cause) {
  return report_make(STATE_MISCONFIGURED, "", psprintf("cannot use \"%s\": %s", config_file, cause),
                     "Correct the file that tenure.config_file names. No restart is needed.");
}

static Report unavailable(const char* action) {
  return report_make(STATE_UNAVAILABLE, "", psprintf("cannot %s: %s", action, error.message),
                     "Restore access to the lease service. To commit without protection until "
                     "then, run: ALTER SYSTEM SET tenure.mode = 'log-only'; "
                     "SELECT pg_reload_conf();");
}

static int32_t open_node(const char* text, tenure_node* opened) {
  tenure_node_opts options = TENURE_NODE_OPTS_INIT;
  // No lease outlasts its session.
  options.config =
      bytes(psprintf("%s\nsession_ttl_ms = %d", text, Max(lease_ttl_ms, MIN_SESSION_TTL_MS)));
  return tenure_node_open(&options, opened, &error);
}

static void close_node(tenure_node opened) {
  attempt(tenure_node_close(opened, SHUTDOWN_STEP_TIMEOUT_MS, &error), "close the Tenure node");
  tenure_node_free(opened);
}

static bool open_gate(Report* failure) {
  const char* text = read_config_file();
  if (!text) {
    *failure = misconfigured(error.message);
    return false;
  }
  int32_t status = open_node(text, &node);
  if (status != TENURE_OK) {
    *failure = status == TENURE_ERR_UNAVAILABLE ? unavailable("open the Tenure node")
                                                : misconfigured(error.message);
    return false;
  }
  const char* cause = check_settings(node);
  if (cause) {
    *failure = misconfigured(cause);
    close_node(node);
    return false;
  }
  require(tenure_gate_open(node, bytes("postgres"), NULL, &gate, &error), "open the gate");
  require(tenure_gate_share(gate, shared_gate, &error), "share the gate");
  require(tenure_node_id(node, &node_id, NULL, &error), "read the node ID");
  settings = MemoryContextStrdup(TopMemoryContext, text);
  return true;
}

static void close_gate(void) {
  tenure_gate_free(gate);
  close_node(node);
  tenure_free(node_id);
  pfree(settings);
  node_id = settings = NULL;
  is_campaigning = false;
}

// Returns why `candidate` must not replace the node, or NULL if it may.
static const char* check_replacement(tenure_node candidate) {
  const char* cause = check_settings(candidate);
  if (cause) return cause;
  // The server would not recognize its record, or would no longer compete with its standbys.
  if (!has_setting(candidate, "node_id", node_id) ||
      !has_setting(candidate, "etcd_prefix", get_setting(node, "etcd_prefix")) ||
      has_setting(candidate, "etcd", "") != has_setting(node, "etcd", ""))
    return "only a restart can change node_id, etcd_prefix or the kind of lease service";
  tenure_gate probe;
  require(tenure_gate_open(candidate, bytes("postgres"), NULL, &probe, &error), "open a gate");
  char* record;
  if (tenure_gate_record(probe, bytes(lease_key()), &record, NULL, &error) == TENURE_OK)
    tenure_free(record);
  else
    cause = pstrdup(error.message);
  tenure_gate_free(probe);
  return cause;
}

// Tries new settings on a second node, so that a mistake does not cost the lease. Returns why they
// do not work, or NULL.
static const char* try_settings(const char* text) {
  tenure_node candidate;
  if (open_node(text, &candidate) != TENURE_OK) return pstrdup(error.message);
  const char* cause = check_replacement(candidate);
  close_node(candidate);
  return cause;
}

// A node cannot change its settings, so this closes it, and advance() opens another. Backends wait
// until that one has the lease.
static void reload_settings(void) {
  *reload_error = '\0';
  if (!node_id) return;
  const char* text = read_config_file();
  if (text && strcmp(text, settings) == 0) return;
  const char* cause = text ? try_settings(text) : error.message;
  if (cause) {
    snprintf(reload_error, sizeof reload_error, "cannot reload \"%s\": %s", config_file, cause);
    ereport(WARNING, errmsg("%s", reload_error), errdetail("The previous settings still apply."));
    return;
  }
  if (is_gate_open()) {
    pg_atomic_write_u64(&shared->reload_time, GetCurrentTimestamp());
    attempt(tenure_gate_resign(gate, (tenure_bytes){NULL, 0}, SHUTDOWN_STEP_TIMEOUT_MS, &error),
            "release the lease");
  }
  close_gate();
  ereport(LOG, errmsg("reloaded \"%s\"", config_file));
}

// The override names one record, and every acceptance stores a record with a new epoch. A forgotten
// override therefore has no effect on a later failover.
static bool is_overridden(const HandoverRecord* last) {
  return strcmp(override_epoch, psprintf(UINT64_FORMAT, last->epoch)) == 0;
}

static Report stale(const char* text, const HandoverRecord* last, const char* conflict) {
  return report_make(
      STATE_STALE, text, conflict,
      psprintf("Make this server a standby of \"%s\". If that server is lost, discard the commits "
               "that this server lacks: ALTER SYSTEM SET tenure.override_epoch = '" UINT64_FORMAT
               "'; SELECT pg_reload_conf();",
               last->node, last->epoch));
}

// Decides whether this server may serve after the writer of a record. STATE_WAITING means yes.
static Report assess(const char* text, const HandoverRecord* last) {
  bool is_standby = RecoveryInProgress();
  record_refresh(node_id, is_standby);
  Report waiting = report_make(STATE_WAITING, text, "the lease has not been granted yet",
                               "Wait for tenure.lease_ttl, then look in the server log.");
  if (record_is_own(last)) return waiting;
  if (*text) shared->is_bootstrapped = true;
  if (!*manager_command)
    return report_make(STATE_MISCONFIGURED, text, "tenure.manager_command is not set",
                       "Set it, and reload. With Patroni, use the server's own REST API: "
                       "curl -sS --fail-with-body http://127.0.0.1:8008/primary");

  char* output;
  ManagerView view = manager_ask(&output);
  if (view == MANAGER_OTHER_SERVER)
    return report_make(STATE_UNAUTHORIZED, text, "the failover manager runs another server",
                       "If this server is a copy, set tenure.mode to disabled on it. Otherwise, "
                       "point tenure.manager_command at this server's own manager.");
  const char* conflict = *text && !is_overridden(last) ? record_conflict(last) : NULL;
  if (conflict) return stale(text, last, conflict);
  if (view == MANAGER_NO_RESPONSE)
    return report_make(STATE_UNAUTHORIZED, text,
                       psprintf("tenure.manager_command printed no start time: %s", output),
                       "Start the failover manager, or correct tenure.manager_command. If this "
                       "server is a copy, set tenure.mode to disabled on it.");
  if (is_standby && !*text)
    return report_make(STATE_STANDBY, text, "no primary has held this lease",
                       "Check that the primary has the same lease key and lease service.");
  if (is_standby) return report_make(STATE_STANDBY, text, "", "");
  if (view == MANAGER_NOT_PRIMARY && shared->is_bootstrapped)
    return report_make(STATE_UNAUTHORIZED, text,
                       "the failover manager has not chosen this server as the primary",
                       "Fail over to this server with the manager, or make it a standby.");
  return waiting;
}

static Report holding(void) { return report_make(STATE_HOLDING, record_format(&accepted), "", ""); }

static Report accept_grant(uint64 epoch, const char* text, const HandoverRecord* last) {
  HandoverRecord next = record_next(last, epoch);
  char* next_text = record_format(&next);
  if (!attempt(tenure_gate_accept(gate, epoch, bytes(next_text), &error), "accept the lease"))
    return unavailable("accept the lease");
  accepted = next;
  shared->is_bootstrapped = true;
  ereport(LOG, errmsg("accepted the lease \"%s\"", lease_key()),
          errdetail("The handover record was \"%s\", and is now \"%s\".", text, next_text));
  return holding();
}

// Returns NULL after an error.
static char* read_record(void) {
  char* stored;
  int32_t status = tenure_gate_record(gate, bytes(lease_key()), &stored, NULL, &error);
  if (tenure_status_is(status, TENURE_IS_FATAL)) require(status, "read the handover record");
  if (status != TENURE_OK) return NULL;
  char* text = pstrdup(stored);
  tenure_free(stored);
  return text;
}

// Returns the epoch of the pending grant, or 0 if there is none.
static uint64 pending_epoch(void) {
  if (!is_campaigning) return 0;
  uint64_t epoch = 0;
  int32_t status = tenure_gate_wait_for_grant(gate, 0, &epoch, NULL, NULL, &error);
  if (status != TENURE_ERR_TIMEOUT) attempt(status, "receive the lease");
  return epoch;
}

// Takes the next step toward the lease, or withdraws from the campaign.
static Report advance(uint64 pending) {
  Report report;
  if (!node_id && !open_gate(&report)) return report;
  if (is_gate_open()) return holding();
  const char* text = read_record();
  if (!text) return unavailable("read the handover record");
  HandoverRecord last = record_parse(text);
  report = assess(text, &last);
  if (report.state != STATE_WAITING) {
    if (is_campaigning) require(tenure_gate_reset(gate, &error), "stop campaigning");
    is_campaigning = false;
    return report;
  }
  if (pending) return accept_grant(pending, text, &last);
  if (!is_campaigning &&
      tenure_gate_campaign(gate, bytes(lease_key()), lease_ttl_ms, bytes(""), &error) != TENURE_OK)
    return report_make(STATE_MISCONFIGURED, text, psprintf("cannot campaign: %s", error.message),
                       "Correct tenure.lease_key or tenure.lease_ttl, and restart the server.");
  is_campaigning = true;
  // A healthy old primary keeps renewing its lease if the failover manager cannot stop it.
  if (*text && !record_is_own(&last) && (record_is_ancestor(&last) || is_overridden(&last)) &&
      tenure_gate_preempt(gate, bytes(text), &error) != TENURE_OK)
    return unavailable("preempt the old primary");
  return report;
}

// Logs each obstacle once per record and remedy. Reasons vary too much to be compared.
static void log_obstacle(const Report* report) {
  static Report logged[STATE_COUNT];
  Report* last = &logged[report->state];
  if (report->state == STATE_HOLDING) memset(logged, 0, sizeof logged);
  if (!is_obstacle(report->state) || ShutdownRequestPending ||
      (strcmp(last->record, report->record) == 0 && strcmp(last->remedy, report->remedy) == 0))
    return;
  *last = *report;
  ereport(WARNING, errmsg("cannot accept the lease \"%s\": %s", lease_key(), report->reason),
          *report->record ? errdetail("The handover record is \"%s\".", report->record) : 0,
          errhint("%s", report->remedy));
}

static void poll_lease(void) {
  static TimestampTz last_check;
  static LeaseState state;
  uint64 request = pg_atomic_read_u64(&shared->last_request);
  bool is_requested = request != pg_atomic_read_u64(&shared->last_response);
  bool is_settled = node_id && (RecoveryInProgress() ? state == STATE_STANDBY : is_gate_open());
  bool is_promoted = state == STATE_STANDBY && !is_settled;
  bool is_due = is_promoted || (!is_settled && has_elapsed(last_check, CHECK_INTERVAL_MS));
  uint64 pending = pending_epoch();
  if (!pending && !is_requested && !is_due) return;

  Report report = advance(pending);
  last_check = GetCurrentTimestamp();
  state = report.state;
  shared->is_misconfigured = state == STATE_MISCONFIGURED;
  shared->is_deposed = state == STATE_STALE && accepted.epoch != 0;
  if (state == STATE_HOLDING || state == STATE_STALE) pg_atomic_write_u64(&shared->reload_time, 0);
  log_obstacle(&report);
  if (*reload_error && !is_obstacle(state))
    report = report_make(state, report.record, reload_error,
                         "Correct the file that tenure.config_file names, and reload.");
  report_publish(&report, request);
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
         !has_elapsed(start, SHUTDOWN_STEP_TIMEOUT_MS))
    wait_for_next_poll();
  if (attempt(status, "record the end of WAL for the next primary"))
    ereport(LOG, errmsg("releasing the lease \"%s\"", lease_key()),
            errdetail("The handover record is \"%s\".", text));
  attempt(tenure_gate_resign(gate, (tenure_bytes){NULL, 0}, SHUTDOWN_STEP_TIMEOUT_MS, &error),
          "release the lease");
}

void pg_tenure_worker_main(Datum argument) {
  pqsignal(SIGHUP, SignalHandlerForConfigReload);
  pqsignal(SIGTERM, SignalHandlerForShutdownRequest);
  BackgroundWorkerUnblockSignals();
  require(tenure_log_set(TENURE_LOG_LEVEL_WARN, write_log, NULL, &error), "set up logging");

  MemoryContextSwitchTo(AllocSetContextCreate(TopMemoryContext, "pg_tenure", ALLOCSET_SMALL_SIZES));
  while (!ShutdownRequestPending) {
    if (ConfigReloadPending) {
      ConfigReloadPending = false;
      ProcessConfigFile(PGC_SIGHUP);
      reload_settings();
    }
    poll_lease();
    MemoryContextReset(CurrentMemoryContext);
    wait_for_next_poll();
  }

  if (is_campaigning && accepted.epoch != 0) hand_over();
  if (node_id) close_gate();
  // With status 0 the postmaster would not restart a worker that was terminated on its own.
  proc_exit(1);
}
