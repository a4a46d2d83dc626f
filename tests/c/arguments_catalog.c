/* Like arguments.c, for the catalog functions: each bad argument returns its typed error, and no
 * output is written. */
#include "common.h"

static struct {
  tenure_catalog catalog;
  tenure_catalog_change change;
  tenure_catalog_lease lease;
  tenure_catalog_committed committed;
  tenure_catalog_object object;
  bool replaced;
} o, canary;

#define REJECTED(want, call)                   \
  do {                                         \
    CHECK_STATUS(want, call);                  \
    CHECK(memcmp(&o, &canary, sizeof o) == 0); \
  } while (0)

static int32_t apply(void* user, const tenure_catalog_batch* batch, tenure_error* err) {
  (void)err;
  CHECK(batch->struct_size >= sizeof *batch && batch->position.len == 24);
  __atomic_fetch_add((int*)user, 1, __ATOMIC_SEQ_CST);
  return TENURE_OK;
}

static void never_freed(void* user) {
  (void)user;
  CHECK(!"a host was freed although it was rejected");
}

static void freed(void* user) { __atomic_fetch_add((int*)user, 1000, __ATOMIC_SEQ_CST); }

int main(void) {
  static char long_text[70000];
  const tenure_bytes null_with_length = {NULL, 5}, huge = {long_text, SIZE_MAX},
                     not_utf8 = {"\xff\xfe", 2}, too_long = {long_text, 65537};
  const tenure_bytes bad[] = {null_with_length, huge, not_utf8};
  const tenure_bytes kind = text("collection"), name = text("orders");
  int calls = 0;
  memset(long_text, 'x', sizeof long_text);
  memset(&canary, 0x5a, sizeof canary);
  canary.committed.struct_size = sizeof canary.committed;
  canary.object.struct_size = sizeof canary.object;
  memcpy(&o, &canary, sizeof o);

  tenure_node node = open_node(NULL);
  tenure_catalog_opts opts = TENURE_CATALOG_OPTS_INIT;
  opts.kinds = kind, opts.user = &calls, opts.free = never_freed;
#define OPEN(n) tenure_catalog_open(n, &opts, &o.catalog, err)
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  opts.apply_batch = apply;
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    opts.kinds = bad[i];
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  }
  opts.kinds = text("Collection");
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  opts.kinds = kind, opts.position = text("short");
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  opts.position = (tenure_bytes){long_text, 24};
  REJECTED(TENURE_ERR_DATA_FOREIGN, OPEN(node));
  opts.position.len = 0, opts.reserved[0] = 1;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  opts.reserved[0] = 0, opts.struct_size = 8;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, OPEN(node));
  opts.struct_size = sizeof opts;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_open(node, NULL, &o.catalog, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_open(node, &opts, NULL, err));

  tenure_catalog catalog;
  tenure_catalog_change change;
  tenure_catalog_lease lease;
  tenure_catalog_committed committed = TENURE_CATALOG_COMMITTED_INIT;
  tenure_catalog_step step = TENURE_CATALOG_STEP_INIT;
  opts.free = freed;
  OK(tenure_catalog_open(node, &opts, &catalog, err));
  opts.free = never_freed;
  REJECTED(TENURE_ERR_MISUSE, OPEN(node));
  OK(tenure_catalog_change_begin(catalog, &change, err));
  OK(tenure_catalog_lease_open(catalog, &lease, err));

  const uint64_t ids[] = {0, UINT64_MAX, catalog.id ^ (UINT64_C(1) << 32), node.id};
  for (size_t i = 0; i < sizeof ids / sizeof ids[0]; i++) {
    const tenure_catalog c = {ids[i]};
    const tenure_catalog_change g = {ids[i]};
    const tenure_catalog_lease l = {ids[i]};
    const tenure_node n = {ids[i] == node.id ? catalog.id : ids[i]};
    REJECTED(TENURE_ERR_BAD_HANDLE, OPEN(n));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_close(c, 0, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_change_begin(c, &o.change, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_change_add(g, &step, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_change_commit(g, 0, &o.committed, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_open(c, &o.lease, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_get(l, kind, name, &o.object, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_child(l, kind, name, 0, &o.object, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_replaced(l, &o.replaced, err));
    REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_finish(l, err));
    tenure_catalog_free(c);
    tenure_catalog_change_free(g);
    tenure_catalog_lease_free(l);
  }

  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_begin(catalog, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_add(change, NULL, err));
  const tenure_catalog_step* misaligned = (const tenure_catalog_step*)((const char*)&step + 1);
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_add(change, misaligned, err));
  for (int i = 0; i <= 10; i++) {
    tenure_catalog_step wrong = TENURE_CATALOG_STEP_INIT;
    wrong.action = TENURE_CATALOG_ACTION_CREATE, wrong.kind = kind, wrong.name = name;
    switch (i) {
      case 0:
        wrong.action = 0;
        break;
      case 1:
        wrong.flags = 4;
        break;
      case 2:
        wrong.flags = TENURE_CATALOG_CASCADE;
        break;
      case 3:
        wrong.kind = text("Collection");
        break;
      case 4:
        wrong.kind = not_utf8;
        break;
      case 5:
        wrong.name = NO_BYTES;
        break;
      case 6:
        wrong.name = null_with_length;
        break;
      case 7:
        wrong.payload = too_long;
        break;
      case 8:
        wrong.parent = huge;
        break;
      case 9:
        wrong.new_name = not_utf8;
        break;
      case 10:
        wrong.reserved[2] = 1;
        break;
    }
    REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_add(change, &wrong, err));
  }
  step.action = TENURE_CATALOG_ACTION_CREATE, step.kind = kind, step.name = name;
  OK(tenure_catalog_change_add(change, &step, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_commit(change, 0, NULL, err));
  committed.struct_size = 4;
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_change_commit(change, 0, &committed, err));
  committed.struct_size = sizeof committed;
  OK(tenure_catalog_change_commit(change, 60000, &committed, err));
  CHECK(committed.converged == 1 && committed.pending_hosts.len == 0);
  REJECTED(TENURE_ERR_MISUSE, tenure_catalog_change_add(change, &step, err));
  tenure_catalog_change_free(change);
  OK(tenure_catalog_change_begin(catalog, &change, err));
  OK(tenure_catalog_change_add(change, &step, err));
  REJECTED(TENURE_ERR_EXISTS, tenure_catalog_change_commit(change, 0, &o.committed, err));
  tenure_catalog_change_free(change);

  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_lease_open(catalog, NULL, err));
  REJECTED(TENURE_ERR_REPLACED, tenure_catalog_lease_get(lease, kind, name, &o.object, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_catalog_lease_get(lease, kind, kind, &o.object, err));
  REJECTED(TENURE_ERR_NOT_FOUND, tenure_catalog_lease_child(lease, kind, kind, 0, &o.object, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_lease_get(lease, kind, name, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT,
           tenure_catalog_lease_child(lease, kind, name, 0, NULL, err));
  REJECTED(TENURE_ERR_INVALID_ARGUMENT, tenure_catalog_lease_replaced(lease, NULL, err));
  for (size_t i = 0; i < sizeof bad / sizeof bad[0]; i++) {
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_catalog_lease_get(lease, bad[i], name, &o.object, err));
    REJECTED(TENURE_ERR_INVALID_ARGUMENT,
             tenure_catalog_lease_child(lease, kind, bad[i], 0, &o.object, err));
  }
  OK(tenure_catalog_lease_finish(lease, err));
  REJECTED(TENURE_ERR_BAD_HANDLE, tenure_catalog_lease_finish(lease, err));

  OK(tenure_catalog_lease_open(catalog, &lease, err));
  OK(tenure_catalog_close(catalog, 60000, err));
  OK(tenure_catalog_close(catalog, 60000, err));
  REJECTED(TENURE_ERR_CLOSED, tenure_catalog_lease_finish(lease, err));
  tenure_catalog_free(catalog);
  OK(tenure_node_close(node, TENURE_FOREVER, err));
  tenure_node_free(node);
  /* One call for the initial batch, one for the change, and 1000 for freeing the host. */
  WAIT_UNTIL(__atomic_load_n(&calls, __ATOMIC_SEQ_CST) == 1002);
  return 0;
}
