/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Epoch fences: a resource rejects writes whose epoch is below the highest one it has admitted.
 */
#ifndef TENURE_FENCE_H
#define TENURE_FENCE_H

#include "base.h"

/**
 * The highest epoch of a resource, with a checksum. Store it unchanged.
 */
typedef struct tenure_epoch_record {
  /**
   * Opaque bytes, which are portable between machines.
   */
  uint8_t bytes[24];
} tenure_epoch_record;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Decides whether a transactional resource may accept a write. Read `stored` and store the new
 * record in the same transaction as the write, or under a lock that every writer takes.
 *
 * @param stored The last stored record; empty if there is none.
 * @param epoch Epoch of the write, 1 to 2^63 - 1.
 * @param out_record Receives the record to store.
 * @param out_raised Receives true if the record has changed and must be stored. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK if the write may proceed; #TENURE_ERR_FENCED if a higher epoch (`err->token`)
 *   was admitted; #TENURE_ERR_DATA_CORRUPT if `stored` is not a valid record.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_epoch_admit(tenure_bytes stored,
                           uint64_t epoch,
                           struct tenure_epoch_record *out_record,
                           bool *out_raised,
                           tenure_error *err);

/**
 * Returns the epoch in a record from tenure_epoch_admit().
 *
 * @param stored The record. An empty record has epoch 0.
 * @param out_epoch Receives the epoch.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_DATA_CORRUPT if `stored` is not a valid record. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_epoch_read(tenure_bytes stored, uint64_t *out_epoch, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_FENCE_H */
