// Declarations that the files of pg_tenure share. Include postgres.h first.
#ifndef PG_TENURE_H
#define PG_TENURE_H

#include <access/xlogdefs.h>

// pg_tenure.c

extern void* shared_gate;
extern char* config_file;
extern char* lease_key;
extern int lease_ttl_ms;
extern char* override_epoch;

// record.c

/** A handover record: the last server to open its gate, and the WAL that a successor needs. */
typedef struct HandoverRecord {
  uint64 epoch;  ///< The grant under which the record was stored.
  uint64 system_id;
  TimeLineID timeline;
  XLogRecPtr timeline_begin;
  XLogRecPtr min_lsn;  ///< End of WAL at the last clean shutdown on this timeline, or 0.
  char node[65];
} HandoverRecord;

/** Reads this server's timeline history and end of WAL. Call it once, after recovery has ended. */
void record_init(const char* node);

/** Parses a record. Malformed text yields a zeroed record, which no server satisfies. */
HandoverRecord record_parse(const char* text);

/** Returns the text of a record, allocated in the current memory context. */
char* record_format(const HandoverRecord* record);

/** Returns why this server must not serve after the writer of `last`, or NULL if it may. */
const char* record_conflict(const HandoverRecord* last);

/** Returns whether this server was promoted from the timeline of `last` or a descendant of it. */
bool record_is_ancestor(const HandoverRecord* last);

/** Returns the record with which this server replaces `last` when it accepts the grant `epoch`. */
HandoverRecord record_next(const HandoverRecord* last, uint64 epoch);

// worker.c

PGDLLEXPORT void pg_tenure_worker_main(Datum argument);

#endif
