// Lets an unmodified PostgreSQL server commit only while it holds a Tenure lease.
//
// Problem. A failover manager stops a deposed primary from outside, which fails if the manager is
// paused or cannot reach the server. Two primaries then acknowledge commits.
//
// Algorithm. A background worker (worker.c) holds the lease, and publishes its deadline in a shared
// gate. A backend takes a permit before it writes a commit record, and finishes the permit after
// the WAL flush and the wait for synchronous replication. Without a permit, the transaction is
// rolled back. With an uncertain verdict, the session ends without a response.
//
// Why it is safe. A commit is acknowledged only if it completed before the lease expired, and no
// other server receives the lease until then. Backends compare the deadline with the clock
// themselves, so they do not depend on the worker to stop them. record.c keeps a server with stale
// data from using the lease, and manager.c a server that the failover manager has not chosen.

#include <postgres.h>

#include <access/xact.h>
#include <access/xlog.h>
#include <executor/executor.h>
#include <libpq/auth.h>
#include <libpq/libpq-be.h>
#include <miscadmin.h>
#include <postmaster/bgworker.h>
#include <replication/logicalworker.h>
#include <storage/ipc.h>
#include <storage/proc.h>
#include <storage/shmem.h>
#include <sys/socket.h>
#include <tcop/utility.h>
#include <tenure/gate.h>
#include <tenure/shared_gate.h>
#include <utils/guc_tables.h>
#include <utils/wait_event.h>

#include "pg_tenure.h"

#if PG_VERSION_NUM < 150000
#error "pg_tenure requires PostgreSQL 15 or later"
#elif PG_VERSION_NUM < 170000
#define MyProcNumber (MyProc->pgprocno)
#endif

#define POLL_INTERVAL_MS 50
#define LEASE_WAIT_MS 30000
#define LOG_INTERVAL_MS 10000

PG_MODULE_MAGIC;

void _PG_init(void);

SharedState* shared;
void* shared_gate;
char* config_file;
char* manager_command;
int lease_ttl_ms;
char* override_epoch;
static char* configured_key;
static int configured_mode = MODE_BLOCK_WRITE;

static shmem_request_hook_type next_shmem_request;
static shmem_startup_hook_type next_shmem_startup;
static ClientAuthentication_hook_type next_authentication;
static ExecutorStart_hook_type next_executor_start;
static ProcessUtility_hook_type next_process_utility;
static emit_log_hook_type next_emit_log;

// The commit in progress. Slots need no reaping: a backend that exits, even with FATAL, first
// aborts its transaction, and after a crash the postmaster initializes shared memory again.
static tenure_permit permit;
static bool has_permit, is_sync_wait_cancelled;
// Whether the transaction has run a writing statement. It has no XID if no local row has changed.
static bool has_written;

static struct config_generic* default_read_only;

// The system identifier separates clusters of the same name, such as the attempts of a bootstrap.
const char* lease_key(void) {
  if (*configured_key) return configured_key;
  return psprintf("postgres/%s/" UINT64_FORMAT, *cluster_name ? cluster_name : "unnamed",
                  GetSystemIdentifier());
}

bool is_gate_open(void) {
  return tenure_shared_gate_check(shared_gate, NULL) == TENURE_REASON_NONE;
}

void wait_for_next_poll(void) {
  WaitLatch(MyLatch, WL_LATCH_SET | WL_TIMEOUT | WL_EXIT_ON_PM_DEATH, POLL_INTERVAL_MS,
            PG_WAIT_EXTENSION);
  ResetLatch(MyLatch);
  CHECK_FOR_INTERRUPTS();
}

static bool is_reloading(void) {
  uint64 start = pg_atomic_read_u64(&shared->reload_time);
  return start != 0 && !has_elapsed(start, LEASE_WAIT_MS);
}

// Patroni creates roles as soon as a new cluster accepts connections, and discards the cluster if
// that fails. All backends share one deadline, so the wait happens at most once.
static bool is_bootstrapping(void) {
  if (shared->is_bootstrapped) return false;
  uint64 unset = 0;
  pg_atomic_compare_exchange_u64(&shared->first_commit_time, &unset, GetCurrentTimestamp());
  return !has_elapsed(pg_atomic_read_u64(&shared->first_commit_time), LEASE_WAIT_MS);
}

// Returns at once unless the gate is closed only for a moment.
static void wait_for_lease(void) {
  while (shared->mode == MODE_BLOCK_WRITE && !shared->is_misconfigured &&
         (is_reloading() || is_bootstrapping()))
    wait_for_next_poll();
}

static void reject(const char* action, int reason) {
  ereport(ERROR, errcode(ERRCODE_READ_ONLY_SQL_TRANSACTION),
          errmsg("cannot %s: this server does not hold the lease \"%s\"", action, lease_key()),
          errdetail("The gate is closed: %s.", tenure_reason_name(reason)),
          errhint("Connect to the current primary, or retry later. tenure_status() and the "
                  "server log show the cause."));
}

static bool is_fenced(void) {
  return shared->mode == MODE_BLOCK_WRITE && !RecoveryInProgress() && !is_gate_open();
}

// A statement can have effects that a rollback does not undo, such as those on a foreign table.
static void begin_write(void) {
  if (RecoveryInProgress()) return;
  if (is_fenced()) {
    wait_for_lease();
    if (is_fenced()) reject("write", tenure_shared_gate_check(shared_gate, NULL));
  }
  has_written = true;
}

static void log_unprotected_commit(const char* cause) {
  uint64 last = pg_atomic_read_u64(&shared->last_log_time);
  if (has_elapsed(last, LOG_INTERVAL_MS) &&
      pg_atomic_compare_exchange_u64(&shared->last_log_time, &last, GetCurrentTimestamp()))
    ereport(LOG_SERVER_ONLY, errmsg("block-write would not acknowledge this commit: %s", cause));
}

static void begin_commit(void) {
  if (has_permit || shared->mode == MODE_DISABLED) return;
  int reason = tenure_shared_gate_enter(shared_gate, MyProcNumber, &permit);
  if (reason != TENURE_REASON_NONE) {
    wait_for_lease();
    reason = tenure_shared_gate_enter(shared_gate, MyProcNumber, &permit);
  }
  has_permit = reason == TENURE_REASON_NONE;
  is_sync_wait_cancelled = false;
  if (has_permit) return;
  if (shared->mode == MODE_BLOCK_WRITE) reject("commit", reason);
  log_unprotected_commit("this server does not hold the lease");
}

static void end_commit(void) {
  if (!has_permit) return;
  has_permit = false;
  if (tenure_permit_finish(&permit) == TENURE_VERDICT_HELD && !is_sync_wait_cancelled) return;
  const char* cause = is_sync_wait_cancelled ? "its wait for synchronous replication was cancelled"
                                             : "the lease may have expired before it completed";
  if (shared->mode != MODE_BLOCK_WRITE) {
    log_unprotected_commit(cause);
    return;
  }

  // An error would claim a rollback, and after the commit record it would cause a PANIC. Clients
  // treat a lost connection as an unknown outcome. A process without a client exits too, so that a
  // logical replication worker does not confirm the transaction to its publisher.
  if (MyProcPort) shutdown(MyProcPort->sock, SHUT_RDWR);
  ProcDiePending = InterruptPending = true;
  ereport(LOG_SERVER_ONLY,
          errmsg("cannot acknowledge a commit: %s; terminating the session", cause));
}

static bool needs_permit(void) {
  // Nobody receives an acknowledgement for autovacuum, or for dropping temporary tables at exit.
  if (MyBackendType == B_AUTOVAC_WORKER || proc_exit_inprogress) return false;
  // A logical replication worker applies COMMIT PREPARED without an XID or the utility hook. The
  // error comes too late to undo it, but keeps the worker from confirming it to the publisher.
  return has_written || TransactionIdIsValid(GetTopTransactionIdIfAny()) || IsLogicalWorker();
}

// Parallel workers raise other events, and need no permit because their leader commits for them.
static void on_transaction_event(XactEvent event, void* argument) {
  if (event == XACT_EVENT_PRE_PREPARE || (event == XACT_EVENT_PRE_COMMIT && needs_permit())) {
    begin_commit();
  } else if (event == XACT_EVENT_COMMIT || event == XACT_EVENT_PREPARE) {
    has_written = false;
    end_commit();
  } else if (event == XACT_EVENT_ABORT) {
    if (has_permit) tenure_permit_leave(&permit);
    has_written = has_permit = false;
  }
}

// A pooler must still learn of a session's own changes to the setting; see on_authentication().
static void resume_reporting(void) { default_read_only->flags |= GUC_REPORT; }

static void executor_start(QueryDesc* query, int flags) {
  resume_reporting();
  bool is_write = query->operation != CMD_SELECT || query->plannedstmt->hasModifyingCTE;
  if (is_write && !(flags & EXEC_FLAG_EXPLAIN_ONLY)) begin_write();
  next_executor_start(query, flags);
}

static void begin_transaction_statement(TransactionStmtKind kind) {
  if (kind == TRANS_STMT_COMMIT_PREPARED || kind == TRANS_STMT_ROLLBACK_PREPARED) {
    // These take effect before any transaction event. The commit of the transaction that runs the
    // statement finishes their permit.
    begin_commit();
  } else if (kind == TRANS_STMT_COMMIT) {
    // The callback that was registered last runs first, and that of postgres_fdw commits on the
    // foreign server. The original registration stays, for callbacks that write.
    static char second_registration;
    UnregisterXactCallback(on_transaction_event, &second_registration);
    RegisterXactCallback(on_transaction_event, &second_registration);
  }
}

static void process_utility(PlannedStmt* plan, const char* query, bool is_read_only_tree,
                            ProcessUtilityContext context, ParamListInfo params,
                            QueryEnvironment* environment, DestReceiver* destination,
                            QueryCompletion* completion) {
  resume_reporting();
  Node* statement = plan->utilityStmt;
  if (IsA(statement, TransactionStmt)) {
    begin_transaction_statement(castNode(TransactionStmt, statement)->kind);
  } else if (IsA(statement, TruncateStmt) ||
             (IsA(statement, CopyStmt) && castNode(CopyStmt, statement)->is_from)) {
    begin_write();
  }
  next_process_utility(plan, query, is_read_only_tree, context, params, environment, destination,
                       completion);
}

// PostgreSQL reports a commit as successful after its synchronous wait is cancelled, and only a
// warning reveals the cancellation. The verdict is not enough here: the standby may have been
// promoted while this server still holds the lease.
static void emit_log(ErrorData* data) {
  if (has_permit && data->elevel == WARNING && data->funcname &&
      strcmp(data->funcname, "SyncRepWaitForLSN") == 0)
    is_sync_wait_cancelled = true;
  if (next_emit_log) next_emit_log(data);
}

// Clients look for a writable server by reading one of two settings. Only their displayed values
// change, so sessions have nothing to reset when the gate reopens.
//
// A server reports default_transaction_read_only when a session starts, and a pooler keeps that
// value for its later clients. So only a deposed server displays it as on. Any other fenced server
// does not report it, which makes clients ask for transaction_read_only.
static bool appears_read_only(void) { return is_fenced() && !is_reloading(); }

static void on_authentication(Port* port, int status) {
  if (next_authentication) next_authentication(port, status);
  // PostgreSQL asserts that a setting keeps the flag while a report of it is pending.
  if (appears_read_only() && !shared->is_deposed && !(default_read_only->status & GUC_NEEDS_REPORT))
    default_read_only->flags &= ~GUC_REPORT;
}

static const char* show_default_read_only(void) {
  return DefaultXactReadOnly || (appears_read_only() && shared->is_deposed) ? "on" : "off";
}

static const char* show_read_only(void) {
  return XactReadOnly || appears_read_only() ? "on" : "off";
}

static struct config_generic* find_setting(const char* name) {
#if PG_VERSION_NUM >= 160000
  int count;
  struct config_generic** settings = get_guc_variables(&count);
#else
  int count = GetNumConfigOptions();
  struct config_generic** settings = get_guc_variables();
#endif
  for (int i = 0; i < count; i++)
    if (strcmp(settings[i]->name, name) == 0) return settings[i];
  elog(FATAL, "cannot find the setting %s", name);
}

// Every process that can run a transaction has one of the first MaxBackends PGPROC entries.
static void request_shared_memory(void) {
  if (next_shmem_request) next_shmem_request();
  RequestAddinShmemSpace(tenure_shared_gate_size(MaxBackends));
  RequestAddinShmemSpace(sizeof *shared);
  RequestNamedLWLockTranche("pg_tenure", 1);
}

static void init_shared_state(void) {
  bool exists;
  shared = ShmemInitStruct("pg_tenure state", sizeof *shared, &exists);
  if (exists) return;
  *shared = (SharedState){.mode = configured_mode,
                          .report_lock = &GetNamedLWLockTranche("pg_tenure")->lock};
  pg_atomic_init_u64(&shared->first_commit_time, 0);
  pg_atomic_init_u64(&shared->reload_time, 0);
  pg_atomic_init_u64(&shared->last_log_time, 0);
  pg_atomic_init_u64(&shared->last_request, 0);
  pg_atomic_init_u64(&shared->last_response, 0);
}

static void init_shared_memory(void) {
  if (next_shmem_startup) next_shmem_startup();
  init_shared_state();
  bool exists;
  tenure_error error;
  shared_gate = ShmemInitStruct("pg_tenure", tenure_shared_gate_size(MaxBackends), &exists);
  if (!exists && tenure_shared_gate_init(shared_gate, MaxBackends, &error) != TENURE_OK)
    ereport(FATAL, errmsg("cannot initialize the shared gate: %s", error.message));
  default_read_only = find_setting("default_transaction_read_only");
  ((struct config_bool*)default_read_only)->show_hook = show_default_read_only;
  ((struct config_bool*)find_setting("transaction_read_only"))->show_hook = show_read_only;
}

static void assign_mode(int mode, void* extra) {
  if (shared && !IsUnderPostmaster) shared->mode = mode;
}

static void define_settings(void) {
  static const struct config_enum_entry modes[] = {{"disabled", MODE_DISABLED},
                                                   {"log-only", MODE_LOG_ONLY},
                                                   {"block-write", MODE_BLOCK_WRITE},
                                                   {NULL}};
  DefineCustomEnumVariable("tenure.mode", "Sets what happens to a commit without the lease.", NULL,
                           &configured_mode, MODE_BLOCK_WRITE, modes, PGC_SIGHUP, 0, NULL,
                           assign_mode, NULL);
  DefineCustomStringVariable(
      "tenure.manager_command", "Sets the shell command that queries the failover manager.", NULL,
      &manager_command, "", PGC_SIGHUP, GUC_SUPERUSER_ONLY, NULL, NULL, NULL);
  DefineCustomStringVariable("tenure.config_file", "Sets the file that contains Tenure's settings.",
                             NULL, &config_file, "/etc/tenure/postgres.conf", PGC_POSTMASTER,
                             GUC_SUPERUSER_ONLY, NULL, NULL, NULL);
  DefineCustomStringVariable("tenure.lease_key", "Sets the lease that this server needs to commit.",
                             NULL, &configured_key, "", PGC_POSTMASTER, 0, NULL, NULL, NULL);
  DefineCustomIntVariable("tenure.lease_ttl", "Sets the lease TTL.", NULL, &lease_ttl_ms, 5000, 100,
                          INT_MAX, PGC_POSTMASTER, GUC_UNIT_MS, NULL, NULL, NULL);
  DefineCustomStringVariable("tenure.override_epoch",
                             "Takes the lease despite the handover record of this epoch.", NULL,
                             &override_epoch, "", PGC_SIGHUP, 0, NULL, NULL, NULL);
  MarkGUCPrefixReserved("tenure");
}

void _PG_init(void) {
  // An error would keep a dump that creates the extension from being restored on another server.
  if (!process_shared_preload_libraries_in_progress) {
    ereport(WARNING, errmsg(NOT_PRELOADED));
    return;
  }
  define_settings();
  // Single-user mode and pg_upgrade start no background workers, and serve no applications.
  if (!IsPostmasterEnvironment || IsBinaryUpgrade) return;

  next_shmem_request = shmem_request_hook;
  shmem_request_hook = request_shared_memory;
  next_shmem_startup = shmem_startup_hook;
  shmem_startup_hook = init_shared_memory;
  next_authentication = ClientAuthentication_hook;
  ClientAuthentication_hook = on_authentication;
  next_executor_start = ExecutorStart_hook ? ExecutorStart_hook : standard_ExecutorStart;
  ExecutorStart_hook = executor_start;
  next_process_utility = ProcessUtility_hook ? ProcessUtility_hook : standard_ProcessUtility;
  ProcessUtility_hook = process_utility;
  next_emit_log = emit_log_hook;
  emit_log_hook = emit_log;
  RegisterXactCallback(on_transaction_event, NULL);

  // The worker also runs on a standby, so that a configuration error shows before a failover.
  BackgroundWorker worker = {.bgw_name = "pg_tenure",
                             .bgw_type = "pg_tenure",
                             .bgw_flags = BGWORKER_SHMEM_ACCESS,
                             .bgw_start_time = BgWorkerStart_ConsistentState,
                             .bgw_restart_time = 1,
                             .bgw_library_name = "pg_tenure",
                             .bgw_function_name = "pg_tenure_worker_main"};
  RegisterBackgroundWorker(&worker);
}
