/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Campaigns for a gate's lease in which the host accepts or declines each grant.
 *
 * A lease does not prove that its holder has the data. If your failover is managed outside Tenure,
 * compare the local data with the lease's handover record. The record is up to
 * #TENURE_HANDOVER_RECORD_MAX bytes, such as a timeline ID, stored by the last holder that
 * accepted a grant. It outlives every grant and is opaque to the library.
 *
 * These functions work on a Tenure cluster, a single node and etcd. Call tenure_gate_campaign()
 * first, or the other functions, except tenure_gate_record(), return #TENURE_ERR_MISUSE.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_HANDOVER_H
#define TENURE_HANDOVER_H

#include "gate.h"

/**
 * Maximum length of a handover record, in bytes.
 */
#define TENURE_HANDOVER_RECORD_MAX 256

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Like tenure_gate_hold(), but a grant does not open the gate. Receive the grant with
 * tenure_gate_wait_for_grant(), then accept or decline it. Every candidate for the lease must use
 * this function: a lease with a handover record rejects tenure_gate_hold().
 *
 * @param gate Gate handle.
 * @param key Lease key, 1 to 1024 bytes.
 * @param ttl_ms Lease TTL in ms, from 100 to the setting `session_ttl_ms`.
 * @param metadata Published in #tenure_gate_status; at most 1024 bytes, and empty on etcd.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSUPPORTED on a lock service other than etcd. Otherwise #TENURE_OK or an
 *   error of tenure_gate_hold().
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_campaign(tenure_gate gate,
                             tenure_bytes key,
                             uint64_t ttl_ms,
                             tenure_bytes metadata,
                             tenure_error *err);

/**
 * Waits until a grant is pending. The same grant is returned until it is accepted, declined or
 * lost. The lease is renewed meanwhile, so the host has time to prepare before it accepts. For
 * example, the host can replay its log up to the position in the handover record.
 *
 * @param gate Gate handle.
 * @param timeout_ms Maximum wait in ms, or TENURE_FOREVER.
 * @param out_epoch Receives the grant's fencing token, which becomes the gate's epoch.
 * @param out_text Receives the lease's NUL-terminated handover record. Free it with tenure_free().
 *   May be NULL.
 * @param out_len Receives the length of the record in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_TIMEOUT. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_wait_for_grant(tenure_gate gate,
                                   uint64_t timeout_ms,
                                   uint64_t *out_epoch,
                                   char **out_text,
                                   size_t *out_len,
                                   tenure_error *err);

/**
 * Accepts a pending grant: stores the new handover record, then opens the gate. After an error the
 * gate stays closed, and the grant stays pending unless it was lost. The record may have been
 * stored nevertheless.
 *
 * @param gate Gate handle.
 * @param epoch Epoch of the grant.
 * @param record The new record. An empty value deletes the stored record.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the grant was lost; #TENURE_ERR_FENCED if the gate has seen a
 *   higher epoch; #TENURE_ERR_MISUSE if the grant was already accepted. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_accept(tenure_gate gate,
                           uint64_t epoch,
                           tenure_bytes record,
                           tenure_error *err);

/**
 * Declines a pending grant, and releases the lease without changing its record. The gate campaigns
 * again after a third of the TTL. Does nothing if the grant was lost.
 *
 * @param gate Gate handle.
 * @param epoch Epoch of the grant.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_MISUSE if the grant was accepted. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and non-blocking. May be called from a callback.
 */
int32_t tenure_gate_decline(tenure_gate gate, uint64_t epoch, tenure_error *err);

/**
 * Returns a lease's handover record, which is empty if no holder has stored one. Linearizable. The
 * call needs no campaign, so a replica can check whether it has the data to be promoted.
 *
 * @param gate Gate handle.
 * @param key Lease key, 1 to 1024 bytes; `{NULL, 0}` for that of tenure_gate_campaign().
 * @param out_text Receives the NUL-terminated record. Free it with tenure_free().
 * @param out_len Receives the length of the record in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSUPPORTED on a lock service other than etcd. Otherwise #TENURE_OK or a
 *   common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_record(tenure_gate gate,
                           tenure_bytes key,
                           char **out_text,
                           size_t *out_len,
                           tenure_error *err);

/**
 * Replaces the handover record while this gate holds the lease. In a planned handover, call it
 * between tenure_gate_drain() and tenure_gate_resign() to pass the final log position to the
 * successor.
 *
 * If an update times out and the record is then deleted, the delayed update can still restore
 * the record between tenure_gate_close() and the release of the lease.
 *
 * @param gate Gate handle.
 * @param epoch Epoch of the grant.
 * @param record The new record. An empty value deletes the stored record.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_HOLDER if the grant was lost. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_set_record(tenure_gate gate,
                               uint64_t epoch,
                               tenure_bytes record,
                               tenure_error *err);

/**
 * Deposes the lease's holder, unless that is this node. Use it when a failover manager has
 * promoted this server while the old primary is still healthy. The lease passes to the next
 * candidate only after the holder's gate has closed or the lease has expired. The deposed holder
 * then campaigns again.
 *
 * @param gate Gate handle.
 * @param record The handover record that the host read with tenure_gate_record() before it decided
 *   to preempt. The call does nothing if the record has changed, because a newer primary may then
 *   hold the lease.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_FORBIDDEN if a client lacks the `revoke` permission. Otherwise #TENURE_OK or
 *   a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_gate_preempt(tenure_gate gate, tenure_bytes record, tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_HANDOVER_H */
