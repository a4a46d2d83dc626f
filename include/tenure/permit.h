/**
 * @file
 * The write path: inline functions that decide whether this process may acknowledge a write.
 * Replica groups use tenure/permit.h instead.
 *
 * Guarantee. If the host acknowledges a write only after tenure_permit_finish() returns
 * #TENURE_VERDICT_HELD, every acknowledged write completed while the lease was provably valid. A
 * write can still reach storage or a replica after the lease has expired. Such a write carries the
 * old epoch, and is rejected wherever the new epoch is known; see tenure_gate_check_epoch().
 *
 * @code
 *   tenure_permit permit;
 *   int reason = tenure_gate_enter(cell, &permit);
 *   if (reason != TENURE_REASON_NONE) return reject(client, tenure_reason_name(reason));
 *   write(batch, permit.epoch);
 *   if (tenure_permit_finish(&permit, 0) == TENURE_VERDICT_HELD) acknowledge(client);
 *   else report_unknown_outcome(client);
 * @endcode
 *
 * Ownership. A cell is the block of memory that holds a gate's state for these functions. The
 * library owns the cell. The cell remains readable for the lifetime of the process, and rejects all
 * writes after tenure_gate_close() or tenure_gate_free(). The caller owns the permit, and must
 * release it exactly once, with tenure_permit_finish() or tenure_permit_leave(). Releasing it again, or
 * releasing a zeroed permit, is harmless and yields #TENURE_VERDICT_UNCERTAIN.
 *
 * Threads. Any thread may use any cell. No function blocks, locks or allocates. After a thread's
 * first use of a gate, the fast path calls only the kernel's clock. A permit belongs to one thread
 * at a time; releasing it on another thread costs one atomic addition. No function is
 * async-signal-safe.
 *
 * Layout. Every inline function references a symbol whose name contains the layout version, so a
 * translation unit compiled for another layout fails to link or load.
 *
 * fork(). Cells are zeroed in a forked child: the parent's gates reject writes with
 * #TENURE_REASON_FORKED, and in-flight writes are uncertain. The child may open its own gates,
 * or use a shared gate; see tenure/shared_gate.h.
 *
 * Requires GCC or Clang, C99 or C++11, and 64-bit Linux or macOS.
 */
#ifndef TENURE_PERMIT_H
#define TENURE_PERMIT_H

#include "reason.h"

#ifdef __cplusplus
extern "C" {
#endif

/* Memory layout shared with the library. Hosts must not use it directly.

   The fast path is the inline code in this header, and the slow path is the library code that it
   falls back to. A cell is followed by one slot of permit counters per thread. The cell's `mode`
   selects the clock that the fast path reads (CLOCK_BOOTTIME or the CPU's TSC), or marks a special
   state such as disabled or wiped (zeroed by a fork). */

/* Increment this version after any change to the layout here, in tenure/permit.h or in
   tenure/route.h. */
#define TENURE_GATE_LAYOUT 2
#define TENURE_GATE_SLOTS 1024u
#define TENURE_GATE_SLOTS_OFFSET 4096u
#define TENURE_GATE_PHASE 64u

#define TENURE_CELL_MODE_WIPED 0u
#define TENURE_CELL_MODE_DISABLED 1u
#define TENURE_CELL_MODE_BOOTTIME 2u
#define TENURE_CELL_MODE_TSC 3u
#define TENURE_CELL_MODE_EMPTY 8u
#define TENURE_CELL_MODE_SHARED 9u
/* CLOCK_BOOTTIME on Linux. On macOS the library's clock function ignores this argument. */
#define TENURE_GATE_CLOCK_BOOTTIME 7

/* Deadlines on one clock. New writes are admitted until `soft`. A finished write may be
   acknowledged until `last`. `hard` is earlier than `last`: the fast path handles writes
   that finish before `hard`, and the slow path decides the verdict of later writes.

   A deadline counts as in the future if `deadline - now`, in unsigned arithmetic, is below `limit`.
   The same comparison also fails if the clock has jumped back by more than `limit`. */
typedef struct tenure_gate_window {
  uint64_t soft;
  uint64_t hard;
  uint64_t limit;
  uint64_t last;
} tenure_gate_window;

/** The shared state of one gate. Its fields are private. */
typedef struct tenure_gate_ref {
  uint32_t mode;
  uint32_t layout;
  uint64_t epoch;
  tenure_gate_window boottime;
  uint64_t clock;
  uint32_t phase;
  uint32_t drain;
  tenure_gate_window tsc;
  uint32_t kind;
  uint32_t needs_memory_fence;
  uint32_t reason;
  uint32_t idle;
  uint64_t lease_end;
  uint64_t injected;
  uint64_t epoch_seen;
  uint32_t shared_slots;
  uint32_t awaits_write;
  uint64_t async_epoch;
} tenure_gate_ref;

/* One thread's permit counters during one grace period: the time between two flips of the cell's
   `phase`. */
typedef struct tenure_gate_counters {
  uint64_t entered;
  uint64_t left;
  uint64_t left_remote;
  uint64_t closest;
  uint64_t padding[4];
} tenure_gate_counters;

/* One thread's counters at one gate. The cell's `phase` is the offset of the counters for new
   permits: 0 or TENURE_GATE_PHASE. To wait only for older permits, the library flips `phase` and
   then waits until the permits in the previous counters are released. */
typedef struct tenure_gate_slot {
  tenure_gate_counters phases[2];
} tenure_gate_slot;

/** Permission for one write. All fields except `epoch` are private. */
typedef struct tenure_permit {
  const tenure_gate_ref *cell;
  /**
   * The epoch to store with the write. 0 if the write was admitted without a lease: by an unsafe
   * option, as a replication or bootstrap write, or as an empty batch.
   */
  uint64_t epoch;
  uint32_t slot;
  uint32_t mode;
} tenure_permit;

/** Fingerprint of this layout, which the library compares with its own before returning a cell. */
#define TENURE_GATE_LAYOUT_ID                                                                    \
  ((uint64_t)TENURE_GATE_LAYOUT << 56 | offsetof(tenure_gate_ref, epoch) << 48 |                \
   offsetof(tenure_gate_ref, boottime) << 40 | offsetof(tenure_gate_ref, phase) << 32 |        \
   offsetof(tenure_gate_ref, tsc) << 24 | offsetof(tenure_gate_ref, epoch_seen) << 16 |        \
   sizeof(tenure_gate_slot) << 8 | sizeof(tenure_permit))

typedef char tenure_gate_assert_cell[offsetof(tenure_gate_ref, tsc) == 64 ? 1 : -1];
typedef char tenure_gate_assert_shared[offsetof(tenure_gate_ref, shared_slots) == 136 ? 1 : -1];
typedef char tenure_gate_assert_slot[sizeof(tenure_gate_slot) == 2 * TENURE_GATE_PHASE ? 1 : -1];
typedef char
    tenure_gate_assert_permit[sizeof(long) == 8 && sizeof(tenure_permit) == 24 ? 1 : -1];

/* Slow paths, which only the inline functions call. Their names end in TENURE_GATE_LAYOUT, so code
   compiled for another layout fails to link or load. */

typedef char tenure_gate_assert_symbol_suffix[TENURE_GATE_LAYOUT == 2 ? 1 : -1];

/* Where the compiler allows it, bind the symbols at load time instead of at the first call. */
#if __has_attribute(noplt)
#define TENURE_GATE_SLOW __attribute__((noplt))
#else
#define TENURE_GATE_SLOW
#endif

/* Returns this thread's slot number, from 1. */
uint32_t tenure_gate_thread_index_v2(void) TENURE_GATE_SLOW;
/* Rejects an unknown class with TENURE_REASON_CLOSED. */
int32_t tenure_gate_enter_slow_v2(const tenure_gate_ref *cell, uint32_t write_class,
                                  tenure_permit *out_permit) TENURE_GATE_SLOW;
int32_t tenure_shared_gate_enter_slow_v2(void *memory, uint32_t slot,
                                         tenure_permit *out_permit) TENURE_GATE_SLOW;
/* Returns the address of this process's clock_gettime(). */
uint64_t tenure_gate_clock_slow_v2(void) TENURE_GATE_SLOW;
int32_t tenure_gate_finish_slow_v2(tenure_permit *permit) TENURE_GATE_SLOW;
int32_t tenure_gate_precommit_slow_v2(const tenure_permit *permit) TENURE_GATE_SLOW;
void tenure_gate_leave_slow_v2(tenure_permit *permit) TENURE_GATE_SLOW;
int32_t tenure_gate_check_slow_v2(const tenure_gate_ref *cell,
                                  uint64_t *out_epoch) TENURE_GATE_SLOW;
/**
 * Returns the stable name of a reason, such as "expired".
 *
 * @param reason Any number.
 * @return A static string; "none" for #TENURE_REASON_NONE and "unknown" for an unknown reason.
 * @note Thread-safe and non-blocking.
 */
const char *tenure_reason_name(int32_t reason);

/* The fast path. */

#define TENURE_GATE_INLINE static inline __attribute__((always_inline, unused))
#define TENURE_GATE_LIKELY(x) __builtin_expect(!!(x), 1)
#define TENURE_GATE_UNLIKELY(x) __builtin_expect(!!(x), 0)
/* References a versioned symbol from a function that has no slow path. The call has no effect. */
#define TENURE_GATE_REQUIRE_LAYOUT() ((void)tenure_gate_check_slow_v2(NULL, NULL))
/* The result of a failed clock read. It is later than every deadline, including that of a closed
   gate (2^63), so every deadline check fails. */
#define TENURE_GATE_FAILED_READ ((uint64_t)3 << 62)
#if defined(__x86_64__)
#define TENURE_GATE_HAS_TSC 1
#define TENURE_GATE_RDTSC() __builtin_ia32_rdtsc()
#else
#define TENURE_GATE_HAS_TSC 0
#define TENURE_GATE_RDTSC() TENURE_GATE_FAILED_READ
#endif

/* With the initial-exec model, even a shared object reads a thread-local variable without a
   function call. The model is used only with glibc, which reserves space for such variables in
   modules loaded by dlopen(). musl would reject such a module. */
#ifdef __GLIBC__
#define TENURE_GATE_TLS __attribute__((tls_model("initial-exec"), unused))
#else
#define TENURE_GATE_TLS __attribute__((unused))
#endif

/* Offset of this thread's slot in every cell; 0 before the first lookup, or if the thread has
   no private slot. Each translation unit has its own copy, with the same value. */
static __thread uint32_t tenure_gate_tls_slot TENURE_GATE_TLS;

/* Without optimization, GCC emits unused static functions unless they are inline. These functions
   reference the library's symbols, so a program that only loads the library with dlopen() would
   then fail to link. */
#ifdef __OPTIMIZE__
#define TENURE_GATE_COLD static __attribute__((noinline, cold, unused))
#else
#define TENURE_GATE_COLD static inline
#endif

TENURE_GATE_COLD uint32_t tenure_gate_find_slot(void) {
  uint32_t index = tenure_gate_thread_index_v2();
  if (index - 1 < TENURE_GATE_SLOTS)
    tenure_gate_tls_slot =
        TENURE_GATE_SLOTS_OFFSET + (index - 1) * (uint32_t)sizeof(tenure_gate_slot);
  return tenure_gate_tls_slot;
}

TENURE_GATE_INLINE tenure_gate_counters *tenure_gate_counters_at(const tenure_gate_ref *cell,
                                                                 uint32_t offset) {
  return (tenure_gate_counters *)((uintptr_t)cell + offset);
}

/* Address of the clock function for shared gates; 0 before the first lookup. The shared memory
   cannot hold the address, because the address differs between processes. */
static uint64_t tenure_gate_local_clock __attribute__((unused));

/* Reads the clock of `mode`. */
TENURE_GATE_INLINE uint64_t tenure_gate_now(const tenure_gate_ref *cell, uint32_t mode) {
  typedef int (*clock_function)(int32_t, void *);
  struct {
    int64_t seconds, nanoseconds;
  } t; /* a struct timespec, which strict C99 does not have */
  uint64_t address;
  if (mode == TENURE_CELL_MODE_TSC) return TENURE_GATE_RDTSC();
  if (mode != TENURE_CELL_MODE_SHARED) {
    address = cell->clock;
  } else if (!(address = __atomic_load_n(&tenure_gate_local_clock, __ATOMIC_RELAXED))) {
    if (!(address = tenure_gate_clock_slow_v2())) return TENURE_GATE_FAILED_READ;
    __atomic_store_n(&tenure_gate_local_clock, address, __ATOMIC_RELAXED);
  }
  if (TENURE_GATE_UNLIKELY(
          ((clock_function)(uintptr_t)address)(TENURE_GATE_CLOCK_BOOTTIME, &t) != 0))
    return TENURE_GATE_FAILED_READ;
  return (uint64_t)t.seconds * 1000000000u + (uint64_t)t.nanoseconds;
}

TENURE_GATE_INLINE const tenure_gate_window *tenure_gate_window_of(const tenure_gate_ref *cell,
                                                                   uint32_t mode) {
  return mode == TENURE_CELL_MODE_TSC ? &cell->tsc : &cell->boottime;
}

/* Admits a write without counting it, so a drain does not wait for that write. */
TENURE_GATE_INLINE int tenure_gate_enter_uncounted(const tenure_gate_ref *cell,
                                                   tenure_permit *permit, uint32_t mode) {
  permit->cell = cell;
  permit->epoch = 0;
  permit->slot = 0;
  permit->mode = mode;
  return TENURE_REASON_NONE;
}

/* Returns whether a permit gets TENURE_VERDICT_HELD without a lease check, because its batch is
   empty or its gate is disabled. Such a permit must never be passed to the slow path: the permit
   may come from a null tenure::GateRef, whose cell the library did not create. */
TENURE_GATE_INLINE int tenure_gate_is_unchecked(const tenure_permit *permit) {
  return permit->mode == TENURE_CELL_MODE_EMPTY ||
         (permit->mode == TENURE_CELL_MODE_DISABLED &&
          __atomic_load_n(&permit->cell->mode, __ATOMIC_RELAXED) == TENURE_CELL_MODE_DISABLED);
}

/* tenure_gate_enter() for a constant mode. Returns 1 if the write is admitted. Otherwise returns 0
   and leaves the counters unchanged. */
TENURE_GATE_INLINE int tenure_gate_enter_as(const tenure_gate_ref *cell,
                                            tenure_permit *permit, uint32_t mode) {
  const tenure_gate_window *const window = tenure_gate_window_of(cell, mode);
  tenure_gate_counters *counters;
  uint64_t soft;
  uint32_t offset = tenure_gate_tls_slot;
  if (TENURE_GATE_UNLIKELY(offset == 0) && (offset = tenure_gate_find_slot()) == 0) return 0;
  offset += __atomic_load_n(&cell->phase, __ATOMIC_RELAXED);
  counters = tenure_gate_counters_at(cell, offset);
  permit->cell = cell;
  permit->slot = offset;
  permit->mode = mode;
  /* Count the write before reading the deadline. Then either a drain sees the count, or this thread
     sees that the gate is closed. A compiler fence is enough here, because the drain issues a
     process-wide memory barrier with membarrier(2). */
  __atomic_store_n(&counters->entered, __atomic_load_n(&counters->entered, __ATOMIC_RELAXED) + 1,
                   __ATOMIC_RELAXED);
  __atomic_signal_fence(__ATOMIC_SEQ_CST);
  permit->epoch = __atomic_load_n(&cell->epoch, __ATOMIC_ACQUIRE);
  soft = __atomic_load_n(&window->soft, __ATOMIC_ACQUIRE);
  if (TENURE_GATE_LIKELY(soft - tenure_gate_now(cell, mode) <
                         __atomic_load_n(&window->limit, __ATOMIC_RELAXED)))
    return 1;
  __atomic_store_n(&counters->entered, __atomic_load_n(&counters->entered, __ATOMIC_RELAXED) - 1,
                   __ATOMIC_RELEASE);
  return 0;
}

/**
 * Requests a permit for a client write. A drain waits until the permit is released. After a
 * rejection there is nothing to release.
 *
 * @param cell Cell from tenure_gate_ref_of().
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_gate_enter(const tenure_gate_ref *cell, tenure_permit *permit) {
  const uint32_t mode = __atomic_load_n(&cell->mode, __ATOMIC_RELAXED);
  if (TENURE_GATE_HAS_TSC && mode == TENURE_CELL_MODE_TSC) {
    if (TENURE_GATE_LIKELY(tenure_gate_enter_as(cell, permit, TENURE_CELL_MODE_TSC)))
      return TENURE_REASON_NONE;
  } else if (mode == TENURE_CELL_MODE_BOOTTIME) {
    if (TENURE_GATE_LIKELY(tenure_gate_enter_as(cell, permit, TENURE_CELL_MODE_BOOTTIME)))
      return TENURE_REASON_NONE;
  } else if (mode == TENURE_CELL_MODE_DISABLED) {
    return tenure_gate_enter_uncounted(cell, permit, TENURE_CELL_MODE_DISABLED);
  }
  return tenure_gate_enter_slow_v2(cell, TENURE_WRITE_CLASS_CLIENT, permit);
}

/**
 * Like tenure_gate_enter(), for a write of any class.
 *
 * @param cell Cell from tenure_gate_ref_of().
 * @param write_class A #tenure_write_class.
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_gate_enter_class(const tenure_gate_ref *cell, uint32_t write_class,
                                               tenure_permit *permit) {
  if (write_class == TENURE_WRITE_CLASS_CLIENT) return tenure_gate_enter(cell, permit);
  if (write_class <= TENURE_WRITE_CLASS_DEFERRABLE &&
      __atomic_load_n(&cell->mode, __ATOMIC_RELAXED) == TENURE_CELL_MODE_DISABLED)
    return tenure_gate_enter_uncounted(cell, permit, TENURE_CELL_MODE_DISABLED);
  return tenure_gate_enter_slow_v2(cell, write_class, permit);
}

/**
 * Like tenure_gate_enter_class(), for a batch. An empty batch is always admitted, and its verdict
 * is always #TENURE_VERDICT_HELD.
 *
 * @param cell Cell from tenure_gate_ref_of().
 * @param write_class A #tenure_write_class.
 * @param writes Number of writes in the batch.
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_gate_enter_batch(const tenure_gate_ref *cell, uint32_t write_class,
                                               size_t writes, tenure_permit *permit) {
  if (writes != 0) return tenure_gate_enter_class(cell, write_class, permit);
  return tenure_gate_enter_uncounted(cell, permit, TENURE_CELL_MODE_EMPTY);
}

/* Returns whether the write could be acknowledged now, judged by the early deadline `hard`. */
TENURE_GATE_INLINE int tenure_gate_still_held(const tenure_permit *permit, uint32_t mode) {
  const tenure_gate_ref *const cell = permit->cell;
  const tenure_gate_window *const window = tenure_gate_window_of(cell, mode);
  uint64_t hard;
  /* Order these reads after the write. Read the deadline before the epoch: if the epoch still
     matches the permit, the deadline belongs to that epoch. */
  __atomic_signal_fence(__ATOMIC_SEQ_CST);
  hard = __atomic_load_n(&window->hard, __ATOMIC_ACQUIRE);
  /* In a forked child the cell is zeroed, so its clock pointer is null. Its epoch is 0 too, so this
     test returns before that pointer is called. */
  if (TENURE_GATE_UNLIKELY(__atomic_load_n(&cell->epoch, __ATOMIC_ACQUIRE) != permit->epoch))
    return 0;
  return hard - tenure_gate_now(cell, mode) < __atomic_load_n(&window->limit, __ATOMIC_RELAXED);
}

/* tenure_permit_finish() for a constant mode. Returns 1 if it released the permit with
   TENURE_VERDICT_HELD, and 0 if it did nothing. */
TENURE_GATE_INLINE int tenure_gate_finish_as(tenure_permit *permit, uint32_t mode) {
  const uint32_t slot = permit->slot & ~TENURE_GATE_PHASE;
  tenure_gate_counters *counters;
  if (TENURE_GATE_UNLIKELY(slot != tenure_gate_tls_slot)) {
    /* Either another thread took the permit, or this thread took it in another translation unit. In
       the second case, this translation unit has not looked up the slot yet. */
    if (tenure_gate_tls_slot != 0 || slot != tenure_gate_find_slot()) return 0;
  }
  if (TENURE_GATE_UNLIKELY(!tenure_gate_still_held(permit, mode))) return 0;
  counters = tenure_gate_counters_at(permit->cell, permit->slot);
  /* Release the permit only after the verdict is decided. A drain waits for the release, so no
     verdict is decided after the drain has completed. */
  __atomic_store_n(&counters->left, __atomic_load_n(&counters->left, __ATOMIC_RELAXED) + 1,
                   __ATOMIC_RELEASE);
  permit->mode = TENURE_CELL_MODE_WIPED;
  return 1;
}

/* tenure_permit_finish() for a permit of a shared gate. It is out of line to keep the callers of
   in-process gates small. */
TENURE_GATE_COLD int tenure_gate_finish_shared(tenure_permit *permit) {
  if (TENURE_GATE_UNLIKELY(!tenure_gate_still_held(permit, TENURE_CELL_MODE_SHARED)))
    return tenure_gate_finish_slow_v2(permit);
  __atomic_fetch_add(&tenure_gate_counters_at(permit->cell, permit->slot)->left_remote, 1,
                     __ATOMIC_RELEASE);
  permit->mode = TENURE_CELL_MODE_WIPED;
  return TENURE_VERDICT_HELD;
}

/**
 * Releases a permit and returns the verdict. Call it after the write is complete (written, synced
 * or replicated, as the host guarantees) and before acknowledging it.
 *
 * @param permit The permit.
 * @return A #tenure_verdict.
 */
TENURE_GATE_INLINE int tenure_permit_finish(tenure_permit *permit, 0) {
  const uint32_t mode = permit->mode;
  if (TENURE_GATE_HAS_TSC && mode == TENURE_CELL_MODE_TSC) {
    if (TENURE_GATE_LIKELY(tenure_gate_finish_as(permit, TENURE_CELL_MODE_TSC)))
      return TENURE_VERDICT_HELD;
  } else if (mode == TENURE_CELL_MODE_BOOTTIME) {
    if (TENURE_GATE_LIKELY(tenure_gate_finish_as(permit, TENURE_CELL_MODE_BOOTTIME)))
      return TENURE_VERDICT_HELD;
  } else if (tenure_gate_is_unchecked(permit)) {
    permit->mode = TENURE_CELL_MODE_WIPED;
    return TENURE_VERDICT_HELD;
  } else if (mode == TENURE_CELL_MODE_SHARED) {
    return tenure_gate_finish_shared(permit);
  }
  return tenure_gate_finish_slow_v2(permit);
}

/**
 * Returns the verdict that the write would get now, without releasing the permit. Call it only
 * before the first irrevocable step. After that step, always complete the write: stopping would
 * leave a partial transaction, whereas continuing at worst gives an uncertain verdict.
 *
 * @param permit The permit.
 * @return A #tenure_verdict.
 */
TENURE_GATE_INLINE int tenure_permit_precommit(const tenure_permit *permit) {
  if (TENURE_GATE_HAS_TSC && permit->mode == TENURE_CELL_MODE_TSC) {
    if (TENURE_GATE_LIKELY(tenure_gate_still_held(permit, TENURE_CELL_MODE_TSC)))
      return TENURE_VERDICT_HELD;
  } else if (permit->mode == TENURE_CELL_MODE_BOOTTIME) {
    if (TENURE_GATE_LIKELY(tenure_gate_still_held(permit, TENURE_CELL_MODE_BOOTTIME)))
      return TENURE_VERDICT_HELD;
  } else if (tenure_gate_is_unchecked(permit)) {
    return TENURE_VERDICT_HELD;
  }
  return tenure_gate_precommit_slow_v2(permit);
}

/**
 * Releases the permit of an abandoned write, which must not be acknowledged.
 *
 * @param permit The permit.
 */
TENURE_GATE_INLINE void tenure_permit_leave(tenure_permit *permit) {
  if (permit->slot == 0)
    permit->mode = TENURE_CELL_MODE_WIPED;
  else
    tenure_gate_leave_slow_v2(permit);
}

/* tenure_gate_check() for a constant mode. Returns 1 if the gate is open. */
TENURE_GATE_INLINE int tenure_gate_check_as(const tenure_gate_ref *cell, uint64_t *out_epoch,
                                            uint32_t mode) {
  const tenure_gate_window *const window = tenure_gate_window_of(cell, mode);
  const uint64_t epoch = out_epoch ? __atomic_load_n(&cell->epoch, __ATOMIC_ACQUIRE) : 0;
  const uint64_t soft = __atomic_load_n(&window->soft, __ATOMIC_ACQUIRE);
  if (TENURE_GATE_UNLIKELY(soft - tenure_gate_now(cell, mode) >=
                           __atomic_load_n(&window->limit, __ATOMIC_RELAXED)))
    return 0;
  if (out_epoch) *out_epoch = epoch;
  return 1;
}

/**
 * Tests whether a client write would be admitted now. Use it for reads that only the lease holder
 * may serve, and to reject requests early. It updates no counter, and a drain does not wait for
 * the caller.
 *
 * @param cell Cell from tenure_gate_ref_of().
 * @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_gate_check(const tenure_gate_ref *cell, uint64_t *out_epoch) {
  const uint32_t mode = __atomic_load_n(&cell->mode, __ATOMIC_RELAXED);
  if (TENURE_GATE_HAS_TSC && mode == TENURE_CELL_MODE_TSC) {
    if (TENURE_GATE_LIKELY(tenure_gate_check_as(cell, out_epoch, TENURE_CELL_MODE_TSC)))
      return TENURE_REASON_NONE;
  } else if (mode == TENURE_CELL_MODE_BOOTTIME) {
    if (TENURE_GATE_LIKELY(tenure_gate_check_as(cell, out_epoch, TENURE_CELL_MODE_BOOTTIME)))
      return TENURE_REASON_NONE;
  } else if (mode == TENURE_CELL_MODE_DISABLED) {
    if (out_epoch) *out_epoch = 0;
    return TENURE_REASON_NONE;
  }
  return tenure_gate_check_slow_v2(cell, out_epoch);
}

/**
 * Like tenure_gate_enter(), for a worker of a shared gate. Pass the permit to tenure_permit_finish(),
 * tenure_permit_precommit() or tenure_permit_leave(). Only the process that took a permit may release
 * it: a forked child must discard its copy.
 *
 * @param memory Memory that tenure_shared_gate_init() has initialized.
 * @param slot This process's slot, from 0. Any number of its threads may use the slot.
 * @param permit Receives the permit if the write is admitted.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection; #TENURE_REASON_CLOSED if
 *   the slot does not exist, or if the owner process has shut down its gate and no other process
 *   has become the owner.
 */
TENURE_GATE_INLINE int tenure_shared_gate_enter(void *memory, uint32_t slot,
                                                tenure_permit *permit) {
  const tenure_gate_ref *const cell = (const tenure_gate_ref *)memory;
  if (TENURE_GATE_LIKELY(__atomic_load_n(&cell->mode, __ATOMIC_RELAXED) ==
                             TENURE_CELL_MODE_SHARED &&
                         slot < cell->shared_slots)) {
    uint64_t *entered;
    permit->cell = cell;
    permit->slot = TENURE_GATE_SLOTS_OFFSET + slot * (uint32_t)sizeof(tenure_gate_slot) +
                   __atomic_load_n(&cell->phase, __ATOMIC_RELAXED);
    permit->mode = TENURE_CELL_MODE_SHARED;
    entered = &tenure_gate_counters_at(cell, permit->slot)->entered;
    /* Count the write before reading the deadline. The owner process drains with membarrier(2),
       which does not reach this process, so a full memory barrier is needed here. On x86-64 the
       locked addition is already such a barrier. */
    __atomic_fetch_add(entered, 1, __ATOMIC_SEQ_CST);
#if !defined(__x86_64__)
    __atomic_thread_fence(__ATOMIC_SEQ_CST);
#endif
    if (TENURE_GATE_LIKELY(tenure_gate_check_as(cell, &permit->epoch, TENURE_CELL_MODE_SHARED)))
      return TENURE_REASON_NONE;
    __atomic_fetch_sub(entered, 1, __ATOMIC_RELEASE);
  }
  return tenure_shared_gate_enter_slow_v2(memory, slot, permit);
}

/**
 * Like tenure_gate_check(), for a worker of a shared gate.
 *
 * @param memory Memory that tenure_shared_gate_init() has initialized.
 * @param out_epoch Receives the epoch; 0 if only an unsafe option admits writes. May be NULL.
 * @return #TENURE_REASON_NONE, or the #tenure_reason for the rejection.
 */
TENURE_GATE_INLINE int tenure_shared_gate_check(const void *memory, uint64_t *out_epoch) {
  const tenure_gate_ref *const cell = (const tenure_gate_ref *)memory;
  if (TENURE_GATE_LIKELY(__atomic_load_n(&cell->mode, __ATOMIC_RELAXED) ==
                             TENURE_CELL_MODE_SHARED &&
                         tenure_gate_check_as(cell, out_epoch, TENURE_CELL_MODE_SHARED)))
    return TENURE_REASON_NONE;
  return tenure_gate_check_slow_v2(cell, out_epoch);
}

/**
 * Checks whether the epoch of a received record is stale, for example on a replica. The check and
 * the write of that record must be one atomic step.
 *
 * @param cell Cell from tenure_gate_ref_of().
 * @param epoch Epoch of the record.
 * @return 0 if `epoch` is at least the highest epoch seen; otherwise that highest epoch.
 */
TENURE_GATE_INLINE uint64_t tenure_gate_check_epoch(const tenure_gate_ref *cell, uint64_t epoch) {
  const uint64_t seen = __atomic_load_n(&cell->epoch_seen, __ATOMIC_ACQUIRE);
  if (TENURE_GATE_LIKELY(epoch >= seen)) return 0;
  TENURE_GATE_REQUIRE_LAYOUT();
  return seen;
}

#ifdef __cplusplus
}
#endif
#endif /* TENURE_PERMIT_H */
