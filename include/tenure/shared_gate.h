/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Shared gates: a gate's write path for servers with one process per worker.
 *
 * A shared gate lives in memory that the host maps into all its processes. One process, the owner,
 * opens a node and a gate, obtains the lease, and calls tenure_gate_share(). The workers call
 * tenure_shared_gate_enter() in tenure/permit.h, and need no node and no thread. Each worker
 * counts its permits in its own slot. Whenever the owner waits for the writes in flight, for
 * example in a drain, it also waits for the workers' permits. The owner's statistics include those
 * permits too.
 *
 * The shared gate closes within `gate.refresh_window_ms` if its owner dies or is paused. The
 * memory holds no pointers, so each process may map it at a different address. All processes must
 * be in the same PID and time namespaces.
 */
#ifndef TENURE_SHARED_GATE_H
#define TENURE_SHARED_GATE_H

#include "gate.h"

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Returns the size of a shared gate.
 *
 * @param slots Number of slots.
 * @return The size in bytes.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
size_t tenure_shared_gate_size(uint32_t slots);

/**
 * Initializes a shared gate, which rejects writes until its owner has a lease. Call this function
 * once, before any other process uses the memory. The call starts no thread, so it may precede
 * fork().
 *
 * @param memory tenure_shared_gate_size() bytes of shared memory, aligned to 64 bytes. The host
 *   owns it.
 * @param slots Number of slots, from 1 to 1048576. Each worker process needs its own slot.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or #TENURE_ERR_INVALID_ARGUMENT.
 * @note Non-blocking. May be called from a callback.
 */
int32_t tenure_shared_gate_init(void *memory, uint32_t slots, tenure_error *err);

/**
 * Makes this process the owner of a shared gate, whose workers can then write under the lease of
 * `gate`. Ownership ends when tenure_gate_close() shuts `gate` down, or when the process exits.
 * A new owner can then take over the same memory while the workers keep running. Losing the lease
 * does not end ownership.
 *
 * @param gate Gate handle.
 * @param memory An initialized shared gate. It must stay mapped until this process exits.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_BUSY if the shared gate has another owner, even a zombie process (exited,
 *   but not yet collected with waitpid()); #TENURE_ERR_MISUSE if `gate` is already shared.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_share(tenure_gate gate, void *memory, tenure_error *err);

/**
 * Releases the permits of a worker that has exited, so that drains no longer wait for them. Call
 * this function, from any process, before the worker's slot is reused. Never call it for the slot
 * of a live worker: a drain could then miss that worker's writes.
 *
 * @param memory An initialized shared gate.
 * @param slot The worker's slot.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or #TENURE_ERR_INVALID_ARGUMENT.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_shared_gate_reap(void *memory, uint32_t slot, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_SHARED_GATE_H */
