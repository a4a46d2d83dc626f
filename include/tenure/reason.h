/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Enumerations of the write gate.
 */
#ifndef TENURE_REASON_H
#define TENURE_REASON_H

#include <stdbool.h>
#include <stddef.h>
#include <stdint.h>

/**
 * Why a write is rejected. Treat an unknown value from a newer library as a rejection.
 */
enum tenure_reason
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The write is admitted.
   */
  TENURE_REASON_NONE = 0,
  /**
   * No lease was granted since the gate was created.
   */
  TENURE_REASON_NEVER_GRANTED = 1,
  /**
   * The lease has expired, or too little of it remains for a new write.
   */
  TENURE_REASON_EXPIRED = 2,
  /**
   * Another node has a higher epoch.
   */
  TENURE_REASON_SUPERSEDED = 3,
  /**
   * The gate is draining or drained.
   */
  TENURE_REASON_DRAINING = 4,
  /**
   * The gate's time sources disagree, or the library's background thread did not refresh the
   * gate's deadline in time.
   */
  TENURE_REASON_CLOCK = 5,
  /**
   * The node is poisoned: a fatal error has stopped it.
   */
  TENURE_REASON_POISONED = 6,
  /**
   * This process is a forked child of the process that created the gate.
   */
  TENURE_REASON_FORKED = 7,
  /**
   * The gate was shut down, for example by tenure_gate_close(), or the permit has ended.
   */
  TENURE_REASON_CLOSED = 8,
  /**
   * The machine was suspended, and no lease has been granted since.
   */
  TENURE_REASON_SUSPENDED = 9,
  /**
   * The machine was cloned, moved, or restored from a snapshot. A higher epoch reopens the gate.
   */
  TENURE_REASON_RESTORED = 10,
  /**
   * The host missed its watchdog ping.
   */
  TENURE_REASON_WATCHDOG_EXPIRED = 11,
  /**
   * The gate has no lease, and has rejected a heartbeat since it last had one. The error of
   * tenure_gate_heartbeat() says why.
   */
  TENURE_REASON_HEARTBEAT_REJECTED = 12,
  /**
   * No lease was granted since tenure_gate_reset(), since a replica group reset the gate, or
   * since a heartbeat named another server in the current version.
   */
  TENURE_REASON_RESET = 13,
  /**
   * Only for writes that name a shard: another group owns the shard. Redirect the client.
   */
  TENURE_REASON_AWAY = 32,
  /**
   * Only for writes that name a shard: writes to the shard are paused for a migration's cutover.
   * Hold the request until the routing version changes.
   */
  TENURE_REASON_FROZEN = 33,
  /**
   * Only for writes that name a shard: the shard does not exist, or the routing table is not
   * loaded yet.
   */
  TENURE_REASON_UNKNOWN_SHARD = 34,
  /**
   * Only for writes that cover all shards of a group: shards are migrating from or to the group.
   */
  TENURE_REASON_MIGRATING = 35,
  /**
   * An argument is invalid, or a permit was borrowed or bound against the rules. The log names
   * the rule.
   */
  TENURE_REASON_MISUSE = 64,
  /**
   * No permit of the gate is bound to this thread.
   */
  TENURE_REASON_UNBOUND = 65,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_reason tenure_reason;
#else
typedef int32_t tenure_reason;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Whether a completed write may be acknowledged. No status, reason or boolean has the value of
 * #TENURE_VERDICT_HELD.
 */
enum tenure_verdict
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * The lease may have expired, or the replicas may lack the write. Do not acknowledge it.
   */
  TENURE_VERDICT_UNCERTAIN = 0,
  /**
   * The write completed while the lease was provably valid. Acknowledge it.
   */
  TENURE_VERDICT_HELD = 1000,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_verdict tenure_verdict;
#else
typedef int32_t tenure_verdict;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * What a borrower is about to write.
 */
enum tenure_borrow_for
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * A client's write or a deferrable write, whose permit must have required the lease.
   */
  TENURE_BORROW_FOR_CLIENT_WRITE = 0,
  /**
   * A write of the owner's class, for storage code that also applies replicated records.
   */
  TENURE_BORROW_FOR_ANY_WRITE = 1,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_borrow_for tenure_borrow_for;
#else
typedef int32_t tenure_borrow_for;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Origin of a write, which determines the admission rule.
 */
enum tenure_write_class
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * A client's write. Requires the lease.
   */
  TENURE_WRITE_CLASS_CLIENT = 0,
  /**
   * A write that a replica applies from its primary. It is admitted while this node holds no
   * lease. If this node holds the lease, the write is rejected as superseded.
   */
  TENURE_WRITE_CLASS_REPLICATION = 1,
  /**
   * A write that loads data before the node starts serving. It is admitted under the same rule
   * as a replication write.
   */
  TENURE_WRITE_CLASS_BOOTSTRAP = 2,
  /**
   * A background write that can wait. Requires the lease, but its rejections are not counted.
   */
  TENURE_WRITE_CLASS_DEFERRABLE = 3,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_write_class tenure_write_class;
#else
typedef int32_t tenure_write_class;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

/**
 * Phase of a gate.
 */
enum tenure_gate_phase
#if defined(__cplusplus) || __STDC_VERSION__ >= 202311L
  : int32_t
#endif // defined(__cplusplus) || __STDC_VERSION__ >= 202311L
 {
  /**
   * Writes are rejected.
   */
  TENURE_GATE_PHASE_CLOSED = 0,
  /**
   * Writes are admitted.
   */
  TENURE_GATE_PHASE_OPEN = 1,
  /**
   * New writes are rejected, and in-flight writes may finish.
   */
  TENURE_GATE_PHASE_DRAINING = 2,
};
#ifndef __cplusplus
#if __STDC_VERSION__ >= 202311L
typedef enum tenure_gate_phase tenure_gate_phase;
#else
typedef int32_t tenure_gate_phase;
#endif // __STDC_VERSION__ >= 202311L
#endif // __cplusplus

#endif /* TENURE_REASON_H */
