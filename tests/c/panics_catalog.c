/* Like panics.c, for the catalog functions. Requires the `inject` feature. */
#include "common.h"

static int32_t apply(void* user, const tenure_catalog_batch* batch, tenure_error* err) {
  (void)user, (void)batch, (void)err;
  return TENURE_OK;
}

#define POISONS(call)                                                                       \
  do {                                                                                      \
    node = open_node(NULL);                                                                 \
    OK(tenure_catalog_open(node, &opts, &catalog, err));                                    \
    OK(tenure_catalog_change_begin(catalog, &change, err));                                 \
    OK(tenure_catalog_lease_open(catalog, &lease, err));                                    \
    tenure_test_inject(1, 0);                                                               \
    CHECK_STATUS(TENURE_ERR_PANIC, call);                                                   \
    tenure_test_inject(0, 0);                                                               \
    CHECK_STATUS(TENURE_ERR_POISONED, tenure_catalog_change_commit(change, 0, &done, err)); \
    tenure_catalog_lease_free(lease);                                                       \
    tenure_catalog_change_free(change);                                                     \
    tenure_catalog_free(catalog);                                                           \
    OK(tenure_node_close(node, TENURE_FOREVER, err));                                       \
    tenure_node_free(node);                                                                 \
  } while (0)

int main(void) {
  const tenure_bytes name = text("collection");
  const tenure_catalog_step step = TENURE_CATALOG_STEP_INIT;
  tenure_node node;
  tenure_catalog_opts opts = TENURE_CATALOG_OPTS_INIT;
  tenure_catalog catalog, other;
  tenure_catalog_change change, change2;
  tenure_catalog_lease lease, lease2;
  tenure_catalog_committed done = TENURE_CATALOG_COMMITTED_INIT;
  tenure_catalog_object object = TENURE_CATALOG_OBJECT_INIT;
  bool replaced;
  opts.kinds = name, opts.apply_batch = apply;
  POISONS(tenure_catalog_open(node, &opts, &other, err));
  POISONS(tenure_catalog_close(catalog, 0, err));
  POISONS(tenure_catalog_change_begin(catalog, &change2, err));
  POISONS(tenure_catalog_change_add(change, &step, err));
  POISONS(tenure_catalog_change_commit(change, 0, &done, err));
  POISONS(tenure_catalog_lease_open(catalog, &lease2, err));
  POISONS(tenure_catalog_lease_get(lease, name, name, &object, err));
  POISONS(tenure_catalog_lease_child(lease, name, name, 0, &object, err));
  POISONS(tenure_catalog_lease_replaced(lease, &replaced, err));
  POISONS(tenure_catalog_lease_finish(lease, err));

  /* After a panic in its free function, a handle remains usable and can be freed again. */
  node = open_node(NULL);
  OK(tenure_catalog_open(node, &opts, &catalog, err));
  OK(tenure_catalog_change_begin(catalog, &change, err));
  OK(tenure_catalog_lease_open(catalog, &lease, err));
  tenure_test_inject(1, 0);
  tenure_catalog_lease_free(lease);
  tenure_test_inject(1, 0);
  tenure_catalog_change_free(change);
  tenure_test_inject(1, 0);
  tenure_catalog_free(catalog);
  tenure_test_inject(0, 0);
  OK(tenure_catalog_lease_finish(lease, err));
  OK(tenure_catalog_change_commit(change, 60000, &done, err));
  tenure_catalog_change_free(change);
  tenure_catalog_free(catalog);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  return 0;
}
