/* Generated from bindings/c/src by `make fix`. Do not edit. */
/**
 * @file
 * Administrative SQL statements.
 *
 * @warning Experimental: this API may change in any release.
 */
#ifndef TENURE_STATEMENTS_H
#define TENURE_STATEMENTS_H

#include "node.h"

/**
 * An operator's SQL session, which stores the settings that `SET` statements change.
 */
typedef struct tenure_statements {
  /**
   * Opaque.
   */
  uint64_t id;
} tenure_statements;

#ifdef __cplusplus
extern "C" {
#endif // __cplusplus

/**
 * Opens a SQL session on any node. docs/reference/statements.md lists the statements.
 *
 * @param node Node handle.
 * @param out_statements Receives the handle, which does not keep the node open. Free it with
 *   tenure_statements_free().
 * @param err Receives error details. May be NULL.
 * @return #TENURE_OK or a common error.
 * @note Thread-safe. May be called from a callback.
 */
int32_t tenure_statements_open(tenure_node node,
                               struct tenure_statements *out_statements,
                               tenure_error *err);

/**
 * Executes one statement, such as `SHOW LOCKS`, and returns a JSON object for display, with `tag`,
 * `columns`, `rows` and `notice`. Timestamps are in Unix ms. Error messages end with the SQL error
 * code, as in `(SQLSTATE 42601)`.
 *
 * @param statements Statements handle.
 * @param statement The statement, at most 1 MiB of UTF-8.
 * @param out_text Receives the NUL-terminated result. Free it with tenure_free().
 * @param out_len Receives the length of the result in bytes, without the NUL. May be NULL.
 * @param err Receives error details. May be NULL.
 * @return #TENURE_ERR_UNSAFE, #TENURE_ERR_BUSY, #TENURE_ERR_CONFLICT or #TENURE_ERR_MISUSE if a
 *   command cannot be executed. DDL can also fail as tenure_catalog_change_commit() does.
 *   Otherwise #TENURE_OK or a common error.
 * @note Thread-safe and blocking. Returns #TENURE_ERR_WOULD_DEADLOCK in a callback.
 */
int32_t tenure_statements_execute(struct tenure_statements statements,
                                  tenure_bytes statement,
                                  char **out_text,
                                  size_t *out_len,
                                  tenure_error *err);

/**
 * Frees the handle.
 *
 * @param statements Handle to free. May be zero or already freed.
 * @note Thread-safe, even during other calls on the handle. May be called from a callback. Does
 *   nothing in a forked child.
 */
void tenure_statements_free(struct tenure_statements statements);

#ifdef __cplusplus
}  // extern "C"
#endif  // __cplusplus

#endif /* TENURE_STATEMENTS_H */
