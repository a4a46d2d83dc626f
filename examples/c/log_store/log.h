/* The example's storage: a file with a line `EPOCH KEY VALUE` per record, and a copy in memory. An
 * offset is the number of bytes up to the end of a record. The last record of a key has its value.
 * A real log would have checksums and an index. The caller serializes all calls. */
#ifndef LOG_H
#define LOG_H

#include <err.h>
#include <fcntl.h>
#include <inttypes.h>
#include <stdbool.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

typedef struct {
  const char* start;
  size_t size;
} Span;

static int log_fd;
static char* log_bytes;
static size_t log_size;
/* After a failed write or sync, the file's contents are unknown until it is read again. */
static bool log_has_failed;

/* Returns the size of the complete records at the start of `bytes`. */
static size_t whole_records(const char* bytes, size_t size) {
  const char* newline = memrchr(bytes, '\n', size);
  return newline ? (size_t)(newline - bytes) + 1 : 0;
}

static void log_reserve(size_t size) {
  log_bytes = realloc(log_bytes, size + 1);
  if (!log_bytes) err(1, "cannot allocate the log");
}

static bool log_truncate(size_t size) {
  if (log_has_failed || ftruncate(log_fd, size) != 0 || fdatasync(log_fd) != 0) {
    log_has_failed = true;
    return false;
  }
  log_size = size;
  return true;
}

static void log_open(const char* directory) {
  const int directory_fd = open(directory, O_RDONLY);
  if (directory_fd < 0) err(1, "cannot open %s", directory);
  log_fd = openat(directory_fd, "log", O_RDWR | O_CREAT | O_APPEND, 0600);
  if (log_fd < 0 || fsync(directory_fd) != 0) err(1, "cannot open %s/log", directory);
  close(directory_fd);
  const off_t size = lseek(log_fd, 0, SEEK_END);
  log_reserve(size);
  /* A crash can leave a partial record, or one that is not on disk yet. */
  if (pread(log_fd, log_bytes, size, 0) != size || !log_truncate(whole_records(log_bytes, size)))
    err(1, "cannot recover %s/log", directory);
}

/* Returns the end of the log, all of which is on disk. */
static uint64_t log_end(void) { return log_size; }

/* Returns the epoch of the record that ends at `offset`, or 0 if there is none. */
static uint64_t log_epoch_at(uint64_t offset) {
  if (offset == 0 || offset > log_size || log_bytes[offset - 1] != '\n') return 0;
  return strtoull(log_bytes + whole_records(log_bytes, offset - 1), NULL, 10);
}

/* Appends and syncs the complete records in `records`. */
static bool log_extend(const char* records) {
  const size_t size = whole_records(records, strlen(records));
  if (size == 0) return true;
  if (log_has_failed || write(log_fd, records, size) != (ssize_t)size || fdatasync(log_fd) != 0) {
    log_has_failed = true;
    return false;
  }
  log_reserve(log_size + size);
  memcpy(log_bytes + log_size, records, size);
  log_size += size;
  return true;
}

static bool log_append(uint64_t epoch, const char* key, const char* value) {
  char* record;
  if (asprintf(&record, "%" PRIu64 " %s %s\n", epoch, key, value) < 0)
    err(1, "cannot allocate a record");
  const bool is_written = log_extend(record);
  free(record);
  return is_written;
}

static bool log_drop_last(void) {
  return log_size == 0 || log_truncate(whole_records(log_bytes, log_size - 1));
}

/* Writes the records after `offset` to `out`, or the first megabyte or so of them. */
static void log_copy(uint64_t offset, FILE* out) {
  size_t end = offset + (1 << 20) < log_size ? offset + (1 << 20) : log_size;
  while (end < log_size && log_bytes[end - 1] != '\n') end++;
  fwrite(log_bytes + offset, 1, end - offset, out);
}

/* Returns the value of a key, which is empty if there is none, and valid until the log changes. */
static Span log_get(const char* key) {
  const size_t key_size = strlen(key);
  for (size_t end = log_size; end > 0;) {
    const size_t start = whole_records(log_bytes, end - 1);
    const char* name = (char*)memchr(log_bytes + start, ' ', end - start) + 1;
    const size_t rest = log_bytes + end - 1 - name;
    if (rest > key_size && memcmp(name, key, key_size) == 0 && name[key_size] == ' ')
      return (Span){name + key_size + 1, rest - key_size - 1};
    end = start;
  }
  return (Span){"", 0};
}

static bool log_has(const char* key, const char* value) {
  const Span stored = log_get(key);
  return stored.size == strlen(value) && memcmp(stored.start, value, stored.size) == 0;
}

#endif
