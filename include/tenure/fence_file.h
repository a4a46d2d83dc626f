/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Fence files: epoch fences for a resource without transactions.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_FENCE_FILE_H
#define TENURE_FENCE_FILE_H

#include "base.h"

/**
 * A file that stores the highest epoch of each resource.
 */
typedef struct tenure_epoch_fence {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_epoch_fence;

/**
 * A pass: the handle of a write that a fence has admitted and that is still in progress. Any
 * thread may free it.
 */
typedef struct tenure_epoch_pass {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_epoch_pass;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates a fence file for a resource without transactions. Do this only when the resource itself
 * is created: a new fence is empty, so on an existing resource it would admit writes from old
 * epochs.
 *
 * @param path File in an existing directory. A lock file `PATH.lock` is created next to it.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the file exists; #TENURE_ERR_DATA_LOCKED; #TENURE_ERR_IO.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_epoch_fence_create(tenure_bytes path, tenure_error *err);

/**
 * Opens an existing fence file. Only one process at a time can have it open.
 *
 * Call it through the macro tenure_epoch_fence_open(), which supplies the first argument.
 *
 * @param abi_version TENURE_ABI_VERSION.
 * @param path File created by tenure_epoch_fence_create().
 * @param out_fence Receives the handle. Free it with tenure_epoch_fence_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_ABI_MISMATCH; #TENURE_ERR_DATA_LOST if the file is missing;
 *   #TENURE_ERR_DATA_LOCKED if it is already open; #TENURE_ERR_DATA_CORRUPT;
 *   #TENURE_ERR_DATA_VERSION; #TENURE_ERR_IO. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_epoch_fence_open_abi(uint32_t abi_version,
                                    tenure_bytes path,
                                    struct tenure_epoch_fence *out_fence,
                                    tenure_error *err);

/**
 * Returns the highest epoch admitted to a resource.
 *
 * @param fence Fence handle.
 * @param resource Resource name, at most 256 bytes of UTF-8. May be empty.
 * @param out_epoch Receives the epoch, or 0 if there is none.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_POISONED after a failed write to the file. Otherwise #TENURE_OK or a common
 *   error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_epoch_fence_highest(struct tenure_epoch_fence fence,
                                   tenure_bytes resource,
                                   uint64_t *out_epoch,
                                   tenure_error *err);

/**
 * Admits a write, which is in progress until tenure_epoch_pass_free().
 *
 * A higher epoch is persisted before this call returns, and lower epochs are rejected from then
 * on. A write of the higher epoch is admitted only after all writes of lower epochs have finished.
 *
 * @param fence Fence handle.
 * @param resource Resource name, at most 256 bytes of UTF-8. May be empty.
 * @param epoch Epoch of the write, 1 to 2^63 - 1.
 * @param timeout_ms Maximum wait for writes of lower epochs, in ms.
 * @param out_pass Receives the pass. Free it with tenure_epoch_pass_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FENCED if a higher epoch (`err->token`) was admitted; #TENURE_ERR_TIMEOUT if
 *   older writes are still in progress, in which case retry; #TENURE_ERR_LIMIT for too many
 *   resources; #TENURE_ERR_IO if the epoch cannot be persisted, and #TENURE_ERR_POISONED from then
 *   on. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_epoch_fence_enter(struct tenure_epoch_fence fence,
                                 tenure_bytes resource,
                                 uint64_t epoch,
                                 uint64_t timeout_ms,
                                 struct tenure_epoch_pass *out_pass,
                                 tenure_error *err);

/**
 * Finishes an admitted write, whether or not it succeeded. Does not block.
 *
 * @param pass Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_epoch_pass_free(struct tenure_epoch_pass pass);

/**
 * Frees the handle without blocking. The file is unlocked once all passes of this fence are freed
 * too.
 *
 * @param fence Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_epoch_fence_free(struct tenure_epoch_fence fence);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

/** See tenure_epoch_fence_open_abi(). */
#define tenure_epoch_fence_open(...) \
  tenure_epoch_fence_open_abi(TENURE_ABI_VERSION, __VA_ARGS__)

#endif /* TENURE_FENCE_FILE_H */
