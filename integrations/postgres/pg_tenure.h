// Declarations that the files of pg_tenure share. Include postgres.h first.
#ifndef PG_TENURE_H
#define PG_TENURE_H

#include <access/xlogdefs.h>
#include <port/atomics.h>
#include <storage/lwlock.h>
#include <tenure/handover.h>
#include <utils/timestamp.h>

#define NOT_PRELOADED "cannot use pg_tenure: add it to shared_preload_libraries, and restart"

static inline bool has_elapsed(TimestampTz start, int ms) {
  TimestampTz now = GetCurrentTimestamp();
  // Setting the clock back must not prolong a wait.
  return now < start || TimestampDifferenceExceeds(start, now, ms);
}

// status.c

/** The column `state` of tenure_status(). README.md describes each value. */
typedef enum LeaseState {
  STATE_UNKNOWN,
  STATE_MISCONFIGURED,
  STATE_UNAVAILABLE,
  STATE_UNAUTHORIZED,
  STATE_STALE,
  STATE_STANDBY,
  STATE_WAITING,
  STATE_HOLDING,
  STATE_COUNT
} LeaseState;

/** Returns whether a server in this state could not take the lease as a primary. */
static inline bool is_obstacle(LeaseState state) {
  return state != STATE_STANDBY && state != STATE_WAITING && state != STATE_HOLDING;
}

/** The worker's view of the lease. A text that does not apply is empty. */
typedef struct Report {
  LeaseState state;
  char record[TENURE_HANDOVER_RECORD_MAX + 1];
  char reason[512];
  char remedy[512];
} Report;

Report report_make(LeaseState state, const char* record, const char* reason, const char* remedy);

/** Responds to the backends' requests up to the number `request`. */
void report_publish(const Report* report, uint64 request);

// pg_tenure.c

typedef enum FenceMode { MODE_DISABLED, MODE_LOG_ONLY, MODE_BLOCK_WRITE } FenceMode;

typedef struct SharedState {
  /// The postmaster's tenure.mode. A backend's own copy does not change during a procedure.
  volatile FenceMode mode;
  /// Whether any server is known to have held the lease. Until then, the cluster may be new.
  volatile bool is_bootstrapped;
  volatile bool is_misconfigured;
  /// Whether this server has lost the lease to a successor, which only an override can undo.
  volatile bool is_deposed;
  pg_atomic_uint64 first_commit_time;
  /// When the worker released the lease to apply new settings; 0 once it has the lease again.
  pg_atomic_uint64 reload_time;
  pg_atomic_uint64 last_log_time;
  pg_atomic_uint64 last_request, last_response;
  LWLock* report_lock;
  Report report;
} SharedState;

extern SharedState* shared;
extern void* shared_gate;
extern char* config_file;
extern char* manager_command;
extern int lease_ttl_ms;
extern char* override_epoch;

/** Returns tenure.lease_key or its default, which is allocated in the current memory context. */
const char* lease_key(void);

bool is_gate_open(void);

/** Sleeps briefly, and handles interrupts. */
void wait_for_next_poll(void);

// manager.c

typedef enum ManagerView {
  MANAGER_NO_RESPONSE,
  MANAGER_OTHER_SERVER,  ///< The manager runs another postmaster, so this server may be a copy.
  MANAGER_NOT_PRIMARY,   ///< The manager runs this server, but has not chosen it as the primary.
  MANAGER_PRIMARY
} ManagerView;

/** Runs tenure.manager_command. `output` is allocated in the current memory context. */
ManagerView manager_ask(char** output);

// record.c

/** A handover record: the last server to open its gate, and the WAL that a successor needs. */
typedef struct HandoverRecord {
  uint64 epoch;  ///< The grant under which the record was stored.
  uint64 system_id;
  TimeLineID timeline;
  XLogRecPtr timeline_begin;
  XLogRecPtr min_lsn;   ///< End of WAL at the last clean shutdown on this timeline, or 0.
  TimestampTz started;  ///< Start time of the postmaster.
  char node[65];
} HandoverRecord;

/** Reads this server's timeline history and end of WAL. Call it before each comparison. */
void record_refresh(const char* node, bool is_standby);

/** Parses a record. Malformed text yields a zeroed record, which no server satisfies. */
HandoverRecord record_parse(const char* text);

/** Returns the text of a record, allocated in the current memory context. */
char* record_format(const HandoverRecord* record);

/** Returns why this server must not serve after the writer of `last`, or NULL if it may. */
const char* record_conflict(const HandoverRecord* last);

/** Returns whether this server has stored `last` since its postmaster started. */
bool record_is_own(const HandoverRecord* last);

/** Returns whether this server was promoted from the timeline of `last` or a descendant of it. */
bool record_is_ancestor(const HandoverRecord* last);

/** Returns the record with which this server replaces `last` when it accepts the grant `epoch`. */
HandoverRecord record_next(const HandoverRecord* last, uint64 epoch);

// worker.c

PGDLLEXPORT void pg_tenure_worker_main(Datum argument);

#endif
