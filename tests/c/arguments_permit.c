/* Like arguments.c, for the write path: nothing invalid admits or acknowledges a write. */
#include "common.h"

static void count_uncertain(void* user, int32_t verdict) {
  CHECK(verdict == TENURE_VERDICT_UNCERTAIN);
  ++*(int*)user;
}

static void check_borrow_is_unusable(tenure_borrow* borrow) {
  CHECK(tenure_borrow_precommit(borrow) != TENURE_REASON_NONE);
  CHECK(tenure_borrow_gate(borrow) == NULL);
  tenure_borrow_written(borrow, 1);
  tenure_borrow_observed(borrow, 1);
  tenure_borrow_storage_failed(borrow);
  tenure_borrow_leave(borrow);
}

static void check_permit_is_unusable(tenure_permit* permit) {
  tenure_borrow borrow;
  int32_t verdict = TENURE_VERDICT_HELD;
  int calls = 0;
  memset(&borrow, 0x5a, sizeof borrow);
  CHECK(tenure_permit_precommit(permit) != TENURE_REASON_NONE);
  CHECK(tenure_permit_check(permit) != TENURE_REASON_NONE);
  CHECK(tenure_permit_bind(permit) != TENURE_REASON_NONE);
  CHECK(tenure_route_extend(NULL, 0, permit) != TENURE_REASON_NONE);
  CHECK(tenure_permit_borrow(permit, TENURE_BORROW_FOR_ANY_WRITE, &borrow) != TENURE_REASON_NONE);
  check_borrow_is_unusable(&borrow);
  CHECK(tenure_permit_finish(permit) == TENURE_VERDICT_UNCERTAIN);
  CHECK(tenure_permit_finish_at(permit, 1, TENURE_FOREVER) == TENURE_VERDICT_UNCERTAIN);
  CHECK(tenure_permit_finish_observed(permit, 1, TENURE_FOREVER) == TENURE_VERDICT_UNCERTAIN);
  CHECK(tenure_permit_try_finish(permit, 1, true, &verdict) && verdict == TENURE_VERDICT_UNCERTAIN);
  tenure_permit_finish_async(permit, 1, true, TENURE_FOREVER, count_uncertain, &calls);
  CHECK(calls == 1);
  tenure_permit_storage_failed(permit);
  tenure_permit_leave(permit);
}

/* Checks that a call is rejected, and that it initializes `permit` nevertheless. */
#define REJECTED(want, call)              \
  do {                                    \
    memset(&permit, 0x5a, sizeof permit); \
    CHECK((call) == (want));              \
    check_permit_is_unusable(&permit);    \
  } while (0)

int main(void) {
  const tenure_gate_ref* gate = tenure_gate_standalone();
  tenure_permit permit = {0};
  tenure_borrow borrow = {0};
  void* const misaligned = (char*)&permit + 1;
  check_permit_is_unusable(&permit);
  check_permit_is_unusable(NULL);
  check_permit_is_unusable(misaligned);
  check_borrow_is_unusable(&borrow);
  check_borrow_is_unusable(NULL);
  check_borrow_is_unusable(misaligned);

  REJECTED(TENURE_REASON_CLOSED, tenure_gate_enter(NULL, &permit));
  REJECTED(TENURE_REASON_CLOSED, tenure_shared_gate_enter(NULL, 0, &permit));
  REJECTED(TENURE_REASON_MISUSE, tenure_gate_enter_class(gate, 77, &permit));
  REJECTED(TENURE_REASON_UNKNOWN_SHARD, tenure_route_enter(NULL, 0, &permit));
  CHECK(tenure_gate_enter(gate, NULL) == TENURE_REASON_MISUSE);
  CHECK(tenure_gate_enter(gate, misaligned) == TENURE_REASON_MISUSE);
  CHECK(tenure_gate_check(NULL, NULL) == TENURE_REASON_CLOSED);
  CHECK(tenure_gate_check(gate, misaligned) == TENURE_REASON_MISUSE);
  CHECK(tenure_route_check(NULL, 0, NULL) == TENURE_REASON_UNKNOWN_SHARD);
  CHECK(tenure_gate_check_epoch(NULL, 1) == UINT64_MAX && tenure_gate_properties(NULL) == 0);
  CHECK(tenure_gate_borrow_bound(NULL, 0, &borrow) == TENURE_REASON_CLOSED);
  CHECK(tenure_gate_borrow_bound(gate, 77, &borrow) == TENURE_REASON_MISUSE);

  /* A bad argument leaves a valid permit as it was. */
  CHECK(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
  CHECK(tenure_permit_borrow(&permit, 77, &borrow) == TENURE_REASON_MISUSE);
  CHECK(tenure_permit_borrow(&permit, 0, NULL) == TENURE_REASON_MISUSE);
  CHECK(!tenure_permit_try_finish(&permit, 1, true, NULL));
  CHECK(tenure_permit_finish(&permit) == TENURE_VERDICT_HELD);
  check_permit_is_unusable(&permit);

  CHECK(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
  CHECK(tenure_permit_finish_observed(&permit, 1, 0) == TENURE_VERDICT_HELD);
  check_permit_is_unusable(&permit);

  CHECK(tenure_gate_enter(gate, &permit) == TENURE_REASON_NONE);
  tenure_permit_finish_async(&permit, 1, true, 0, NULL, NULL);
  check_permit_is_unusable(&permit);
  return 0;
}
