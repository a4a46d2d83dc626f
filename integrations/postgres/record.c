// Decides from the lease's handover record whether this server has the data to be the primary.
//
// Problem. A deposed primary can win the lease again after its successor has stopped, and a lagging
// standby can be promoted in a planned switchover. Either would discard acknowledged commits.
//
// Algorithm. Before its gate opens, a server stores its timeline in the record. At a clean shutdown
// it adds the end of its WAL. The next holder must either be the same server, or have branched from
// that timeline at or after that position.
//
// Why it is safe. Every promotion starts a timeline, so a server whose history lacks the recorded
// timeline lacks the commits on it. The position only grows while the timeline is in use: if a
// restart cleared it, a standby that was rejected as lagging could then depose the primary.

#include <postgres.h>

#include <access/timeline.h>
#include <access/xlog.h>
#include <access/xlogrecovery.h>
#include <replication/walreceiver.h>

#include "pg_tenure.h"

#define RECORD_FORMAT                             \
  "epoch=" UINT64_FORMAT " system=" UINT64_FORMAT \
  " timeline=%u begin=%X/%X min_lsn=%X/%X"        \
  " started=" INT64_FORMAT " node="

static HandoverRecord own;
static List* history;
static XLogRecPtr wal_end;
static bool is_primary;

// A promotion first replays all the WAL that the standby has received.
static void read_standby_position(void) {
  TimeLineID received_timeline;
  XLogRecPtr received = GetWalRcvFlushRecPtr(NULL, &received_timeline);
  wal_end = GetXLogReplayRecPtr(&own.timeline);
  if (received > wal_end && received_timeline >= own.timeline) {
    wal_end = received;
    own.timeline = received_timeline;
  }
}

void record_refresh(const char* node, bool is_standby) {
  if (is_standby) {
    read_standby_position();
  } else if (!is_primary) {
    // Read only once: a fenced server still writes WAL, and would eventually reach any position.
    wal_end = GetFlushRecPtr(&own.timeline);
    is_primary = true;
  }
  history = readTimeLineHistory(own.timeline);
  own.timeline_begin = ((TimeLineHistoryEntry*)linitial(history))->begin;
  own.system_id = GetSystemIdentifier();
  own.started = PgStartTime;
  strlcpy(own.node, node, sizeof own.node);
}

HandoverRecord record_parse(const char* text) {
  HandoverRecord record;
  uint32 begin_high, begin_low, min_high, min_low;
  if (sscanf(text, RECORD_FORMAT "%64[^\n]", &record.epoch, &record.system_id, &record.timeline,
             &begin_high, &begin_low, &min_high, &min_low, &record.started, record.node) != 9)
    return (HandoverRecord){0};
  record.timeline_begin = (uint64)begin_high << 32 | begin_low;
  record.min_lsn = (uint64)min_high << 32 | min_low;
  return record;
}

char* record_format(const HandoverRecord* record) {
  return psprintf(RECORD_FORMAT "%s", record->epoch, record->system_id, record->timeline,
                  LSN_FORMAT_ARGS(record->timeline_begin), LSN_FORMAT_ARGS(record->min_lsn),
                  record->started, record->node);
}

// Two standbys can choose the same timeline ID, so the ID alone does not identify a timeline.
static const TimeLineHistoryEntry* find_timeline(const HandoverRecord* record) {
  ListCell* cell;
  foreach (cell, history) {
    const TimeLineHistoryEntry* entry = lfirst(cell);
    if (entry->tli == record->timeline && entry->begin == record->timeline_begin) return entry;
  }
  return NULL;
}

bool record_is_own(const HandoverRecord* last) {
  return last->started == own.started && strcmp(last->node, own.node) == 0;
}

bool record_is_ancestor(const HandoverRecord* last) {
  return last->timeline < own.timeline && find_timeline(last);
}

const char* record_conflict(const HandoverRecord* last) {
  if (last->system_id != own.system_id) return "the lease belongs to another database system";
  const TimeLineHistoryEntry* entry = find_timeline(last);
  bool is_current = last->timeline == own.timeline;
  // Two caught-up standbys also start their timelines at the same position.
  if (!entry || (is_primary && is_current && strcmp(last->node, own.node) != 0))
    return "another server has served on a timeline that is not in this server's history";
  if ((is_current ? wal_end : entry->end) < last->min_lsn)
    return "this server lacks WAL that the last primary wrote before a clean shutdown";
  return NULL;
}

HandoverRecord record_next(const HandoverRecord* last, uint64 epoch) {
  HandoverRecord next = own;
  next.epoch = epoch;
  if (last->timeline == own.timeline && !record_conflict(last)) next.min_lsn = last->min_lsn;
  return next;
}
