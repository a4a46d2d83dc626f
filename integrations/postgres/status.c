// The SQL functions. Only the worker can reach the lease service, so a backend asks it for a report
// through shared memory.

#include <postgres.h>

#include <access/htup_details.h>
#include <funcapi.h>
#include <utils/builtins.h>
#include <utils/guc.h>

#include "pg_tenure.h"

// The worker may have to wait twice for the lease service and for the manager.
#define REPORT_TIMEOUT_MS 30000
// A standby may be about to replay the WAL that it lacks.
#define PRE_PROMOTE_RETRY_MS 3000

static const char* const STATE_NAMES[STATE_COUNT] = {[STATE_UNKNOWN] = "unknown",
                                                     [STATE_MISCONFIGURED] = "misconfigured",
                                                     [STATE_UNAVAILABLE] = "unavailable",
                                                     [STATE_UNAUTHORIZED] = "unauthorized",
                                                     [STATE_STALE] = "stale",
                                                     [STATE_STANDBY] = "standby",
                                                     [STATE_WAITING] = "waiting",
                                                     [STATE_HOLDING] = "holding"};

// Text from other programs may be invalid in the database's encoding.
static void copy_ascii(char* target, const char* text, size_t size) {
  strlcpy(target, text, size);
  for (char* c = target; *c; c++)
    if (*c < ' ' || *c > '~') *c = ' ';
}

Report report_make(LeaseState state, const char* record, const char* reason, const char* remedy) {
  Report report = {.state = state};
  copy_ascii(report.record, record, sizeof report.record);
  copy_ascii(report.reason, reason, sizeof report.reason);
  copy_ascii(report.remedy, remedy, sizeof report.remedy);
  return report;
}

void report_publish(const Report* report, uint64 request) {
  LWLockAcquire(shared->report_lock, LW_EXCLUSIVE);
  shared->report = *report;
  LWLockRelease(shared->report_lock);
  pg_atomic_write_u64(&shared->last_response, request);
}

// Returns a report that the worker began after this call did.
static Report request_report(void) {
  uint64 request = pg_atomic_add_fetch_u64(&shared->last_request, 1);
  TimestampTz start = GetCurrentTimestamp();
  while (pg_atomic_read_u64(&shared->last_response) < request) {
    if (has_elapsed(start, REPORT_TIMEOUT_MS))
      return report_make(STATE_UNKNOWN, "", "the pg_tenure worker does not respond",
                         "Look for the worker's errors in the server log.");
    wait_for_next_poll();
  }
  LWLockAcquire(shared->report_lock, LW_SHARED);
  Report report = shared->report;
  LWLockRelease(shared->report_lock);
  return report;
}

static void require_preloaded(void) {
  if (!shared)
    ereport(ERROR, errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE), errmsg(NOT_PRELOADED));
}

PG_FUNCTION_INFO_V1(pg_tenure_status);
Datum pg_tenure_status(PG_FUNCTION_ARGS) {
  require_preloaded();
  Report report = request_report();
  const char* columns[] = {GetConfigOption("tenure.mode", false, false),
                           STATE_NAMES[report.state],
                           lease_key(),
                           report.record,
                           report.reason,
                           report.remedy};
  Datum values[lengthof(columns)];
  bool nulls[lengthof(columns)];
  for (size_t i = 0; i < lengthof(columns); i++) {
    values[i] = CStringGetTextDatum(columns[i]);
    nulls[i] = *columns[i] == '\0';
  }
  TupleDesc row;
  if (get_call_result_type(fcinfo, NULL, &row) != TYPEFUNC_COMPOSITE)
    elog(ERROR, "return type must be a row type");
  PG_RETURN_DATUM(HeapTupleGetDatum(heap_form_tuple(row, values, nulls)));
}

PG_FUNCTION_INFO_V1(pg_tenure_pre_promote);
Datum pg_tenure_pre_promote(PG_FUNCTION_ARGS) {
  require_preloaded();
  TimestampTz start = GetCurrentTimestamp();
  while (shared->mode == MODE_BLOCK_WRITE) {
    bool is_last_attempt = has_elapsed(start, PRE_PROMOTE_RETRY_MS);
    Report report = request_report();
    if (!is_obstacle(report.state)) break;
    if (is_last_attempt)
      ereport(ERROR, errcode(ERRCODE_OBJECT_NOT_IN_PREREQUISITE_STATE),
              errmsg("cannot promote this server: %s", report.reason),
              errhint("%s", report.remedy));
  }
  PG_RETURN_VOID();
}
