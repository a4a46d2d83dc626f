/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Compatibility functions for ThemisDB, a database whose maintenance scheduler Tenure can replace.
 * They read and write schedules and runs in ThemisDB's JSON formats, with ThemisDB's field names
 * and rules. ThemisDB calls a run a *job*.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_THEMIS_H
#define TENURE_THEMIS_H

#include "orchestrator.h"

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Creates or replaces a schedule.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule The schedule as JSON, at most 1 MiB.
 * @param expected The revision to replace, 0 if the schedule must not exist, or
 *   TENURE_ANY_REVISION.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return See tenure_orchestrator_schedule().
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_put(tenure_orchestrator orchestrator,
                          tenure_bytes schedule,
                          uint64_t expected,
                          uint64_t *out_revision,
                          tenure_error *err);

/**
 * Creates a schedule. An ID in `entry` is ignored.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param entry The new schedule as JSON, at most 1 MiB.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_EXISTS if the ID is taken. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_create(tenure_orchestrator orchestrator,
                             tenure_bytes schedule,
                             tenure_bytes entry,
                             uint64_t *out_revision,
                             tenure_error *err);

/**
 * Replaces a schedule, keeping its ID and creator.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param entry The new schedule as JSON, at most 1 MiB.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT after a concurrent
 *   write. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_replace(tenure_orchestrator orchestrator,
                              tenure_bytes schedule,
                              tenure_bytes entry,
                              uint64_t *out_revision,
                              tenure_error *err);

/**
 * Changes the given fields of a schedule.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param patch The fields as JSON, at most 1 MiB.
 * @param out_revision Receives the new revision. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule; #TENURE_ERR_CONFLICT after a concurrent
 *   write. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_patch(tenure_orchestrator orchestrator,
                            tenure_bytes schedule,
                            tenure_bytes patch,
                            uint64_t *out_revision,
                            tenure_error *err);

/**
 * Returns a schedule as JSON.
 *
 * @param orchestrator Orchestrator handle.
 * @param schedule Schedule ID.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND for an unknown schedule. Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_schedule(tenure_orchestrator orchestrator,
                               tenure_bytes schedule,
                               char **out_text,
                               size_t *out_len,
                               tenure_error *err);

/**
 * Returns a tenant's schedules as a JSON array.
 *
 * @param orchestrator Orchestrator handle.
 * @param tenant Tenant ID, or empty for all schedules.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_schedules(tenure_orchestrator orchestrator,
                                tenure_bytes tenant,
                                char **out_text,
                                size_t *out_len,
                                tenure_error *err);

/**
 * Returns a run in ThemisDB's JSON format for jobs.
 *
 * @param orchestrator Orchestrator handle.
 * @param run Run ID.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_NOT_FOUND if the run is neither active nor in a history. Otherwise
 *   #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_job(tenure_orchestrator orchestrator,
                          uint64_t run,
                          char **out_text,
                          size_t *out_len,
                          tenure_error *err);

/**
 * Returns the runs as a JSON array of jobs.
 *
 * @param orchestrator Orchestrator handle.
 * @param active_only Whether to omit finished runs.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_themis_jobs(tenure_orchestrator orchestrator,
                           bool active_only,
                           char **out_text,
                           size_t *out_len,
                           tenure_error *err);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_THEMIS_H */
